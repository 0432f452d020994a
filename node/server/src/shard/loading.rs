//! Loads the leader's records from their owners.
//!
//! A page comes from one owner that has it in the named version, if possible the local one. Any other
//! record is the highest among a majority. The loads of one turn go to each owner in one frame. What
//! that does not return, such as a large record, takes an ordinary read.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use kvasir_core::id::NodeId;
use kvasir_core::version::{Form, RedisType, SiblingSet, Version, Versioned};
use kvasir_journal::Acceptors;
use kvasir_shard::Load;
use kvasir_storage::TableKey;
use smallvec::SmallVec;
use tokio::task::spawn_local;
use tokio::time::{Instant, timeout_at};

use super::handle::Input;
use super::host::{bucket, route};
use super::owners::Owners;
use crate::peer::{LoadFrame, Refusal, Reply, Request};
use crate::replica::{ClusterView, FormedCluster, Replica, ReplicaRole, SharedView};

pub(super) const LOAD_TIMEOUT: Duration = Duration::from_millis(1_500);
pub(super) const FRAME_KEYS: usize = 256;
/// A frame returns no record that takes more than this to read, nor more than that in all.
const RECORD_MAX_BYTES: usize = 64 << 10;
const FRAME_MAX_BYTES: usize = 4 << 20;

struct Loading {
    /// Until it has ended, or was passed on to an ordinary read.
    load: Option<Load>,
    key: TableKey,
    owners: Rc<Acceptors>,
    highest: Bytes,
    replied: SmallVec<NodeId, 3>,
}

impl Loading {
    /// Counts an owner's record, and returns whether the load has its result.
    fn count(&mut self, node: NodeId, record: Bytes) -> bool {
        let (rank, named) =
            (Versioned::rank(&record), self.load.as_ref().and_then(|load| load.version));
        let is_named = named.is_some() && rank.map(|(_, version)| version) == named;
        if is_named || rank > Versioned::rank(&self.highest) {
            self.highest = record;
        }
        self.replied.push(node);
        is_named || self.owners.is_read_majority(|node| self.replied.contains(&node))
    }
}

/// Returns a key's record as the leader keeps it. A bucket may have got plain values before it was
/// declared. They rank below all versions.
fn to_record(set: &SiblingSet) -> Bytes {
    let plain = || {
        let (_, top) = set.top().filter(|_| set.form() == Form::Merging)?;
        Some(Versioned {
            incarnation: set.incarnation(),
            version: Version { epoch: 0, counter: 1 },
            written_ms: top.timestamp.millis(),
            deadline_ms: top.expires_ms,
            kind: RedisType::String,
            value: top.payload.value().cloned(),
        })
    };
    set.versioned().or_else(plain).map(|record| record.encode_record()).unwrap_or_default()
}

impl Owners {
    pub async fn load(self, loads: Vec<Load>, view: Arc<ClusterView>, formed: Arc<FormedCluster>) {
        let (ring, deadline) = (&formed.ring, Instant::now() + LOAD_TIMEOUT);
        let begin = |load: Load| {
            let (hash, partition) = ring.locate(bucket(&load.key), &load.key.name);
            let key = TableKey::new(hash, bucket(&load.key), &load.key.name);
            let owners = self.health.borrow_mut().owners(ring, partition);
            Loading {
                load: Some(load),
                key,
                owners,
                highest: Bytes::new(),
                replied: SmallVec::new(),
            }
        };
        let mut all = Vec::from_iter(loads.into_iter().map(begin));
        let is_local_page = |load: &Load, node| load.version.is_some() && node == view.me;
        self.ask(&mut all, is_local_page, (&view, &formed, deadline)).await;
        self.ask(&mut all, |load, node| !is_local_page(load, node), (&view, &formed, deadline))
            .await;
        for load in all.into_iter().filter_map(|one| one.load) {
            spawn_local(self.clone().read(load, deadline));
        }
    }

