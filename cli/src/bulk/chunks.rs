//! Splits an import file into numbered chunks.
//!
//! Chunking is deterministic for a given file and chunk size, which a resumed import relies on. A truncated line is
//! never accepted as an item.

use std::io::{BufRead as _, BufReader, Error, ErrorKind, Read};

use ledger_client::ImportChunk;

use super::csv::{Dialect, FirstRow};
use super::fault::Fault;
use super::items::{self, Item};
use crate::bulk::FileFormat;

/// Maximum line length in bytes: enough for a value of maximum size with every byte escaped.
const LINE_BYTES_MAX: u64 = 8 * 1024 * 1024;
/// Target chunk size in bytes. A chunk ends with the item that reaches it.
const CHUNK_BYTES: usize = 1024 * 1024;
const BUFFER_BYTES: usize = 256 * 1024;
/// UTF-8 byte order mark, which some programs write at the start of a file. It is skipped.
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// A line that is not a valid item.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct BadLine {
    /// Line number, starting at 1.
    pub(crate) line: u64,
    pub(crate) fault: Fault,
    /// The raw line, truncated to the maximum line length.
    pub(crate) text: Vec<u8>,
    /// The CSV header, set on the first invalid line only. It determines the column order.
    pub(crate) heading: Option<Vec<u8>>,
}

/// Items that are imported as one transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Chunk {
    /// Chunk number, starting at 1.
    pub(crate) number: u64,
    pub(crate) items: ImportChunk,
    /// File offset of the end of the chunk.
    pub(crate) end: u64,
}

impl Chunk {
    pub(crate) fn len(&self) -> u64 {
        (self.items.entities.len() + self.items.relationships.len()) as u64
    }
}

/// Reads the chunks of a file in order.
pub(crate) struct Chunks<R> {
    reader: BufReader<R>,
    format: FileFormat,
    /// CSV dialect, known after the first row.
    dialect: Option<Dialect>,
    /// The CSV header, kept until it is reported with the first invalid line.
    heading: Option<Vec<u8>>,
    items_max: usize,
    number: u64,
    line: u64,
    end: u64,
    buffer: Vec<u8>,
}

impl<R: Read> Chunks<R> {
    pub(crate) fn new(input: R, format: FileFormat, items_max: usize) -> Chunks<R> {
        Chunks {
            reader: BufReader::with_capacity(BUFFER_BYTES, input),
            format,
            dialect: None,
            heading: None,
            items_max,
            number: 0,
            line: 0,
            end: 0,
            buffer: Vec::new(),
        }
    }

    /// Returns the next chunk, or `None` at the end of the file. Invalid lines are passed to `bad`. Fails on an I/O
    /// error, or if the CSV dialect cannot be detected from the first line.
    pub(crate) fn next(
        &mut self,
        bad: &mut dyn FnMut(BadLine) -> std::io::Result<()>,
    ) -> std::io::Result<Option<Chunk>> {
        let mut items = ImportChunk::default();
        let (mut count, mut bytes) = (0, 0);
        while count < self.items_max && bytes < CHUNK_BYTES {
            let Some(is_whole) = self.read_line()? else { break };
            let read = match is_whole {
                true => self.read_item()?,
                false => Err(Fault::new("line", format!("is longer than {LINE_BYTES_MAX} bytes"))),
            };
            match read {
                Ok(None) => continue,
                Ok(Some(item)) => {
                    (count, bytes) = (count + 1, bytes + item.bytes());
                    match item {
                        Item::Entity(entity) => items.entities.push(entity),
                        Item::Relationship(one) => items.relationships.push(one),
                    }
                }
                Err(Fault { field, problem })
                    if self.format == FileFormat::Csv && self.dialect.is_none() =>
                {
                    let what = format!("line {}: {field}: {problem}", self.line);
                    return Err(Error::new(ErrorKind::InvalidData, what));
                }
                Err(fault) => {
                    let (text, heading) = (self.buffer.clone(), self.heading.take());
                    bad(BadLine { line: self.line, fault, text, heading })?;
                }
            }
        }
        if count == 0 {
            return Ok(None);
        }
        self.number += 1;
        Ok(Some(Chunk { number: self.number, items, end: self.end }))
    }

    /// Parses the buffered line. Returns `None` for an empty line or a header.
    fn read_item(&mut self) -> std::io::Result<Result<Option<Item>, Fault>> {
        let text = match std::str::from_utf8(&self.buffer) {
            Ok(text) if text.trim().is_empty() => return Ok(Ok(None)),
            Ok(text) => text,
            Err(error) => {
                let byte = error.valid_up_to() + 1;
                return Ok(Err(Fault::new("line", format!("is not valid UTF-8 at byte {byte}"))));
            }
        };
        if self.format == FileFormat::Jsonl {
            return Ok(items::read_json(text).map(Some));
        }
        let dialect = match &self.dialect {
            Some(dialect) => dialect,
            None => {
                let next = self.reader.fill_buf()?.split(|byte| *byte == b'\n').next();
                let next = String::from_utf8_lossy(next.unwrap_or_default());
                match FirstRow::read(text, next.trim_end_matches('\r')) {
                    Ok(FirstRow::Relationship(dialect)) => &*self.dialect.insert(dialect),
                    Ok(FirstRow::Heading(dialect)) => {
                        self.dialect = Some(dialect);
                        self.heading = Some(self.buffer.clone());
                        return Ok(Ok(None));
                    }
                    Err(fault) => return Ok(Err(fault)),
                }
            }
        };
        let read = dialect.read(text);
        Ok(read.and_then(|row| row.map(items::relationship).transpose()))
    }

