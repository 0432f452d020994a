//! The commands of each workload, and the replies that they must get.

use super::{Length, Options};
use crate::cluster::protocol::{is_value_of, key};
use crate::data::Rng;
use std::collections::VecDeque;
use std::str::FromStr;

/// The size of a list's item, and of a field's value.
const ELEMENT_BYTES: usize = 20;
const FIELDS: u64 = 10;

#[derive(Clone, Copy, PartialEq)]
pub enum Workload {
    Set,
    Get,
    Mixed,
    Incr,
    Hset,
    Rpush,
}

impl FromStr for Workload {
    type Err = ();

    fn from_str(name: &str) -> Result<Self, ()> {
        match name {
            "set" => Ok(Self::Set),
            "get" => Ok(Self::Get),
            "mixed" => Ok(Self::Mixed),
            "incr" => Ok(Self::Incr),
            "hset" => Ok(Self::Hset),
            "rpush" => Ok(Self::Rpush),
            _ => Err(()),
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub enum Expected {
    Line(&'static str),
    AtLeast(usize),
    Value { key: u64, bytes: usize },
}

impl Expected {
    /// Returns the length of the reply at the front of `input`, or `None` if it is incomplete.
    pub fn check(self, input: &[u8]) -> Result<Option<usize>, String> {
        let Some(end) = input.iter().position(|byte| *byte == b'\n') else { return Ok(None) };
        let line = String::from_utf8_lossy(input[..end].trim_ascii_end());
        let number = |kind: char| line.strip_prefix(kind)?.parse::<usize>().ok();
        let mut length = end + 1;
        let correct = match self {
            Self::Line(expected) => line == expected,
            Self::AtLeast(least) => number(':').is_some_and(|found| found >= least),
            Self::Value { key, bytes } if number('$') == Some(bytes) => {
                length += bytes + 2;
                let Some(value) = input.get(end + 1..length) else { return Ok(None) };
                is_value_of(key, bytes, &value[..bytes])
            }
            Self::Value { .. } => false,
        };
        if correct { Ok(Some(length)) } else { Err(format!("expected {self:?}, got {line}")) }
    }
}

fn push_digits(out: &mut Vec<u8>, number: usize) {
    if number >= 10 {
        push_digits(out, number / 10);
    }
    out.push(b'0' + (number % 10) as u8);
}

fn encode(out: &mut Vec<u8>, words: &[&[u8]]) {
    out.push(b'*');
    push_digits(out, words.len());
    for word in words {
        out.extend_from_slice(b"\r\n$");
        push_digits(out, word.len());
        out.extend_from_slice(b"\r\n");
        out.extend_from_slice(word);
    }
    out.extend_from_slice(b"\r\n");
}

pub struct Generator<'a> {
    options: &'a Options,
    rng: Rng,
    value: Vec<u8>,
    pub sent: u64,
}

impl<'a> Generator<'a> {
    pub fn new(options: &'a Options) -> Self {
        Self { options, rng: Rng::new(options.seed), value: Vec::new(), sent: 0 }
    }

    /// The key's number, followed by random bytes.
    fn value(&mut self, number: u64, bytes: usize) -> &[u8] {
        self.value.clear();
        self.value.extend_from_slice(&number.to_be_bytes());
        while self.value.len() < bytes {
            self.value.extend_from_slice(&self.rng.next().to_le_bytes());
        }
        &self.value[..bytes]
    }

    /// Appends the next request, and what its replies must be.
    pub fn append(&mut self, out: &mut Vec<u8>, expected: &mut VecDeque<Expected>) {
        let Options { workload, length, keys, value_bytes: bytes, waitaof, .. } = *self.options;
        let number = if length == Length::Fill { self.sent } else { self.rng.below(keys) };
        self.sent += 1;
        // Each type has keys of its own.
        let name = |prefix: u8| {
            let mut name = key(number);
            name[0] = prefix;
            name
        };
        let writes = workload != Workload::Mixed || self.rng.next() & 1 == 0;
        match workload {
            Workload::Set | Workload::Mixed if writes => {
                encode(out, &[b"SET", &name(b's'), self.value(number, bytes)]);
                expected.push_back(Expected::Line("+OK"));
            }
            Workload::Incr => {
                encode(out, &[b"INCR", &name(b'c')]);
                expected.push_back(Expected::AtLeast(1));
            }
            Workload::Hset => {
                let field = [b'f', b'0' + self.rng.below(FIELDS) as u8];
                encode(out, &[b"HSET", &name(b'h'), &field, self.value(number, ELEMENT_BYTES)]);
                expected.push_back(Expected::AtLeast(0));
            }
            Workload::Rpush => {
                encode(out, &[b"RPUSH", &name(b'l'), self.value(number, ELEMENT_BYTES)]);
                expected.push_back(Expected::AtLeast(1));
            }
            _ => {
                encode(out, &[b"GET", &name(b's')]);
                return expected.push_back(Expected::Value { key: number, bytes });
            }
        }
        if waitaof {
            encode(out, &[b"WAITAOF", b"1", b"1", b"0"]);
            expected.extend([Expected::Line("*2"), Expected::AtLeast(1), Expected::AtLeast(1)]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALUE: &[u8] = b"$8\r\n\0\0\0\0\0\0\0\n\r\n";

    #[test]
    fn reply_counts_only_once_it_is_complete() {
        let expected = Expected::Value { key: 10, bytes: 8 };
        for length in 0..VALUE.len() {
            assert_eq!(expected.check(&VALUE[..length]), Ok(None));
        }
        assert_eq!(expected.check(&[VALUE, b"+OK\r\n"].concat()), Ok(Some(VALUE.len())));
    }

    #[test]
    fn misses_errors_and_unsynced_writes_fail() {
        let other = Expected::Value { key: 11, bytes: 8 };
        assert!(other.check(VALUE).is_err());
        assert!(other.check(b"$-1\r\n").is_err());
        assert!(Expected::Line("+OK").check(b"-TRYAGAIN\r\n").is_err());
        assert!(Expected::AtLeast(1).check(b":0\r\n").is_err());
    }
}
