//! CSV parsing (RFC 4180): a quoted cell may contain separators, line breaks and doubled quotes.
//!
//! The `csv` crate is not used, because it accepts all quoting: a quote that is never closed takes
//! the following records into its cell, without a bound, and `"a" b` loses its quotes. Both are
//! errors here. It also drops blank lines, which the position in a state file counts.

use std::io::BufRead;

use super::text::{Lines, RECORD_MAX_BYTES, SourceError};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cell {
    /// The cell's text, without quotes.
    pub text: Vec<u8>,
    pub quoted: bool,
}

impl Cell {
    pub fn is_blank(&self) -> bool {
        !self.quoted && self.text.trim_ascii().is_empty()
    }

    /// Whether the cell is quoted, and a spreadsheet would have to quote it between tabs.
    pub fn has_needed_quotes(&self) -> bool {
        self.quoted && self.text.iter().any(|byte| matches!(byte, b'"' | b'\t' | b'\r' | b'\n'))
    }

    /// Whether the cell could be several lines of TSV between two stray quotes.
    pub fn may_be_several_records(&self) -> bool {
        self.quoted
            && self.text.contains(&b'\t')
            && self.text.iter().any(|byte| matches!(byte, b'\r' | b'\n'))
    }
}

/// Splits a line at its tabs, with quotes as data.
pub fn split_at_tabs(line: &[u8]) -> Vec<Cell> {
    let cells = line.split(|byte| *byte == b'\t');
    cells.map(|text| Cell { text: text.to_vec(), quoted: false }).collect()
}

/// Reads the record that begins on the current line. Spaces around a quoted cell are dropped.
pub fn read_record(
    lines: &mut Lines<impl BufRead>,
    separator: u8,
) -> Result<Vec<Cell>, SourceError> {
    let (mut cells, mut at, limit) = (Vec::new(), 0, lines.bytes + RECORD_MAX_BYTES as u64);
    loop {
        let mut rest = &lines.text()[at..];
        let indent = rest.iter().take_while(|byte| **byte == b' ' && separator != b' ').count();
        let mut cell = Cell { text: Vec::new(), quoted: rest.get(indent) == Some(&b'"') };
        if cell.quoted {
            at = read_quoted(lines, at + indent + 1, limit, &mut cell.text)?;
            rest = &lines.text()[at..];
        }
        let length = rest.iter().position(|byte| *byte == separator).unwrap_or(rest.len());
        if !cell.quoted {
            cell.text = rest[..length].to_vec();
        } else if rest[..length].iter().any(|byte| *byte != b' ') {
            let reason = "unexpected text after the closing quote of a cell".into();
            return Err(SourceError::Malformed { line: lines.number, reason });
        }
        cells.push(cell);
        if length == rest.len() {
            return Ok(cells);
        }
        at += length + 1;
    }
}

/// Reads a quoted cell from `at` in the current line, but not beyond `limit` in the file. Returns
/// the position after the closing quote, in the line that is then current.
fn read_quoted(
    lines: &mut Lines<impl BufRead>,
    mut at: usize,
    limit: u64,
    text: &mut Vec<u8>,
) -> Result<usize, SourceError> {
    let line = lines.number;
    loop {
        let rest = &lines.line[at..];
        let end = closing_quote(rest);
        let mut bytes = rest[..end.unwrap_or(rest.len())].iter();
        while let Some(byte) = bytes.next() {
            text.push(*byte);
            // Before the closing quote, each quote is doubled.
            if *byte == b'"' {
                bytes.next();
            }
        }
        if let Some(end) = end {
            return Ok(at + end + 1);
        }
        if lines.next()?.is_none() || lines.bytes > limit {
            break;
        }
        at = 0;
    }
    let reason = match lines.bytes > limit {
        true => format!("a cell that begins here has more than {RECORD_MAX_BYTES} bytes"),
        false => "a quoted cell that begins here is never closed".into(),
    };
    Err(SourceError::Malformed { line, reason })
}

/// Returns the position of the first quote that is not doubled.
pub fn closing_quote(text: &[u8]) -> Option<usize> {
    let mut quotes = (0..text.len()).filter(|at| text[*at] == b'"');
    loop {
        let at = quotes.next()?;
        if text.get(at + 1) != Some(&b'"') {
            return Some(at);
        }
        quotes.next();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Parses a text of one record.
    fn cells(separator: u8, text: &str) -> Result<Vec<String>, String> {
        let mut lines = Lines::unchecked(text.as_bytes());
        lines.next().unwrap();
        let cells = read_record(&mut lines, separator).map_err(|error| error.to_string())?;
        assert_eq!(lines.next().unwrap(), None, "{text}");
        Ok(cells.into_iter().map(|cell| String::from_utf8(cell.text).unwrap()).collect())
    }

    #[test]
    fn csv_parses_spreadsheet_quoting_and_spacing() {
        let comma = |text| cells(b',', text).unwrap();
        assert_eq!(comma("a,b\r\n"), ["a", "b"]);
        assert_eq!(comma("a,"), ["a", ""]);
        assert_eq!(comma("\"a,b\",\"say \"\"hi\"\"\"\n"), ["a,b", "say \"hi\""]);
        assert_eq!(comma("a,\"one\r\n\ntwo\"\r\n"), ["a", "one\r\n\ntwo"]);
        assert_eq!(comma("a, \"b,c\" \n"), ["a", "b,c"]);
        assert_eq!(comma("a b, c 5\" pipe\n"), ["a b", " c 5\" pipe"]);
        assert_eq!(cells(b' ', "a  \"b c\"\n").unwrap(), ["a", "", "b c"]);
        assert!(cells(b',', "\"a\"b,c\n").unwrap_err().contains("after the closing quote"));
    }

    #[test]
    fn quoted_cell_is_not_read_beyond_its_limit() {
        let (mut lines, mut text) = (Lines::unchecked(b"\"a\nb\nc\nd\"\n"), Vec::new());
        lines.next().unwrap();
        let error = read_quoted(&mut lines, 1, 5, &mut text).unwrap_err().to_string();
        assert!(error.starts_with("line 1: a cell that begins here has more than"), "{error}");
        assert_eq!(text, b"a\nb\n");
    }

    proptest! {
        #[test]
        fn csv_quoted_cells_round_trip(
            texts in prop::collection::vec("[a, \"\r\n;]{0,12}", 1..5), separator in prop::sample::select(b",;\t|".to_vec())
        ) {
            let quoted: Vec<String> =
                texts.iter().map(|text| format!("\"{}\"", text.replace('"', "\"\""))).collect();
            let line = quoted.join(&char::from(separator).to_string()) + "\n";
            prop_assert_eq!(cells(separator, &line).unwrap(), texts);
        }
    }
}
