//! Writes replies in RESP2 or RESP3, into a buffer that never exceeds its limit.

use core::fmt::NumBuffer;

use kvasir_core::redis::Score;
use kvasir_script::format_double;

use crate::error::{CommandError, CommandResult, Stopped};

pub(crate) struct ReplyWriter {
    /// The outcome so far. `outcome.rs` writes what stands between the replies.
    pub buffer: Vec<u8>,
    max_bytes: usize,
    pub resp3: bool,
}

impl ReplyWriter {
    pub fn new(buffer: Vec<u8>, max_bytes: usize, resp3: bool) -> Self {
        Self { buffer, max_bytes, resp3 }
    }

    /// Makes room for more bytes, unless they would exceed the limit.
    #[inline]
    pub fn reserve(&mut self, bytes: usize) -> CommandResult {
        if self.buffer.len() + bytes > self.max_bytes {
            return Err(CommandError::Stopped(Stopped::Reply));
        }
        self.buffer.reserve(bytes);
        Ok(())
    }

    #[inline]
    fn write<const N: usize>(&mut self, parts: [&[u8]; N]) -> CommandResult {
        self.reserve(parts.iter().map(|part| part.len()).sum())?;
        for part in parts {
            self.buffer.extend_from_slice(part);
        }
        Ok(())
    }

    pub fn ok(&mut self) -> CommandResult {
        self.write([b"+OK\r\n"])
    }

    pub fn simple(&mut self, text: &str) -> CommandResult {
        self.write([b"+", text.as_bytes(), b"\r\n"])
    }

    /// Line breaks would end the reply, so they are dropped at its end, and else become spaces.
    pub fn error(&mut self, text: &[u8]) -> CommandResult {
        let is_break = |byte: &u8| matches!(byte, b'\r' | b'\n');
        let length = text.iter().rposition(|byte| !is_break(byte)).map_or(0, |last| last + 1);
        let start = self.buffer.len() + 1;
        self.write([b"-", &text[..length], b"\r\n"])?;
        for byte in self.buffer[start..start + length].iter_mut().filter(|byte| is_break(byte)) {
            *byte = b' ';
        }
        Ok(())
    }

    pub fn integer(&mut self, number: impl Into<i64>) -> CommandResult {
        self.write([b":", number.into().format_into(&mut NumBuffer::new()).as_bytes(), b"\r\n"])
    }

    /// Writes a count or a length as an integer.
    pub fn count(&mut self, count: usize) -> CommandResult {
        self.write([b":", count.format_into(&mut NumBuffer::new()).as_bytes(), b"\r\n"])
    }

    pub fn null(&mut self) -> CommandResult {
        self.write([if self.resp3 { b"_\r\n" } else { b"$-1\r\n" }])
    }

    pub fn bulk(&mut self, bytes: &[u8]) -> CommandResult {
        let mut digits = NumBuffer::new();
        self.write([b"$", bytes.len().format_into(&mut digits).as_bytes(), b"\r\n", bytes, b"\r\n"])
    }

    pub fn null_array(&mut self) -> CommandResult {
        self.write([if self.resp3 { b"_\r\n" } else { b"*-1\r\n" }])
    }

    pub fn bulk_or_null(&mut self, bytes: Option<&[u8]>) -> CommandResult {
        match bytes {
            Some(bytes) => self.bulk(bytes),
            None => self.null(),
        }
    }

    pub fn double(&mut self, text: &str) -> CommandResult {
        match self.resp3 {
            true => self.write([b",", text.as_bytes(), b"\r\n"]),
            false => self.bulk(text.as_bytes()),
        }
    }

    pub fn score(&mut self, score: Option<Score>) -> CommandResult {
        match score {
            Some(score) => self.double(&format_double(score.into())),
            None => self.null(),
        }
    }

    fn start(&mut self, mark: &[u8], length: usize) -> CommandResult {
        self.write([mark, length.format_into(&mut NumBuffer::new()).as_bytes(), b"\r\n"])
    }

    /// Starts an array. Its elements must follow.
    pub fn array(&mut self, length: usize) -> CommandResult {
        self.start(b"*", length)
    }

    pub fn set(&mut self, length: usize) -> CommandResult {
        self.start(if self.resp3 { b"~" } else { b"*" }, length)
    }

    pub fn map(&mut self, pairs: usize) -> CommandResult {
        if self.resp3 { self.start(b"%", pairs) } else { self.array(2 * pairs) }
    }

    /// Starts a list of names, each alone or with its value. A [`Self::pair`] starts each of those.
    pub fn names(&mut self, length: usize, with_values: bool) -> CommandResult {
        self.array(if with_values && !self.resp3 { 2 * length } else { length })
    }

    pub fn pair(&mut self) -> CommandResult {
        if self.resp3 { self.array(2) } else { Ok(()) }
    }
}
