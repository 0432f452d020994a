//! All keys of a database: SCAN, KEYS, DBSIZE and FLUSHDB, over the lists of the coordinator.
//!
//! The cursor of a client is the hash at which the next page begins, so it is good for ever and on every node.

use bytes::Bytes;
use futures_util::StreamExt;
use kvasir_core::merkle::Node;

use super::codec::Answer;
use super::command::integer;
use super::glob::{beginning, fits};
use super::keys::name;
use super::run::Port;
use crate::coordinator::batch::side_by_side;
use crate::coordinator::{
    Caller, Coordinator, DeleteRequest, ListPage, ListRequest, ListedKey, PAGE_KEYS_MAX,
};
use crate::edge::admission::{BATCH, ONE};

/// Most keys that KEYS names, and most bytes of them.
const NAMED_MAX: usize = 100_000;
const NAMED_MAX_BYTES: usize = 16 << 20;

impl<C: Coordinator + 'static> Port<C> {
    async fn page(
        &self,
        bucket: &Bytes,
        (from_hash, prefix): (u64, &Bytes),
        limit: usize,
    ) -> Result<ListPage, Answer> {
        let _permit = self.gate.enter(ONE)?;
        let list = ListRequest {
            caller: Caller::Nobody,
            bucket: bucket.clone(),
            part: Node::RING,
            prefix: prefix.clone(),
            cursor: None,
            from_hash,
            limit: limit.clamp(1, PAGE_KEYS_MAX),
            values: false,
            r: None,
            sloppy: None,
            deadline: self.deadline(),
        };
        Ok(self.coordinator.list(list).await?)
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
        let page = self.page(&bucket, (cursor, &beginning(&pattern)), count).await?;
        let of_type = |listed: &ListedKey| {
            let own = || name(listed.shape.kind(page.now_ms));
            wanted.as_ref().is_none_or(|wanted| wanted == own().as_bytes())
        };
        let keys = page.keys.into_iter().filter(|one| fits(&pattern, &one.key) && of_type(one));
        let keys = keys.map(|listed| Answer::Bytes(listed.key));
        let next = page.next_hash.unwrap_or(0).to_string();
        Ok(Answer::List(vec![Answer::text(next), Answer::List(keys.collect())]))
    }

    /// Goes through all keys, page by page.
    async fn all(
        &self,
        database: u8,
        pattern: &[u8],
        mut each: impl AsyncFnMut(Vec<Bytes>) -> Result<(), Answer>,
    ) -> Result<(), Answer> {
        let bucket = self.prepare(database).await?;
        let (mut from, prefix) = (0, beginning(pattern));
        loop {
            let page = self.page(&bucket, (from, &prefix), 1_000).await?;
            each(page.keys.into_iter().map(|listed| listed.key).collect()).await?;
            match page.next_hash {
                Some(next) => from = next,
                None => return Ok(()),
            }
        }
    }

    /// KEYS: all that fit a pattern, up to a bound.
    pub async fn keys(&self, database: u8, pattern: &Bytes) -> Result<Answer, Answer> {
        let (mut found, mut bytes) = (Vec::new(), 0);
        self.all(database, pattern, async |keys| {
            for key in keys.into_iter().filter(|key| fits(pattern, key)) {
                bytes += key.len();
                found.push(Answer::Bytes(key));
            }
            match found.len() > NAMED_MAX || bytes > NAMED_MAX_BYTES {
                true => Err(Answer::Error("ERR too many keys for one reply. try: SCAN".into())),
                false => Ok(()),
            }
        })
        .await?;
        Ok(Answer::List(found))
    }

    /// DBSIZE: counts them.
    pub async fn size(&self, database: u8) -> Result<Answer, Answer> {
        let mut count = 0;
        self.all(database, b"*", async |keys| {
            count += keys.len() as i64;
            Ok(())
        })
        .await?;
        Ok(Answer::Number(count))
    }

    /// FLUSHDB: deletes them. What is written meanwhile may stay.
    pub async fn flush(&self, database: u8) -> Result<Answer, Answer> {
        let bucket = self.prepare(database).await?;
        self.all(database, b"*", async |keys| {
            let _permit = self.gate.enter(BATCH)?;
            let mut gone = side_by_side(keys, |key| {
                self.coordinator.delete(DeleteRequest {
                    caller: Caller::Nobody,
                    bucket: bucket.clone(),
                    key,
                    token: None,
                    w: None,
                    sloppy: None,
                    durability: None,
                    deadline: self.deadline(),
                })
            });
            while let Some(deleted) = gone.next().await {
                deleted?;
            }
            Ok(())
        })
        .await?;
        Ok(Answer::OK)
    }
}
