//! Reads decoded text line by line in bounded memory, and rejects what is invalid in its encoding.

use std::io::{BufRead, Read};

use encoding_rs::UTF_8;
use kvasir_core::limits::{BUCKET_MAX_BYTES, KEY_MAX_BYTES, VALUE_HARD_MAX_BYTES};

use super::input::TextEncoding;

/// The longest line of an export. Escapes can grow the largest collection sixfold in its JSON form,
/// and double that in the line.
pub const RECORD_MAX_BYTES: usize =
    12 * VALUE_HARD_MAX_BYTES + 6 * (KEY_MAX_BYTES + BUCKET_MAX_BYTES);

/// An error that ends reading. Line numbers start at 1.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    #[error("line {line}: {reason}")]
    Malformed { line: u64, reason: String },
    /// The user needs to specify the encoding.
    #[error("line {line}: {reason}")]
    InvalidText { line: u64, reason: String },
    /// The quotes may be CSV quoting or part of the value. The user needs to specify the format.
    #[error("line {line}: ambiguous quotes: they may be part of the value or CSV quoting")]
    AmbiguousQuotes { line: u64 },
    #[error("line {line}: the file cannot be read: {error}")]
    Unreadable { line: u64, error: std::io::Error },
}

pub fn malformed<T>(line: u64, found: Result<T, String>) -> Result<T, SourceError> {
    found.map_err(|reason| SourceError::Malformed { line, reason })
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ParseOptions {
    pub line_end: u8,
    /// The encoding that the text was decoded from.
    pub encoding: TextEncoding,
    /// Whether `--format tsv` was given. Quotes are then data.
    pub is_literal: bool,
    /// Whether `--columns` was given. A value of TSV then ends at the next tab.
    pub has_columns: bool,
    /// Whether a carriage return at the end of a line is data, unless the first line has one.
    pub keeps_carriage_returns: bool,
}

impl ParseOptions {
    /// Returns the defaults, without a check of the encoding.
    pub const fn unchecked(line_end: u8) -> Self {
        let (is_literal, has_columns, keeps_carriage_returns) = (false, false, false);
        let encoding = TextEncoding::Bytes;
        Self { line_end, encoding, is_literal, has_columns, keeps_carriage_returns }
    }
}

/// Returns the byte that ends lines: a carriage return if there is no line feed outside quotes.
/// Excel on a Mac uses a carriage return between records, but a line feed within a cell.
pub fn line_end(text: &[u8]) -> u8 {
    let has = |end: u8| text.split(|byte| *byte == b'"').step_by(2).any(|part| part.contains(&end));
    if !has(b'\n') && has(b'\r') { b'\r' } else { b'\n' }
}

pub fn check_text(text: &[u8], line: u64, encoding: TextEncoding) -> Result<(), SourceError> {
    let TextEncoding::Encoded(encoding) = encoding else { return Ok(()) };
    let reason = match std::str::from_utf8(text) {
        Err(error) => format!("invalid UTF-8 byte 0x{:02x}", text[error.valid_up_to()]),
        Ok(text) if encoding != UTF_8 && text.contains(char::REPLACEMENT_CHARACTER) => {
            format!("invalid {}, or the replacement character U+FFFD", encoding.name())
        }
        Ok(_) => return Ok(()),
    };
    Err(SourceError::InvalidText { line, reason })
}

pub struct Lines<R> {
    reader: R,
    options: ParseOptions,
    strips_carriage_returns: bool,
    /// The number of the current line, from 1.
    pub number: u64,
    /// The offset of the current line's end.
    pub bytes: u64,
    /// The current line, including its ending.
    pub line: Vec<u8>,
    length_without_ending: usize,
}

impl<'a> Lines<&'a [u8]> {
    /// Reads a piece of text without checking its encoding.
    pub fn unchecked(text: &'a [u8]) -> Self {
        Self::new(text, ParseOptions::unchecked(line_end(text)))
    }
}

impl<R: BufRead> Lines<R> {
    pub fn new(reader: R, options: ParseOptions) -> Self {
        let (strips_carriage_returns, line) = (!options.keeps_carriage_returns, Vec::new());
        let (number, bytes, length_without_ending) = (0, 0, 0);
        Self {
            reader,
            options,
            strips_carriage_returns,
            number,
            bytes,
            line,
            length_without_ending,
        }
    }

    /// Advances to the next line. Returns its number, or `None` at the end of the file.
    pub fn next(&mut self) -> Result<Option<u64>, SourceError> {
        // A single huge line must not keep its memory for the rest of the file.
        self.line.clear();
        self.line.shrink_to(256 * 1024);
        let line = self.number + 1;
        let read = (&mut self.reader)
            .take(RECORD_MAX_BYTES as u64 + 1)
            .read_until(self.options.line_end, &mut self.line)
            .map_err(|error| SourceError::Unreadable { line, error })?;
        if read > RECORD_MAX_BYTES {
            let reason = format!("it is longer than {RECORD_MAX_BYTES} bytes");
            return Err(SourceError::Malformed { line, reason });
        }
        check_text(&self.line, line, self.options.encoding)?;
        let mut text = self.line.strip_suffix(&[self.options.line_end]).unwrap_or(&self.line);
        self.strips_carriage_returns |= line == 1 && text.ends_with(b"\r");
        while let (true, [rest @ .., b'\r']) = (self.strips_carriage_returns, text) {
            text = rest;
        }
        self.length_without_ending = text.len();
        self.number = line;
        self.bytes += read as u64;
        Ok((read > 0).then_some(line))
    }

    /// Returns the current line without its ending.
    pub fn text(&self) -> &[u8] {
        &self.line[..self.length_without_ending]
    }
}
