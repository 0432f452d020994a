//! The records of a file one by one, each with its number and its line, in bounded memory.

use std::io::{BufRead, Read};

use bytes::Bytes;
use kvasir_core::limits::{BUCKET_MAX_BYTES, KEY_MAX_BYTES, VALUE_HARD_MAX_BYTES};

use super::csv::{Cell, Record};
use super::elements::{Elements, Trouble};
use super::layout::Layout;
use super::line::{One, Pair, fields, member, object, pair};
use super::table::Table;

/// Longest record that is read: a value of the hard limit and a key, both written with escapes.
const RECORD_MAX_BYTES: usize = 2 * VALUE_HARD_MAX_BYTES + 6 * (KEY_MAX_BYTES + BUCKET_MAX_BYTES);

/// One record: a line, or the cells or the JSON value that stand for a pair.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Line {
    /// Its number among the records of the file, from 0.
    pub number: u64,
    /// The line on which it begins, from 1.
    pub line: u64,
    /// Bytes of the text up to its end.
    pub end: u64,
    /// What it says; none when it is blank or names columns.
    pub pair: Option<Pair>,
}

/// Why there is no next record. The file is as it was; reading on makes no sense.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    /// The record cannot be understood. Correcting it helps.
    #[error("line {line}: {why}")]
    Malformed {
        /// Counted from 1.
        line: u64,
        /// What is wrong with it.
        why: String,
    },
    /// It has bytes that are no UTF-8. Naming their encoding helps.
    #[error("line {line}: invalid UTF-8 byte 0x{byte:02x}")]
    Letters {
        /// Counted from 1.
        line: u64,
        /// The first that is none.
        byte: u8,
    },
    /// Its quotes may enclose the value or belong to it. Naming the form helps.
    #[error("line {line}: ambiguous quotes: they may be part of the value or CSV quoting")]
    Quotes {
        /// Counted from 1.
        line: u64,
    },
    /// The file cannot be read. Whether a retry helps depends on the disk.
    #[error("line {line}: the file cannot be read: {error}")]
    Unreadable {
        /// Counted from 1.
        line: u64,
        /// What the system said.
        error: std::io::Error,
    },
}

/// How the lines of a text are taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reading {
    /// The byte that ends them.
    pub end: u8,
    /// Keys and values must be UTF-8.
    pub letters: bool,
    /// A value after a tab must not look like a cell in quotes.
    pub quotes: bool,
}

/// The records of a text.
pub struct Source {
    text: Text,
    reading: Reading,
    /// Records read so far.
    records: u64,
}

enum Text {
    Lines { lines: Lines, head: u64 },
    Objects { lines: Lines, names: Option<[String; 2]> },
    Table { lines: Lines, table: Table },
    Elements { elements: Elements<Box<dyn BufRead>>, names: Option<[String; 2]> },
}

impl Source {
    /// The records of a text from its beginning.
    pub fn new(text: Box<dyn BufRead>, layout: &Layout, reading: Reading) -> Self {
        let text = match layout {
            Layout::Elements(around, names) => {
                let elements = Elements::new(text, *around, RECORD_MAX_BYTES);
                Text::Elements { elements, names: names.clone() }
            }
            _ => {
                let (end, line) = (reading.end, Vec::new());
                let lines = Lines { text, end, returns: None, count: 0, bytes: 0, line };
                match layout {
                    Layout::Lines(head) => Text::Lines { lines, head: *head },
                    Layout::Objects(names) => Text::Objects { lines, names: names.clone() },
                    Layout::Table(table) => Text::Table { lines, table: table.clone() },
                    Layout::Elements(..) => unreachable!("matched above"),
                }
            }
        };
        Self { text, reading, records: 0 }
    }

