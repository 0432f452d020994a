//! An in-memory keyspace, and helpers that run commands written as text.

mod blocking;
mod collections;
mod properties;
mod scripts;
mod streams;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kvasir_pages::{PageChange, Splice, Version};

use crate::{
    Context, Entry, Keyspace, Limits, Listed, Missing, Outcome, Replies, Reply, Request,
    RequestBuilder, Scripts, Stamp, Stopped, find, is_valid_key,
};

pub const LIMITS: Limits = Limits {
    value_max_bytes: 64,
    reply_max_bytes: 1 << 20,
    copied_max_bytes: 1 << 20,
    work_max: 1 << 20,
    page_bytes: 128,
};
pub const INVALID_KEY: &str = "-ERR a key must be 1 to 4096 bytes";
pub const NOT_AN_INTEGER: &str = "-ERR value is not an integer or out of range";
pub const SYNTAX: &str = "-ERR syntax error";
pub const WRONG_TYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";

pub type Location = (u8, Bytes);

thread_local!(static SCRIPTS: Scripts = Scripts::default());

#[derive(Clone, Default)]
pub struct MemoryKeyspace {
    pub now_ms: u64,
    pub entries: BTreeMap<Location, Entry>,
    pub pages: BTreeMap<Bytes, (Version, Bytes)>,
    /// The names of the keys and pages that are not loaded, and those that this run has met.
    pub cold: BTreeSet<Bytes>,
    missing: BTreeSet<Bytes>,
    /// The keys of all calls of `get` and `stamp`.
    pub reads: Vec<Location>,
    pub puts: Vec<Location>,
    pub quiet_puts: usize,
    pub dead_roots: Vec<Bytes>,
    /// What the last request has taken: the work of its last run, and the records of each round.
    pub work: usize,
    pub loads: Vec<usize>,
    pub awaited: Option<Vec<crate::Awaited>>,
    pub has_added: bool,
    version: Version,
    trees: u32,
}

impl MemoryKeyspace {
    fn is_loaded(&mut self, name: &Bytes) -> bool {
        self.missing.extend(self.cold.get(name).cloned());
        !self.cold.contains(name)
    }
}

fn check_splice(old: Option<&Bytes>, splice: Option<Splice>, new: &[u8]) {
    if let Some(splice) = splice {
        let mut edited = old.unwrap().to_vec();
        Splice::apply(splice.encoded(), &mut edited).unwrap();
        assert_eq!(edited, new);
    }
}

impl Keyspace for MemoryKeyspace {
    fn get(&mut self, database: u8, key: &Bytes) -> Option<Entry> {
        let location = location(database, key);
        let entry = self.entries.get(&location).cloned().filter(|_| !self.cold.contains(key));
        self.is_loaded(key);
        self.reads.push(location);
        entry.filter(|entry| entry.deadline_ms.is_none_or(|deadline| deadline >= self.now_ms))
    }

    fn put(&mut self, database: u8, key: &Bytes, entry: Option<Entry>, splice: Option<Splice>) {
        self.puts.push(location(database, key));
        let old = self.entries.remove(&location(database, key));
        self.dead_roots.extend(old.as_ref().and_then(|old| old.root_unless_in(entry.as_ref())));
        if let Some(entry) = entry {
            check_splice(old.as_ref().map(|old| &old.value), splice, &entry.value);
            self.entries.insert(location(database, key), entry);
        }
    }

    fn put_quietly(&mut self, database: u8, key: &Bytes, entry: Entry, splice: Option<Splice>) {
        self.quiet_puts += 1;
        self.put(database, key, Some(entry), splice);
    }

    fn stamp(&mut self, database: u8, key: &Bytes) -> Stamp {
        let location = location(database, key);
        let changes = self.puts.iter().filter(|put| **put == location).count();
        self.reads.push(location);
        [u64::MAX, database.into(), changes as u64]
    }

    fn written_ms(&mut self, database: u8, key: &Bytes) -> Option<u64> {
        self.puts.contains(&location(database, key)).then_some(self.now_ms)
    }

