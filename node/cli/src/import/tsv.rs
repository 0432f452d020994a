//! Parses plain TSV: a key, a tab, and a value that extends to the end of the line. Quotes are data,
//! but those that a spreadsheet could have written are refused as ambiguous.

use bytes::Bytes;

use super::csv::{Cell, closing_quote, read_record};
use super::line::{ImportValue, Pair, pair};
use super::text::{Lines, ParseOptions, SourceError, malformed};

#[derive(Default)]
pub struct TsvParser {
    /// The line of a quote that would open a cell in CSV, while no later line has closed it.
    open_quote: Option<u64>,
}

impl TsvParser {
    pub fn parse(
        &mut self,
        text: &[u8],
        line: u64,
        options: ParseOptions,
    ) -> Result<Pair, SourceError> {
        self.check_quotes(text, line, options)?;
        malformed(line, split(text, options))
    }

    pub fn check_quotes(
        &mut self,
        text: &[u8],
        line: u64,
        options: ParseOptions,
    ) -> Result<(), SourceError> {
        if options.is_literal {
            return Ok(());
        }
        if let Some(opened) = self.open_quote {
            match closing_quote(text).map(|at| &text[at + 1..]) {
                None => {}
                Some([] | [b'\t', ..]) => {
                    return Err(SourceError::AmbiguousQuotes { line: opened });
                }
                Some(_) => self.open_quote = None,
            }
        }
        let mut cells = text.splitn(2, |byte| *byte == b'\t');
        let Some(quoted) = cells.find(|cell| cell.starts_with(b"\"")) else { return Ok(()) };
        let mut lines = Lines::unchecked(text);
        let record = lines.next().and_then(|_| read_record(&mut lines, b'\t'));
        if record.is_ok_and(|cells| cells.iter().any(Cell::has_needed_quotes)) {
            return Err(SourceError::AmbiguousQuotes { line });
        }
        let last = cells.find(|cell| cell.starts_with(b"\"")).unwrap_or(quoted);
        if closing_quote(&last[1..]).is_none() {
            self.open_quote.get_or_insert(line);
        }
        Ok(())
    }
}

/// Whether a line is the header of a file that was appended. Fails if that file has another layout.
pub fn repeats_header(text: &[u8], header: &[u8]) -> Result<bool, String> {
    let has = |name: &str| {
        text.split(|byte| *byte == b'\t').any(|cell| {
            let unquoted = cell.strip_prefix(b"\"").and_then(|rest| rest.strip_suffix(b"\""));
            unquoted.unwrap_or(cell).eq_ignore_ascii_case(name.as_bytes())
        })
    };
    match has("key") && has("value") {
        true if text != header => {
            Err("it is a header in another form: import joined files one at a time, or, if it is \
                 data, use --format tsv"
                .into())
        }
        is_header => Ok(is_header),
    }
}

fn split(text: &[u8], options: ParseOptions) -> Result<Pair, String> {
    let mut cells = text.splitn(if options.has_columns { 3 } else { 2 }, |byte| *byte == b'\t');
    let (key, value) =
        cells.next().zip(cells.next()).ok_or("there is no tab between key and value")?;
    // Up to the next tab, what follows a carriage return would be the key of another line.
    let after_return = text.splitn(2, |byte| *byte == b'\r').nth(1).unwrap_or_default();
    if !options.is_literal && after_return.contains(&b'\t') {
        return Err("it has a carriage return before a tab: save the file with one kind of line \
                    end, or use --format tsv if that is data"
            .into());
    }
    pair(Bytes::copy_from_slice(key), ImportValue::plain(Bytes::copy_from_slice(value)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: ParseOptions = ParseOptions::unchecked(b'\n');

    fn values(text: &str, options: ParseOptions) -> Result<Vec<Bytes>, String> {
        let mut parser = TsvParser::default();
        let pairs =
            text.lines().zip(1..).map(|(text, line)| parser.parse(text.as_bytes(), line, options));
        let values = pairs.map(|pair| pair.map(|pair| pair.values[0].bytes.clone()));
        values.collect::<Result<_, _>>().map_err(|error| error.to_string())
    }

    #[test]
    fn quotes_that_could_enclose_several_lines_are_ambiguous() {
        for text in [
            "a\t1\nb\t\"one\ntwo\tthree\"\n",
            "a\t1\n\"b\"\t\"one\nc\t\"\"\ntwo\"\tthree\n",
            "a\t1\n\"b\tc\nd\"\te\n",
        ] {
            assert!(values(text, PLAIN).unwrap_err().starts_with("line 2: ambiguous"), "{text}");
            assert!(values(text, ParseOptions { is_literal: true, ..PLAIN }).is_ok(), "{text}");
        }
    }

    #[test]
    fn quotes_that_no_spreadsheet_wrote_are_data() {
        let found = values("a\t\"open\nb\t5\" pipe\nc\t12\"\nd\t\"x\"\ne\t\"last\n", PLAIN);
        assert_eq!(found.unwrap(), ["\"open", "5\" pipe", "12\"", "\"x\"", "\"last"]);
    }

    #[test]
    fn chosen_column_ends_at_the_next_tab() {
        assert_eq!(values("a\tx\tnote", PLAIN).unwrap(), ["x\tnote"]);
        let chosen = ParseOptions { has_columns: true, ..PLAIN };
        assert_eq!(values("a\tx\tnote", chosen).unwrap(), ["x"]);
    }
}