    /// The next record; none at the end of the file.
    ///
    /// # Errors
    /// See [`SourceError`].
    pub fn next(&mut self) -> Result<Option<Line>, SourceError> {
        let (number, reading) = (self.records, self.reading);
        let found = match &mut self.text {
            Text::Lines { lines, head } => {
                let Some(line) = lines.next()? else { return Ok(None) };
                let text = lines.text();
                let pair = match number < *head
                    || text.iter().all(|b| matches!(b, b' ' | b'\t' | b'\r'))
                {
                    true => None,
                    false => Some(after_tab(text, line, reading)?),
                };
                (line, lines.bytes, pair)
            }
            Text::Objects { lines, names } => {
                let Some(line) = lines.next()? else { return Ok(None) };
                let text = lines.text();
                letters(text, line, reading)?;
                let pair = match text.trim_ascii().is_empty() {
                    true => None,
                    false => Some(malformed(line, parsed(text, names.as_ref()))?),
                };
                (line, lines.bytes, pair)
            }
            Text::Table { lines, table } => {
                let Some((line, pair)) = in_cells(lines, table, number, reading)? else {
                    return Ok(None);
                };
                (line, lines.bytes, pair)
            }
            Text::Elements { elements, names } => {
                let element = match elements.next() {
                    Ok(Some(element)) => element,
                    Ok(None) => return Ok(None),
                    Err(Trouble::Form(line, why)) => {
                        return Err(SourceError::Malformed { line, why });
                    }
                    Err(Trouble::Read(error)) => {
                        return Err(SourceError::Unreadable { line: elements.line(), error });
                    }
                };
                letters(&element.text, element.line, reading)?;
                letters(element.name.as_deref().unwrap_or_default(), element.line, reading)?;
                let pair = match &element.name {
                    Some(name) => member(name, &element.text),
                    None => parsed(&element.text, names.as_ref()),
                };
                (element.line, elements.bytes(), Some(malformed(element.line, pair)?))
            }
        };
        let (line, end, pair) = found;
        self.records += 1;
        Ok(Some(Line { number, line, end, pair }))
    }
}

fn malformed<T>(line: u64, found: Result<T, String>) -> Result<T, SourceError> {
    found.map_err(|why| SourceError::Malformed { line, why })
}

fn parsed(text: &[u8], names: Option<&[String; 2]>) -> Result<Pair, String> {
    names.map_or_else(|| object(text), |names| fields(text, names))
}

/// Key, tab, and the value to the end of the line.
fn after_tab(text: &[u8], line: u64, reading: Reading) -> Result<Pair, SourceError> {
    let tab = text.iter().position(|byte| *byte == b'\t');
    let tab = malformed(line, tab.ok_or_else(|| "there is no tab between key and value".into()))?;
    let (key, value) = (&text[..tab], &text[tab + 1..]);
    letters(text, line, reading)?;
    if reading.quotes && value.starts_with(b"\"") {
        let mut cell = Record::new(b'\t', false);
        let needed = |cell: &Cell| cell.doubled || (cell.quoted && cell.text.contains(&b'\t'));
        if matches!(cell.take(value), Ok(true)) && cell.cells().iter().any(needed) {
            return Err(SourceError::Quotes { line });
        }
    }
    let value = One::plain(Bytes::copy_from_slice(value));
    malformed(line, pair(Bytes::copy_from_slice(key), value))
}

fn letters(text: &[u8], line: u64, reading: Reading) -> Result<(), SourceError> {
    match std::str::from_utf8(text) {
        Err(error) if reading.letters => {
            Err(SourceError::Letters { line, byte: text[error.valid_up_to()] })
        }
        _ => Ok(()),
    }
}

/// The next record of a table, which may take several lines, with the line on which it begins.
fn in_cells(
    lines: &mut Lines,
    table: &Table,
    number: u64,
    reading: Reading,
) -> Result<Option<(u64, Option<Pair>)>, SourceError> {
    let mut record = Record::new(table.separator, table.spaced);
    let Some(begun) = lines.next()? else { return Ok(None) };
    loop {
        letters(&lines.line, lines.count, reading)?;
        if malformed(lines.count, record.take(&lines.line).map_err(|error| error.to_string()))? {
            break;
        }
        if record.length() > RECORD_MAX_BYTES {
            let why = format!("a cell that begins here has more than {RECORD_MAX_BYTES} bytes");
            return Err(SourceError::Malformed { line: begun, why });
        }
        if lines.next()?.is_none() {
            let why = "a quoted cell that begins here is never closed".into();
            return Err(SourceError::Malformed { line: begun, why });
        }
    }
    let cells = record.cells();
    let pair = if number < table.head { None } else { malformed(begun, table.pair(cells))? };
    Ok(Some((begun, pair)))
}

/// The lines of a text.
struct Lines {
    text: Box<dyn BufRead>,
    /// The byte that ends a line.
    end: u8,
    /// Whether lines end with a carriage return too, as the first one does.
    returns: Option<bool>,
    count: u64,
    bytes: u64,
    /// The present one, with its end.
    line: Vec<u8>,
}

