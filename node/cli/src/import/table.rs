//! Takes the key and the value from a record that has been split into cells.

use std::fmt;

use super::csv::Cell;
use super::line::{ImportValue, Pair, pair};
use crate::output::counted;

/// What the quotes around a cell mean.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Quotes {
    /// They enclose the cell, as in CSV.
    #[default]
    Enclose,
    /// They seem to enclose the cells between tabs, but the user has not said so.
    Guessed,
    /// They are part of the cell.
    Data,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TableLayout {
    pub separator: u8,
    pub quotes: Quotes,
    /// Whether a space follows every separator and is part of it.
    pub spaced: bool,
    /// The number of records before the data, up to and including the header.
    pub header_records: u64,
    /// Zero-based, like `value_column`.
    pub key_column: usize,
    pub value_column: usize,
    /// How many cells a record may have.
    pub width: usize,
    pub header: Option<Vec<String>>,
}

impl TableLayout {
    /// Extracts a record's key and value. Returns `None` for a blank record or a repeated header.
    pub fn pair(&self, mut cells: Vec<Cell>) -> Result<Option<Pair>, String> {
        if filled(&cells) == 0 || self.repeats_header(&cells)? {
            return Ok(None);
        }
        if cells.iter().any(|cell| !cell.quoted && cell.text.contains(&b'\r')) {
            return Err("it has a carriage return outside quotes: save the file with one kind of \
                        line end"
                .into());
        }
        cells.truncate(filled(&cells).max(self.width));
        let (found, separator) = (cells.len(), separator_name(self.separator));
        if found > self.width {
            return Err(format!(
                "it has {found} cells, not {}: a cell that contains a {separator} must be quoted",
                self.width
            ));
        }
        let last = self.key_column.max(self.value_column);
        if found <= last {
            return Err(format!(
                "it has {} separated by {separator}, not {}",
                counted(found as u64, "cell"),
                self.width
            ));
        }
        let mut take = |column: usize| {
            let Cell { text, quoted } = &mut cells[column];
            if self.spaced && column > 0 && !*quoted && text.starts_with(b" ") {
                text.remove(0);
            }
            std::mem::take(text)
        };
        let (key, value) = (take(self.key_column), take(self.value_column));
        pair(key, ImportValue::plain(value.into())).map(Some)
    }

    /// Whether a record is the header or the `sep=` line of a file that was appended. Fails if it
    /// could be the header of a file with another layout.
    fn repeats_header(&self, cells: &[Cell]) -> Result<bool, String> {
        if self.header_records > 0 && names(cells).eq(["sep="]) {
            return Ok(true);
        }
        let Some(header) = &self.header else { return Ok(false) };
        if names(cells).eq(header) {
            return Ok(true);
        }
        let is = |cell: &str, name: &String| cell.trim_matches('"').eq_ignore_ascii_case(name);
        let named =
            Vec::from_iter(names(cells).filter(|cell| header.iter().any(|name| is(cell, name))));
        let has = |column: usize| named.iter().any(|cell| is(cell, &header[column]));
        let chosen = [self.key_column, self.value_column];
        let holds_name = |column: usize| {
            let cell = names(cells).nth(column).unwrap_or_default();
            chosen.iter().any(|name| is(cell, &header[*name]))
        };
        // In a wide table, two cells of other columns may equal the chosen names by chance.
        let is_like = named.len() * 2 >= header.len().max(3) || chosen.into_iter().all(holds_name);
        if !is_like || !chosen.into_iter().all(has) {
            return Ok(false);
        }
        Err("it looks like the header in another form: import joined files one at a time, or, if \
             it is data, remove the header and give --columns as numbers"
            .into())
    }
}

pub fn separator_name(separator: u8) -> String {
    if separator == b'\t' { "tab".into() } else { format!("`{}`", char::from(separator)) }
}

impl fmt::Display for TableLayout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.quotes {
            Quotes::Data => write!(f, "TSV, {} columns, ", self.width)?,
            _ => write!(f, "CSV, {}, {} columns, ", separator_name(self.separator), self.width)?,
        }
        let Some(header) = &self.header else {
            f.write_str("no header")?;
            return match (self.key_column, self.value_column) {
                (0, 1) => Ok(()),
                (key, value) => {
                    write!(f, ", key in column {}, value in column {}", key + 1, value + 1)
                }
            };
        };
        write!(f, "header: {}", header.join(","))?;
        match (&header[self.key_column], &header[self.value_column]) {
            (key, value) if self.width > 2 || (self.key_column, self.value_column) != (0, 1) => {
                write!(f, "; `{key}` is the key, `{value}` the value")
            }
            _ => Ok(()),
        }
    }
}

/// Returns the number of cells, not counting trailing blank ones.
pub fn filled(cells: &[Cell]) -> usize {
    cells.iter().rposition(|cell| !cell.is_blank()).map_or(0, |last| last + 1)
}

pub fn names(cells: &[Cell]) -> impl Iterator<Item = &str> {
    let cells = cells[..filled(cells)].iter();
    cells.map(|cell| std::str::from_utf8(cell.text.trim_ascii()).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::import::detect::{detect_layout, sample};
    use crate::import::layout::{Layout, ReadOptions};

    #[test]
    fn table_records_yield_pairs_or_clear_errors() {
        let text = "key;value;note\napple;1;a\n";
        let Ok(Layout::Table(table)) =
            detect_layout(text.as_bytes(), true, &ReadOptions::default())
        else {
            panic!()
        };
        let pair = |line: &str| table.pair(sample(line.as_bytes(), b';').remove(0));
        let apple = pair("apple;1;;;").unwrap().unwrap();
        assert_eq!((&apple.key[..], &apple.values[0].bytes[..]), (&b"apple"[..], &b"1"[..]));
        let spaced = TableLayout { spaced: true, ..table.clone() };
        for (line, value) in [("a;  c", " c"), ("a; ", ""), ("a; \" c\"", " c")] {
            let pair = spaced.pair(sample(line.as_bytes(), b';').remove(0));
            assert_eq!(pair.unwrap().unwrap().values[0].bytes, value);
        }
        assert_eq!(pair(";;"), Ok(None));
        assert_eq!(pair("key;value;note"), Ok(None), "two concatenated files");
        assert_eq!(pair("sep=;"), Ok(None));
        for other in ["Key;Value;Note", "value;key;note", "key;other;value"] {
            assert!(pair(other).unwrap_err().contains("in another form"), "{other}");
        }
        assert!(pair("key;1;note").unwrap().is_some());
        assert!(pair("apple;1;a;b").unwrap_err().contains("4 cells, not 3"));
        assert!(pair("apple").unwrap_err().contains("1 cell separated by `;`"));
        assert!(pair(";1").unwrap_err().contains("the key is empty"));
    }
}
