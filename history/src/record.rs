//! The types of a recorded history: the observations of clients and watchers.

use std::fmt;

use ledger_types::{Digest, VaultRef};

/// One operation of one client on one key of one vault. Times are nanoseconds of one monotonic clock that all
/// clients of the history share.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "fields are named after what they hold")]
pub struct Operation {
    /// Client that issued the operation. A client has at most one operation in progress.
    pub client: u32,
    pub vault: VaultRef,
    pub key: String,
    pub call: Call,
    /// Time at which the client sent the request, in nanoseconds.
    pub invoked_ns: u64,
    pub outcome: Outcome,
}

/// A client's request.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "fields are named after what they hold")]
pub enum Call {
    /// Set the key to a value that no other operation of the history writes.
    Set(Vec<u8>),
    /// Set the key to a unique value if it is absent.
    Create(Vec<u8>),
    /// Compare-and-swap: set the key to a unique value if it holds the expected value.
    Replace {
        /// Value that the key must currently have.
        expected: Vec<u8>,
        value: Vec<u8>,
    },
    Delete,
    /// A linearizable read.
    Read,
}

/// The outcome of an operation.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "fields are named after what they hold")]
pub enum Outcome {
    /// The operation was acknowledged.
    Done {
        /// When the response arrived.
        returned_ns: u64,
        reply: Reply,
    },
    /// The operation definitely had no effect and never will.
    Failed,
    /// The outcome is indeterminate: the operation may take effect at any time after the call, or never.
    Unknown,
}

/// A node's response.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "fields are named after what they hold")]
pub enum Reply {
    /// A write took effect in this block.
    Written { height: u64 },
    /// A condition did not hold; nothing was written.
    ConditionFailed,
    /// A read's value; none if the key was absent.
    Value(Option<Vec<u8>>),
}

/// A block as observed by a server, a client or a watcher.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "fields are named after what they hold")]
pub struct SeenBlock {
    /// Name of the observer, for messages.
    pub witness: String,
    pub vault: VaultRef,
    pub height: u64,
    pub block_hash: Digest,
    /// State root in the block's header.
    pub state_root: Digest,
}

impl Call {
    /// The value that the call writes if it takes effect; `None` for deletes and reads.
    pub fn value(&self) -> Option<&[u8]> {
        match self {
            Call::Set(value) | Call::Create(value) | Call::Replace { value, .. } => Some(value),
            Call::Delete | Call::Read => None,
        }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Operation { client, vault, key, invoked_ns, .. } = self;
        write!(f, "client {client} ")?;
        match &self.call {
            Call::Set(value) => write!(f, "sets {key:?} to {}", value.escape_ascii())?,
            Call::Create(value) => write!(f, "creates {key:?} as {}", value.escape_ascii())?,
            Call::Replace { expected, value } => {
                let (from, to) = (expected.escape_ascii(), value.escape_ascii());
                write!(f, "replaces {key:?} from {from} to {to}")?;
            }
            Call::Delete => write!(f, "deletes {key:?}")?,
            Call::Read => write!(f, "reads {key:?}")?,
        }
        write!(f, " of vault {vault} at {invoked_ns} ns, ")?;
        match &self.outcome {
            Outcome::Failed => write!(f, "failed"),
            Outcome::Unknown => write!(f, "outcome unknown"),
            Outcome::Done { returned_ns, reply } => match reply {
                Reply::Written { height } => write!(f, "written in block {height}"),
                Reply::ConditionFailed => write!(f, "condition failed"),
                Reply::Value(None) => write!(f, "absent"),
                Reply::Value(Some(value)) => write!(f, "saw {}", value.escape_ascii()),
            }
            .and_then(|()| write!(f, " at {returned_ns} ns")),
        }
    }
}

#[cfg(test)]
pub(crate) mod build;
