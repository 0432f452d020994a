//! Streams the records of a file, each with its number and line, in bounded memory.

use std::io::{BufRead, Read};

use bytes::Bytes;
use kvasir_core::limits::{BUCKET_MAX_BYTES, KEY_MAX_BYTES, VALUE_HARD_MAX_BYTES};

use super::csv::{Cell, RecordParser};
use super::elements::{JsonSplitter, ParseError};
use super::layout::Layout;
use super::line::{ImportValue, Pair, pair, parse_fields, parse_member, parse_object};
use super::table::TableLayout;

/// The longest line of an export. Escapes can grow the largest collection sixfold in its JSON form,
/// and double that in the line.
const RECORD_MAX_BYTES: usize = 12 * VALUE_HARD_MAX_BYTES + 6 * (KEY_MAX_BYTES + BUCKET_MAX_BYTES);

/// One record: a line, a CSV row or a JSON value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceRecord {
    /// Index among the file's records, from 0.
    pub number: u64,
    /// The 1-based line on which the record begins.
    pub line: u64,
    /// Byte offset of the record's end in the text.
    pub end: u64,
    /// `None` for a blank record or a header.
    pub pair: Option<Pair>,
}

/// An error that ends reading. Line numbers start at 1.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    #[error("line {line}: {reason}")]
    Malformed { line: u64, reason: String },
    /// The user needs to specify the encoding.
    #[error("line {line}: invalid UTF-8 byte 0x{byte:02x}")]
    InvalidUtf8 { line: u64, byte: u8 },
    /// The quotes may be CSV quoting or part of the value. The user needs to specify the format.
    #[error("line {line}: ambiguous quotes: they may be part of the value or CSV quoting")]
    AmbiguousQuotes { line: u64 },
    #[error("line {line}: the file cannot be read: {error}")]
    Unreadable { line: u64, error: std::io::Error },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ParseOptions {
    pub line_end: u8,
    /// Keys and values must be UTF-8.
    pub require_utf8: bool,
    /// Reject a TSV value that looks like a quoted CSV cell.
    pub reject_quoted: bool,
}

pub struct RecordReader {
    input: Input,
    options: ParseOptions,
    records: u64,
}

enum Input {
    Lines { lines: Lines, header_lines: u64 },
    Objects { lines: Lines, names: Option<[String; 2]> },
    Table { lines: Lines, table: TableLayout },
    Elements { elements: JsonSplitter<Box<dyn BufRead>>, names: Option<[String; 2]> },
}

impl RecordReader {
    pub fn new(text: Box<dyn BufRead>, layout: &Layout, options: ParseOptions) -> Self {
        let text = match layout {
            Layout::Elements(container, names) => {
                let elements = JsonSplitter::new(text, *container, RECORD_MAX_BYTES);
                Input::Elements { elements, names: names.clone() }
            }
            _ => {
                let (end, line) = (options.line_end, Vec::new());
                let lines = Lines { text, line_end: end, is_crlf: None, count: 0, bytes: 0, line };
                match layout {
                    Layout::Lines(header_lines) => {
                        Input::Lines { lines, header_lines: *header_lines }
                    }
                    Layout::Objects(names) => Input::Objects { lines, names: names.clone() },
                    Layout::Table(table) => Input::Table { lines, table: table.clone() },
                    Layout::Elements(..) => unreachable!("matched above"),
                }
            }
        };
        Self { input: text, options, records: 0 }
    }

