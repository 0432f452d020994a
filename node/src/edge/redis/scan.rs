//! All keys of a database: SCAN, KEYS, DBSIZE, INFO keyspace and FLUSHDB, over the lists and counts of the coordinator.
//!
//! The cursor of a client is the leading bits of the hash at which the next page begins, so it is good for ever and on every
//! node.

use std::time::Duration;

use bytes::Bytes;
use kvasir_core::usage::Selection;
use tokio::time::Instant;

use super::codec::Answer;
use super::command::{integer, syntax};
use super::failure::Failure;
use super::keys::name;
use super::run::{Port, name_of};
use crate::coordinator::{Coordinator, ListPage, ListRequest, ListedKey};
use crate::edge::admission::{BATCH, ONE};
use crate::edge::http::buckets::SettingsError;
use crate::edge::http::clear::{self, ClearError, PAGE_KEYS};
use crate::glob::{Matcher, beginning};

/// Most keys that KEYS names, and most bytes of them.
const NAMED_MAX: usize = 100_000;
const NAMED_MAX_BYTES: usize = 16 << 20;
/// Cursors stay below 2^53, since JavaScript clients keep them in a float and PHP's in a signed integer.
const CURSOR_SHIFT: u32 = 11;
/// A page that meets mostly tombstones ends after this long, well before clients time out.
const PAGE_TIME: Duration = Duration::from_millis(100);
/// Many clients send INFO when they connect, so it does not wait long for other nodes.
const INFO_TIMEOUT: Duration = Duration::from_millis(200);
const NO_OWNER: &str = "TRYAGAIN no owner of some keys responded, so the result would be incomplete. \
     try: another node, or kvasir status";
const PARTLY_FLUSHED: &str = "some keys may have been deleted; repeat the command";

/// Where a cursor points. A larger one is a whole hash, from a node of an earlier version.
fn hash_of(cursor: u64) -> u64 {
    cursor.checked_mul(1 << CURSOR_SHIFT).unwrap_or(cursor)
}

/// The reply to a flush that failed. `has_begun` if an earlier step has deleted keys.
fn flush_failure(error: ClearError, has_begun: bool) -> Answer {
    match error {
        // Other keys of the same page may be deleted.
        ClearError::Keys(error) => Failure::Request(error).after(PARTLY_FLUSHED),
        ClearError::Unconfirmed
        | ClearError::Document(SettingsError::NoMajority { may_be_chosen: true }) => {
            Answer::Error(format!("UNKNOWN the database may have been flushed: {error}"))
        }
        ClearError::Document(error) => flush_refusal(error.into(), has_begun),
    }
}

fn flush_refusal(refusal: Answer, has_begun: bool) -> Answer {
    if has_begun { Failure::Refused(refusal).after(PARTLY_FLUSHED) } else { refusal }
}

