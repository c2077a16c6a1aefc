//! CSV reader and writer for relationships (RFC 4180), including common spreadsheet dialects.
//!
//! The delimiter and column order are detected from the first row. An ambiguous row is rejected, never guessed at. The
//! `csv` crate is not used because it accepts a quote anywhere in a field and does not report which fields were quoted.

use std::io::Write;

use ledger_client::Relationship;
use ledger_types::printable;

use super::fault::{Fault, WriteFault};

/// Column names in a header row.
const COLUMNS: [&str; 3] = ["resource", "relation", "subject"];
/// Supported delimiters. Spreadsheets use a semicolon in locales with a decimal comma.
const DELIMITERS: [char; 3] = [',', ';', '\t'];
/// How to fix an ambiguous first row.
const ADVICE: &str = "start the file with the header resource,relation,subject";

/// Delimiter and column order of a file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Dialect {
    delimiter: char,
    /// Column indexes of resource, relation and subject.
    places: [usize; 3],
}

/// Classification of a file's first row.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum FirstRow {
    /// A header with the column names, in any order.
    Heading(Dialect),
    Relationship(Dialect),
}

struct Field {
    text: String,
    is_quoted: bool,
}

impl FirstRow {
    /// Parses the first row; `next` is the second row, if any. Fails if the row is ambiguous or invalid.
    pub(crate) fn read(line: &str, next: &str) -> Result<FirstRow, Fault> {
        let unclear = |problem: &str| Fault::new("line", format!("{problem}: {ADVICE}"));
        let rows = DELIMITERS.map(|delimiter| (delimiter, split(line, delimiter)));
        let rows = || rows.iter().filter_map(|(by, row)| Some((*by, row.as_ref().ok()?)));
        let known = |row: &[Field]| row.iter().filter(|field| field.column().is_some()).count();
        let most = rows().max_by_key(|(_, row)| known(row));
        if let Some((delimiter, row)) = most.filter(|(_, row)| known(row) > 0) {
            return heading(delimiter, row).map(FirstRow::Heading);
        }
        let mut ways = rows().filter(|(_, row)| row.len() == 3 || width(row) == 3);
        let Some((delimiter, row)) = ways.next() else {
            let row = split(line, DELIMITERS[0])?;
            return Err(unclear(&format!("has {} columns, expected 3", row.len())));
        };
        if ways.next().is_some() {
            return Err(unclear("has an ambiguous delimiter"));
        }
        // An unrecognized header that is imported as a relationship would create an unintended grant.
        let types = |row: &[Field]| {
            let ends = [0, 2].iter().filter_map(|place: &usize| row.get(*place));
            ends.filter(|field| field.text.contains(':')).count()
        };
        if types(row) < 2 && split(next, delimiter).is_ok_and(|next| types(&next) == 2) {
            return Err(unclear("is neither a relationship like the next row nor a known header"));
        }
        if types(row) == 0 {
            return Err(unclear("could be a header or a relationship"));
        }
        Ok(FirstRow::Relationship(Dialect { delimiter, places: [0, 1, 2] }))
    }
}

fn heading(delimiter: char, row: &[Field]) -> Result<Dialect, Fault> {
    for (place, field) in row.iter().enumerate() {
        let name = field.text.trim();
        if !name.is_empty() && field.column().is_none() {
            let problem = format!(
                "has the unknown name `{name}`, expected resource, relation or subject; if this row is a \
                 relationship, {ADVICE}"
            );
            return Err(Fault::new(format!("column {}", place + 1), problem));
        }
    }
    let mut places = [0; 3];
    for (number, name) in COLUMNS.iter().enumerate() {
        let mut found = row.iter().enumerate().filter(|(_, field)| field.column() == Some(number));
        places[number] =
            found.next().ok_or_else(|| Fault::new(*name, "is missing from the header"))?.0;
        if let Some((again, _)) = found.next() {
            let problem = format!("is duplicated in the header, in column {}", again + 1);
            return Err(Fault::new(*name, problem));
        }
    }
    Ok(Dialect { delimiter, places })
}

impl Dialect {
    /// Parses a data row. Returns `None` if all its fields are empty.
    pub(crate) fn read(&self, line: &str) -> Result<Option<[String; 3]>, Fault> {
        let row = split(line, self.delimiter)?;
        if width(&row) == 0 {
            return Ok(None);
        }
        let is_surplus = |(place, field): (usize, &Field)| {
            !self.places.contains(&place) && !field.text.trim().is_empty()
        };
        let last = self.places.iter().max().expect("there are three");
        if row.len() <= *last || row.iter().enumerate().any(is_surplus) {
            return Err(Fault::new("line", format!("has {} columns, expected 3", row.len())));
        }
        let fields = self.places.map(|place| &row[place]);
        if fields.iter().enumerate().all(|(number, field)| field.is_name_of(number)) {
            return Err(Fault::new(
                "line",
                "repeats the header; quote the fields if it is a relationship",
            ));
        }
        for (name, field) in COLUMNS.iter().zip(fields) {
            field.check().map_err(|problem| Fault::new(*name, problem))?;
        }
        Ok(Some(fields.map(|field| field.text.clone())))
    }
}