    /// A key's cursor is its first byte.
    fn list(&mut self, database: u8, _: &Bytes, cursor: u64, _: usize) -> Listed {
        let keys = self.entries.iter().filter(|((of, _), _)| *of == database);
        let mut keys = keys.map(|((_, key), entry)| (u64::from(key[0]), (key.clone(), entry.kind)));
        let Some((first, key)) = keys.find(|(at, _)| *at >= cursor) else {
            return Listed::default();
        };
        let rest = keys.take_while(|(at, _)| *at == first).map(|(_, key)| key);
        Listed { keys: [key].into_iter().chain(rest).collect(), next: Some(first + 1) }
    }

    fn receivers(&mut self, channel: &Bytes) -> u64 {
        channel.len() as u64
    }

    fn page(&mut self, name: Bytes, version: Option<Version>) -> Result<Bytes, Missing> {
        let page = self.is_loaded(&name).then(|| self.pages.get(&name)).ok_or(Missing::Unloaded)?;
        let page = page.filter(|(stored, _)| version.is_none_or(|named| named == *stored));
        page.map(|(_, page)| page.clone()).ok_or(Missing::Lost)
    }

    fn put_page(&mut self, name: Bytes, change: PageChange) {
        self.cold.remove(&name);
        let old = self.pages.remove(&name);
        if let PageChange::Put { page, splice } = change {
            check_splice(old.as_ref().map(|(_, old)| old), splice, &page);
            self.pages.insert(name, (self.version, page));
        }
    }

    fn read_ahead(&mut self) -> usize {
        0
    }

    fn is_complete(&self) -> bool {
        self.missing.is_empty()
    }

    fn next_tree(&mut self) -> u32 {
        self.trees += 1;
        self.trees
    }

    fn abandon(&mut self, root: Bytes) {
        self.dead_roots.push(root);
    }
}

fn location(database: u8, key: &Bytes) -> Location {
    assert!(is_valid_key(key) && database < 16, "{database} {key:?}");
    (database, key.clone())
}

/// Splits a command at its spaces. `''` is an empty argument, `x*9` is nine times `x`, and `~` is a
/// space.
pub fn words(line: &str) -> Vec<Bytes> {
    let expand = |word: &str| match word.split_once('*').map(|(text, times)| (text, times.parse()))
    {
        Some((text, Ok(times))) => text.repeat(times),
        _ => word.replace("''", "").replace('~', " "),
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
    builder.grant(0, true, true);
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

    /// Runs a request again after each round of loads, as a leader does.
    pub fn run(&mut self, request: &Request, limits: Limits) -> Result<Bytes, Stopped> {
        (self.version, self.loads) = (self.version + 1, Vec::new());
        loop {
            let before = (!self.cold.is_empty()).then(|| self.clone());
            let (now_ms, version) = (self.now_ms, self.version);
            let report = SCRIPTS.with(|scripts| {
                let (clock_us, seed) = (now_ms * 1_000, version as u64);
                request.run(
                    self,
                    Context { now_ms, clock_us, version, seed, name_seed: 7, limits, scripts },
                )
            });
            let missing = std::mem::take(&mut self.missing);
            if missing.is_empty() {
                (self.work, self.awaited) = (report.work, report.awaited);
                self.has_added = report.has_added;
                return report.outcome;
            }
            *self = before.unwrap();
            self.cold.retain(|name| !missing.contains(name));
            self.loads.push(missing.len());
        }
    }

    pub fn evict_all(&mut self) {
        let keys = self.entries.keys().map(|(_, key)| key);
        self.cold = keys.chain(self.pages.keys()).cloned().collect();
    }

    /// Removes the pages under all roots that were noted as dead.
    pub fn remove_dead_pages(&mut self) {
        while let Some(root) = self.dead_roots.last().cloned() {
            let mut builder = RequestBuilder::new(false);
            builder.remove_pages(&root, 5);
            if text(self.replies(&Request::decode(builder.finish()).unwrap())) == ":0" {
                self.dead_roots.pop();
            }
        }
    }

    pub fn outcome(&mut self, request: &Request) -> Outcome {
        Outcome::decode(self.run(request, LIMITS).unwrap()).unwrap()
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
