//! Checksums of the messages that nodes send each other outside of Raft, including forwarded client requests.
//!
//! The checksum is appended as a `fixed32` field with the highest possible number, which none of our messages uses. It
//! contains the CRC-32 of everything before it, including the five-byte gRPC frame header. Decoders skip it.
//!
//! The checksum of bytes that end with their own checksum is a constant, so a receiver need not parse the field.

use bytes::{BufMut as _, Bytes, BytesMut};
use crc32fast::Hasher;

/// Request header (name and value) that marks the request's messages as checksummed.
pub const HAS_CHECKSUMS: (&str, &str) = ("ledger-checksum", "crc32");
/// Each message is preceded by a compression byte and four length bytes.
const HEAD_BYTES: usize = 5;
pub(crate) const FIELD_NUMBER: u32 = (1 << 29) - 1;
/// The encoded key of the field: its number, and the wire type for four bytes.
const KEY: [u8; 5] = [0xFD, 0xFF, 0xFF, 0xFF, 0x0F];
const FIELD_BYTES: u32 = 9;
/// The CRC-32 of any bytes followed by their own CRC-32, lowest byte first.
const RESIDUE: u32 = 0x2144_DF1C;

/// Appends a checksum to each gRPC message. Returns `None` unless all messages are complete and uncompressed.
pub fn with_checksums(messages: &[u8]) -> Option<Bytes> {
    let mut summed = BytesMut::with_capacity(messages.len() + FIELD_BYTES as usize);
    let mut rest = messages;
    while !rest.is_empty() {
        let ([0, len @ ..], behind) = rest.split_first_chunk::<HEAD_BYTES>()? else { return None };
        let len = u32::from_be_bytes(*len);
        let (message, behind) = behind.split_at_checked(len as usize)?;
        let begin = summed.len();
        summed.put_u8(0);
        summed.put_u32(len.checked_add(FIELD_BYTES)?);
        summed.put_slice(message);
        summed.put_slice(&KEY);
        let sum = crc32fast::hash(&summed[begin..]);
        summed.put_u32_le(sum);
        rest = behind;
    }
    Some(summed.freeze())
}

/// Verifies the checksums of messages while they arrive.
#[derive(Clone, Debug, Default)]
pub struct ChecksumCheck(Hasher);

impl ChecksumCheck {
    /// Adds the next received bytes of a message, starting with its frame header.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// True if the completed message arrived unchanged. Resets the check for the next message.
    pub fn is_whole(&mut self) -> bool {
        std::mem::take(&mut self.0).finalize() == RESIDUE
    }
}

#[cfg(test)]
mod tests {
    use ledger_types::limits::REQUEST_ELEMENTS_MAX;
    use prost::Message as _;

    use super::*;
    use crate::method::{BoundedMessage as _, count_elements};
    use crate::v1;

    fn framed(message: &[u8]) -> Vec<u8> {
        let len = u32::try_from(message.len()).unwrap().to_be_bytes();
        [&[0], &len[..], message].concat()
    }

    fn fits(message: &[u8]) -> bool {
        let mut check = ChecksumCheck::default();
        message.chunks(7).for_each(|fragment| check.update(fragment));
        check.is_whole()
    }

    fn read(key: &str) -> v1::ReadRequest {
        v1::ReadRequest { key: key.to_owned(), ..Default::default() }
    }

    #[test]
    fn checksum_is_skipped_by_decoder_and_detects_every_bit_flip() {
        let sent = with_checksums(&framed(&read("a key").encode_to_vec())).unwrap();
        assert!(fits(&sent));
        assert_eq!(v1::ReadRequest::decode(&sent[HEAD_BYTES..]), Ok(read("a key")));
        for bit in 0..8 * sent.len() {
            let mut changed = sent.to_vec();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert!(!fits(&changed), "bit {bit}");
        }
    }

    #[test]
    fn checksum_is_added_to_each_message() {
        let messages = [read("one"), read(""), read("three")].map(|one| one.encode_to_vec());
        let summed =
            with_checksums(&messages.iter().flat_map(|one| framed(one)).collect::<Vec<_>>());
        let (summed, mut begin) = (summed.unwrap(), 0);
        for message in &messages {
            let end = begin + HEAD_BYTES + message.len() + FIELD_BYTES as usize;
            assert!(fits(&summed[begin..end]));
            begin = end;
        }
        assert_eq!(begin, summed.len());
        let whole = framed(&messages[0]);
        assert_eq!(with_checksums(&whole[..whole.len() - 1]), None, "a part of a message");
        assert_eq!(with_checksums(&[1, 0, 0, 0, 0]), None, "a compressed one");
    }

    #[test]
    fn checksum_does_not_count_as_element() {
        let keys = vec!["key".to_owned(); REQUEST_ELEMENTS_MAX];
        let largest = v1::BatchReadRequest { keys, ..Default::default() }.encode_to_vec();
        let summed = with_checksums(&framed(&largest)).unwrap();
        let elements = |message: &[u8]| {
            count_elements(v1::BatchReadRequest::SHAPE, message, REQUEST_ELEMENTS_MAX)
        };
        assert_eq!(elements(&summed[HEAD_BYTES..]), Ok(REQUEST_ELEMENTS_MAX));
        // A checksum field that is not last counts as an ordinary unknown field.
        let twice = [&summed[HEAD_BYTES..], &KEY, &[0; 4]].concat();
        assert!(elements(&twice).is_err());
    }
}