    /// Asks the chosen owners for the loads that have not ended, until those have or all have replied.
    async fn ask(
        &self,
        all: &mut [Loading],
        is_chosen: impl Fn(&Load, NodeId) -> bool,
        (view, formed, deadline): (&ClusterView, &FormedCluster, Instant),
    ) {
        let mut frames = BTreeMap::<NodeId, Vec<usize>>::new();
        for (at, one) in all.iter().enumerate() {
            let is_asked =
                |node: &&NodeId| one.load.as_ref().is_some_and(|load| is_chosen(load, **node));
            one.owners
                .readers()
                .iter()
                .filter(is_asked)
                .for_each(|node| frames.entry(*node).or_default().push(at));
        }
        let send = |(node, indexes): (NodeId, Vec<usize>)| {
            let keys = indexes.iter().map(|at| all[*at].key.encoded().clone()).collect();
            let frame =
                LoadFrame { epoch: formed.ring.epoch(), document: formed.ring.hash(), keys };
            async move { (node, indexes, self.send_load(view, (node, frame), deadline).await) }
        };
        let mut calls = FuturesUnordered::from_iter(frames.into_iter().map(send));
        while all.iter().any(|one| one.load.is_some())
            && let Some((node, indexes, records)) = calls.next().await
        {
            let mut results = Vec::new();
            for (at, record) in indexes.into_iter().zip(records.unwrap_or_default()) {
                let one = &mut all[at];
                match record.map(|record| one.count(node, record)) {
                    // A copy keeps no frame or block in memory.
                    Some(true) => results.extend(
                        one.load
                            .take()
                            .map(|load| (load, Ok(Bytes::copy_from_slice(&one.highest)))),
                    ),
                    Some(false) => {}
                    None => {
                        _ = one
                            .load
                            .take()
                            .map(|load| spawn_local(self.clone().read(load, deadline)))
                    }
                }
            }
            if !results.is_empty() {
                self.handle.send(Input::Loaded(results));
            }
        }
    }

    async fn send_load(
        &self,
        view: &ClusterView,
        (node, frame): (NodeId, LoadFrame),
        deadline: Instant,
    ) -> Option<Vec<Option<Bytes>>> {
        let worker = &self.worker;
        let reply = match node == view.me {
            true => {
                timeout_at(deadline, serve(&worker.replica, &worker.views, frame)).await.ok()?.ok()
            }
            false => worker
                .peers
                .call(node, view.reachable(node)?, None, Request::Load(frame), deadline)
                .await
                .ok(),
        };
        if let Some(Reply::Loaded(records)) = reply { Some(records) } else { None }
    }

    async fn read(self, load: Load, deadline: Instant) {
        let set = self.worker.read_majority(bucket(&load.key), &load.key.name, deadline).await;
        let record = set.map(|set| to_record(&set)).map_err(|error| error.to_string());
        self.handle.send(Input::Loaded(vec![(load, record)]));
    }
}

/// Reads a frame's records at this owner. They count only if its document is the same afterwards.
pub async fn serve(
    replica: &Replica,
    views: &SharedView,
    frame: LoadFrame,
) -> Result<Reply, Refusal> {
    let keys: Result<Vec<_>, _> =
        frame.keys.into_iter().take(FRAME_KEYS).map(TableKey::from_encoded).collect();
    let keys = keys.map_err(|_| Refusal::Malformed("a key of a load".to_string()))?;
    let before = views.load();
    let records = join_all(keys.iter().map(|key| replica.load_up_to(key, RECORD_MAX_BYTES))).await;
    let after = views.load();
    let ring = &after.formed.as_ref().ok_or(Refusal::BehindSender { epoch: 0 })?.ring;
    if ring.hash() != frame.document {
        return Err(Refusal::stale(ring.epoch()));
    }
    let mut left_bytes = FRAME_MAX_BYTES;
    let records = keys.iter().zip(records).map(|(key, record)| {
        let route = route(ring, ring.document().partition_of(key.hash()));
        for view in [&before, &after] {
            view.check_open(route).ok().and(view.check_role(route, ReplicaRole::Read).ok())?;
        }
        let record =
            record.ok()?.into_versioned().filter(|record| record.len() <= RECORD_MAX_BYTES)?;
        left_bytes = left_bytes.checked_sub(record.len())?;
        Some(record)
    });
    Ok(Reply::Loaded(records.collect()))
}