    /// Reads a line into the buffer, without its terminator. Returns `None` at the end of the file, and false if the
    /// line was too long and was truncated.
    fn read_line(&mut self) -> std::io::Result<Option<bool>> {
        self.buffer.clear();
        let mut limited = (&mut self.reader).take(LINE_BYTES_MAX);
        let read = limited.read_until(b'\n', &mut self.buffer)?;
        if read == 0 {
            return Ok(None);
        }
        self.line += 1;
        self.end += read as u64;
        let is_whole = self.buffer.last() == Some(&b'\n') || (read as u64) < LINE_BYTES_MAX;
        if !is_whole {
            self.end += self.reader.skip_until(b'\n')? as u64;
        }
        while self.buffer.last().is_some_and(|last| matches!(last, b'\n' | b'\r')) {
            self.buffer.pop();
        }
        if self.line == 1 {
            if self.buffer.starts_with(BYTE_ORDER_MARK) {
                self.buffer.drain(..BYTE_ORDER_MARK.len());
            }
            let is_utf_16 =
                [[0xff, 0xfe], [0xfe, 0xff]].iter().any(|mark| self.buffer.starts_with(mark));
            if is_utf_16 || self.buffer.contains(&0) {
                let what = "file is UTF-16; save it as UTF-8 (\"CSV UTF-8\" in spreadsheets)";
                return Err(Error::new(ErrorKind::InvalidData, what));
            }
        }
        Ok(Some(is_whole))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunks(text: &str, items_max: usize) -> (Vec<Chunk>, Vec<BadLine>) {
        read(text.as_bytes(), FileFormat::Csv, items_max).unwrap()
    }

    fn read(
        bytes: &[u8],
        format: FileFormat,
        items_max: usize,
    ) -> std::io::Result<(Vec<Chunk>, Vec<BadLine>)> {
        let mut source = Chunks::new(bytes, format, items_max);
        let (mut found, mut bad) = (Vec::new(), Vec::new());
        let mut take = |line| {
            bad.push(line);
            Ok(())
        };
        while let Some(chunk) = source.next(&mut take)? {
            found.push(chunk);
        }
        Ok((found, bad))
    }

    #[test]
    fn encoding_skips_utf8_bom_and_rejects_utf16() {
        let csv = "\u{feff}resource,relation,subject\r\ndoc:1,viewer,user:a\r\n";
        let (found, bad) = chunks(csv, 9);
        assert_eq!((found[0].len(), bad.len()), (1, 0));
        let (found, _) = chunks("\u{feff}doc:1,viewer,user:a\r\n", 9);
        assert_eq!(found[0].items.relationships[0].resource, "doc:1");
        let json = "\u{feff}{\"key\": \"a\", \"value\": \"b\"}\n";
        let (found, bad) = read(json.as_bytes(), FileFormat::Jsonl, 9).unwrap();
        assert_eq!((found[0].items.entities[0].key.as_str(), bad.len()), ("a", 0));

        let wide = |text: &str, mark: &[u8]| {
            let bytes = text.encode_utf16().flat_map(u16::to_le_bytes);
            mark.iter().copied().chain(bytes).collect::<Vec<u8>>()
        };
        for format in [FileFormat::Csv, FileFormat::Jsonl] {
            for mark in [&[0xff, 0xfe][..], &[]] {
                let error = read(&wide("doc:1,viewer,user:a\r\n", mark), format, 9).unwrap_err();
                assert!(error.to_string().contains("UTF-16"), "{error}");
            }
        }
    }

    #[test]
    fn invalid_first_row_rejects_whole_file() {
        let error = read(b"subject,relation,object\na:1,r,b:2\n", FileFormat::Csv, 9).unwrap_err();
        assert!(
            error.to_string().contains("line 1: column 3: has the unknown name `object`"),
            "{error}"
        );
        let error = read(b"Gr\xf6\xdfe,r,s\na:1,r,b:2\n", FileFormat::Csv, 9).unwrap_err();
        assert!(
            error.to_string().contains("line 1: line: is not valid UTF-8 at byte 3"),
            "{error}"
        );
        let (_, bad) = read(b"a:1,r,b:2\na:1,r,b\xfc\n", FileFormat::Csv, 9).unwrap();
        assert_eq!((bad[0].line, &*bad[0].fault.problem), (2, "is not valid UTF-8 at byte 8"));
        let (_, bad) = chunks("subject,relation,resource\nuser:a,viewer\n,viewer,doc:1\n", 9);
        let headings: Vec<Option<&[u8]>> = bad.iter().map(|bad| bad.heading.as_deref()).collect();
        assert_eq!(headings, [Some(&b"subject,relation,resource"[..]), None]);
    }

    #[test]
    fn chunks_contain_valid_lines_and_report_invalid_lines() {
        let text = "resource,relation,subject\na,r,1\nbad\na,r,2\r\n\na,,3\na,r,4\na,r,5";
        let (found, bad) = chunks(text, 3);
        let subjects: Vec<Vec<&str>> = found
            .iter()
            .map(|chunk| chunk.items.relationships.iter().map(|one| one.subject.as_str()).collect())
            .collect();
        assert_eq!(subjects, [vec!["1", "2", "4"], vec!["5"]]);
        let reported: Vec<(u64, &str)> =
            bad.iter().map(|bad| (bad.line, bad.fault.field.as_str())).collect();
        assert_eq!(reported, [(3, "line"), (6, "relation")]);
        assert_eq!(bad[0].text, b"bad");
        assert_eq!(found[1].end, text.len() as u64);
    }
}
