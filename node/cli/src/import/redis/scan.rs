//! Scans the source Redis with read-only commands.
//!
//! For each page of keys from `SCAN`, one pipeline fetches the types and another the sizes. Only
//! keys that may fit Kvasir's limits are then read, in chunks of a few megabytes. Each value is
//! read by a single command, so it is a consistent snapshot.

use std::collections::{HashSet, VecDeque};

use bytes::Bytes;
use kvasir_core::limits::{COLLECTION_DEFAULT_MAX_BYTES, KEY_MAX_BYTES, VALUE_HARD_MAX_BYTES};
use kvasir_core::redis::ELEMENT_OVERHEAD_BYTES;
use kvasir_core::version::RedisType;
use tokio::time::Instant;

use super::connection::{Connection, SMALL_REPLY_LIMITS, error_code};
use super::content::{
    KeyContent, head_command, length_command, parse_content, parse_string_head, parse_type,
    read_command, read_limits,
};
use super::resp::{Pipeline, Reply, ReplyLimits};
use super::skipped::{SkipReason, SkippedKey};
use crate::failure::Failure;
use crate::import::line::ImportValue;
use crate::output;

const SCAN_COUNT: &[u8] = b"1000";
const PAGE_LIMITS: ReplyLimits = ReplyLimits { string: KEY_MAX_BYTES as u64, total: 64 << 20 };
/// Bytes of values that one pipeline reads, unless a single one is larger.
const CHUNK_BYTES: u64 = 4 << 20;
/// No collection takes this many times its size in Kvasir as memory in Redis.
const MEMORY_FACTOR: u64 = 32;
/// The maximum number of times that a key is read again because it changed while being read.
const REREADS_MAX: u8 = 3;

/// A key that can be copied.
pub struct Entry {
    pub key: Bytes,
    pub kind: RedisType,
    /// The size of the string, or of all elements.
    pub bytes: u64,
    /// In a dry run, only the start of a string.
    pub value: ImportValue,
    /// Whether it is a sorted set that may be a geospatial index.
    pub has_geohashes: bool,
    /// The remaining TTL in milliseconds, and when it was read. Unlike an expiry time, this does
    /// not depend on the source's clock.
    pub ttl: Option<(u64, Instant)>,
}

pub enum ScanItem {
    Copy(Entry),
    Skip(SkippedKey),
    /// The key expired or was deleted after `SCAN` returned it.
    Gone,
}

/// Some keys of a page.
pub struct Chunk {
    pub items: Vec<ScanItem>,
    /// The cursor after the page, set on the page's last chunk. It is `0` at the end of the scan.
    pub cursor: Option<String>,
}

struct MeasuredKey {
    key: Bytes,
    kind: RedisType,
    /// The length of a string, or the memory usage of a collection in the source.
    bytes: u64,
}

pub struct Scanner {
    connection: Connection,
    cursor: String,
    dry_run: bool,
    /// Whether the destination can hold streams.
    takes_streams: bool,
    collection_max_bytes: usize,
    /// The previous page's keys, which `SCAN` may repeat if the source's hash table shrinks.
    last_page: HashSet<Bytes>,
    unread: VecDeque<MeasuredKey>,
    /// Keys of this page that changed while being read, and the number of rereads so far.
    to_reread: (Vec<Bytes>, u8),
    /// False once the source has rejected `HPTTL` as an unknown command.
    has_field_ttls: bool,
    items: Vec<ScanItem>,
}

impl Scanner {
    pub fn new(
        connection: Connection,
        cursor: String,
        (dry_run, takes_streams): (bool, bool),
        collection_max_bytes: usize,
    ) -> Self {
        Self {
            connection,
            cursor,
            dry_run,
            takes_streams,
            collection_max_bytes,
            last_page: HashSet::new(),
            unread: VecDeque::new(),
            to_reread: (Vec::new(), 0),
            has_field_ttls: true,
            items: Vec::new(),
        }
    }

    /// Returns the next chunk. A call after the chunk with cursor `0` restarts the scan.
    pub async fn next(&mut self) -> Result<Chunk, Failure> {
        if self.unread.is_empty() {
            let keys = match std::mem::take(&mut self.to_reread) {
                (keys, _) if keys.is_empty() => self.scan_page().await?,
                (keys, rereads) => {
                    self.to_reread.1 = rereads + 1;
                    keys
                }
            };
            self.measure(keys).await?;
        }
        self.read_chunk().await?;
        let is_done = self.unread.is_empty() && self.to_reread.0.is_empty();
        let cursor = is_done.then(|| self.cursor.clone());
        Ok(Chunk { items: std::mem::take(&mut self.items), cursor })
    }

