//! Splits a JSON text into values in bounded memory: the elements of an array, the members of an
//! object, or a stream of top-level values.
//!
//! Only value boundaries are found here, from brackets and quotes. The caller parses and validates
//! each value. The visitors of `serde_json` could walk the container too, but they neither bound
//! one value nor tell its line and offset, which errors and the state file need.

use std::io::{self, BufRead};

/// The structure that contains the values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JsonContainer {
    /// No container: the values follow one another.
    Stream,
    Array,
    Object,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JsonElement {
    /// The member name as a quoted JSON string, if the container is an object.
    pub name: Option<Vec<u8>>,
    /// The raw JSON text of the value.
    pub text: Vec<u8>,
    /// The 1-based line on which the value starts.
    pub line: u64,
}

#[derive(Debug, thiserror::Error)]
pub enum ParseError {
    #[error(transparent)]
    Read(#[from] io::Error),
    /// A syntax error: the line number and a message.
    #[error("{1}")]
    Syntax(u64, String),
}

/// Reads the values of a JSON text one at a time.
pub struct JsonSplitter<R> {
    reader: R,
    container: JsonContainer,
    /// Maximum size of a value or member name.
    max_bytes: usize,
    line: u64,
    bytes: u64,
    started: bool,
    ended: bool,
}

impl<R: BufRead> JsonSplitter<R> {
    pub fn new(reader: R, container: JsonContainer, max_bytes: usize) -> Self {
        Self { reader, container, max_bytes, line: 1, bytes: 0, started: false, ended: false }
    }

    /// Bytes read so far.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the current 1-based line number.
    pub fn line(&self) -> u64 {
        self.line
    }

    pub fn next(&mut self) -> Result<Option<JsonElement>, ParseError> {
        if self.ended {
            return Ok(None);
        }
        let close = match self.container {
            JsonContainer::Stream => None,
            JsonContainer::Array => Some(b']'),
            JsonContainer::Object => Some(b'}'),
        };
        let first = !self.started;
        if first {
            self.started = true;
            match self.container {
                JsonContainer::Stream => {}
                JsonContainer::Array => self.expect(b'[')?,
                JsonContainer::Object => self.expect(b'{')?,
            }
        }
        let Some(close) = close else {
            if self.peek_token()?.is_none() {
                self.ended = true;
                return Ok(None);
            }
            return self.element(None).map(Some);
        };
        if self.peek_token()? == Some(close) {
            self.expect(close)?;
            self.ended = true;
            return match self.peek_token()? {
                None => Ok(None),
                Some(_) => {
                    Err(self.syntax_error("unexpected text after the end of the JSON value"))
                }
            };
        }
        if !first {
            self.expect(b',')?;
        }
        let name = match self.container {
            JsonContainer::Object => {
                let line = self.line;
                let name = self.read_value()?;
                if !name.starts_with(b"\"") {
                    return Err(ParseError::Syntax(line, "a name in quotes was expected".into()));
                }
                self.expect(b':')?;
                Some(name)
            }
            _ => None,
        };
        self.element(name).map(Some)
    }

    fn element(&mut self, name: Option<Vec<u8>>) -> Result<JsonElement, ParseError> {
        self.peek_token()?;
        let line = self.line;
        let text = self.read_value()?;
        if text.is_empty() {
            return Err(self.syntax_error("missing value or extra comma"));
        }
        Ok(JsonElement { name, text, line })
    }

    fn syntax_error(&self, message: &str) -> ParseError {
        ParseError::Syntax(self.line, message.to_owned())
    }

    /// Skips whitespace, and returns the next byte without consuming it.
    fn peek_token(&mut self) -> Result<Option<u8>, ParseError> {
        while let Some(byte) = self.peek()? {
            if !byte.is_ascii_whitespace() {
                return Ok(Some(byte));
            }
            self.advance(byte);
        }
        Ok(None)
    }

    fn expect(&mut self, expected: u8) -> Result<(), ParseError> {
        match self.peek_token()? {
            Some(byte) if byte == expected => {
                self.advance(byte);
                Ok(())
            }
            None => Err(self.syntax_error(&format!(
                "the file ends where `{}` was expected",
                char::from(expected)
            ))),
            Some(_) => Err(self.syntax_error(&format!("`{}` was expected", char::from(expected)))),
        }
    }

    fn peek(&mut self) -> io::Result<Option<u8>> {
        Ok(self.reader.fill_buf()?.first().copied())
    }

