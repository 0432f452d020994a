//! Commands on all keys of a database: SCAN, KEYS, RANDOMKEY, DBSIZE, INFO keyspace and FLUSHDB,
//! built on the coordinator's listings and counts.
//!
//! A cursor is the leading bits of the hash at which the next page starts, so it never expires and
//! is valid on every node.

use std::time::Duration;

use bytes::Bytes;
use kvasir_commands::{CURSOR_SHIFT, ScanStep};
use kvasir_core::usage::UsageQuery;
use tokio::time::{Instant, timeout_at};

use super::codec::RedisReply;
use super::collection::seed;
use super::command::syntax_error;
use super::failure::CommandFailure;
use super::run::{RedisPort, bucket_name};
use crate::coordinator::clear::{ClearError, PAGE_KEYS};
use crate::coordinator::{ListPage, ListRequest, ListedKey};
use crate::diagnosis::waits::{self, Cause};
use crate::edge::admission::{BATCH_WEIGHT, SINGLE_WEIGHT};
use crate::edge::buckets::SettingsError;
use crate::edge::buckets::clear_step;
use kvasir_core::glob::{Matcher, literal_prefix};

/// Limits on the number and total size of the keys that KEYS returns.
const KEYS_REPLY_MAX: usize = 100_000;
const KEYS_REPLY_MAX_BYTES: usize = 16 << 20;
/// Time limit for a page, so that scanning many tombstones does not make clients time out.
const PAGE_TIME: Duration = Duration::from_millis(100);
/// A page usually takes no longer, including its round trips.
const USUAL_PAGE_TIME: Duration = Duration::from_millis(200);
/// Short, because many clients send INFO when they connect.
const INFO_TIMEOUT: Duration = Duration::from_millis(200);
/// A page of more keys waits for one of [`RedisPort::long_pages`].
const SHORT_PAGE_KEYS: usize = 100;
/// A reply of KEYS up to this size is never refused for lack of memory.
const SHORT_REPLY_BYTES: u64 = 256 << 10;
const KEYS_TIMED_OUT: &str =
    "TRYAGAIN KEYS timed out, because too many clients are listing keys at once. try: SCAN";
const PARTLY_FLUSHED: &str = "some keys may have been deleted; repeat the command";

/// Returns the reply to a failed flush. `has_deleted` is true if an earlier step deleted keys.
fn flush_failure(error: ClearError<SettingsError>, has_deleted: bool) -> RedisReply {
    match error {
        // Other keys of the same page may already be deleted.
        ClearError::Keys(error) => {
            CommandFailure::Request(error).after_partial_write(PARTLY_FLUSHED)
        }
        ClearError::Unconfirmed
        | ClearError::PopsMayReturn
        | ClearError::Document(SettingsError::NoMajority { may_be_chosen: true }) => {
            RedisReply::Error(format!("UNKNOWN the database may have been flushed: {error}"))
        }
        ClearError::Document(error) => flush_refusal(error.into(), has_deleted),
    }
}

fn flush_refusal(refusal: RedisReply, has_deleted: bool) -> RedisReply {
    if has_deleted {
        CommandFailure::Rejected(refusal).after_partial_write(PARTLY_FLUSHED)
    } else {
        refusal
    }
}

impl RedisPort {
    async fn page(
        &self,
        bucket: &Bytes,
        (from_hash, cursor, prefix): (u64, Option<String>, &Bytes),
        limit: usize,
        wait_left: &mut Duration,
    ) -> Result<ListPage, RedisReply> {
        let list = ListRequest::keys(bucket.clone(), from_hash, limit, self.deadline());
        let (prefix, page_time) = (prefix.clone(), Some(PAGE_TIME));
        self.list(ListRequest { prefix, cursor, page_time, ..list }, wait_left).await
    }

    /// Subtracts from `wait_left` the time that the pages of other clients have cost: the wait for a
    /// slot, and what the page takes beyond its usual time while others are read. Fails at zero.
    async fn list(
        &self,
        request: ListRequest,
        wait_left: &mut Duration,
    ) -> Result<ListPage, RedisReply> {
        let _permit = self.gate.enter(SINGLE_WEIGHT)?;
        // These pages have no values, and the caller keeps one while it asks for the next.
        let without_memory = |page| ListPage { memory: Default::default(), ..page };
        if request.limit <= SHORT_PAGE_KEYS {
            return Ok(without_memory(self.coordinator.list(request).await?));
        }
        let until = Instant::now() + *wait_left;
        let slot = waits::on(Cause::Queue, timeout_at(until, self.long_pages.0.acquire())).await;
        let began = Instant::now();
        *wait_left = until.saturating_duration_since(began);
        if slot.is_err() || wait_left.is_zero() {
            return Err(self.gate.lack_of_memory().into());
        }
        let page = self.coordinator.list(request).await?;
        if self.long_pages.in_use() > 1 {
            *wait_left = wait_left.saturating_sub(began.elapsed().saturating_sub(USUAL_PAGE_TIME));
        }
        Ok(without_memory(page))
    }

