//! Reading the source, with commands that change nothing.
//!
//! For each page of `SCAN`, one pipeline asks for the types and one for the sizes. Only keys that can fit are then read, a
//! few megabytes at a time. Each value is read by one command, so it is as it was at one moment.

use std::collections::{HashSet, VecDeque};

use bytes::Bytes;
use kvasir_core::limits::{KEY_MAX_BYTES, PARTS_MAX_BYTES, VALUE_HARD_MAX_BYTES};
use kvasir_core::version::collection;
use kvasir_core::version::redis_commands::PART_BYTES;
use tokio::time::Instant;

use super::connection::{Connection, SMALL, code};
use super::resp::{Limits, Pipeline, Reply};
use super::skipped::{Reason, Skipped};
use crate::failure::Failure;
use crate::import::line::One;

/// Keys that a page is asked to have.
const COUNT: &[u8] = b"1000";
const PAGE: Limits = Limits { string: KEY_MAX_BYTES as u64, total: 64 << 20 };
/// Bytes of values that one pipeline reads, unless a single one is larger.
const CHUNK_BYTES: u64 = 4 << 20;
/// No hash or set that fits into Kvasir takes this much memory in Redis.
const MEMORY_MAX_BYTES: u64 = 32 << 20;
/// How often a key is read again because its type has changed.
const REREADS: u8 = 3;

/// The types that Kvasir has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    String,
    Hash,
    Set,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Hash => "hash",
            Self::Set => "set",
        }
    }

    fn of(name: &str) -> Option<Self> {
        [Self::String, Self::Hash, Self::Set].into_iter().find(|kind| kind.name() == name)
    }

    /// The commands for its length and for its value.
    fn commands(self) -> (&'static [u8], &'static [u8]) {
        match self {
            Self::String => (b"STRLEN", b"GET"),
            Self::Hash => (b"HLEN", b"HGETALL"),
            Self::Set => (b"SCARD", b"SMEMBERS"),
        }
    }

    fn max_bytes(self) -> usize {
        if self == Self::String { VALUE_HARD_MAX_BYTES } else { PARTS_MAX_BYTES }
    }
}

/// A key that can be copied.
pub struct Entry {
    pub key: Bytes,
    pub kind: Kind,
    /// Bytes of the string, or of the names and values.
    pub bytes: u64,
    /// Empty in a dry run.
    pub value: One,
    /// The milliseconds that it had left at a moment. Unlike an expiry time, this needs no two clocks to agree.
    pub ttl: Option<(u64, Instant)>,
}

pub enum Item {
    Copy(Entry),
    Skip(Skipped),
    /// It expired or was deleted after `SCAN` returned it.
    Gone,
}

/// Some keys of a page.
pub struct Chunk {
    pub items: Vec<Item>,
    /// With the last keys of a page, the cursor behind it. It is `0` at the end.
    pub cursor: Option<String>,
}

/// A key whose type and size are known.
struct Measured {
    key: Bytes,
    kind: Kind,
    /// Of a hash or set, its memory in the source.
    bytes: u64,
}

pub struct Scanner {
    connection: Connection,
    cursor: String,
    dry_run: bool,
    /// The keys of the last page. When the source's table shrinks, the next page repeats some.
    last_page: HashSet<Bytes>,
    unread: VecDeque<Measured>,
    /// Keys of this page whose type has changed, and how many rounds of them there were.
    changed: (Vec<Bytes>, u8),
    /// False once the source has said that it knows no `HPTTL`.
    has_field_ttls: bool,
    items: Vec<Item>,
}

impl Scanner {
    pub fn new(connection: Connection, cursor: String, dry_run: bool) -> Self {
        Self {
            connection,
            cursor,
            dry_run,
            last_page: HashSet::new(),
            unread: VecDeque::new(),
            changed: (Vec::new(), 0),
            has_field_ttls: true,
            items: Vec::new(),
        }
    }

