//! Errors from reading stored tree or log nodes. They are never caused by a client, and they stop the replica.

use thiserror::Error;

/// Stored state could not be read or does not match its hash. Fatal to the replica.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the fields")]
pub enum ReadFault {
    #[error("failed to read stored state: {0}")]
    Io(String),
    /// Stored bytes contradict the hash, count or format that their parent commits to.
    #[error("stored state is corrupt: {what}")]
    Corrupt {
        /// Description of the mismatch, in lower case without a final period.
        what: &'static str,
    },
}

impl ReadFault {
    /// Shorthand for [`ReadFault::Corrupt`].
    pub(crate) fn corrupt(what: &'static str) -> ReadFault {
        ReadFault::Corrupt { what }
    }
}
