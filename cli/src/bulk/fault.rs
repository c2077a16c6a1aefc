//! Errors from reading and writing single items, shared by the file formats.

use ledger_proto::convert::ConvertError;
use ledger_types::InvalidInput;

/// Why a line is not a valid item.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Fault {
    /// The field, or `line` if the line is not an object or row at all.
    pub(crate) field: String,
    pub(crate) problem: String,
}

impl Fault {
    pub(crate) fn new(field: impl Into<String>, problem: impl Into<String>) -> Fault {
        Fault { field: field.into(), problem: problem.into() }
    }
}

impl From<InvalidInput> for Fault {
    fn from(error: InvalidInput) -> Fault {
        let problem = error.to_string();
        Fault::new(ConvertError::from(error).field(), problem)
    }
}

/// Why an item could not be written.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WriteFault {
    /// The field contains a line break.
    #[error("a {0} contains a line break, which the CSV format does not support; export as jsonl")]
    LineEnd(&'static str),
    /// Writing to the file failed.
    #[error(transparent)]
    File(#[from] std::io::Error),
}