    /// The next keys. After the chunk with the cursor `0` it would begin again.
    pub async fn next(&mut self) -> Result<Chunk, Failure> {
        if self.unread.is_empty() {
            let keys = match std::mem::take(&mut self.changed) {
                (keys, _) if keys.is_empty() => self.page().await?,
                (keys, rounds) => {
                    self.changed.1 = rounds + 1;
                    keys
                }
            };
            self.measure(keys).await?;
        }
        self.read().await?;
        let is_done = self.unread.is_empty() && self.changed.0.is_empty();
        let cursor = is_done.then(|| self.cursor.clone());
        Ok(Chunk { items: std::mem::take(&mut self.items), cursor })
    }

    async fn page(&mut self) -> Result<Vec<Bytes>, Failure> {
        let mut pipeline = Pipeline::default();
        pipeline.push(&[b"SCAN", self.cursor.as_bytes(), b"COUNT", COUNT], PAGE);
        let reply = self.connection.ask(&pipeline).await?.pop().unwrap_or(Reply::Nil);
        let unexpected = || self.connection.refused("SCAN", &reply);
        let Reply::Array(parts) = &reply else { return Err(unexpected()) };
        let [Reply::Text(cursor), Reply::Array(found)] = &parts[..] else {
            return Err(unexpected());
        };
        let (mut keys, mut page) = (Vec::new(), HashSet::new());
        for key in found {
            match key {
                Reply::Text(key) => {
                    if page.insert(key.clone()) && !self.last_page.contains(key) {
                        keys.push(key.clone());
                    }
                }
                Reply::TooLarge { head, bytes } => {
                    let detail = format!("the key has {bytes} bytes, and only its start is shown");
                    let skipped = Skipped::new(head, "unknown", None, Reason::InvalidKey, &detail);
                    self.items.push(Item::Skip(skipped));
                }
                _ => return Err(unexpected()),
            }
        }
        (self.cursor, self.last_page) = (String::from_utf8_lossy(cursor).into_owned(), page);
        Ok(keys)
    }

    fn skip(&mut self, key: &[u8], kind: &str, bytes: Option<u64>, reason: Reason, detail: &str) {
        self.items.push(Item::Skip(Skipped::new(key, kind, bytes, reason, detail)));
    }

    fn too_large(&mut self, key: &[u8], kind: Kind, bytes: Option<u64>) {
        let detail = format!("a {} is limited to {} MiB", kind.name(), kind.max_bytes() >> 20);
        self.skip(key, kind.name(), bytes, Reason::TooLarge, &detail);
    }

    /// Deals with a reply that is not what was asked for.
    fn unreadable(&mut self, key: Bytes, kind: &str, reply: &Reply) {
        let detail = match reply {
            Reply::Error(why) if code(why) != "WRONGTYPE" => why,
            Reply::Error(_) if self.changed.1 < REREADS => return self.changed.0.push(key),
            Reply::Error(_) => "its type keeps changing",
            _ => "the source sent an unexpected reply",
        };
        self.skip(&key, kind, None, Reason::Unreadable, detail);
    }

    async fn types(&mut self, keys: Vec<Bytes>) -> Result<Vec<(Bytes, String)>, Failure> {
        let mut pipeline = Pipeline::default();
        keys.iter().for_each(|key| pipeline.push(&[b"TYPE", key], Limits::of(64)));
        let mut typed = Vec::new();
        for (key, reply) in keys.into_iter().zip(self.connection.ask(&pipeline).await?) {
            match reply {
                Reply::Text(name) if name == "none" => self.items.push(Item::Gone),
                Reply::Text(name) => typed.push((key, String::from_utf8_lossy(&name).into_owned())),
                other => self.unreadable(key, "unknown", &other),
            }
        }
        Ok(typed)
    }

