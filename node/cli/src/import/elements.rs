//! The values of a JSON text one by one, in bounded memory: those of an array, those of an object with their names,
//! or values one behind the other.
//!
//! Only the ends of values are found here, by brackets and quotes. Whether one is sound is judged by whoever parses it.

use std::io::{self, BufRead};

/// What holds the values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Around {
    /// Nothing: they follow one another.
    Nothing,
    /// `[` and `]`, with commas between them.
    Array,
    /// `{` and `}`, with commas between them, and a name and a colon before each.
    Object,
}

/// One value with its place.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Element {
    /// Its name, where an object holds it: a JSON string.
    pub name: Option<Vec<u8>>,
    /// The value as it was written.
    pub text: Vec<u8>,
    /// The line on which it begins, from 1.
    pub line: u64,
}

/// Why there is no next value.
#[derive(Debug, thiserror::Error)]
pub enum Trouble {
    /// The text cannot be read.
    #[error(transparent)]
    Read(#[from] io::Error),
    /// Something else was expected on this line.
    #[error("{1}")]
    Form(u64, String),
}

/// The values of a text.
pub struct Elements<R> {
    reader: R,
    around: Around,
    /// Longest value, with its name.
    longest: usize,
    line: u64,
    bytes: u64,
    begun: bool,
    ended: bool,
}

impl<R: BufRead> Elements<R> {
    /// The values that a text holds so.
    pub fn new(reader: R, around: Around, longest: usize) -> Self {
        Self { reader, around, longest, line: 1, bytes: 0, begun: false, ended: false }
    }

    /// Bytes read so far.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The line that is read, from 1.
    pub fn line(&self) -> u64 {
        self.line
    }

    /// The next one; none at the end.
    ///
    /// # Errors
    /// See [`Trouble`].
    pub fn next(&mut self) -> Result<Option<Element>, Trouble> {
        if self.ended {
            return Ok(None);
        }
        let close = match self.around {
            Around::Nothing => None,
            Around::Array => Some(b']'),
            Around::Object => Some(b'}'),
        };
        let first = !self.begun;
        if first {
            self.begun = true;
            match self.around {
                Around::Nothing => {}
                Around::Array => self.expect(b'[')?,
                Around::Object => self.expect(b'{')?,
            }
        }
        let Some(close) = close else {
            if self.ahead()?.is_none() {
                self.ended = true;
                return Ok(None);
            }
            return self.element(None).map(Some);
        };
        if self.ahead()? == Some(close) {
            self.expect(close)?;
            self.ended = true;
            return match self.ahead()? {
                None => Ok(None),
                Some(_) => Err(self.wrong("unexpected text after the end of the JSON value")),
            };
        }
        if !first {
            self.expect(b',')?;
        }
        let name = match self.around {
            Around::Object => {
                let line = self.line;
                let name = self.value()?;
                if !name.starts_with(b"\"") {
                    return Err(Trouble::Form(line, "a name in quotes was expected".into()));
                }
                self.expect(b':')?;
                Some(name)
            }
            _ => None,
        };
        self.element(name).map(Some)
    }

    fn element(&mut self, name: Option<Vec<u8>>) -> Result<Element, Trouble> {
        self.ahead()?;
        let line = self.line;
        let text = self.value()?;
        if text.is_empty() {
            return Err(self.wrong("missing value or extra comma"));
        }
        Ok(Element { name, text, line })
    }

    fn wrong(&self, what: &str) -> Trouble {
        Trouble::Form(self.line, what.to_owned())
    }

    /// The next byte that is no space, left where it is.
    fn ahead(&mut self) -> Result<Option<u8>, Trouble> {
        while let Some(byte) = self.peek()? {
            if !byte.is_ascii_whitespace() {
                return Ok(Some(byte));
            }
            self.step(byte);
        }
        Ok(None)
    }

    fn expect(&mut self, wanted: u8) -> Result<(), Trouble> {
        match self.ahead()? {
            Some(byte) if byte == wanted => {
                self.step(byte);
                Ok(())
            }
            None => {
                Err(self
                    .wrong(&format!("the file ends where `{}` was expected", char::from(wanted))))
            }
            Some(_) => Err(self.wrong(&format!("`{}` was expected", char::from(wanted)))),
        }
    }