    /// SCAN: returns a page of keys and the next cursor.
    pub async fn scan(&self, database: u8, args: &[Bytes]) -> Result<RedisReply, RedisReply> {
        let step = ScanStep::parse(args).map_err(|line| RedisReply::Error(line.to_string()))?;
        let (pattern, count, from) = (&step.pattern, step.count, step.cursor << CURSOR_SHIFT);
        let bucket = match step.cursor {
            0 => self.prepare_listing(database).await?,
            _ => self.prepare(database).await?,
        };
        let prefix = literal_prefix(pattern);
        let wait_left = &mut (self.timeout / 2);
        let mut page = self.page(&bucket, (from, None, &prefix), count, wait_left).await?;
        // Extend the page until its cursor differs from the request's, or the scan would loop.
        while page.next_hash.is_some_and(|next| next >> CURSOR_SHIFT == from >> CURSOR_SHIFT) {
            let mut more =
                self.page(&bucket, (from, page.next.take(), &prefix), count, wait_left).await?;
            page.keys.append(&mut more.keys);
            page = ListPage { keys: page.keys, ..more };
        }
        let matches_type = |listed: &ListedKey| {
            listed.shape.kind(page.now_ms).is_none_or(|kind| step.accepts(kind))
        };
        let mut matcher = Matcher::default();
        let keys = page
            .keys
            .into_iter()
            .filter(|listed| matcher.is_match(pattern, &listed.key) && matches_type(listed));
        let keys = keys.map(|listed| RedisReply::Bytes(listed.key)).collect();
        matcher.finish()?;
        let next = (page.next_hash.unwrap_or(0) >> CURSOR_SHIFT).to_string();
        Ok(RedisReply::List(vec![RedisReply::text(next), RedisReply::List(keys)]))
    }

    /// RANDOMKEY: returns the first key after a random hash, or else the first of all.
    pub async fn random_key(&self, database: u8) -> Result<RedisReply, RedisReply> {
        let (bucket, wait_left) = (self.prepare_listing(database).await?, &mut (self.timeout / 2));
        for start in [seed(self.now_ms()), 0] {
            let mut next = Some(start);
            while let Some(from) = next {
                let mut page =
                    self.page(&bucket, (from, None, &Bytes::new()), 1, wait_left).await?;
                if let Some(listed) = page.keys.pop() {
                    return Ok(RedisReply::Bytes(listed.key));
                }
                next = page.next_hash;
            }
        }
        Ok(RedisReply::Null)
    }

    /// The timeout is a deadline for all pages together, which the time that they would take alone
    /// extends. So a database of any size can be listed, but not by many clients at once.
    async fn for_each_page(
        &self,
        database: u8,
        pattern: &[u8],
        mut on_page: impl FnMut(Vec<Bytes>) -> Result<(), RedisReply>,
    ) -> Result<(), RedisReply> {
        let bucket = self.prepare_listing(database).await?;
        let (mut from, prefix, mut wait_left) = (0, literal_prefix(pattern), self.timeout);
        loop {
            let page =
                match self.page(&bucket, (from, None, &prefix), PAGE_KEYS, &mut wait_left).await {
                    Err(_) if wait_left.is_zero() => {
                        return Err(RedisReply::Error(KEYS_TIMED_OUT.into()));
                    }
                    page => page?,
                };
            on_page(page.keys.into_iter().map(|listed| listed.key).collect())?;
            match page.next_hash {
                Some(next) => from = next,
                None => return Ok(()),
            }
        }
    }

