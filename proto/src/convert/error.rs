//! The error type of all conversions, and the generic checks that produce it. Errors name the invalid field by its path
//! in the message.

use ledger_proof::DecodeError;
use ledger_types::InvalidInput;
use thiserror::Error;

/// Why a message is invalid. Every variant contains the field's name on the wire.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the variants")]
pub enum ConvertError {
    /// A required field is not set.
    #[error("{field} is missing")]
    Missing { field: &'static str },
    #[error("{field} is {value} and must not be negative")]
    Negative { field: &'static str, value: i64 },
    /// A string field is empty, too long, or has an invalid character.
    #[error(transparent)]
    Invalid(#[from] InvalidInput),
    #[error("{field} has {len} bytes and must have {expected}")]
    WrongLength { field: &'static str, len: usize, expected: usize },
    #[error("{field} has no items")]
    NoItems { field: &'static str },
    #[error("{field} has {count} items, the limit is {max}")]
    TooMany { field: &'static str, count: usize, max: usize },
    #[error("{field} is {value} and must be from {min} to {max}")]
    OutOfRange { field: &'static str, value: u64, min: u64, max: u64 },
    #[error("{field} has the unknown value {value}")]
    UnknownValue { field: &'static str, value: i32 },
    #[error("{field} and {other} are both set; set only one of them")]
    Both { field: &'static str, other: &'static str },
    #[error("neither {field} nor {other} is set; set one of them")]
    Neither { field: &'static str, other: &'static str },
    /// The flag is explicitly false, which could be misread as the opposite condition.
    #[error("{field} must be true or unset")]
    NotTrue { field: &'static str },
    #[error("{field} must not contain the character {character:?}")]
    IllegalCharacter { field: &'static str, character: char },
    /// The value is not supported by this implementation.
    #[error("{field} {problem}")]
    NotHere {
        field: &'static str,
        /// The required value and the reason.
        problem: &'static str,
    },
    #[error("{field} is reserved for internal use")]
    NotForClients { field: &'static str },
    #[error("{field} is 0, the system namespace, which is read-only for clients")]
    DirectoryNamespace { field: &'static str },
    /// The bytes are not a canonical encoding.
    #[error("{field} is malformed: {source}")]
    NotCanonical { field: &'static str, source: DecodeError },
    #[error("{field} is inconsistent with the other fields of the message")]
    Contradiction { field: &'static str },
    /// An item of a list is invalid.
    #[error("{list}[{index}]: {source}")]
    Item { list: &'static str, index: usize, source: Box<ConvertError> },
}

impl ConvertError {
    /// The invalid field, with its path through lists, for example `operations[3].key`.
    pub fn field(&self) -> String {
        match self {
            ConvertError::Item { list, index, source } => {
                format!("{list}[{index}].{}", source.field())
            }
            ConvertError::Invalid(invalid) => match invalid {
                InvalidInput::Empty { field }
                | InvalidInput::TooLong { field, .. }
                | InvalidInput::Nul { field, .. }
                | InvalidInput::BadName { field } => (*field).to_owned(),
            },
            ConvertError::Missing { field }
            | ConvertError::Negative { field, .. }
            | ConvertError::WrongLength { field, .. }
            | ConvertError::NoItems { field }
            | ConvertError::TooMany { field, .. }
            | ConvertError::OutOfRange { field, .. }
            | ConvertError::UnknownValue { field, .. }
            | ConvertError::Both { field, .. }
            | ConvertError::Neither { field, .. }
            | ConvertError::NotTrue { field }
            | ConvertError::IllegalCharacter { field, .. }
            | ConvertError::NotHere { field, .. }
            | ConvertError::NotForClients { field }
            | ConvertError::DirectoryNamespace { field }
            | ConvertError::NotCanonical { field, .. }
            | ConvertError::Contradiction { field } => (*field).to_owned(),
        }
    }

    /// Wraps this error with its position: item `index` of `list`.
    fn of_item(self, list: &'static str, index: usize) -> ConvertError {
        ConvertError::Item { list, index, source: Box::new(self) }
    }
}

/// Converts each item of a list. An error includes the index of the invalid item.
pub(super) fn each<T, U, E: Into<ConvertError>>(
    list: &'static str,
    items: impl IntoIterator<Item = T>,
    convert: impl Fn(T) -> Result<U, E>,
) -> Result<Vec<U>, ConvertError> {
    let items = items.into_iter().enumerate();
    items
        .map(|(index, item)| convert(item).map_err(|error| error.into().of_item(list, index)))
        .collect()
}

/// Reads bytes of a fixed length.
pub(super) fn fixed<const LEN: usize>(
    field: &'static str,
    bytes: &[u8],
) -> Result<[u8; LEN], ConvertError> {
    let wrong = |_| ConvertError::WrongLength { field, len: bytes.len(), expected: LEN };
    bytes.try_into().map_err(wrong)
}

/// Rejects a length greater than `max`.
pub(super) fn check_length(
    field: &'static str,
    len: usize,
    max: usize,
) -> Result<(), ConvertError> {
    if len > max {
        return Err(InvalidInput::TooLong { field, len, max }.into());
    }
    Ok(())
}

/// Rejects a list that is empty or longer than `max`.
pub(super) fn check_count(
    field: &'static str,
    count: usize,
    max: usize,
) -> Result<(), ConvertError> {
    match count {
        0 => Err(ConvertError::NoItems { field }),
        count if count > max => Err(ConvertError::TooMany { field, count, max }),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_field_path_includes_list_indexes() {
        let error = ConvertError::from(InvalidInput::Empty { field: "key" })
            .of_item("operations", 3)
            .of_item("operations", 1);
        assert_eq!(error.field(), "operations[1].operations[3].key");
        assert_eq!(error.to_string(), "operations[1]: operations[3]: key is empty");
    }
}
