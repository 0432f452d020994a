//! Streams the records of a file, each with its number and line, in bounded memory.

use std::io::BufRead;

use super::csv::{Cell, read_record, split_at_tabs};
use super::elements::{JsonElement, JsonSplitter, ParseError};
use super::layout::Layout;
use super::line::{Pair, parse_fields, parse_member, parse_object};
use super::table::{Quotes, TableLayout};
use super::text::{Lines, ParseOptions, RECORD_MAX_BYTES, SourceError, check_text, malformed};
use super::tsv::{TsvParser, repeats_header};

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

pub struct RecordReader {
    input: Input,
    layout: Layout,
    options: ParseOptions,
    records: u64,
    tsv: TsvParser,
    /// The header line of plain TSV, once it has been read.
    tsv_header: Vec<u8>,
}

enum Input {
    Lines(Lines<Box<dyn BufRead>>),
    Elements(JsonSplitter<Box<dyn BufRead>>),
}

impl RecordReader {
    pub fn new(text: Box<dyn BufRead>, layout: &Layout, options: ParseOptions) -> Self {
        let input = match layout {
            Layout::Elements(container, _) => {
                Input::Elements(JsonSplitter::new(text, *container, RECORD_MAX_BYTES))
            }
            _ => Input::Lines(Lines::new(text, options)),
        };
        Self {
            input,
            layout: layout.clone(),
            options,
            records: 0,
            tsv: TsvParser::default(),
            tsv_header: Vec::new(),
        }
    }

    pub fn next(&mut self) -> Result<Option<SourceRecord>, SourceError> {
        let (number, options) = (self.records, self.options);
        let parse_json = |text: &[u8]| match &self.layout {
            Layout::Objects(Some(names)) | Layout::Elements(_, Some(names)) => {
                parse_fields(text, names)
            }
            _ => parse_object(text),
        };
        let (line, end, pair) = match &mut self.input {
            Input::Lines(lines) => {
                let Some(line) = lines.next()? else { return Ok(None) };
                if !options.is_literal && lines.text().starts_with("\u{feff}".as_bytes()) {
                    let reason =
                        "it begins with a byte order mark: import joined files one at a time";
                    return malformed(line, Err(reason.into()));
                }
                let pair = match &self.layout {
                    Layout::Table(table) => {
                        let cells = read_cells(lines, table, &mut self.tsv, options)?;
                        match number < table.header_records {
                            true => None,
                            false => malformed(line, table.pair(cells))?,
                        }
                    }
                    _ if lines.text().trim_ascii().is_empty() => None,
                    Layout::Lines(header_lines) if number < *header_lines => {
                        self.tsv_header = lines.text().to_vec();
                        None
                    }
                    Layout::Lines(1..)
                        if !options.is_literal
                            && malformed(line, repeats_header(lines.text(), &self.tsv_header))? =>
                    {
                        None
                    }
                    Layout::Lines(_) => Some(self.tsv.parse(lines.text(), line, options)?),
                    _ => Some(malformed(line, parse_json(lines.text()))?),
                };
                (line, lines.bytes, pair)
            }
            Input::Elements(elements) => {
                let element = elements.next().map_err(|error| match error {
                    ParseError::Syntax(line, reason) => SourceError::Malformed { line, reason },
                    ParseError::Read(error) => {
                        SourceError::Unreadable { line: elements.line(), error }
                    }
                })?;
                let Some(JsonElement { name, text, line }) = element else { return Ok(None) };
                check_text(&text, line, options.encoding)?;
                check_text(name.as_deref().unwrap_or_default(), line, options.encoding)?;
                let pair = match &name {
                    Some(name) => parse_member(name, &text),
                    None => parse_json(&text),
                };
                (line, elements.bytes(), Some(malformed(line, pair)?))
            }
        };
        self.records += 1;
        Ok(Some(SourceRecord { number, line, end, pair }))
    }
}