    /// KEYS: returns all keys that match a pattern, up to a limit.
    pub async fn keys(&self, database: u8, pattern: &Bytes) -> Result<RedisReply, RedisReply> {
        let (mut found, mut bytes, collected) = (Vec::new(), 0, self.new_reply_counter());
        self.for_each_page(database, pattern, |keys| {
            let mut matcher = Matcher::default();
            for key in keys.into_iter().filter(|key| matcher.is_match(pattern, key)) {
                bytes += key.len();
                collected.add((key.len() + size_of::<RedisReply>()) as u64);
                found.push(RedisReply::Bytes(key));
            }
            matcher.finish()?;
            let (own, all) = collected.bytes();
            if own > SHORT_REPLY_BYTES && all - own >= self.gate.unread_max() {
                return Err(self.gate.lack_of_memory().into());
            }
            match found.len() > KEYS_REPLY_MAX || bytes > KEYS_REPLY_MAX_BYTES {
                true => Err(RedisReply::Error("ERR too many keys for one reply. try: SCAN".into())),
                false => Ok(()),
            }
        })
        .await?;
        Ok(RedisReply::List(found))
    }

    /// DBSIZE. Uses the nodes' counters for a large database. A small one is listed instead, which
    /// is exact even while replicas differ.
    pub async fn size(&self, database: u8) -> Result<RedisReply, RedisReply> {
        let bucket = self.prepare_listing(database).await?;
        let counts = {
            let _permit = self.gate.enter(SINGLE_WEIGHT)?;
            self.coordinator
                .usage(
                    UsageQuery::Buckets(vec![bucket_name(database)]),
                    Instant::now() + self.timeout / 4,
                )
                .await?
        };
        if let Some(usage) = counts
            .buckets
            .values()
            .find(|usage| counts.complete && !usage.is_quick_to_list(PAGE_KEYS))
        {
            return Ok(RedisReply::Number(usage.keys as i64));
        }
        let (mut count, mut from, mut wait_left) = (0, Some(0), self.timeout / 2);
        while let Some(hash) = from {
            let permit = self.sparse_list_lock.try_lock().ok().filter(|_| hash == 0);
            let list = ListRequest::keys(bucket.clone(), hash, PAGE_KEYS, self.deadline());
            let list = ListRequest { is_sparse: permit.is_some(), ..list };
            let page = self.list(list, &mut wait_left).await?;
            (count, from) = (count + page.keys.len() as i64, page.next_hash);
        }
        Ok(RedisReply::Number(count))
    }

    /// Returns the keyspace section of INFO, or `None` if too few owners have counted some keys.
    /// A client that has named the section waits as long as for DBSIZE.
    pub async fn keyspace(&self, databases: Vec<u8>, is_named: bool) -> Option<String> {
        if databases.is_empty() {
            return Some(String::new());
        }
        let _permit = self.gate.enter(SINGLE_WEIGHT).ok()?;
        let selection = UsageQuery::Buckets(databases.iter().copied().map(bucket_name).collect());
        let timeout = if is_named { self.timeout / 4 } else { INFO_TIMEOUT };
        let counts = self.coordinator.usage(selection, Instant::now() + timeout).await;
        let counts = counts.ok().filter(|counts| counts.complete)?;
        let line = |database| {
            let usage =
                counts.buckets.get(&bucket_name(database)).filter(|usage| usage.keys > 0)?;
            Some(format!(
                "db{database}:keys={},expires={},avg_ttl=0\r\n",
                usage.keys, usage.expiring
            ))
        };
        Some(databases.into_iter().filter_map(line).collect())
    }

    /// FLUSHDB and FLUSHALL. Concurrent writes may survive.
    pub async fn flush(
        &self,
        databases: &[u8],
        options: &[Bytes],
        arrived: Instant,
    ) -> Result<RedisReply, RedisReply> {
        self.check_timely(arrived)?;
        match options {
            [] => {}
            [mode] if mode.eq_ignore_ascii_case(b"sync") || mode.eq_ignore_ascii_case(b"async") => {
            }
            _ => return syntax_error(),
        }
        let (node, mut has_deleted) = ((&*self.coordinator, &*self.buckets), false);
        for &database in databases {
            self.prepare(database).await.map_err(|refusal| flush_refusal(refusal, has_deleted))?;
            let mut from = None;
            loop {
                let permit = self.gate.enter(BATCH_WEIGHT);
                let _permit =
                    permit.map_err(|rejected| flush_refusal(rejected.into(), has_deleted))?;
                let limits = (self.timeout, || self.check_timely(arrived));
                let step = clear_step(node, &bucket_name(database), from, limits).await;
                from = step.map_err(|error| flush_failure(error, has_deleted))?.next;
                has_deleted = true;
                if from.is_none() {
                    break;
                }
            }
        }
        Ok(RedisReply::OK)
    }
}