    async fn scan_page(&mut self) -> Result<Vec<Bytes>, Failure> {
        let mut pipeline = Pipeline::default();
        pipeline.push(&[b"SCAN", self.cursor.as_bytes(), b"COUNT", SCAN_COUNT], PAGE_LIMITS);
        let reply = self.connection.execute(&pipeline).await?.pop().unwrap_or(Reply::Nil);
        let unexpected = || self.connection.command_failure("SCAN", &reply);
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
                    let skipped =
                        SkippedKey::new(head, "unknown", None, SkipReason::InvalidKey, &detail);
                    self.items.push(ScanItem::Skip(skipped));
                }
                _ => return Err(unexpected()),
            }
        }
        (self.cursor, self.last_page) = (String::from_utf8_lossy(cursor).into_owned(), page);
        Ok(keys)
    }

    fn skip(
        &mut self,
        key: &[u8],
        kind: &str,
        bytes: Option<u64>,
        reason: SkipReason,
        detail: &str,
    ) {
        self.items.push(ScanItem::Skip(SkippedKey::new(key, kind, bytes, reason, detail)));
    }

    fn max_bytes(&self, kind: RedisType) -> usize {
        if kind == RedisType::String { VALUE_HARD_MAX_BYTES } else { self.collection_max_bytes }
    }

    fn skip_too_large(&mut self, key: &[u8], kind: RedisType, bytes: Option<u64>) {
        let limit = match self.max_bytes(kind) {
            VALUE_HARD_MAX_BYTES => format!("{} MiB", VALUE_HARD_MAX_BYTES >> 20),
            bytes => format!("{} by --collection-max-bytes", output::bytes(bytes as u64)),
        };
        let mut detail = format!("a {} is limited to {limit}", kind.name());
        if kind != RedisType::String {
            detail += &format!(", counting {ELEMENT_OVERHEAD_BYTES} more bytes for each element");
        }
        self.skip(key, kind.name(), bytes, SkipReason::TooLarge, &detail);
    }

    /// Queues the key to be read again if `reply` shows that its type changed, or else skips it.
    fn handle_unreadable(&mut self, key: Bytes, kind: &str, reply: &Reply) {
        let detail = match reply {
            Reply::Error(message) if error_code(message) != "WRONGTYPE" => message,
            Reply::Error(_) if self.to_reread.1 < REREADS_MAX => return self.to_reread.0.push(key),
            Reply::Error(_) => "its type keeps changing",
            _ => "the source sent an unexpected reply",
        };
        self.skip(&key, kind, None, SkipReason::Unreadable, detail);
    }

    async fn read_types(&mut self, keys: Vec<Bytes>) -> Result<Vec<(Bytes, String)>, Failure> {
        let mut pipeline = Pipeline::default();
        keys.iter().for_each(|key| pipeline.push(&[b"TYPE", key], ReplyLimits::uniform(64)));
        let mut typed = Vec::new();
        for (key, reply) in keys.into_iter().zip(self.connection.execute(&pipeline).await?) {
            match reply {
                Reply::Text(name) if name == "none" => self.items.push(ScanItem::Gone),
                Reply::Text(name) => typed.push((key, String::from_utf8_lossy(&name).into_owned())),
                other => self.handle_unreadable(key, "unknown", &other),
            }
        }
        Ok(typed)
    }

    /// Queues keys for reading, and skips those that cannot fit.
    async fn measure(&mut self, keys: Vec<Bytes>) -> Result<(), Failure> {
        let typed = self.read_types(keys).await?;
        let mut pipeline = Pipeline::default();
        for (key, name) in &typed {
            match parse_type(name) {
                Some(kind) => pipeline.push(&length_command(kind, key), SMALL_REPLY_LIMITS),
                None => pipeline.push(&[b"MEMORY", b"USAGE", key], SMALL_REPLY_LIMITS),
            }
        }
        let replies = self.connection.execute(&pipeline).await?;
        let (mut pipeline, mut collections) = (Pipeline::default(), Vec::new());
        for ((key, name), reply) in typed.into_iter().zip(replies) {
            match (parse_type(&name), reply.number()) {
                (None, bytes) => {
                    let detail = "Kvasir has strings, hashes, sets, sorted sets, lists and streams";
                    self.skip(&key, &name, bytes, SkipReason::UnsupportedType, detail);
                }
                (Some(_), None) => self.handle_unreadable(key, &name, &reply),
                (Some(_), _) if key.is_empty() => {
                    self.skip(&key, &name, None, SkipReason::InvalidKey, "the key is empty");
                }
                (Some(RedisType::Stream), _) if !self.takes_streams => {
                    let detail =
                        "the mode redis has no streams; import into a database of mode serial";
                    self.skip(&key, &name, None, SkipReason::UnsupportedType, detail);
                }
                (Some(kind @ RedisType::String), Some(bytes)) => {
                    match bytes <= self.max_bytes(kind) as u64 {
                        true => self.unread.push_back(MeasuredKey { key, kind, bytes }),
                        false => self.skip_too_large(&key, kind, Some(bytes)),
                    }
                }
                (Some(kind), Some(length)) => {
                    // `SAMPLES 0` measures all elements, which would stall the source on a huge
                    // key.
                    let may_fit =
                        length <= (self.collection_max_bytes / ELEMENT_OVERHEAD_BYTES) as u64;
                    let samples: &[u8] = if may_fit { b"0" } else { b"100" };
                    pipeline.push(
                        &[b"MEMORY", b"USAGE", &key, b"SAMPLES", samples],
                        SMALL_REPLY_LIMITS,
                    );
                    collections.push((key, kind, may_fit));
                }
            }
        }
        let replies = self.connection.execute(&pipeline).await?;
        for ((key, kind, may_fit), reply) in collections.into_iter().zip(replies) {
            // Assume the largest size if the provider has disabled `MEMORY`.
            let bytes = reply.number().unwrap_or(self.collection_max_bytes as u64);
            match may_fit
                && bytes
                    <= MEMORY_FACTOR
                        * self.collection_max_bytes.max(COLLECTION_DEFAULT_MAX_BYTES) as u64
            {
                true => self.unread.push_back(MeasuredKey { key, kind, bytes }),
                false => self.skip_too_large(&key, kind, reply.number()),
            }
        }
        Ok(())
    }

    async fn read_chunk(&mut self) -> Result<(), Failure> {
        let (mut pipeline, mut requested, mut bytes) = (Pipeline::default(), Vec::new(), 0);
        while bytes < CHUNK_BYTES
            && let Some(measured) = self.unread.pop_front()
        {
            let MeasuredKey { key, kind, .. } = &measured;
            if self.dry_run && *kind == RedisType::String {
                pipeline.push(&length_command(*kind, key), SMALL_REPLY_LIMITS);
                pipeline.push(&head_command(key), SMALL_REPLY_LIMITS);
            } else {
                pipeline.push(&read_command(*kind, key), read_limits(*kind, self.max_bytes(*kind)));
            }
            // Send `PTTL` after the read, so that a key that expires in between counts as gone.
            pipeline.push(&[b"PTTL", key], SMALL_REPLY_LIMITS);
            bytes += measured.bytes;
            requested.push(measured);
        }
        let mut replies = self.connection.execute(&pipeline).await?.into_iter();
        let (now, mut hashes) = (Instant::now(), Vec::new());
        for MeasuredKey { key, kind, .. } in requested {
            let mut next = || replies.next().unwrap_or(Reply::Nil);
            let content = match self.dry_run && kind == RedisType::String {
                true => parse_string_head(next(), next()),
                false => parse_content(kind, next(), self.max_bytes(kind)),
            };
            match (content, next()) {
                (KeyContent::Gone, _) | (_, Reply::Integer(-2)) => self.items.push(ScanItem::Gone),
                (KeyContent::TooLarge(bytes), _) => self.skip_too_large(&key, kind, Some(bytes)),
                (KeyContent::HyperLogLog(bytes), _) => {
                    let reason = SkipReason::UnsupportedType;
                    let detail = "Kvasir has no HyperLogLog; save its PFCOUNT, or use a set";
                    self.skip(&key, "hyperloglog", Some(bytes), reason, detail);
                }
                (KeyContent::Value { bytes, value, fields, has_geohashes }, Reply::Integer(ms)) => {
                    let ttl = u64::try_from(ms).ok().map(|ms| (ms, now));
                    let entry = Entry { key, kind, bytes, value, has_geohashes, ttl };
                    match self.has_field_ttls && kind == RedisType::Hash {
                        true => hashes.push((entry, fields)),
                        false => self.items.push(ScanItem::Copy(entry)),
                    }
                }
                (KeyContent::Other(reply), _) | (_, reply) => {
                    self.handle_unreadable(key, kind.name(), &reply)
                }
            }
        }
        self.check_field_ttls(hashes).await
    }

    /// Skips hashes that have field TTLs, because those fields would never expire in Kvasir.
    async fn check_field_ttls(&mut self, hashes: Vec<(Entry, Vec<Bytes>)>) -> Result<(), Failure> {
        let mut pipeline = Pipeline::default();
        for (entry, fields) in &hashes {
            let count = fields.len().to_string();
            let mut args = vec![&b"HPTTL"[..], &entry.key, b"FIELDS", count.as_bytes()];
            args.extend(fields.iter().map(|field| &field[..]));
            pipeline.push(&args, SMALL_REPLY_LIMITS);
        }
        for ((entry, _), reply) in hashes.into_iter().zip(self.connection.execute(&pipeline).await?)
        {
            match &reply {
                Reply::Error(message) if message.starts_with("ERR unknown command") => {
                    self.has_field_ttls = false;
                    self.items.push(ScanItem::Copy(entry));
                }
                Reply::Array(ttls) if ttls.iter().any(|ttl| ttl.number().is_some()) => {
                    let detail = "Kvasir has a TTL for each key, not for each field";
                    self.skip(&entry.key, "hash", Some(entry.bytes), SkipReason::FieldTtl, detail);
                }
                // Read the hash again, because a field that has since vanished may have had a TTL.
                Reply::Array(ttls)
                    if ttls.contains(&Reply::Integer(-2)) && self.to_reread.1 < REREADS_MAX =>
                {
                    self.to_reread.0.push(entry.key);
                }
                Reply::Array(_) => self.items.push(ScanItem::Copy(entry)),
                other => self.handle_unreadable(entry.key, "hash", other),
            }
        }
        Ok(())
    }
}