    /// Sorts keys into those to be read and those that cannot fit.
    async fn measure(&mut self, keys: Vec<Bytes>) -> Result<(), Failure> {
        let typed = self.types(keys).await?;
        let mut pipeline = Pipeline::default();
        for (key, name) in &typed {
            let length = Kind::of(name).map(|kind| kind.commands().0);
            match length {
                Some(length) => pipeline.push(&[length, key], SMALL),
                None => pipeline.push(&[b"MEMORY", b"USAGE", key], SMALL),
            }
        }
        let replies = self.connection.ask(&pipeline).await?;
        let (mut pipeline, mut collections) = (Pipeline::default(), Vec::new());
        for ((key, name), reply) in typed.into_iter().zip(replies) {
            match (Kind::of(&name), number(&reply)) {
                (None, bytes) => {
                    let detail = "Kvasir has strings, hashes and sets";
                    self.skip(&key, &name, bytes, Reason::UnsupportedType, detail);
                }
                (Some(_), None) => self.unreadable(key, &name, &reply),
                (Some(_), _) if key.is_empty() => {
                    self.skip(&key, &name, None, Reason::InvalidKey, "the key is empty");
                }
                (Some(kind @ Kind::String), Some(bytes)) => {
                    match bytes <= kind.max_bytes() as u64 {
                        true => self.unread.push_back(Measured { key, kind, bytes }),
                        false => self.too_large(&key, kind, Some(bytes)),
                    }
                }
                (Some(kind), Some(length)) => {
                    // Measuring all elements of a huge key would stall the source.
                    let may_fit = length <= (PARTS_MAX_BYTES / PART_BYTES) as u64;
                    let samples: &[u8] = if may_fit { b"0" } else { b"100" };
                    pipeline.push(&[b"MEMORY", b"USAGE", &key, b"SAMPLES", samples], SMALL);
                    collections.push((key, kind, may_fit));
                }
            }
        }
        let replies = self.connection.ask(&pipeline).await?;
        for ((key, kind, may_fit), reply) in collections.into_iter().zip(replies) {
            // Some providers disable `MEMORY`.
            let bytes = number(&reply).unwrap_or(PARTS_MAX_BYTES as u64);
            match may_fit && bytes <= MEMORY_MAX_BYTES {
                true => self.unread.push_back(Measured { key, kind, bytes }),
                false => self.too_large(&key, kind, number(&reply)),
            }
        }
        Ok(())
    }

    /// Reads as many of the measured keys as make a chunk.
    async fn read(&mut self) -> Result<(), Failure> {
        let (mut pipeline, mut asked, mut bytes) = (Pipeline::default(), Vec::new(), 0);
        while bytes < CHUNK_BYTES
            && let Some(measured) = self.unread.pop_front()
        {
            let Measured { key, kind, .. } = &measured;
            let (length, value) = kind.commands();
            let command = if self.dry_run && *kind == Kind::String { length } else { value };
            pipeline.push(&[command, key], Limits::of(kind.max_bytes()));
            // After the value: a key that expires in between is then seen to be gone.
            pipeline.push(&[b"PTTL", key], SMALL);
            bytes += measured.bytes;
            asked.push(measured);
        }
        let mut replies = self.connection.ask(&pipeline).await?.into_iter();
        let (now, mut hashes) = (Instant::now(), Vec::new());
        for Measured { key, kind, .. } in asked {
            let mut next = || replies.next().unwrap_or(Reply::Nil);
            match (content(kind, next()), next()) {
                (Content::Gone, _) | (_, Reply::Integer(-2)) => self.items.push(Item::Gone),
                (Content::TooLarge(bytes), _) => self.too_large(&key, kind, Some(bytes)),
                (Content::Fits { bytes, value, fields }, Reply::Integer(ms)) => {
                    let ttl = u64::try_from(ms).ok().map(|ms| (ms, now));
                    let entry = Entry { key, kind, bytes, value, ttl };
                    match self.has_field_ttls && kind == Kind::Hash {
                        true => hashes.push((entry, fields)),
                        false => self.items.push(Item::Copy(entry)),
                    }
                }
                (Content::Other(reply), _) | (_, reply) => {
                    self.unreadable(key, kind.name(), &reply)
                }
            }
        }
        self.check_fields(hashes).await
    }

