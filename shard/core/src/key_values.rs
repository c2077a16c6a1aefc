//! Record framing for snapshot files.
//!
//! Each record has a header with the lengths of its key and value, which are checked against limits before memory is
//! allocated. Keys and values are opaque, and the caller provides the reader.

use std::io::{self, Read};

use crate::snapshot::{KEY_VALUE_HEADER_LEN, RECORD_VALUE_BYTES_MAX};

/// The header of a record.
pub fn key_value_header(key_len: usize, value_len: usize) -> [u8; KEY_VALUE_HEADER_LEN] {
    let mut header = [0; KEY_VALUE_HEADER_LEN];
    header[..2].copy_from_slice(&(key_len as u16).to_be_bytes());
    header[2..].copy_from_slice(&(value_len as u32).to_be_bytes());
    header
}

/// Lengths of key and value from a record's header; `None` if the value's is over its limit.
fn key_value_lengths(header: &[u8; KEY_VALUE_HEADER_LEN]) -> Option<(usize, usize)> {
    let [a, b, c, d, e, f] = *header;
    let key_len = usize::from(u16::from_be_bytes([a, b]));
    let value_len = u32::from_be_bytes([c, d, e, f]) as usize;
    (value_len <= RECORD_VALUE_BYTES_MAX).then_some((key_len, value_len))
}

/// The position of a record in a buffer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeyValueOffsets {
    /// Offset of the record's key.
    pub key_at: usize,
    /// Offset of the record's value, where the key ends.
    pub value_at: usize,
    /// Offset of the next record.
    pub end: usize,
}

/// The position of the record at offset `at`; `None` if the record is incomplete.
pub fn key_value_at(bytes: &[u8], at: usize) -> Option<KeyValueOffsets> {
    let header = bytes.get(at..).and_then(|rest| rest.first_chunk())?;
    let (key_len, value_len) = key_value_lengths(header)?;
    let key_at = at + KEY_VALUE_HEADER_LEN;
    let value_at = key_at + key_len;
    let end = value_at + value_len;
    (end <= bytes.len()).then_some(KeyValueOffsets { key_at, value_at, end })
}

/// A record's key and value.
pub type KeyValue<'a> = (&'a [u8], &'a [u8]);

/// Why the next record cannot be read.
#[derive(Debug)]
pub enum KeyValueFault {
    /// The bytes cannot be read.
    Io(io::Error),
    /// The bytes are not a record, or fewer than expected.
    Framing,
}

impl From<io::Error> for KeyValueFault {
    fn from(error: io::Error) -> KeyValueFault {
        KeyValueFault::Io(error)
    }
}

/// Reads records in order, one at a time, reusing the same buffer.
#[derive(Debug)]
pub struct KeyValueReader<R> {
    input: R,
    offset: u64,
    bytes: u64,
    key: Vec<u8>,
    value: Vec<u8>,
}

impl<R: Read> KeyValueReader<R> {
    /// Reads records from an input with this expected length in bytes.
    pub fn new(input: R, bytes: u64) -> KeyValueReader<R> {
        KeyValueReader { input, offset: 0, bytes, key: Vec::new(), value: Vec::new() }
    }

    /// Offset of the next record.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// The input, positioned after the last record that was read.
    pub fn into_input(self) -> R {
        self.input
    }

    /// The next record; `None` at the end. Lengths are checked against the remaining input before memory is allocated.
    pub fn next_key_value(&mut self) -> Result<Option<KeyValue<'_>>, KeyValueFault> {
        let left = self.bytes - self.offset;
        if left == 0 {
            let mut more = [0];
            return match self.input.read(&mut more)? {
                0 => Ok(None),
                _ => Err(KeyValueFault::Framing),
            };
        }
        let mut header = [0; KEY_VALUE_HEADER_LEN];
        if left < header.len() as u64 {
            return Err(KeyValueFault::Framing);
        }
        read_exact(&mut self.input, &mut header)?;
        let (key_len, value_len) = key_value_lengths(&header).ok_or(KeyValueFault::Framing)?;
        let len = (header.len() + key_len + value_len) as u64;
        if len > left {
            return Err(KeyValueFault::Framing);
        }
        self.key.resize(key_len, 0);
        self.value.resize(value_len, 0);
        read_exact(&mut self.input, &mut self.key)?;
        read_exact(&mut self.input, &mut self.value)?;
        self.offset += len;
        Ok(Some((&self.key, &self.value)))
    }
}

fn read_exact(input: &mut impl Read, into: &mut [u8]) -> Result<(), KeyValueFault> {
    match input.read_exact(into) {
        // The input is shorter than its expected length.
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(KeyValueFault::Framing),
        read => Ok(read?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(key: &[u8], value: &[u8]) -> Vec<u8> {
        [&key_value_header(key.len(), value.len())[..], key, value].concat()
    }

    type Records = Vec<(Vec<u8>, Vec<u8>)>;

    /// The records of an input with an expected length of `bytes`; the error is true if the framing is invalid.
    fn read(input: &[u8], bytes: u64) -> Result<Records, bool> {
        let mut reader = KeyValueReader::new(input, bytes);
        let mut records = Vec::new();
        while let Some((key, value)) =
            reader.next_key_value().map_err(|fault| matches!(fault, KeyValueFault::Framing))?
        {
            records.push((key.to_vec(), value.to_vec()));
        }
        assert_eq!(reader.offset(), bytes);
        Ok(records)
    }

    #[test]
    fn records_round_trip_and_reject_wrong_length() {
        let file = [record(b"a", b"1"), record(b"", b""), record(&[7; 300], &[8; 3])].concat();
        let expected =
            [(b"a".to_vec(), b"1".to_vec()), (Vec::new(), Vec::new()), (vec![7; 300], vec![8; 3])];
        assert_eq!(read(&file, file.len() as u64).as_deref(), Ok(&expected[..]));
        assert_eq!(read(&[], 0), Ok(Vec::new()));
        let boundaries = [0, 8, 14];
        for bytes in (0..file.len()).chain([file.len() + 1]) {
            assert_eq!(read(&file, bytes as u64), Err(true), "{bytes} bytes, but more are there");
            if bytes < file.len() {
                let cut = read(&file[..bytes], bytes as u64);
                assert_eq!(cut.is_ok(), boundaries.contains(&bytes), "cut at {bytes}");
            }
        }
    }

    #[test]
    fn record_length_is_bounded_by_limit_and_input() {
        let promised = key_value_header(5, RECORD_VALUE_BYTES_MAX);
        assert_eq!(key_value_at(&promised, 0), None);
        assert_eq!(read(&promised, promised.len() as u64), Err(true));
        let over = key_value_header(0, RECORD_VALUE_BYTES_MAX + 1);
        assert_eq!(read(&over, u64::MAX), Err(true));
        let bytes = [&[9][..], &record(b"key", b"v")].concat();
        assert_eq!(
            key_value_at(&bytes, 1),
            Some(KeyValueOffsets { key_at: 7, value_at: 10, end: 11 })
        );
        assert_eq!(key_value_at(&bytes[..10], 1), None);
        assert_eq!(key_value_at(&bytes, 12), None, "behind the end");
    }
}