impl Field {
    /// Returns the column that this field names, if it is a header field.
    fn column(&self) -> Option<usize> {
        COLUMNS.iter().position(|name| self.text.trim().eq_ignore_ascii_case(name))
    }

    fn is_name_of(&self, column: usize) -> bool {
        !self.is_quoted && self.column() == Some(column)
    }

    /// Rejects invisible characters in unquoted fields, where they are almost certainly accidental.
    fn check(&self) -> Result<(), &'static str> {
        if self.is_quoted {
            return Ok(());
        }
        if self.text.trim() != self.text {
            return Err("has leading or trailing whitespace; quote the field if that is intended");
        }
        if printable(&self.text) != self.text {
            return Err("has an invisible character; quote the field if that is intended");
        }
        Ok(())
    }
}

/// The number of fields up to the last one that is not empty: spreadsheets pad rows.
fn width(row: &[Field]) -> usize {
    row.iter().rposition(|field| !field.text.trim().is_empty()).map_or(0, |last| last + 1)
}

/// Splits a row into fields. A quoted field may contain delimiters and doubled quotes, but no line breaks.
fn split(text: &str, delimiter: char) -> Result<Vec<Field>, Fault> {
    let fault = |number: usize, problem: &str| {
        let name = COLUMNS.get(number).map(|name| (*name).to_owned());
        Fault::new(name.unwrap_or_else(|| format!("column {}", number + 1)), problem)
    };
    let mut row = Vec::with_capacity(COLUMNS.len());
    let mut rest = text;
    loop {
        let number = row.len();
        let Some(quoted) = rest.strip_prefix('"') else {
            let (field, left) = match rest.split_once(delimiter) {
                Some((field, left)) => (field, Some(left)),
                None => (rest, None),
            };
            if field.contains('"') {
                return Err(fault(number, "has a quote inside an unquoted field"));
            }
            row.push(Field { text: field.to_owned(), is_quoted: false });
            match left {
                Some(left) => rest = left,
                None => return Ok(row),
            }
            continue;
        };
        let mut field = String::new();
        let mut left = quoted;
        loop {
            let (part, behind) =
                left.split_once('"').ok_or_else(|| fault(number, "has no closing quote"))?;
            field.push_str(part);
            left = behind;
            let Some(doubled) = left.strip_prefix('"') else { break };
            field.push('"');
            left = doubled;
        }
        row.push(Field { text: field, is_quoted: true });
        match left.strip_prefix(delimiter) {
            Some(behind) => rest = behind,
            None if left.is_empty() => return Ok(row),
            None => return Err(fault(number, "has text after its closing quote")),
        }
    }
}

/// Returns the header line. Without it, the first data row could be mistaken for a header.
pub(crate) fn heading_line() -> String {
    format!("{}\n", COLUMNS.join(","))
}