    pub fn next(&mut self) -> Result<Option<SourceRecord>, SourceError> {
        let (number, options) = (self.records, self.options);
        let found = match &mut self.input {
            Input::Lines { lines, header_lines } => {
                let Some(line) = lines.next()? else { return Ok(None) };
                let text = lines.text();
                let pair = match number < *header_lines
                    || text.iter().all(|b| matches!(b, b' ' | b'\t' | b'\r'))
                {
                    true => None,
                    false => Some(parse_tsv_line(text, line, options)?),
                };
                (line, lines.bytes, pair)
            }
            Input::Objects { lines, names } => {
                let Some(line) = lines.next()? else { return Ok(None) };
                let text = lines.text();
                check_utf8(text, line, options)?;
                let pair = match text.trim_ascii().is_empty() {
                    true => None,
                    false => Some(malformed(line, parse_json(text, names.as_ref()))?),
                };
                (line, lines.bytes, pair)
            }
            Input::Table { lines, table } => {
                let Some((line, pair)) = next_table_record(lines, table, number, options)? else {
                    return Ok(None);
                };
                (line, lines.bytes, pair)
            }
            Input::Elements { elements, names } => {
                let element = match elements.next() {
                    Ok(Some(element)) => element,
                    Ok(None) => return Ok(None),
                    Err(ParseError::Syntax(line, reason)) => {
                        return Err(SourceError::Malformed { line, reason });
                    }
                    Err(ParseError::Read(error)) => {
                        return Err(SourceError::Unreadable { line: elements.line(), error });
                    }
                };
                check_utf8(&element.text, element.line, options)?;
                check_utf8(element.name.as_deref().unwrap_or_default(), element.line, options)?;
                let pair = match &element.name {
                    Some(name) => parse_member(name, &element.text),
                    None => parse_json(&element.text, names.as_ref()),
                };
                (element.line, elements.bytes(), Some(malformed(element.line, pair)?))
            }
        };
        let (line, end, pair) = found;
        self.records += 1;
        Ok(Some(SourceRecord { number, line, end, pair }))
    }
}

fn malformed<T>(line: u64, found: Result<T, String>) -> Result<T, SourceError> {
    found.map_err(|reason| SourceError::Malformed { line, reason })
}

fn parse_json(text: &[u8], names: Option<&[String; 2]>) -> Result<Pair, String> {
    names.map_or_else(|| parse_object(text), |names| parse_fields(text, names))
}

/// Parses a key, a tab, and a value that extends to the end of the line.
fn parse_tsv_line(text: &[u8], line: u64, options: ParseOptions) -> Result<Pair, SourceError> {
    let tab = text.iter().position(|byte| *byte == b'\t');
    let tab = malformed(line, tab.ok_or_else(|| "there is no tab between key and value".into()))?;
    let (key, value) = (&text[..tab], &text[tab + 1..]);
    check_utf8(text, line, options)?;
    if options.reject_quoted && value.starts_with(b"\"") {
        let mut cell = RecordParser::new(b'\t', false);
        let needs_quotes =
            |cell: &Cell| cell.has_escaped_quote || (cell.quoted && cell.text.contains(&b'\t'));
        if matches!(cell.push_line(value), Ok(true)) && cell.cells().iter().any(needs_quotes) {
            return Err(SourceError::AmbiguousQuotes { line });
        }
    }
    let value = ImportValue::plain(Bytes::copy_from_slice(value));
    malformed(line, pair(Bytes::copy_from_slice(key), value))
}

fn check_utf8(text: &[u8], line: u64, options: ParseOptions) -> Result<(), SourceError> {
    match std::str::from_utf8(text) {
        Err(error) if options.require_utf8 => {
            Err(SourceError::InvalidUtf8 { line, byte: text[error.valid_up_to()] })
        }
        _ => Ok(()),
    }
}

/// Reads the next CSV record, which may span lines. Also returns the number of its first line.
fn next_table_record(
    lines: &mut Lines,
    table: &TableLayout,
    number: u64,
    options: ParseOptions,
) -> Result<Option<(u64, Option<Pair>)>, SourceError> {
    let mut record = RecordParser::new(table.separator, table.spaced);
    let Some(first_line) = lines.next()? else { return Ok(None) };
    loop {
        check_utf8(&lines.line, lines.count, options)?;
        if malformed(lines.count, record.push_line(&lines.line).map_err(|error| error.to_string()))?
        {
            break;
        }
        if record.byte_len() > RECORD_MAX_BYTES {
            let reason = format!("a cell that begins here has more than {RECORD_MAX_BYTES} bytes");
            return Err(SourceError::Malformed { line: first_line, reason });
        }
        if lines.next()?.is_none() {
            let reason = "a quoted cell that begins here is never closed".into();
            return Err(SourceError::Malformed { line: first_line, reason });
        }
    }
    let cells = record.cells();
    let pair = if number < table.header_records {
        None
    } else {
        malformed(first_line, table.pair(cells))?
    };
    Ok(Some((first_line, pair)))
}

