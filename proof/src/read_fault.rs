//! Errors from reading stored tree or log nodes. They are never caused by a client.

use thiserror::Error;

/// Stored state could not be read, or is corrupt.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum ReadFault {
    /// The read failed for a reason that says nothing about the stored bytes, such as file descriptor exhaustion.
    #[error("failed to read stored state: {0}")]
    Io(String),
    /// Stored bytes contradict their checksum, or the hash, count or format that their parent commits to.
    #[error("stored state is corrupt: {what}")]
    Corrupt {
        /// Description of the mismatch, in lower case without a final period.
        what: &'static str,
    },
}

impl ReadFault {
    /// True if the stored bytes may be intact, so that a retry may succeed. Never a reason to rebuild a replica.
    pub fn is_transient(&self) -> bool {
        matches!(self, ReadFault::Io(_))
    }

    /// Shorthand for [`ReadFault::Corrupt`].
    pub(crate) fn corrupt(what: &'static str) -> ReadFault {
        ReadFault::Corrupt { what }
    }
}
