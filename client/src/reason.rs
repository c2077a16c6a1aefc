//! Machine-readable error reasons, as in `google.rpc.ErrorInfo`.
//!
//! The retry policy for each reason is in `attempt`.

use std::fmt;

macro_rules! reasons {
    ($($(#[$doc:meta])* $name:ident = $text:literal,)*) => {
        /// The reason why a node rejected a request.
        #[derive(Clone, PartialEq, Eq, Debug)]
        #[non_exhaustive]
        pub enum Reason {
            $($(#[$doc])* $name,)*
            /// The error has no reason: it comes from an old server version or from a proxy.
            Missing,
            /// A reason unknown to this version of the client.
            Other(String),
        }

        impl Reason {
            /// The reason with this name on the wire.
            pub fn from_wire(text: &str) -> Reason {
                match text {
                    $($text => Reason::$name,)*
                    "" => Reason::Missing,
                    other => Reason::Other(other.to_owned()),
                }
            }

            /// The wire name; empty for [`Reason::Missing`].
            pub fn as_str(&self) -> &str {
                match self {
                    $(Reason::$name => $text,)*
                    Reason::Missing => "",
                    Reason::Other(text) => text,
                }
            }
        }
    };
}

reasons! {
    /// Another node leads the shard, and forwarding failed. The request had no effect.
    NotLeader = "NOT_LEADER",
    /// The shard currently has no leader. The request had no effect.
    NoLeader = "NO_LEADER",
    /// The node is partitioned from the shard's quorum or far behind it, so it rejects watches. Try another node.
    NoQuorum = "NO_QUORUM",
    /// The vault has moved to another shard. The request had no effect.
    WrongShard = "WRONG_SHARD",
    /// The node is not ready to serve requests yet.
    NotReady = "NOT_READY",
    /// The node is shutting down.
    Draining = "DRAINING",
    /// The write may or may not have happened. Only the same idempotency key makes a retry safe.
    OutcomeUnknown = "OUTCOME_UNKNOWN",
    /// Too many requests are queued. The request had no effect.
    Overloaded = "OVERLOADED",
    /// The namespace exceeds its rate limit on the node. The request had no effect.
    RateLimited = "RATE_LIMITED",
    /// The node has reached its limit of data streams.
    TooManyStreams = "TOO_MANY_STREAMS",
    /// A stream was idle for too long, or the client did not read from it.
    IdleStream = "IDLE_STREAM",
    /// The request was corrupted between two nodes and had no effect.
    MessageCorrupt = "MESSAGE_DAMAGED",
    /// The client ID is protected by a different secret.
    WrongClientSecret = "WRONG_CLIENT_SECRET",
    /// Authorization is enabled, and the client lacks the required role.
    NotPermitted = "NOT_PERMITTED",
    /// A change of roles or of the authorization mode was rejected.
    AccessRejected = "ACCESS_REFUSED",
    /// The node has reached its limit of watches.
    TooManyWatches = "TOO_MANY_WATCHES",
    /// A watch was not read for too long; the metadata contain the height at which to resume.
    SlowWatcher = "SLOW_WATCHER",
    /// The complete response would exceed the size limit; use pagination.
    ResponseTooLarge = "ANSWER_TOO_LARGE",
    /// The deadline passed.
    DeadlineExceeded = "DEADLINE_EXCEEDED",
    /// There is no such namespace.
    NamespaceNotFound = "NAMESPACE_NOT_FOUND",
    /// The namespace is deleted; its ID is never used again.
    NamespaceDeleted = "NAMESPACE_DELETED",
    /// A change of nodes or shards was rejected; the metadata name the blocker.
    ChangeRejected = "CHANGE_REFUSED",
    /// The namespace still has vaults, which must be deleted first; the metadata contain their number.
    NamespaceNotEmpty = "NAMESPACE_NOT_EMPTY",
    /// Some nodes do not support the requested feature level, or do not respond; the metadata contain their names.
    FeatureLevelUnknown = "FEATURE_LEVEL_UNKNOWN",
    /// The request needs a higher cluster feature level, which an operator raises after an upgrade.
    FeatureLevelTooLow = "FEATURE_LEVEL_TOO_LOW",
    /// There is no such vault.
    VaultNotFound = "VAULT_NOT_FOUND",
    /// The vault is deleted; its ID is never used again.
    VaultDeleted = "VAULT_DELETED",
    /// The block has no such transaction; the metadata contain the height and the number of transactions.
    TransactionNotFound = "TRANSACTION_NOT_FOUND",
    /// The namespace's name is taken.
    NamespaceExists = "NAMESPACE_EXISTS",
    /// Clients may not use the namespace of `_system`.
    SystemNamespace = "SYSTEM_NAMESPACE",
    /// The vault is quarantined on this node.
    VaultUnavailable = "VAULT_UNAVAILABLE",
    /// Too few voters of the vault's shard cosigned its checkpoint in time; the metadata contain both numbers.
    NotCosigned = "NOT_COSIGNED",
    /// The height is outside the retained range; the metadata contain the floor and the tip.
    HeightUnavailable = "HEIGHT_UNAVAILABLE",
    /// A limit is exceeded; the metadata name it.
    LimitExceeded = "LIMIT_EXCEEDED",
    /// A field of the request is invalid; the details name it.
    InvalidArgument = "INVALID_ARGUMENT",
    /// The client uses sequence numbers for some writes and idempotency keys for others.
    SequenceContractMixed = "SEQUENCE_CONTRACT_MIXED",
    /// The page token belongs to another query or is corrupt.
    InvalidPageToken = "INVALID_PAGE_TOKEN",
    /// The request cannot be decoded.
    MalformedMessage = "MALFORMED_MESSAGE",
    /// The request exceeds the size limit.
    RequestTooLarge = "REQUEST_TOO_LARGE",
    /// A health check named a service that the node does not provide.
    UnknownService = "UNKNOWN_SERVICE",
    /// The node's disk is too full for the request; the metadata contain the free and the required space.
    DiskSpaceLow = "DISK_SPACE_LOW",
    /// The method is intentionally unsupported; the cluster provides the same function in another way.
    NotOffered = "NOT_OFFERED",
    /// The method is not implemented yet.
    NotYetBuilt = "NOT_YET_BUILT",
    /// The node's store failed.
    StoreFault = "STORE_FAULT",
    /// The node violated one of its own invariants.
    Internal = "INTERNAL",
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reason::Missing => f.write_str("(no reason)"),
            reason => f.write_str(reason.as_str()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reason_round_trips_known_and_unknown_names() {
        assert_eq!(Reason::from_wire("NOT_LEADER"), Reason::NotLeader);
        assert_eq!(Reason::from_wire(Reason::OutcomeUnknown.as_str()), Reason::OutcomeUnknown);
        assert_eq!(Reason::from_wire(""), Reason::Missing);
        let unknown = Reason::from_wire("FROM_THE_FUTURE");
        assert_eq!(unknown, Reason::Other("FROM_THE_FUTURE".to_owned()));
        assert_eq!(unknown.to_string(), "FROM_THE_FUTURE");
    }
}