    fn advance(&mut self, byte: u8) {
        self.reader.consume(1);
        self.bytes += 1;
        self.line += u64::from(byte == b'\n');
    }

    fn read_value(&mut self) -> Result<Vec<u8>, ParseError> {
        self.peek_token()?;
        let start_line = self.line;
        let (mut text, mut depth, mut quoted, mut escaped) = (Vec::new(), 0_u32, false, false);
        while let Some(byte) = self.peek()? {
            let plain = !quoted && depth == 0;
            // A number or literal ends at whitespace or a delimiter.
            if plain && (byte.is_ascii_whitespace() || matches!(byte, b',' | b':' | b']' | b'}')) {
                return Ok(text);
            }
            if text.len() == self.max_bytes {
                return Err(ParseError::Syntax(
                    start_line,
                    format!("a value is longer than {} bytes", self.max_bytes),
                ));
            }
            self.advance(byte);
            text.push(byte);
            match byte {
                _ if escaped => escaped = false,
                b'\\' if quoted => escaped = true,
                b'"' => quoted = !quoted,
                b'[' | b'{' if !quoted => depth += 1,
                b']' | b'}' if !quoted => depth -= 1,
                _ => {}
            }
            let closed = matches!(byte, b'"' | b']' | b'}') && !quoted && depth == 0 && !escaped;
            if closed {
                return Ok(text);
            }
        }
        match quoted || depth > 0 {
            true => Err(ParseError::Syntax(start_line, "unterminated JSON value".into())),
            false => Ok(text),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(container: JsonContainer, text: &str) -> Result<Vec<(String, String, u64)>, String> {
        let mut elements = JsonSplitter::new(text.as_bytes(), container, 20);
        let (mut found, to_string) = (Vec::new(), |text: Vec<u8>| String::from_utf8(text).unwrap());
        loop {
            match elements.next() {
                Ok(None) => break,
                Ok(Some(JsonElement { name, text, line })) => {
                    found.push((to_string(name.unwrap_or_default()), to_string(text), line));
                }
                Err(ParseError::Syntax(line, reason)) => return Err(format!("{line}: {reason}")),
                Err(error) => return Err(error.to_string()),
            }
        }
        assert_eq!(elements.bytes(), text.len() as u64);
        Ok(found)
    }

    #[test]
    fn values_are_found_with_their_lines() {
        let found = |container, text| all(container, text).unwrap();
        let none = String::new;
        assert_eq!(
            found(JsonContainer::Array, "[\n 1, \"]\\\"\",\n{\"a\": [2]} ]\n"),
            [
                (none(), "1".into(), 2),
                (none(), "\"]\\\"\"".into(), 2),
                (none(), "{\"a\": [2]}".into(), 3)
            ]
        );
        assert_eq!(
            found(JsonContainer::Object, "{\"a\": null,\r\n\"b:\":\"\\\\\"}"),
            [("\"a\"".into(), "null".into(), 1), ("\"b:\"".into(), "\"\\\\\"".into(), 2)]
        );
        assert_eq!(found(JsonContainer::Stream, "{\n}\n{}").len(), 2);
        assert_eq!(found(JsonContainer::Array, " [ ] "), []);
        assert_eq!(found(JsonContainer::Stream, "  "), []);
    }

    #[test]
    fn syntax_errors_include_the_line_number() {
        for (container, text, line, reason) in [
            (JsonContainer::Array, "[1\n2]", 2, "`,` was expected"),
            (JsonContainer::Array, "[1,\n", 2, "missing value"),
            (JsonContainer::Array, "[1,\n]", 2, "missing value"),
            (JsonContainer::Array, "[1", 1, "the file ends where `,`"),
            (JsonContainer::Array, "[1]\n[2]", 2, "unexpected text after"),
            (JsonContainer::Object, "{\n\"a\" 1}", 2, "`:` was expected"),
            (JsonContainer::Object, "{a:1}", 1, "a name in quotes"),
            (JsonContainer::Stream, "{}\n{\"a\n", 2, "unterminated"),
            (JsonContainer::Stream, "\"123456789012345678901\"", 1, "longer than 20"),
        ] {
            let error = all(container, text).unwrap_err();
            assert!(
                error.starts_with(&format!("{line}: ")) && error.contains(reason),
                "{text}: {error}"
            );
        }
    }
}
