//! CSV parsing (RFC 4180): a quoted cell may contain separators, line breaks and doubled quotes.
//!
//! Stricter than most parsers: text after a closing quote is rejected instead of appended to the
//! cell, because it indicates that the quoting or separator was detected wrongly.

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Cell {
    /// The cell's text, without quotes.
    pub text: Vec<u8>,
    pub quoted: bool,
    /// Whether the cell contained a doubled quote.
    pub has_escaped_quote: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("unexpected text after the closing quote of a cell")]
pub struct AfterQuote;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CellState {
    /// Only this many leading spaces have been read.
    Start(usize),
    Plain,
    Quoted,
    /// After a quote inside a quoted cell: either the closing quote or the first of a doubled one.
    Quote,
    /// Spaces after the closing quote.
    Closed,
}

/// Parses a record incrementally, one line at a time.
#[derive(Debug, Clone)]
pub struct RecordParser {
    separator: u8,
    /// Whether one space after a separator is part of the separator.
    skips_space: bool,
    state: CellState,
    cells: Vec<Cell>,
    cell: Cell,
}

impl RecordParser {
    pub fn new(separator: u8, skips_space: bool) -> Self {
        let (state, cells, cell) = (CellState::Start(0), Vec::new(), Cell::default());
        Self { separator, skips_space, state, cells, cell }
    }

    /// Consumes a line, including its line ending. Returns true if it completes the record. After
    /// an error the record is unusable.
    pub fn push_line(&mut self, line: &[u8]) -> Result<bool, AfterQuote> {
        let text = line.strip_suffix(b"\n").unwrap_or(line);
        let text = text.strip_suffix(b"\r").unwrap_or(text);
        for &byte in text {
            self.state = self.next_state(byte)?;
        }
        if self.state == CellState::Quoted {
            self.cell.text.extend_from_slice(&line[text.len()..]);
            return Ok(false);
        }
        self.end_cell();
        Ok(true)
    }

    /// Takes the cells of a complete record, and resets the parser for the next one.
    pub fn cells(&mut self) -> Vec<Cell> {
        std::mem::take(&mut self.cells)
    }

    /// Returns the size of the cell text read so far.
    pub fn byte_len(&self) -> usize {
        self.cells.iter().map(|cell| cell.text.len()).sum::<usize>() + self.cell.text.len()
    }

    fn next_state(&mut self, byte: u8) -> Result<CellState, AfterQuote> {
        let text = &mut self.cell.text;
        Ok(match self.state {
            CellState::Quoted if byte == b'"' => CellState::Quote,
            CellState::Quoted => {
                text.push(byte);
                CellState::Quoted
            }
            CellState::Quote if byte == b'"' => {
                text.push(byte);
                self.cell.has_escaped_quote = true;
                CellState::Quoted
            }
            _ if byte == self.separator => {
                self.end_cell();
                CellState::Start(0)
            }
            CellState::Start(spaces) if byte == b' ' => CellState::Start(spaces + 1),
            CellState::Start(_) if byte == b'"' => {
                self.cell.quoted = true;
                CellState::Quoted
            }
            CellState::Quote | CellState::Closed if byte == b' ' => CellState::Closed,
            CellState::Quote | CellState::Closed => return Err(AfterQuote),
            CellState::Start(spaces) => {
                let spaces = spaces.saturating_sub(usize::from(self.skips_space));
                text.resize(spaces, b' ');
                text.push(byte);
                CellState::Plain
            }
            CellState::Plain => {
                text.push(byte);
                CellState::Plain
            }
        })
    }

    fn end_cell(&mut self) {
        if let CellState::Start(spaces) = self.state {
            self.cell.text.resize(spaces.saturating_sub(usize::from(self.skips_space)), b' ');
        }
        self.cells.push(std::mem::take(&mut self.cell));
        self.state = CellState::Start(0);
    }
}

/// Returns whether all cells are unquoted and contain only whitespace.
pub fn is_blank(cells: &[Cell]) -> bool {
    cells.iter().all(|cell| !cell.quoted && cell.text.iter().all(u8::is_ascii_whitespace))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn cells(separator: u8, skips_space: bool, lines: &[&str]) -> Result<Vec<String>, AfterQuote> {
        let mut record = RecordParser::new(separator, skips_space);
        for (number, line) in lines.iter().enumerate() {
            assert_eq!(record.push_line(line.as_bytes())?, number + 1 == lines.len(), "{line}");
        }
        let text = |cell: Cell| String::from_utf8(cell.text).unwrap();
        Ok(record.cells().into_iter().map(text).collect())
    }

    #[test]
    fn csv_parses_spreadsheet_quoting_and_spacing() {
        let comma = |lines: &[&str]| cells(b',', false, lines).unwrap();
        assert_eq!(comma(&["a,b\r\n"]), ["a", "b"]);
        assert_eq!(comma(&["a,"]), ["a", ""]);
        assert_eq!(comma(&["\"a,b\",\"say \"\"hi\"\"\"\n"]), ["a,b", "say \"hi\""]);
        assert_eq!(comma(&["a,\"one\r\n", "\n", "two\"\r\n"]), ["a", "one\r\n\ntwo"]);
        assert_eq!(comma(&["a, \"b,c\" \n"]), ["a", "b,c"]);
        assert_eq!(comma(&["a b, c 5\" pipe\n"]), ["a b", " c 5\" pipe"]);
        assert_eq!(cells(b';', true, &["a; b;  c; \n"]).unwrap(), ["a", "b", " c", ""]);
        assert_eq!(cells(b',', false, &["\"a\"b,c\n"]), Err(AfterQuote));
    }

    proptest! {
        #[test]
        fn csv_quoted_cells_round_trip(
            texts in prop::collection::vec("[a, \"\r\n;]{0,12}", 1..5), separator in prop::sample::select(b",;\t|".to_vec())
        ) {
            let quoted: Vec<String> =
                texts.iter().map(|text| format!("\"{}\"", text.replace('"', "\"\""))).collect();
            let line = quoted.join(&char::from(separator).to_string()) + "\n";
            let lines: Vec<&str> = line.split_inclusive('\n').collect();
            prop_assert_eq!(cells(separator, false, &lines).unwrap(), texts);
        }
    }
}