/// Writes a relationship as a row. Fails if a field contains a line break, which the reader does not support.
pub(crate) fn write(out: &mut impl Write, one: &Relationship) -> Result<(), WriteFault> {
    for (number, field) in [&one.resource, &one.relation, &one.subject].iter().enumerate() {
        if field.contains(['\n', '\r']) {
            return Err(WriteFault::LineEnd(COLUMNS[number]));
        }
        if number > 0 {
            out.write_all(b",")?;
        }
        let plain = Field { text: (*field).clone(), is_quoted: false };
        let is_plain = !field.contains(['"', ',']) && plain.check().is_ok();
        match is_plain && plain.column().is_none() {
            true => out.write_all(field.as_bytes())?,
            false => write!(out, "\"{}\"", field.replace('"', "\"\""))?,
        }
    }
    out.write_all(b"\n")?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The parsed rows of a file, or the error of the first invalid one.
    fn rows(lines: &[&str]) -> Result<Vec<[String; 3]>, String> {
        let text = |fault: Fault| format!("{}: {}", fault.field, fault.problem);
        let first = FirstRow::read(lines[0], lines.get(1).unwrap_or(&"")).map_err(text)?;
        let (dialect, from) = match first {
            FirstRow::Heading(dialect) => (dialect, 1),
            FirstRow::Relationship(dialect) => (dialect, 0),
        };
        let read = lines[from..].iter().map(|line| dialect.read(line));
        read.filter_map(|row| row.map_err(text).transpose()).collect()
    }

    #[test]
    fn reader_accepts_spreadsheet_dialects() {
        let meant = [["doc:1", "viewer", "user:a"].map(str::to_owned)];
        for lines in [
            &["resource,relation,subject", "doc:1,viewer,user:a"][..],
            &["Resource, RELATION ,Subject", "doc:1,viewer,user:a"],
            &["\"resource\",\"relation\",\"subject\"", "\"doc:1\",\"viewer\",\"user:a\""],
            &["resource;relation;subject", "doc:1;viewer;user:a"],
            &["resource\trelation\tsubject", "doc:1\tviewer\tuser:a"],
            &["subject,resource,relation", "user:a,doc:1,viewer"],
            &["resource,relation,subject,,", "doc:1,viewer,user:a,,", ",,,,"],
            &["doc:1,viewer,user:a"],
            &["doc:1;viewer;user:a", ";;"],
            &["doc:1,viewer,user:a,"],
        ] {
            assert_eq!(rows(lines).as_deref(), Ok(&meant[..]), "{lines:?}");
        }
        let untyped = rows(&["resource,relation,subject", "a,r,1", "b,r,2"]).unwrap();
        assert_eq!(untyped.len(), 2, "names need no type");
    }

    #[test]
    fn reader_rejects_ambiguous_and_invalid_rows() {
        let heading = "resource,relation,subject";
        for (lines, words) in [
            (&["resource,relation", "doc:1,viewer"][..], "subject: is missing"),
            (
                &["resource,relation,user", "doc:1,viewer,user:a"],
                "column 3: has the unknown name `user`",
            ),
            (
                &["resource,relation,subject,note", "a,b,c,d"],
                "column 4: has the unknown name `note`",
            ),
            (
                &["resource,relation,subject,Subject", "a,b,c,d"],
                "subject: is duplicated in the header",
            ),
            (&["Objekt,Recht,Person", "doc:1,viewer,user:a"], "nor a known header"),
            (&["Objekt,Recht,Person", "plan,viewer,ann"], "could be a header or a relationship"),
            (&["doc:1;x,viewer,user:a;y", "doc:1,viewer,user:a"], "ambiguous delimiter"),
            (&["doc:1|viewer|user:a"], "has 1 columns"),
            (&[heading, "doc:1;viewer;user:a"], "line: has 1 columns"),
            (&[heading, "doc:1,viewer,user:a,more"], "line: has 4 columns"),
            (&[heading, "doc:1, viewer,user:a"], "relation: has leading or trailing whitespace"),
            (
                &[heading, "doc:1,viewer,user:a\u{a0}"],
                "subject: has leading or trailing whitespace",
            ),
            (&[heading, "\u{feff}doc:1,viewer,user:a"], "resource: has an invisible character"),
            (&[heading, "doc:1,viewer,user:a\rdoc:2"], "subject: has an invisible character"),
            (&[heading, "Resource,Relation,Subject"], "line: repeats the header"),
            (&[heading, "doc:1,viewer,\"user:a"], "subject: has no closing quote"),
            (&[heading, "\"doc:1\"x,viewer,user:a"], "resource: has text after"),
            (&[heading, "doc:1,view\"er,user:a"], "relation: has a quote"),
        ] {
            let output = rows(lines).unwrap_err();
            assert!(output.contains(words), "{lines:?}: {output}");
        }
    }

    #[test]
    fn writer_output_round_trips() {
        for parts in [
            ["doc:1", "viewer", "user:a"],
            ["a,b", "say \"x\"", "\"quoted\""],
            [" blank ", "resource", "subject"],
            ["resource", "relation", "subject"],
            ["a;b\t", "\u{feff}r", "\u{1b}[2K"],
        ] {
            let [resource, relation, subject] = parts.map(str::to_owned);
            let mut file = heading_line().into_bytes();
            write(&mut file, &Relationship { resource, relation, subject }).unwrap();
            let file = String::from_utf8(file).unwrap();
            let lines: Vec<&str> = file.split_terminator('\n').collect();
            assert_eq!(rows(&lines), Ok(vec![parts.map(str::to_owned)]));
        }
        let [resource, relation, subject] = ["a\nb", "r", "s"].map(str::to_owned);
        let rejected = write(&mut Vec::new(), &Relationship { resource, relation, subject });
        assert!(matches!(rejected, Err(WriteFault::LineEnd("resource"))));
    }
}