impl Lines {
    /// Goes to the next one; its number from 1, or none at the end.
    fn next(&mut self) -> Result<Option<u64>, SourceError> {
        // A single huge line must not keep its memory for the rest of the file.
        self.line.clear();
        self.line.shrink_to(256 * 1024);
        let line = self.count + 1;
        let read = (&mut self.text)
            .take(RECORD_MAX_BYTES as u64 + 1)
            .read_until(self.end, &mut self.line)
            .map_err(|error| SourceError::Unreadable { line, error })?;
        if read == 0 {
            return Ok(None);
        }
        if read > RECORD_MAX_BYTES {
            let why = format!("it is longer than {RECORD_MAX_BYTES} bytes");
            return Err(SourceError::Malformed { line, why });
        }
        self.count = line;
        self.bytes += read as u64;
        // Windows ends lines so; elsewhere a value may end with that byte.
        let text = self.line.strip_suffix(&[self.end]).unwrap_or(&self.line);
        self.returns.get_or_insert(text.ends_with(b"\r"));
        Ok(Some(line))
    }

    /// The present one without its end.
    fn text(&self) -> &[u8] {
        let text = self.line.strip_suffix(&[self.end]).unwrap_or(&self.line);
        text.strip_suffix(b"\r").filter(|_| self.returns == Some(true)).unwrap_or(text)
    }
}

/// What a pair weighs in memory while it is on its way.
pub fn weight(pair: &Pair) -> usize {
    pair.key.len() + pair.value_bytes() + 256
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::import::layout::Wishes;

    const STRICT: Reading = Reading { end: b'\n', letters: true, quotes: true };

    fn source(text: &'static [u8]) -> Source {
        let layout = Layout::of(text, true, &Wishes::default()).unwrap();
        let end = crate::import::table::line_end(text);
        Source::new(Box::new(text), &layout, Reading { end, ..STRICT })
    }

    /// Keys and values with their lines.
    fn pairs(text: &'static [u8]) -> Vec<(u64, String, String)> {
        let (mut source, mut found) = (source(text), Vec::new());
        let shown = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        while let Some(Line { line, pair, .. }) = source.next().unwrap() {
            found.extend(pair.map(|pair| (line, shown(&pair.key), shown(&pair.values[0].bytes))));
        }
        found
    }

    #[test]
    fn one_content_in_every_form() {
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
            let wanted =
                [("apple", "1"), ("pear", "2")].map(|(key, value)| (key.into(), value.into()));
            assert_eq!(found, wanted, "{}", String::from_utf8_lossy(text));
        }
    }

    #[test]
    fn records_have_numbers_lines_and_ends() {
        let places = |text: &'static [u8]| {
            let (mut source, mut found) = (source(text), Vec::new());
            while let Some(Line { number, line, end, .. }) = source.next().unwrap() {
                found.push((number, line, end));
            }
            found
        };
        assert_eq!(places(b"a\t1\n\nb\t22\nc\t"), [(0, 1, 4), (1, 2, 5), (2, 3, 10), (3, 4, 12)]);
        assert_eq!(places(b"a,\"1\n2\"\nb,3\n"), [(0, 1, 8), (1, 3, 12)]);
        assert_eq!(
            places(b"[{\"key\":1,\"value\":2},\n{\"key\":2,\"value\":2}]\n"),
            [(0, 1, 20), (1, 2, 41)]
        );
    }

    #[test]
    fn the_byte_before_the_line_feed_belongs_to_the_value_where_the_first_line_ends_otherwise() {
        assert_eq!(pairs(b"a\t1\nb\t2\r\n")[1], (2, "b".into(), "2\r".into()));
    }

    #[test]
    fn what_is_wrong_is_named_with_its_line() {
        for (text, said) in [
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
                    Ok(line) => assert!(line.is_some(), "{said}"),
                    Err(error) => break error.to_string(),
                }
            };
            assert!(error.starts_with(said), "{error}");
        }
    }

    #[test]
    fn a_cell_in_quotes_that_comes_late_is_no_value_after_a_tab() {
        let text: &'static [u8] = b"a\t1\nb\t\"say \"\"hi\"\"\"\n";
        let mut source = Source::new(Box::new(text), &Layout::Lines(0), STRICT);
        source.next().unwrap();
        assert!(matches!(source.next(), Err(SourceError::Quotes { line: 2 })));
        let named = Reading { quotes: false, ..STRICT };
        let mut source = Source::new(Box::new(text), &Layout::Lines(0), named);
        source.next().unwrap();
        let pair = source.next().unwrap().unwrap().pair.unwrap();
        assert_eq!(pair.values[0].bytes, "\"say \"\"hi\"\"\"");
    }
}
