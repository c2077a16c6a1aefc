//! Validation of client-supplied strings and names.

use thiserror::Error;

use crate::limits::{KEY_BYTES_MAX, NAME_BYTES_MAX};

/// Why a client's string or key is invalid. Names the field and, if one is exceeded, the limit.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the fields")]
pub enum InvalidInput {
    /// The field may not be empty.
    #[error("{field} is empty")]
    Empty { field: &'static str },
    #[error("{field} has {len} bytes, the limit is {max}")]
    TooLong { field: &'static str, len: usize, max: usize },
    #[error("{field} contains a NUL byte at offset {offset}")]
    Nul { field: &'static str, offset: usize },
    #[error("{field} may only have the characters a-z, 0-9, '.' and '-'")]
    BadName { field: &'static str },
}

/// Checks a client's key, resource, relation or subject: not empty, no NUL, at most [`KEY_BYTES_MAX`] bytes.
pub fn check_client_string(field: &'static str, text: &str) -> Result<(), InvalidInput> {
    if text.is_empty() {
        return Err(InvalidInput::Empty { field });
    }
    if text.len() > KEY_BYTES_MAX {
        return Err(InvalidInput::TooLong { field, len: text.len(), max: KEY_BYTES_MAX });
    }
    match text.bytes().position(|byte| byte == 0) {
        Some(offset) => Err(InvalidInput::Nul { field, offset }),
        None => Ok(()),
    }
}

/// Checks a cluster domain or node name: `[a-z0-9.-]+`, at most [`NAME_BYTES_MAX`] bytes.
pub fn check_name(field: &'static str, text: &str) -> Result<(), InvalidInput> {
    if text.is_empty() {
        return Err(InvalidInput::Empty { field });
    }
    if text.len() > NAME_BYTES_MAX {
        return Err(InvalidInput::TooLong { field, len: text.len(), max: NAME_BYTES_MAX });
    }
    let legal = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'-');
    if text.bytes().all(legal) { Ok(()) } else { Err(InvalidInput::BadName { field }) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state_key::StateKey;

    #[test]
    fn string_validation_reports_field_and_limit() {
        assert_eq!(check_client_string("key", ""), Err(InvalidInput::Empty { field: "key" }));
        let nul = InvalidInput::Nul { field: "key", offset: 1 };
        assert_eq!(check_client_string("key", "a\0b"), Err(nul));
        let long = "x".repeat(KEY_BYTES_MAX + 1);
        let error = InvalidInput::TooLong { field: "key", len: 1025, max: 1024 };
        assert_eq!(check_client_string("key", &long), Err(error));
        assert!(check_client_string("key", &long[1..]).is_ok());
        let error = StateKey::check_relationship(&long[1..], "r", &long[1..]).unwrap_err();
        assert!(error.to_string().contains("2048"), "{error}");
        assert!(check_name("name", "node-1.ledger").is_ok());
        assert!(check_name("name", "Node_1").is_err());
    }
}
