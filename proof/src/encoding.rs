//! The canonical binary encoding. Integers are big-endian, strings are length-prefixed, and trailing bytes are an error.
//!
//! Every value has exactly one accepted encoding. The reader checks each length against its limit and the remaining
//! input before it allocates.

use ledger_types::limits::NAME_BYTES_MAX;
use ledger_types::{Digest, check_name};
use thiserror::Error;

mod field;

pub use field::Field;

/// Why bytes are not a canonical encoding.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the fields")]
pub enum DecodeError {
    #[error("unexpected end of input in {field}")]
    Truncated { field: &'static str },
    #[error("{count} trailing bytes after the last field")]
    TrailingBytes { count: usize },
    #[error("{field} has length {len}, the limit is {max}")]
    TooLong { field: &'static str, len: usize, max: usize },
    #[error("{field} has the unknown value {value}")]
    UnknownValue { field: &'static str, value: u64 },
    /// Text is not UTF-8.
    #[error("{field} is not UTF-8")]
    NotUtf8 { field: &'static str },
    /// A field violates a rule of its format.
    #[error("{field} {rule}")]
    Invalid {
        field: &'static str,
        /// The violated rule, as a phrase that follows the field's name.
        rule: &'static str,
    },
}

impl DecodeError {
    /// Builds the error for a field that violates `rule`, a phrase that follows the field's name in the message.
    pub(crate) fn invalid(field: &'static str, rule: &'static str) -> DecodeError {
        DecodeError::Invalid { field, rule }
    }

    /// Builds the error for a field with an unknown enum value.
    pub(crate) fn unknown(field: &'static str, value: impl Into<u64>) -> DecodeError {
        DecodeError::UnknownValue { field, value: value.into() }
    }
}

/// Reads fields from the front of a byte string.
#[derive(Clone, Debug)]
pub struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    /// Creates a reader at the start of `bytes`.
    pub fn new(bytes: &'a [u8]) -> Reader<'a> {
        Reader { rest: bytes }
    }

    /// Creates a reader after the first of `bytes`, which must be `version`. `field` names that byte in errors.
    pub fn versioned(
        bytes: &'a [u8],
        version: u8,
        field: &'static str,
    ) -> Result<Reader<'a>, DecodeError> {
        let mut reader = Reader::new(bytes);
        match reader.u8(field)? {
            found if found == version => Ok(reader),
            found => Err(DecodeError::unknown(field, found)),
        }
    }

    /// Reads one value that takes up all of `bytes`.
    pub fn whole<T>(
        bytes: &'a [u8],
        read: impl FnOnce(&mut Reader<'a>) -> Result<T, DecodeError>,
    ) -> Result<T, DecodeError> {
        let mut reader = Reader::new(bytes);
        let value = read(&mut reader)?;
        reader.finish()?;
        Ok(value)
    }

    /// Consumes the magic bytes at the start of a file. On a mismatch, the error is built from `field` and `rule`.
    pub fn magic(
        &mut self,
        magic: [u8; 16],
        field: &'static str,
        rule: &'static str,
    ) -> Result<(), DecodeError> {
        match self.array::<16>(field)? == magic {
            true => Ok(()),
            false => Err(DecodeError::invalid(field, rule)),
        }
    }

    /// Number of unread bytes.
    pub fn remaining(&self) -> usize {
        self.rest.len()
    }

    /// Reads the next `len` bytes.
    pub fn take(&mut self, field: &'static str, len: usize) -> Result<&'a [u8], DecodeError> {
        let (taken, rest) =
            self.rest.split_at_checked(len).ok_or(DecodeError::Truncated { field })?;
        self.rest = rest;
        Ok(taken)
    }

    /// Reads the next `N` bytes.
    pub fn array<const N: usize>(&mut self, field: &'static str) -> Result<[u8; N], DecodeError> {
        let (taken, rest) =
            self.rest.split_first_chunk().ok_or(DecodeError::Truncated { field })?;
        self.rest = rest;
        Ok(*taken)
    }

    /// Reads one byte.
    pub fn u8(&mut self, field: &'static str) -> Result<u8, DecodeError> {
        Ok(self.array::<1>(field)?[0])
    }

    /// Reads a 16-bit integer.
    pub fn u16(&mut self, field: &'static str) -> Result<u16, DecodeError> {
        Ok(u16::from_be_bytes(self.array(field)?))
    }

    /// Reads a 32-bit integer.
    pub fn u32(&mut self, field: &'static str) -> Result<u32, DecodeError> {
        Ok(u32::from_be_bytes(self.array(field)?))
    }

    /// Reads a 64-bit integer.
    pub fn u64(&mut self, field: &'static str) -> Result<u64, DecodeError> {
        Ok(u64::from_be_bytes(self.array(field)?))
    }

    /// Reads a digest.
    pub fn digest(&mut self, field: &'static str) -> Result<Digest, DecodeError> {
        Ok(Digest(self.array(field)?))
    }

    /// Reads a boolean: one byte, 0 or 1.
    pub fn flag(&mut self, field: &'static str) -> Result<bool, DecodeError> {
        match self.u8(field)? {
            0 => Ok(false),
            1 => Ok(true),
            value => Err(DecodeError::unknown(field, value)),
        }
    }

    /// Reads at most `max` bytes with a 16-bit length prefix.
    pub fn bytes_u16(&mut self, field: &'static str, max: usize) -> Result<&'a [u8], DecodeError> {
        let len = usize::from(self.u16(field)?);
        self.counted(field, len, max)
    }

    /// Reads at most `max` bytes with a 32-bit length prefix.
    pub fn bytes_u32(&mut self, field: &'static str, max: usize) -> Result<&'a [u8], DecodeError> {
        let len = self.u32(field)? as usize;
        self.counted(field, len, max)
    }

    /// Reads text of at most `max` bytes with a 16-bit length prefix.
    pub fn text_u16(&mut self, field: &'static str, max: usize) -> Result<&'a str, DecodeError> {
        let bytes = self.bytes_u16(field, max)?;
        std::str::from_utf8(bytes).map_err(|_| DecodeError::NotUtf8 { field })
    }

    /// Reads a cluster domain or a node name.
    pub(crate) fn name(&mut self, field: &'static str) -> Result<String, DecodeError> {
        let name = self.text_u16(field, NAME_BYTES_MAX)?;
        match check_name(field, name) {
            Ok(()) => Ok(name.to_owned()),
            Err(_) => Err(DecodeError::invalid(field, "may only contain a-z, 0-9, '.' and '-'")),
        }
    }

    /// Reads text of at most `max` bytes with a 32-bit length prefix.
    pub fn text_u32(&mut self, field: &'static str, max: usize) -> Result<&'a str, DecodeError> {
        let bytes = self.bytes_u32(field, max)?;
        std::str::from_utf8(bytes).map_err(|_| DecodeError::NotUtf8 { field })
    }

    /// Validates a count of items that take at least `item_bytes_min` bytes each. Rejects a count above `max` or above
    /// what the remaining input can hold, so allocating for the result is safe.
    pub fn count(
        &self,
        field: &'static str,
        count: usize,
        max: usize,
        item_bytes_min: usize,
    ) -> Result<usize, DecodeError> {
        if count > max {
            return Err(DecodeError::TooLong { field, len: count, max });
        }
        match count.checked_mul(item_bytes_min) {
            Some(len) if len <= self.rest.len() => Ok(count),
            _ => Err(DecodeError::Truncated { field }),
        }
    }

    /// Reads `count` items. `limits` holds the maximum count and the minimum item size, which [`Reader::count`] checks
    /// first.
    pub fn list<T>(
        &mut self,
        field: &'static str,
        count: usize,
        limits: (usize, usize),
        mut read: impl FnMut(&mut Reader<'a>) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        let (max, item_bytes_min) = limits;
        let count = self.count(field, count, max, item_bytes_min)?;
        let mut items = Vec::with_capacity(count);
        for _ in 0..count {
            items.push(read(self)?);
        }
        Ok(items)
    }

    /// Reads at most `max` digests with a 16-bit count prefix.
    pub fn digests_u16(
        &mut self,
        field: &'static str,
        max: usize,
    ) -> Result<Vec<Digest>, DecodeError> {
        let count = usize::from(self.u16(field)?);
        self.list(field, count, (max, Digest::LEN), |reader| reader.digest(field))
    }

    /// Finishes decoding. Fails if there are trailing bytes.
    pub fn finish(self) -> Result<(), DecodeError> {
        match self.rest.len() {
            0 => Ok(()),
            count => Err(DecodeError::TrailingBytes { count }),
        }
    }

    fn counted(
        &mut self,
        field: &'static str,
        len: usize,
        max: usize,
    ) -> Result<&'a [u8], DecodeError> {
        if len > max {
            return Err(DecodeError::TooLong { field, len, max });
        }
        self.take(field, len)
    }
}

/// Appends fields to a buffer.
#[derive(Debug)]
pub struct Writer<'a> {
    out: &'a mut Vec<u8>,
}

impl<'a> Writer<'a> {
    /// Creates a writer that appends to `out`.
    pub fn new(out: &'a mut Vec<u8>) -> Writer<'a> {
        Writer { out }
    }

    /// Writes one byte.
    pub fn u8(&mut self, value: u8) {
        self.out.push(value);
    }

    /// Writes a 16-bit integer.
    pub fn u16(&mut self, value: u16) {
        self.out.extend_from_slice(&value.to_be_bytes());
    }

    /// Writes a 32-bit integer.
    pub fn u32(&mut self, value: u32) {
        self.out.extend_from_slice(&value.to_be_bytes());
    }

    /// Writes a 64-bit integer.
    pub fn u64(&mut self, value: u64) {
        self.out.extend_from_slice(&value.to_be_bytes());
    }

    /// Writes a boolean: one byte, 0 or 1.
    pub fn flag(&mut self, value: bool) {
        self.u8(value.into());
    }

    /// Writes a digest.
    pub fn digest(&mut self, value: &Digest) {
        self.out.extend_from_slice(&value.0);
    }

    /// Writes bytes without a length prefix.
    pub fn raw(&mut self, bytes: &[u8]) {
        self.out.extend_from_slice(bytes);
    }

    /// Writes bytes with a 16-bit length prefix.
    pub fn bytes_u16(&mut self, bytes: &[u8]) {
        self.u16(u16::try_from(bytes.len()).expect("checked against a limit below 64 KiB"));
        self.raw(bytes);
    }

    /// Writes bytes with a 32-bit length prefix.
    pub fn bytes_u32(&mut self, bytes: &[u8]) {
        self.u32(u32::try_from(bytes.len()).expect("checked against a limit below 4 GiB"));
        self.raw(bytes);
    }

    /// Writes digests with a 16-bit count prefix.
    pub fn digests_u16(&mut self, digests: &[Digest]) {
        self.u16(u16::try_from(digests.len()).expect("paths have fewer than 65,536 hashes"));
        for digest in digests {
            self.digest(digest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reader_round_trips_fields_and_rejects_trailing_bytes() {
        let mut bytes = Vec::new();
        let mut writer = Writer::new(&mut bytes);
        writer.u16(0x0102);
        writer.flag(true);
        writer.bytes_u32(b"abc");
        writer.digests_u16(&[Digest([7; 32])]);
        let mut reader = Reader::new(&bytes);
        assert_eq!(reader.u16("a"), Ok(0x0102));
        assert_eq!(reader.flag("b"), Ok(true));
        assert_eq!(reader.text_u32("c", 3), Ok("abc"));
        assert_eq!(reader.digests_u16("d", 1), Ok(vec![Digest([7; 32])]));
        assert_eq!(reader.clone().finish(), Ok(()));
        let mut short = Reader::new(&bytes[..5]);
        short.take("head", 3).unwrap();
        assert_eq!(short.u64("e"), Err(DecodeError::Truncated { field: "e" }));
        assert_eq!(short.finish(), Err(DecodeError::TrailingBytes { count: 2 }));
    }

    #[test]
    fn reader_checks_lengths_before_reading() {
        let huge = [0xff; 8];
        let too_long = DecodeError::TooLong { field: "f", len: 0xffff, max: 16 };
        assert_eq!(Reader::new(&huge).bytes_u16("f", 16), Err(too_long.clone()));
        assert_eq!(Reader::new(&huge).digests_u16("f", 16), Err(too_long));
        let truncated = DecodeError::Truncated { field: "f" };
        assert_eq!(Reader::new(&huge).digests_u16("f", 0x10000), Err(truncated.clone()));
        assert_eq!(Reader::new(&huge).count("f", usize::MAX, usize::MAX, 32), Err(truncated));
        let unknown = DecodeError::UnknownValue { field: "f", value: 255 };
        assert_eq!(Reader::new(&huge).flag("f"), Err(unknown));
    }

    #[test]
    fn reader_rejects_unknown_version() {
        let rest = Reader::versioned(&[1, 7], 1, "v").and_then(|mut reader| reader.u8("a"));
        assert_eq!(rest, Ok(7));
        let rejected = |bytes| Reader::versioned(bytes, 1, "v").err();
        assert_eq!(rejected(&[2, 7]), Some(DecodeError::UnknownValue { field: "v", value: 2 }));
        assert_eq!(rejected(&[]), Some(DecodeError::Truncated { field: "v" }));
    }

    #[test]
    fn reader_rejects_impossible_list_count() {
        let read = |count, max| {
            Reader::new(&[0, 1, 0, 2]).list("l", count, (max, 2), |reader| reader.u16("item"))
        };
        assert_eq!(read(2, 2), Ok(vec![1, 2]));
        assert_eq!(read(2, 1), Err(DecodeError::TooLong { field: "l", len: 2, max: 1 }));
        assert_eq!(read(3, 3), Err(DecodeError::Truncated { field: "l" }));
    }
}
