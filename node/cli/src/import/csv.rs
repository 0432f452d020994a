//! CSV parsing (RFC 4180): a quoted cell may contain separators, line breaks and doubled quotes.
//!
//! Stricter than most parsers: text after a closing quote is rejected instead of appended to the
//! cell, because it indicates that the quoting or separator was detected wrongly.

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Cell {
    /// Its text, without the quotes.
    pub text: Vec<u8>,
    /// Whether it stood in quotes.
    pub quoted: bool,
    /// Whether a quote stood doubled in it.
    pub doubled: bool,
}

/// Something follows the closing quote of a cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("unexpected text after the closing quote of a cell")]
pub struct AfterQuote;

/// What was read of the present cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// Nothing but so many spaces.
    Begins(usize),
    Plain,
    Quoted,
    /// A quote inside quotes: the end, or the first of two.
    Quote,
    /// Spaces after the closing quote.
    Closed,
}

/// One record on its way: lines go in, cells come out.
#[derive(Debug, Clone)]
pub struct Record {
    separator: u8,
    /// Whether the space after a separator belongs to it.
    spaced: bool,
    state: State,
    cells: Vec<Cell>,
    cell: Cell,
}

impl Record {
    /// Nothing yet of a record whose cells end so.
    pub fn new(separator: u8, spaced: bool) -> Self {
        let (state, cells, cell) = (State::Begins(0), Vec::new(), Cell::default());
        Self { separator, spaced, state, cells, cell }
    }

    /// Takes a line with its end; true where the record ends with it.
    ///
    /// # Errors
    /// [`AfterQuote`]; the record is of no use then.
    pub fn take(&mut self, line: &[u8]) -> Result<bool, AfterQuote> {
        let text = line.strip_suffix(b"\n").unwrap_or(line);
        let text = text.strip_suffix(b"\r").unwrap_or(text);
        for &byte in text {
            self.state = self.next(byte)?;
        }
        if self.state == State::Quoted {
            self.cell.text.extend_from_slice(&line[text.len()..]);
            return Ok(false);
        }
        self.end_cell();
        Ok(true)
    }

    /// The cells, once [`Self::take`] said that they are all there. The next record can begin.
    pub fn cells(&mut self) -> Vec<Cell> {
        std::mem::take(&mut self.cells)
    }

    /// How many bytes it has so far.
    pub fn length(&self) -> usize {
        self.cells.iter().map(|cell| cell.text.len()).sum::<usize>() + self.cell.text.len()
    }

    fn next(&mut self, byte: u8) -> Result<State, AfterQuote> {
        let text = &mut self.cell.text;
        Ok(match self.state {
            State::Quoted if byte == b'"' => State::Quote,
            State::Quoted => {
                text.push(byte);
                State::Quoted
            }
            State::Quote if byte == b'"' => {
                text.push(byte);
                self.cell.doubled = true;
                State::Quoted
            }
            _ if byte == self.separator => {
                self.end_cell();
                State::Begins(0)
            }
            State::Begins(spaces) if byte == b' ' => State::Begins(spaces + 1),
            State::Begins(_) if byte == b'"' => {
                self.cell.quoted = true;
                State::Quoted
            }
            State::Quote | State::Closed if byte == b' ' => State::Closed,
            State::Quote | State::Closed => return Err(AfterQuote),
            State::Begins(spaces) => {
                let spaces = spaces.saturating_sub(usize::from(self.spaced));
                text.resize(spaces, b' ');
                text.push(byte);
                State::Plain
            }
            State::Plain => {
                text.push(byte);
                State::Plain
            }
        })
    }

    fn end_cell(&mut self) {
        if let State::Begins(spaces) = self.state {
            self.cell.text.resize(spaces.saturating_sub(usize::from(self.spaced)), b' ');
        }
        self.cells.push(std::mem::take(&mut self.cell));
        self.state = State::Begins(0);
    }
}

/// Whether nothing stands in any of the cells.
pub fn is_blank(cells: &[Cell]) -> bool {
    cells.iter().all(|cell| !cell.quoted && cell.text.iter().all(u8::is_ascii_whitespace))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn cells(separator: u8, spaced: bool, lines: &[&str]) -> Result<Vec<String>, AfterQuote> {
        let mut record = Record::new(separator, spaced);
        for (number, line) in lines.iter().enumerate() {
            assert_eq!(record.take(line.as_bytes())?, number + 1 == lines.len(), "{line}");
        }
        let text = |cell: Cell| String::from_utf8(cell.text).unwrap();
        Ok(record.cells().into_iter().map(text).collect())
    }

    #[test]
    fn cells_as_spreadsheets_write_them() {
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
        fn what_is_quoted_comes_back(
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
