//! The reasons for which a replica rejects a peer's message. The executor decides how to react.

use ledger_proof::encoding::DecodeError;
use ledger_types::{NodeId, ShardId};
use thiserror::Error;

/// Why a message from another node is rejected.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the fields")]
pub enum MessageFault {
    /// The replica named as its sender lives on another node, or follows a different leader in that term.
    #[error("sender does not match the claimed replica or leader")]
    Sender,
    /// The sender is not in the replica table, and only members may send this message.
    #[error("sender is not a member of the shard")]
    UnknownPeer,
    /// Replicas never send such a message.
    #[error("malformed Raft message")]
    Malformed,
    /// An entry was corrupted in transit, or this build cannot decode it.
    #[error("entry {index}: {source}")]
    Entry { index: u64, source: DecodeError },
}

impl MessageFault {
    /// The metric labels of all kinds, indexed by [`MessageFault::number`].
    pub const NAMES: [&'static str; 4] =
        ["wrong_sender", "unknown_peer", "malformed", "invalid_entry"];

    /// The kind's index in [`MessageFault::NAMES`].
    pub fn number(&self) -> usize {
        match self {
            MessageFault::Sender => 0,
            MessageFault::UnknownPeer => 1,
            MessageFault::Malformed => 2,
            MessageFault::Entry { .. } => 3,
        }
    }
}

/// A rejected message.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "fields are named after what they hold")]
pub struct RejectedMessage {
    pub shard: ShardId,
    pub from: NodeId,
    pub fault: MessageFault,
}