    fn peek(&mut self) -> io::Result<Option<u8>> {
        Ok(self.reader.fill_buf()?.first().copied())
    }

    fn step(&mut self, byte: u8) {
        self.reader.consume(1);
        self.bytes += 1;
        self.line += u64::from(byte == b'\n');
    }

    /// The bytes up to the end of the value that begins next.
    fn value(&mut self) -> Result<Vec<u8>, Trouble> {
        self.ahead()?;
        let begun = self.line;
        let (mut text, mut open, mut quoted, mut escaped) = (Vec::new(), 0_u32, false, false);
        while let Some(byte) = self.peek()? {
            let plain = !quoted && open == 0;
            // A number or a word ends where something else begins.
            if plain && (byte.is_ascii_whitespace() || matches!(byte, b',' | b':' | b']' | b'}')) {
                return Ok(text);
            }
            if text.len() == self.longest {
                return Err(Trouble::Form(
                    begun,
                    format!("a value is longer than {} bytes", self.longest),
                ));
            }
            self.step(byte);
            text.push(byte);
            match byte {
                _ if escaped => escaped = false,
                b'\\' if quoted => escaped = true,
                b'"' => quoted = !quoted,
                b'[' | b'{' if !quoted => open += 1,
                b']' | b'}' if !quoted => open -= 1,
                _ => {}
            }
            let closed = matches!(byte, b'"' | b']' | b'}') && !quoted && open == 0 && !escaped;
            if closed {
                return Ok(text);
            }
        }
        match quoted || open > 0 {
            true => Err(Trouble::Form(begun, "unterminated JSON value".into())),
            false => Ok(text),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(around: Around, text: &str) -> Result<Vec<(String, String, u64)>, String> {
        let mut elements = Elements::new(text.as_bytes(), around, 20);
        let (mut found, shown) = (Vec::new(), |text: Vec<u8>| String::from_utf8(text).unwrap());
        loop {
            match elements.next() {
                Ok(None) => break,
                Ok(Some(Element { name, text, line })) => {
                    found.push((shown(name.unwrap_or_default()), shown(text), line));
                }
                Err(Trouble::Form(line, why)) => return Err(format!("{line}: {why}")),
                Err(error) => return Err(error.to_string()),
            }
        }
        assert_eq!(elements.bytes(), text.len() as u64);
        Ok(found)
    }

    #[test]
    fn values_are_found_with_their_lines() {
        let found = |around, text| all(around, text).unwrap();
        let none = String::new;
        assert_eq!(
            found(Around::Array, "[\n 1, \"]\\\"\",\n{\"a\": [2]} ]\n"),
            [
                (none(), "1".into(), 2),
                (none(), "\"]\\\"\"".into(), 2),
                (none(), "{\"a\": [2]}".into(), 3)
            ]
        );
        assert_eq!(
            found(Around::Object, "{\"a\": null,\r\n\"b:\":\"\\\\\"}"),
            [("\"a\"".into(), "null".into(), 1), ("\"b:\"".into(), "\"\\\\\"".into(), 2)]
        );
        assert_eq!(found(Around::Nothing, "{\n}\n{}").len(), 2);
        assert_eq!(found(Around::Array, " [ ] "), []);
        assert_eq!(found(Around::Nothing, "  "), []);
    }

    #[test]
    fn what_is_wrong_is_said_with_its_line() {
        for (around, text, line, why) in [
            (Around::Array, "[1\n2]", 2, "`,` was expected"),
            (Around::Array, "[1,\n", 2, "missing value"),
            (Around::Array, "[1,\n]", 2, "missing value"),
            (Around::Array, "[1", 1, "the file ends where `,`"),
            (Around::Array, "[1]\n[2]", 2, "unexpected text after"),
            (Around::Object, "{\n\"a\" 1}", 2, "`:` was expected"),
            (Around::Object, "{a:1}", 1, "a name in quotes"),
            (Around::Nothing, "{}\n{\"a\n", 2, "unterminated"),
            (Around::Nothing, "\"123456789012345678901\"", 1, "longer than 20"),
        ] {
            let error = all(around, text).unwrap_err();
            assert!(
                error.starts_with(&format!("{line}: ")) && error.contains(why),
                "{text}: {error}"
            );
        }
    }
}
