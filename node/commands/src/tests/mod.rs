//! An in-memory keyspace, and helpers that run commands written as text.

mod properties;

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::{
    Entry, Keyspace, Limits, Outcome, Replies, Reply, Request, RequestBuilder, Stamp, find,
    is_valid_key,
};

pub const LIMITS: Limits =
    Limits { value_max_bytes: 64, reply_max_bytes: 1 << 20, copied_max_bytes: 1 << 20 };
pub const INVALID_KEY: &str = "-ERR a key must be 1 to 4096 bytes";
pub const NOT_AN_INTEGER: &str = "-ERR value is not an integer or out of range";
pub const SYNTAX: &str = "-ERR syntax error";

pub type Location = (u8, Bytes);

#[derive(Clone, Default)]
pub struct MemoryKeyspace {
    pub now_ms: u64,
    pub entries: BTreeMap<Location, Entry>,
    /// The keys of all calls of `get` and `stamp`.
    pub reads: Vec<Location>,
    pub puts: Vec<Location>,
}

impl Keyspace for MemoryKeyspace {
    fn now_ms(&self) -> u64 {
        self.now_ms
    }

    fn get(&mut self, database: u8, key: &Bytes) -> Option<Entry> {
        let location = location(database, key);
        let entry = self.entries.get(&location).cloned();
        self.reads.push(location);
        entry.filter(|entry| entry.deadline_ms.is_none_or(|deadline| deadline >= self.now_ms))
    }

    fn put(&mut self, database: u8, key: &Bytes, entry: Option<Entry>) {
        self.puts.push(location(database, key));
        match entry {
            Some(entry) => self.entries.insert(location(database, key), entry),
            None => self.entries.remove(&location(database, key)),
        };
    }

    fn stamp(&mut self, database: u8, key: &Bytes) -> Stamp {
        let location = location(database, key);
        let changes = self.puts.iter().filter(|put| **put == location).count();
        self.reads.push(location);
        [u64::MAX, database.into(), changes as u64]
    }
}

fn location(database: u8, key: &Bytes) -> Location {
    assert!(is_valid_key(key) && database < 16, "{database} {key:?}");
    (database, key.clone())
}

/// Splits a command at its spaces. `''` is an empty argument, and `x*9` is nine times `x`.
pub fn words(line: &str) -> Vec<Bytes> {
    let expand = |word: &str| match word.split_once('*') {
        Some((text, times)) => text.repeat(times.parse().unwrap()),
        None => word.replace("''", ""),
    };
    line.split(' ').map(|word| expand(word).into()).collect()
}

pub fn add(builder: &mut RequestBuilder, database: u8, line: &str) {
    let args = words(line);
    builder.command(database, find(&args[0]).unwrap(), &args);
}

/// Builds a RESP2 request in database 0, from commands that are separated by `; `.
pub fn request(lines: &str) -> Request {
    let mut builder = RequestBuilder::new(false);
    lines.split("; ").for_each(|line| add(&mut builder, 0, line));
    Request::decode(builder.finish()).unwrap()
}

/// Joins the replies, with a space for each line break.
pub fn text(replies: Replies) -> String {
    let text = replies.map(|reply| match reply {
        Reply::Resp(bytes) => String::from_utf8_lossy(&bytes).replace("\r\n", " "),
        Reply::Stamp(stamp) => format!("{stamp:?} "),
    });
    text.collect::<String>().strip_suffix(' ').unwrap_or_default().to_string()
}

impl MemoryKeyspace {
    /// The time is 1,000 s after 1970.
    pub fn new() -> Self {
        Self { now_ms: 1_000_000, ..Self::default() }
    }

    pub fn outcome(&mut self, request: &Request) -> Outcome {
        Outcome::decode(request.run(self, LIMITS).unwrap()).unwrap()
    }

    pub fn replies(&mut self, request: &Request) -> Replies {
        match self.outcome(request) {
            Outcome::Replies(replies) => replies,
            Outcome::Aborted => panic!("aborted"),
        }
    }

    #[track_caller]
    pub fn expect(&mut self, steps: &[(&str, &str)]) -> &mut Self {
        for (lines, expected) in steps {
            assert_eq!(text(self.replies(&request(lines))), *expected, "{lines}");
        }
        self
    }

    /// Like [`Self::expect`], for commands that must not call `put`.
    #[track_caller]
    pub fn expect_unchanged(&mut self, steps: &[(&str, &str)]) -> &mut Self {
        for step in steps {
            let puts = self.puts.len();
            assert_eq!(self.expect(&[*step]).puts.len(), puts, "{}", step.0);
        }
        self
    }
}