    /// Skips hashes with fields that expire: in Kvasir these would stay for ever.
    async fn check_fields(&mut self, hashes: Vec<(Entry, Vec<Bytes>)>) -> Result<(), Failure> {
        let mut pipeline = Pipeline::default();
        for (entry, fields) in &hashes {
            let count = fields.len().to_string();
            let mut words = vec![&b"HPTTL"[..], &entry.key, b"FIELDS", count.as_bytes()];
            words.extend(fields.iter().map(|field| &field[..]));
            pipeline.push(&words, SMALL);
        }
        for ((entry, _), reply) in hashes.into_iter().zip(self.connection.ask(&pipeline).await?) {
            match &reply {
                Reply::Error(why) if why.starts_with("ERR unknown command") => {
                    self.has_field_ttls = false;
                    self.items.push(Item::Copy(entry));
                }
                Reply::Array(ttls) if ttls.iter().any(|ttl| number(ttl).is_some()) => {
                    let detail = "Kvasir has a TTL for each key, not for each field";
                    self.skip(&entry.key, "hash", Some(entry.bytes), Reason::FieldTtl, detail);
                }
                // A field has gone since it was read, and may have had a TTL.
                Reply::Array(ttls)
                    if ttls.contains(&Reply::Integer(-2)) && self.changed.1 < REREADS =>
                {
                    self.changed.0.push(entry.key);
                }
                Reply::Array(_) => self.items.push(Item::Copy(entry)),
                other => self.unreadable(entry.key, "hash", other),
            }
        }
        Ok(())
    }
}

/// A count, a size or a TTL.
fn number(reply: &Reply) -> Option<u64> {
    let Reply::Integer(number) = reply else { return None };
    u64::try_from(*number).ok()
}

/// What the command that reads a key has returned.
enum Content {
    Fits { bytes: u64, value: One, fields: Vec<Bytes> },
    TooLarge(u64),
    Gone,
    Other(Reply),
}

fn content(kind: Kind, reply: Reply) -> Content {
    let string =
        |bytes, value| Content::Fits { bytes, value: One::plain(value), fields: Vec::new() };
    let elements = match (kind, reply) {
        (_, Reply::TooLarge { bytes, .. }) => return Content::TooLarge(bytes),
        (Kind::String, Reply::Nil) => return Content::Gone,
        (Kind::String, Reply::Text(value)) => return string(value.len() as u64, value),
        (Kind::String, Reply::Integer(length @ 0..)) => return string(length as u64, Bytes::new()),
        (Kind::Hash | Kind::Set, Reply::Array(elements)) => elements,
        (_, other) => return Content::Other(other),
    };
    let (mut texts, mut bytes) = (Vec::with_capacity(elements.len()), 0);
    for element in elements {
        match element {
            Reply::Text(text) => {
                bytes += text.len() as u64;
                texts.push(text);
            }
            Reply::TooLarge { bytes: more, .. } => bytes += more,
            other => return Content::Other(other),
        }
    }
    let count = if kind == Kind::Hash { texts.len() / 2 } else { texts.len() };
    if bytes + (count * PART_BYTES) as u64 > PARTS_MAX_BYTES as u64 {
        return Content::TooLarge(bytes);
    }
    let (value, fields) = match kind {
        _ if count == 0 => return Content::Gone,
        Kind::Hash => {
            let pairs = texts.chunks_exact(2).map(|pair| (pair[0].clone(), pair[1].clone()));
            (collection::hash(&pairs.collect::<Vec<_>>()), texts.into_iter().step_by(2).collect())
        }
        _ => (collection::set(texts.iter()), Vec::new()),
    };
    let value = One { content_type: Some(collection::MEDIA_TYPE.to_owned()), ..One::plain(value) };
    Content::Fits { bytes, value, fields }
}
