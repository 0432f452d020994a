//! Answers the leader's lookups: it lists keys at their owners, and counts subscribers on all nodes.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use foldhash::HashMap;
use kvasir_commands::{CURSOR_END, CURSOR_SHIFT};
use kvasir_core::glob::{Matcher, literal_prefix};
use kvasir_core::ring::DATABASES;
use kvasir_core::version::RedisType;
use kvasir_shard::{Found, ListedKey, Lookup, Query};
use tokio::sync::Semaphore;
use tokio::task::spawn_local;
use tokio::time::{Instant, timeout_at};

use super::handle::{Input, ShardHandle};
use super::loading::LOAD_TIMEOUT;
use crate::coordinator::{Coordinator, ListRequest, Worker};
use crate::pubsub::Broker;

/// Further listings wait for their turn.
const LISTINGS_MAX: usize = 8;
/// A listing takes no further page after this long, or once its names have this size.
const LISTING_TIME: Duration = Duration::from_millis(250);
const LISTING_BYTES: usize = 4 << 20;
/// No node tells the others when a channel gets a further subscriber, so a count is kept only briefly.
const COUNT_LIFETIME: Duration = Duration::from_millis(100);

/// The receivers of channels, which were counted after `since` and while the hub had `changes`.
struct Counts {
    since: Instant,
    changes: u64,
    receivers: HashMap<Bytes, u64>,
}

pub(super) struct Lookups {
    pub worker: Worker,
    broker: Broker,
    handle: ShardHandle,
    listings: Semaphore,
    counts: RefCell<Option<Counts>>,
}

impl Lookups {
    pub fn new(worker: Worker, broker: Broker, handle: ShardHandle) -> Self {
        let (listings, counts) = (Semaphore::new(LISTINGS_MAX), RefCell::default());
        Self { worker, broker, handle, listings, counts }
    }

    fn is_current(&self, counts: &Counts) -> bool {
        counts.changes == self.broker.hub.changes() && counts.since.elapsed() < COUNT_LIFETIME
    }

    pub fn known_receivers(&self, channel: &Bytes) -> Option<u64> {
        let counts = self.counts.borrow();
        counts.as_ref().filter(|counts| self.is_current(counts))?.receivers.get(channel).copied()
    }

    /// The counts of one turn share their requests.
    pub fn begin(self: &Rc<Self>, lookups: &mut Vec<Lookup>) {
        let mut channels = BTreeMap::<Bytes, Vec<Lookup>>::new();
        for lookup in lookups.drain(..) {
            match lookup.query.clone() {
                Query::Receivers(channel) => channels.entry(channel).or_default().push(lookup),
                Query::Keys { database, pattern, cursor, limit } => {
                    let this = self.clone();
                    spawn_local(async move {
                        let found =
                            this.list((database, &pattern), (cursor, limit), lookup.settles).await;
                        this.handle.send(Input::Found(vec![(lookup, found)]));
                    });
                }
            }
        }
        if !channels.is_empty() {
            spawn_local(self.clone().count(channels));
        }
    }

    async fn count(self: Rc<Self>, channels: BTreeMap<Bytes, Vec<Lookup>>) {
        let (since, changes) = (Instant::now(), self.broker.hub.changes());
        let sums = self.broker.receivers(channels.keys().cloned().collect()).await;
        let (mut known, mut found) = (self.counts.borrow_mut(), Vec::new());
        known.take_if(|old| !self.is_current(old) || old.changes != changes || old.since > since);
        let known = known.get_or_insert(Counts { since, changes, receivers: HashMap::default() });
        for ((channel, lookups), sum) in channels.into_iter().zip(sums) {
            known.receivers.insert(Bytes::copy_from_slice(&channel), sum);
            found.extend(lookups.into_iter().map(|lookup| (lookup, Ok(Found::Receivers(sum)))));
        }
        self.handle.send(Input::Found(found));
    }

    async fn list(
        &self,
        (database, pattern): (u8, &Bytes),
        (cursor, limit): (u64, usize),
        settles: bool,
    ) -> Result<Found, String> {
        let deadline = Instant::now() + LOAD_TIMEOUT;
        if settles {
            self.handle.settle().await.or(Err("its owners lack earlier writes"))?;
        }
        let turn = timeout_at(deadline, self.listings.acquire()).await;
        let _turn = turn.or(Err("too many scripts are listing keys"))?;
        let (bucket, until) = (DATABASES[usize::from(database)], Instant::now() + LISTING_TIME);
        let mut request = ListRequest::keys(bucket.into(), cursor << CURSOR_SHIFT, limit, deadline);
        (request.prefix, request.page_time) = (literal_prefix(pattern), Some(LISTING_TIME));
        let (mut keys, mut bytes) = (Vec::new(), 0);
        loop {
            let page =
                self.worker.list(request.clone()).await.map_err(|error| error.to_string())?;
            let formed = self.worker.views.load().formed.clone().ok_or("no cluster")?;
            let mut matcher = Matcher::default();
            // The script reports a pattern that takes too long.
            for one in
                page.keys.iter().filter(|one| matcher.try_match(pattern, &one.key) != Ok(false))
            {
                bytes += one.key.len();
                keys.push(ListedKey {
                    cursor: formed.ring.locate(bucket.as_bytes(), &one.key).0 >> CURSOR_SHIFT,
                    name: Bytes::copy_from_slice(&one.key),
                    kind: one.shape.kind(page.now_ms).unwrap_or(RedisType::String),
                    deadline_ms: one.shape.as_set().versioned().and_then(|one| one.deadline_ms),
                });
            }
            let end = page.next_hash.map_or(CURSOR_END, |hash| hash >> CURSOR_SHIFT);
            let is_enough =
                keys.len() >= limit || bytes >= LISTING_BYTES || Instant::now() >= until;
            if end == CURSOR_END || (is_enough && end > cursor) {
                keys.retain(|key| key.cursor < end);
                return Ok(Found::Keys { keys, end });
            }
            request.cursor = page.next;
        }
    }
}