impl<C: Coordinator + 'static> Port<C> {
    async fn page(
        &self,
        bucket: &Bytes,
        (from_hash, cursor, prefix): (u64, Option<String>, &Bytes),
        limit: usize,
    ) -> Result<ListPage, Answer> {
        let _permit = self.gate.enter(ONE)?;
        let list = ListRequest::keys(bucket.clone(), from_hash, limit, self.deadline());
        let (prefix, page_time) = (prefix.clone(), Some(PAGE_TIME));
        let page = self.coordinator.list(ListRequest { prefix, cursor, page_time, ..list }).await?;
        if page.lacks_owners() { Err(Answer::Error(NO_OWNER.to_string())) } else { Ok(page) }
    }

    /// SCAN: some keys, and where to go on.
    pub async fn scan(&self, database: u8, args: &[Bytes]) -> Result<Answer, Answer> {
        let syntax = || Answer::Error("ERR syntax error".to_string());
        let cursor = std::str::from_utf8(&args[1]).ok().and_then(|text| text.parse::<u64>().ok());
        let cursor = cursor.ok_or_else(|| Answer::Error("ERR invalid cursor".to_string()))?;
        let (mut pattern, mut count, mut wanted) = (Bytes::from_static(b"*"), 10, None);
        for option in args[2..].chunks(2) {
            let [word, value] = option else { return Err(syntax()) };
            match &word.to_ascii_uppercase()[..] {
                b"MATCH" => pattern = value.clone(),
                b"COUNT" => {
                    count = usize::try_from(integer(value)?)
                        .ok()
                        .filter(|n| *n > 0)
                        .ok_or_else(syntax)?
                }
                b"TYPE" => wanted = Some(value.to_ascii_lowercase()),
                _ => return Err(syntax()),
            }
        }
        let bucket = self.prepare(database).await?;
        let (from, prefix) = (hash_of(cursor), beginning(&pattern));
        let mut page = self.page(&bucket, (from, None, &prefix), count).await?;
        // Keys that share a cursor belong to one page, or the scan would not advance.
        while page.next_hash.is_some_and(|next| next >> CURSOR_SHIFT == from >> CURSOR_SHIFT) {
            let mut more = self.page(&bucket, (from, page.next.take(), &prefix), count).await?;
            page.keys.append(&mut more.keys);
            page = ListPage { keys: page.keys, ..more };
        }
        let of_type = |listed: &ListedKey| {
            let own = || name(listed.shape.kind(page.now_ms));
            wanted.as_ref().is_none_or(|wanted| wanted == own().as_bytes())
        };
        let mut matcher = Matcher::default();
        let keys =
            page.keys.into_iter().filter(|one| matcher.fits(&pattern, &one.key) && of_type(one));
        let keys = keys.map(|listed| Answer::Bytes(listed.key)).collect();
        matcher.finish()?;
        let next = (page.next_hash.unwrap_or(0) >> CURSOR_SHIFT).to_string();
        Ok(Answer::List(vec![Answer::text(next), Answer::List(keys)]))
    }

    /// Goes through all keys, page by page.
    async fn all(
        &self,
        database: u8,
        pattern: &[u8],
        mut each: impl FnMut(Vec<Bytes>) -> Result<(), Answer>,
    ) -> Result<(), Answer> {
        let bucket = self.prepare(database).await?;
        let (mut from, prefix) = (0, beginning(pattern));
        loop {
            let page = self.page(&bucket, (from, None, &prefix), PAGE_KEYS).await?;
            each(page.keys.into_iter().map(|listed| listed.key).collect())?;
            match page.next_hash {
                Some(next) => from = next,
                None => return Ok(()),
            }
        }
    }

    /// KEYS: all that fit a pattern, up to a bound.
    pub async fn keys(&self, database: u8, pattern: &Bytes) -> Result<Answer, Answer> {
        let (mut found, mut bytes) = (Vec::new(), 0);
        self.all(database, pattern, |keys| {
            let mut matcher = Matcher::default();
            for key in keys.into_iter().filter(|key| matcher.fits(pattern, key)) {
                bytes += key.len();
                found.push(Answer::Bytes(key));
            }
            matcher.finish()?;
            match found.len() > NAMED_MAX || bytes > NAMED_MAX_BYTES {
                true => Err(Answer::Error("ERR too many keys for one reply. try: SCAN".into())),
                false => Ok(()),
            }
        })
        .await?;
        Ok(Answer::List(found))
    }

    /// DBSIZE. A small database is listed, which is exact even while replicas differ.
    pub async fn size(&self, database: u8) -> Result<Answer, Answer> {
        self.prepare(database).await?;
        let counts = {
            let _permit = self.gate.enter(ONE)?;
            self.coordinator
                .usage(
                    Selection::Buckets(vec![name_of(database)]),
                    Instant::now() + self.timeout / 4,
                )
                .await?
        };
        if let Some(usage) = counts
            .buckets
            .values()
            .find(|usage| counts.complete && usage.records > PAGE_KEYS as u64)
        {
            return Ok(Answer::Number(usage.keys as i64));
        }
        let mut count = 0;
        self.all(database, b"*", |keys| {
            count += keys.len() as i64;
            Ok(())
        })
        .await?;
        Ok(Answer::Number(count))
    }

    /// The lines of INFO keyspace for these databases. INFO does not fail for want of them.
    pub async fn keyspace(&self, databases: Vec<u8>) -> String {
        let Some(Ok(_permit)) = databases.first().map(|_| self.gate.enter(ONE)) else {
            return String::new();
        };
        let selection = Selection::Buckets(databases.iter().copied().map(name_of).collect());
        let counts = self
            .coordinator
            .usage(selection, Instant::now() + INFO_TIMEOUT)
            .await
            .unwrap_or_default();
        let line = |database| {
            let usage = counts.buckets.get(&name_of(database)).filter(|usage| usage.keys > 0)?;
            Some(format!(
                "db{database}:keys={},expires={},avg_ttl=0\r\n",
                usage.keys, usage.expiring
            ))
        };
        databases.into_iter().filter_map(line).collect()
    }

    /// FLUSHDB and FLUSHALL. What is written meanwhile may stay.
    pub async fn flush(&self, databases: &[u8], options: &[Bytes]) -> Result<Answer, Answer> {
        match options {
            [] => {}
            [mode] if mode.eq_ignore_ascii_case(b"sync") || mode.eq_ignore_ascii_case(b"async") => {
            }
            _ => return syntax(),
        }
        let (node, mut has_begun) = ((&*self.coordinator, &*self.buckets), false);
        for &database in databases {
            self.prepare(database).await.map_err(|refusal| flush_refusal(refusal, has_begun))?;
            let mut from = None;
            loop {
                let permit = self.gate.enter(BATCH);
                let _permit = permit.map_err(|full| flush_refusal(full.into(), has_begun))?;
                let step = clear::step(node, &name_of(database), from, self.timeout).await;
                from = step.map_err(|error| flush_failure(error, has_begun))?.next;
                has_begun = true;
                if from.is_none() {
                    break;
                }
            }
        }
        Ok(Answer::OK)
    }
}