/// Reads the record of a table that begins on the current line.
fn read_cells(
    lines: &mut Lines<impl BufRead>,
    table: &TableLayout,
    tsv: &mut TsvParser,
    options: ParseOptions,
) -> Result<Vec<Cell>, SourceError> {
    let line = lines.number;
    if table.quotes == Quotes::Data {
        tsv.check_quotes(lines.text(), line, options)?;
        return Ok(split_at_tabs(lines.text()));
    }
    let cells = read_record(lines, table.separator)?;
    if table.quotes == Quotes::Guessed && cells.iter().any(Cell::may_be_several_records) {
        return Err(SourceError::AmbiguousQuotes { line });
    }
    Ok(cells)
}

/// Estimates the memory that a pair occupies while in flight.
pub fn memory_size(pair: &Pair) -> usize {
    pair.key.len() + pair.value_bytes() + 256
}

#[cfg(test)]
mod tests {
    use kvasir_core::limits::VALUE_HARD_MAX_BYTES;

    use super::*;
    use crate::import::input::TextEncoding;
    use crate::import::layout::ReadOptions;

    const STRICT: ParseOptions = ParseOptions {
        encoding: TextEncoding::Encoded(encoding_rs::UTF_8),
        ..ParseOptions::unchecked(b'\n')
    };

    fn source(text: &'static [u8]) -> RecordReader {
        let numbered =
            ReadOptions { columns: Some(["1", "2"].map(str::to_owned)), ..ReadOptions::default() };
        let layout = Layout::detect(text, true, &ReadOptions::default()).unwrap_or_else(|error| {
            assert!(error.hint.contains("--columns 1,2"), "{}", error.message);
            Layout::detect(text, true, &numbered).unwrap()
        });
        let end = crate::import::text::line_end(text);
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
            b"apple\t1\npear\t2\r\r\n",
            b"apple; 1\npear; 2\n",
            b"key\tvalue\napple\t1\npear\t2\n\t\n",
            b"Key\tValue\napple\t1\nKey\tValue\npear\t2\n",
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
    fn joined_files_and_mixed_line_ends_are_refused() {
        for (text, cause) in [
            (&b"a,1\n\xef\xbb\xbfb,2\n"[..], "byte order mark"),
            (b"key\tvalue\na\t1\nvalue\tkey\n2\tb\n", "line 3: it is a header"),
            (b"key\tvalue\na\t1\n\"key\"\t\"value\"\n", "line 3: it is a header"),
            (b"key\tvalue\na\t1\nKEY\tVALUE\n", "line 3: it is a header"),
            (b"key,value,a,b,c\na,1,x,y,z\nvalue,key\n2,b\n", "line 3: it looks like the header"),
            (b"a\t1\rb\t2\n", "carriage return"),
            (b"a,1\n\rb,2\n", "carriage return"),
            (b"a\t12\"\rb\t2\r", "carriage return"),
        ] {
            let mut source = source(text);
            let error = std::iter::from_fn(|| source.next().transpose()).find_map(Result::err);
            assert!(error.is_some_and(|error| error.to_string().contains(cause)), "{text:?}");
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
    fn parse_errors_report_their_line() {
        for (text, expected) in [
            (&b"a\t1\n\nb 2\n"[..], "line 3: there is no tab"),
            (b"a\t1\nb\t\xe9t\xe9\n", "line 2: invalid UTF-8 byte 0xe9"),
            (b"a,1\nb,\"two\nc,3\n", "line 2: a quoted cell that begins here is never closed"),
            (b"{\"key\":\"a\",\"value\":\"\xe9\"}\n", "line 1: invalid UTF-8"),
            (b"{\"a\":1,\n\"\xe9\":2}", "line 2: invalid UTF-8"),
            (b"a,1\nb,\"two\"2\nc,3\n", "line 2: unexpected text after the closing quote"),
            (b"a\t\"Heroes\nb\tlive\nc\tvinyl 12\"\n", "line 1: ambiguous quotes"),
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
        let explicit_format = ParseOptions { is_literal: true, ..STRICT };
        let mut source = RecordReader::new(Box::new(text), &Layout::Lines(0), explicit_format);
        source.next().unwrap();
        let pair = source.next().unwrap().unwrap().pair.unwrap();
        assert_eq!(pair.values[0].bytes, "\"say \"\"hi\"\"\"");
    }
}