struct Lines {
    text: Box<dyn BufRead>,
    line_end: u8,
    /// Whether line endings include a carriage return. The first line decides.
    is_crlf: Option<bool>,
    count: u64,
    bytes: u64,
    /// The current line, including its ending.
    line: Vec<u8>,
}

impl Lines {
    /// Advances to the next line. Returns its number, from 1, or `None` at the end of the file.
    fn next(&mut self) -> Result<Option<u64>, SourceError> {
        // A single huge line must not keep its memory for the rest of the file.
        self.line.clear();
        self.line.shrink_to(256 * 1024);
        let line = self.count + 1;
        let read = (&mut self.text)
            .take(RECORD_MAX_BYTES as u64 + 1)
            .read_until(self.line_end, &mut self.line)
            .map_err(|error| SourceError::Unreadable { line, error })?;
        if read == 0 {
            return Ok(None);
        }
        if read > RECORD_MAX_BYTES {
            let reason = format!("it is longer than {RECORD_MAX_BYTES} bytes");
            return Err(SourceError::Malformed { line, reason });
        }
        self.count = line;
        self.bytes += read as u64;
        // Strip carriage returns only if the first line has one. Otherwise they are data.
        let text = self.line.strip_suffix(&[self.line_end]).unwrap_or(&self.line);
        self.is_crlf.get_or_insert(text.ends_with(b"\r"));
        Ok(Some(line))
    }

    /// Returns the current line without its ending.
    fn text(&self) -> &[u8] {
        let text = self.line.strip_suffix(&[self.line_end]).unwrap_or(&self.line);
        text.strip_suffix(b"\r").filter(|_| self.is_crlf == Some(true)).unwrap_or(text)
    }
}

