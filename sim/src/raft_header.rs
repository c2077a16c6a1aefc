//! A minimal codec for Raft messages, independent of the Raft library.
//!
//! It covers only the fields that show votes and acknowledgements. Used for invariants and forged messages, never by
//! the simulated cluster itself.

use std::ops::Range;

/// A Raft message. Required fields are written even if they are 0: a run's fingerprint depends on every byte.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct WireMessage {
    #[prost(uint64, required, tag = "1")]
    pub(crate) kind: u64,
    #[prost(uint64, required, tag = "2")]
    pub(crate) to: u64,
    #[prost(uint64, required, tag = "3")]
    pub(crate) from: u64,
    #[prost(uint64, required, tag = "4")]
    pub(crate) term: u64,
    #[prost(uint64, required, tag = "5")]
    pub(crate) log_term: u64,
    #[prost(uint64, required, tag = "6")]
    pub(crate) index: u64,
    #[prost(message, repeated, tag = "7")]
    pub(crate) entries: Vec<WireEntry>,
    #[prost(uint64, required, tag = "8")]
    pub(crate) commit: u64,
    #[prost(bool, tag = "10")]
    pub(crate) is_rejection: bool,
    #[prost(bytes = "vec", required, tag = "12")]
    pub(crate) context: Vec<u8>,
}

/// A log entry in a Raft message.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct WireEntry {
    #[prost(uint64, required, tag = "2")]
    pub(crate) term: u64,
    #[prost(uint64, required, tag = "3")]
    pub(crate) index: u64,
    #[prost(bytes = "vec", required, tag = "4")]
    pub(crate) data: Vec<u8>,
    #[prost(bytes = "vec", required, tag = "6")]
    pub(crate) checksum: Vec<u8>,
}

/// A leader's entries.
pub(crate) const APPEND: u64 = 3;
/// An acknowledgement of entries.
pub(crate) const APPEND_RESPONSE: u64 = 4;
/// A response to a vote request.
pub(crate) const VOTE_RESPONSE: u64 = 6;

/// True if the message has this type. Reads only the first bytes.
pub(crate) fn is(payload: &[u8], kind: u64) -> bool {
    payload.first() == Some(&8) && payload.get(1).copied().map(u64::from) == Some(kind)
}

/// Byte ranges of the entries in a message.
pub(crate) fn entries(payload: &[u8]) -> Vec<Range<usize>> {
    let (mut found, mut rest) = (Vec::new(), payload);
    while let Some(tag) = varint(&mut rest) {
        if tag & 7 == 0 {
            if varint(&mut rest).is_none() {
                break;
            }
            continue;
        }
        let len = varint(&mut rest).and_then(|len| usize::try_from(len).ok());
        let Some((len, after)) = len.and_then(|len| Some((len, rest.get(len..)?))) else { break };
        let start = payload.len() - rest.len();
        if tag >> 3 == 7 {
            found.push(start..start + len);
        }
        rest = after;
    }
    found
}

fn varint(rest: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let (&byte, after) = rest.split_first()?;
        *rest = after;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[test]
    fn entries_locates_entry_in_forged_message() {
        let checksum = 5u32.to_be_bytes().to_vec();
        let entry = WireEntry { index: 300, term: 7, data: b"data".to_vec(), checksum };
        let plain = WireMessage { kind: APPEND, from: 900, index: 299, ..WireMessage::default() };
        let bytes = WireMessage { entries: vec![entry], ..plain.clone() }.encode_to_vec();
        let plain = plain.encode_to_vec();
        assert!(is(&bytes, APPEND) && !is(&bytes, VOTE_RESPONSE) && entries(&plain).is_empty());
        let [range] = entries(&bytes).try_into().expect("one entry");
        assert_eq!(bytes[range], *b"\x10\x07\x18\xac\x02\x22\x04data\x32\x04\0\0\0\x05");
    }
}