/// Estimates the memory that a pair occupies while in flight.
pub fn memory_size(pair: &Pair) -> usize {
    pair.key.len() + pair.value_bytes() + 256
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::import::layout::ReadOptions;

    const STRICT: ParseOptions =
        ParseOptions { line_end: b'\n', require_utf8: true, reject_quoted: true };

    fn source(text: &'static [u8]) -> RecordReader {
        let layout = Layout::detect(text, true, &ReadOptions::default()).unwrap();
        let end = crate::import::table::line_end(text);
        RecordReader::new(Box::new(text), &layout, ParseOptions { line_end: end, ..STRICT })
    }

    /// Returns the line, key and value of each pair.
    fn pairs(text: &'static [u8]) -> Vec<(u64, String, String)> {
        let (mut source, mut found) = (source(text), Vec::new());
        let to_text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        while let Some(SourceRecord { line, pair, .. }) = source.next().unwrap() {
            found.extend(
                pair.map(|pair| (line, to_text(&pair.key), to_text(&pair.values[0].bytes))),
            );
        }
        found
    }

    #[test]
    fn reader_yields_same_pairs_in_every_format() {
        for text in [
            &b"apple\t1\npear\t2"[..],
            b"apple\t1\r\n  \r\npear\t2\r\n",
            b"apple\t1\rpear\t2\r",
            b"key\tvalue\napple\t1\npear\t2\n\t\n",
            b"key,value\r\napple,1\r\n\r\npear,2\r\n,\r\n",
            b"\"apple\";\"1\"\n\"pear\";\"2\"\n",
            b"{\"key\":\"apple\",\"value\":\"1\"}\n\n{\"key\":\"pear\",\"value\":2}\n",
            b"[{\"key\":\"apple\",\"value\":\"1\"},\r\n{\"key\":\"pear\",\"value\":2}]",
            b"{\"apple\":\"1\",\"pear\":2}",
        ] {
            let found: Vec<_> =
                pairs(text).into_iter().map(|(_, key, value)| (key, value)).collect();
            let expected =
                [("apple", "1"), ("pear", "2")].map(|(key, value)| (key.into(), value.into()));
            assert_eq!(found, expected, "{}", String::from_utf8_lossy(text));
        }
    }

    #[test]
    fn exported_collection_may_be_far_longer_than_a_value() {
        let value = "v".repeat(2 * VALUE_HARD_MAX_BYTES + (1 << 20));
        let text = format!("{{\"key\":\"k\",\"value\":\"{value}\"}}\n");
        assert!(pairs(text.leak().as_bytes()) == [(1, "k".to_owned(), value)]);
    }

    #[test]
    fn records_have_numbers_lines_and_ends() {
        let positions = |text: &'static [u8]| {
            let (mut source, mut found) = (source(text), Vec::new());
            while let Some(SourceRecord { number, line, end, .. }) = source.next().unwrap() {
                found.push((number, line, end));
            }
            found
        };
        assert_eq!(
            positions(b"a\t1\n\nb\t22\nc\t"),
            [(0, 1, 4), (1, 2, 5), (2, 3, 10), (3, 4, 12)]
        );
        assert_eq!(positions(b"a,\"1\n2\"\nb,3\n"), [(0, 1, 8), (1, 3, 12)]);
        assert_eq!(
            positions(b"[{\"key\":1,\"value\":2},\n{\"key\":2,\"value\":2}]\n"),
            [(0, 1, 20), (1, 2, 41)]
        );
    }

    #[test]
    fn carriage_return_is_kept_unless_first_line_is_crlf() {
        assert_eq!(pairs(b"a\t1\nb\t2\r\n")[1], (2, "b".into(), "2\r".into()));
    }

    #[test]
    fn parse_errors_report_their_line() {
        for (text, expected) in [
            (&b"a\t1\n\nb 2\n"[..], "line 3: there is no tab"),
            (b"a\t1\nb\t\xe9t\xe9\n", "line 2: invalid UTF-8 byte 0xe9"),
            (b"a,1\nb,\"two\nc,3\n", "line 2: a quoted cell that begins here is never closed"),
            (b"{\"key\":\"a\",\"value\":\"\xe9\"}\n", "line 1: invalid UTF-8"),
            (b"{\"a\":1,\n\"\xe9\":2}", "line 2: invalid UTF-8"),
            (b"a,1\nb,\"two\"2\nc,3\n", "line 2: unexpected text after the closing quote"),
            (b"a,1\nb,2\nc,3,4\n", "line 3: it has 3 cells, not 2"),
            (b"{\"key\":\"a\",\"value\":\"1\"}\n\nb\t2\n", "line 3: expected value"),
            (b"{\"key\":\"a\",\"value\":\"1\"\n{\"key\":\"b\",\"value\":\"1\"}\n", "line 1: EOF"),
            (
                b"[{\"key\":\"a\",\"value\":\"1\"}\n,{\"key\":\"\",\"value\":1}]",
                "line 2: the key is empty",
            ),
        ] {
            let mut source = source(text);
            let error = loop {
                match source.next() {
                    Ok(line) => assert!(line.is_some(), "{expected}"),
                    Err(error) => break error.to_string(),
                }
            };
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[test]
    fn tsv_rejects_late_quoted_cell_unless_format_is_given() {
        let text: &'static [u8] = b"a\t1\nb\t\"say \"\"hi\"\"\"\n";
        let mut source = RecordReader::new(Box::new(text), &Layout::Lines(0), STRICT);
        source.next().unwrap();
        assert!(matches!(source.next(), Err(SourceError::AmbiguousQuotes { line: 2 })));
        let explicit_format = ParseOptions { reject_quoted: false, ..STRICT };
        let mut source = RecordReader::new(Box::new(text), &Layout::Lines(0), explicit_format);
        source.next().unwrap();
        let pair = source.next().unwrap().unwrap().pair.unwrap();
        assert_eq!(pair.values[0].bytes, "\"say \"\"hi\"\"\"");
    }
}
