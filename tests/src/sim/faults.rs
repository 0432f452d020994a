//! Faults other than crashes (pauses, slowdowns, clock skew and cut links), and inspection of a
//! simulated node's state.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kvasir::backpressure::WorkKind;
use kvasir::edge::http::open_connections::EVICTING_MAX;
use kvasir::peer::memory_net::DialFault;
use kvasir_admin_api::ReplicaRead;
use kvasir_storage::{Disk, Lane, MemoryDisk, StoreOptions, TableKey};

use super::cluster::Sim;
use crate::check::{ResourceSample, WorkCounters};

/// A one-way link, `(from, to)`.
pub type Link = (usize, usize);

/// How a node exited without being crashed by the test.
#[derive(Debug)]
pub enum NodeExit {
    /// The node's disk failed or its volume did not open. Holds the start error, if any.
    Stopped(Option<String>),
    Panicked(String),
}

impl Sim {
    /// Returns whether the host's node was started and has not been crashed.
    pub fn is_running(&self, host: usize) -> bool {
        self.hosts[host].task.is_some()
    }

    /// Pauses or resumes a host. On resuming, it processes everything that arrived meanwhile.
    pub fn pause(&self, host: usize, paused: bool) {
        self.hosts[host].gate.pause(paused);
    }

    /// Sets how long a host's node sleeps after each poll.
    pub fn set_poll_delay(&self, host: usize, delay: Duration) {
        self.hosts[host].gate.set_poll_delay(delay);
    }

    /// Multiplies the simulated CPU costs of a host by `factor`.
    pub fn set_slowdown(&self, host: usize, factor: u64) {
        self.hosts[host].gate.set_slowdown(factor);
    }

    /// Sets the offset of a host's wall clock.
    pub fn set_clock_skew(&self, host: usize, ms: i64) {
        self.hosts[host].clock_skew_ms.store(ms, Ordering::Relaxed);
    }

    /// Cuts exactly these links, for both frames and new connections.
    pub fn cut_only(&self, links: BTreeSet<Link>) {
        for from in 0..self.hosts.len() {
            for to in 0..self.hosts.len() {
                let cut = links.contains(&(from, to)).then_some(DialFault::Silent);
                self.net.set_cut(&format!("n{from}"), &format!("n{to}"), cut);
            }
        }
        self.network_faults.cut_only(links);
    }

    /// Sets the latency of writes, syncs and reads on a host's disk.
    pub fn set_disk_latency(&self, host: usize, ms: u64) {
        for lane in [Lane::Sync, Lane::Flush, Lane::Read, Lane::Meta] {
            self.hosts[host].disk.set_latency_ms(lane, ms);
        }
    }

    /// Swaps the disks of two stopped hosts.
    pub fn swap_disks(&mut self, first: usize, second: usize) {
        assert!(
            !self.is_running(first) && !self.is_running(second),
            "hosts {first} and {second} must not run"
        );
        let disk: MemoryDisk = self.hosts[first].disk.clone();
        self.hosts[first].disk = std::mem::replace(&mut self.hosts[second].disk, disk);
    }

    /// Deletes a stopped host's data, but keeps its identity and its votes on the cluster document.
    pub fn empty_store(&self, host: usize) {
        assert!(!self.is_running(host), "host {host} runs");
        let disk = &self.hosts[host].disk;
        for path in disk.paths().iter().filter(|path| path.starts_with("data/store")) {
            let parent = path.parent().expect("a file stands in a directory");
            disk.remove(path).and_then(|()| disk.sync_dir(parent)).expect("a file that is there");
        }
    }

    /// Returns how the host's node exited on its own, if it did, and marks the host as stopped.
    pub async fn take_exit(&mut self, host: usize) -> Option<NodeExit> {
        let running = self.hosts[host].task.take_if(|running| running.is_finished())?;
        Some(match running.await {
            Ok(()) => NodeExit::Stopped(self.hosts[host].start_error.borrow().clone()),
            Err(error) => NodeExit::Panicked(panic_text(error)),
        })
    }

    /// Reads a key from a host's local replica, as its admin port would. Returns `None` if the node
    /// is not running or not serving data.
    pub async fn replica(&self, host: usize, bucket: &str, key: &str) -> Option<ReplicaRead> {
        let shared = self.hosts[host].shared.borrow().upgrade()?;
        let view = shared.views.load();
        let formed = view.formed.clone().filter(|_| view.not_serving_reason.is_none())?;
        let (hash, partition) = formed.ring.locate(bucket.as_bytes(), key.as_bytes());
        let table_key = TableKey::new(hash, bucket.as_bytes(), key.as_bytes());
        let owner = formed.ring.is_owner(partition, view.me);
        let record = shared.replica.record(&table_key).await.ok()?;
        Some(ReplicaRead::new(view.me, (hash, partition), owner, record.as_ref()))
    }

    /// Counts the pages of collections in a running host's store, without their tombstones.
    pub async fn stored_pages(&self, host: usize) -> usize {
        let shared = self.hosts[host].shared.borrow().upgrade().expect("the node runs");
        let (store, first) = (shared.replica.store(), TableKey::first_of(0));
        let all = store.scan(&store.snapshot(), &first, None, usize::MAX, usize::MAX).await;
        let is_page = |(key, record): &&(TableKey, bytes::Bytes)| {
            key.bucket().is_empty() && kvasir_core::version::Versioned::value_of(record).is_some()
        };
        all.expect("a readable store").entries.iter().filter(is_page).count()
    }

    /// Returns a node's work counters since its start, and its usage of each bounded resource.
    /// Returns `None` if the node is not running.
    pub fn inspect(&self, host: usize) -> Option<(WorkCounters, Vec<ResourceSample>)> {
        let shared = self.hosts[host].shared.borrow().upgrade()?;
        let (store, hint_store) =
            (shared.replica.store().stats(), shared.hint_store.store().stats());
        let (hint_usage, metrics) = (shared.hint_store.usage(), &shared.coordination);
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let work = WorkCounters::from_counts([
            ("flushes", store.flushes),
            ("compactions", store.compactions + store.table_moves),
            ("copies handed back", count(&hint_usage.fallbacks_delivered)),
            ("hints handed back", count(&hint_usage.hints_delivered)),
            ("read repairs", count(&metrics.repairs)),
            ("keys repaired by trees", count(&shared.repairs.repaired)),
            ("hedged reads", count(&metrics.hedged)),
            ("forwarded requests", count(&metrics.forwarded)),
        ]);
        let (fallbacks, hints) = hint_usage.totals();
        let (config, built_in) = (&shared.config, StoreOptions::new(""));
        let sample = |name, value, cap| ResourceSample { host, resource: name, used: value, cap };
        let mut measurements = vec![
            sample(
                "bytes of stand-in copies",
                fallbacks.bytes,
                config.handoff.standins_max_bytes.0,
            ),
            sample("bytes of hints", hints.bytes, config.handoff.hints_max_bytes.0),
        ];
        for stats in [&store, &hint_store] {
            let (updates, reads) = (built_in.waiting_updates_max, built_in.waiting_reads_max);
            measurements.push(sample("waiting updates", stats.waiting_updates, updates as u64));
            measurements.push(sample("waiting reads", stats.waiting_reads, reads as u64));
            let frozen = built_in.immutable_memtables_max as u64;
            measurements.push(sample("frozen memtables", stats.immutable_memtables, frozen));
        }
        measurements.push(sample(
            "bytes of cache",
            store.cache_bytes,
            config.storage.cache_bytes.0,
        ));
        measurements.extend(backpressure_measurements(host, &shared));
        Some((work, measurements))
    }

    /// Returns the number of client requests that peers have sent to this node since its start.
    pub fn served_requests(&self, host: usize) -> u64 {
        let shared = self.hosts[host].shared.borrow().upgrade();
        shared.map_or(0, |shared| shared.peer_requests_served.load(Ordering::Relaxed))
    }

    /// Returns the number of records that reclaim has erased on the running nodes since their
    /// start.
    pub fn erased(&self) -> u64 {
        let nodes = self.hosts.iter().filter_map(|host| host.shared.borrow().upgrade());
        nodes.map(|shared| shared.reclaim_owner.erased.load(Ordering::Relaxed)).sum()
    }

    /// Returns the number of records that a running host has erased.
    pub fn erased_on(&self, host: usize) -> u64 {
        let shared = self.hosts[host].shared.borrow().upgrade().expect("the host runs");
        shared.reclaim_owner.erased.load(Ordering::Relaxed)
    }

    /// Returns the number of obsolete rows (one actor's dots) that reclaim has pruned from causal
    /// contexts on the running nodes since their start.
    pub fn pruned_rows(&self) -> u64 {
        let nodes = self.hosts.iter().filter_map(|host| host.shared.borrow().upgrade());
        nodes.map(|shared| shared.reclaim_owner.rows_pruned.load(Ordering::Relaxed)).sum()
    }

    pub fn is_serving(&self, host: usize) -> bool {
        let shared = self.hosts[host].shared.borrow().upgrade();
        shared.is_some_and(|shared| {
            let view = shared.views.load();
            view.formed.is_some() && view.not_serving_reason.is_none()
        })
    }
}

/// Measures a node's in-flight requests and queues against their limits.
fn backpressure_measurements(
    host: usize,
    shared: &kvasir::shared::NodeContext,
) -> Vec<ResourceSample> {
    let (http, peer) = (&shared.config.http, &shared.config.peer);
    let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    // The node has a send queue to each member for each of the three frame classes.
    let peer_queues = 3 * shared.views.load().members.len() as u64;
    let bounds = [
        (
            "requests of clients",
            shared.pressure.in_flight(WorkKind::Client).0,
            http.requests_max.into(),
        ),
        (
            "requests of others",
            shared.pressure.in_flight(WorkKind::Replica).0,
            peer.requests_max.into(),
        ),
        (
            "bytes of requests of others",
            shared.pressure.in_flight(WorkKind::Replica).1,
            peer.requests_max_bytes.0,
        ),
        (
            "connections",
            count(&shared.http_stats.connections),
            u64::from(http.connections_max) + EVICTING_MAX as u64,
        ),
        ("bytes of bodies", count(&shared.http_stats.body_bytes), http.bodies_max_bytes.0),
        (
            "bytes of unread answers",
            shared.pressure.unread_responses(),
            // The limit can be exceeded by the responses to requests that were already in flight.
            http.answers_max_bytes.0 + u64::from(http.requests_max) * http.value_max_bytes.0,
        ),
        (
            "bytes of unread replies",
            shared.pressure.unread_replies(),
            // The limit can be exceeded by short replies, which are always sent, and by one reply
            // of any size per empty queue.
            peer.replies_max_bytes.0
                + u64::from(peer.requests_max) * 1_024
                + peer_queues * http.value_max_bytes.0,
        ),
        (
            "calls that wait",
            count(&shared.peer_stats.calls_open),
            peer_queues * u64::from(peer.queue_max),
        ),
        (
            "bytes of calls that wait",
            count(&shared.peer_stats.calls_open_bytes),
            peer_queues * peer.queue_max_bytes.0,
        ),
    ];
    bounds
        .map(|(name, value, cap)| ResourceSample { host, resource: name, used: value, cap })
        .to_vec()
}

fn panic_text(error: tokio::task::JoinError) -> String {
    match error.try_into_panic() {
        Ok(panic) => super::campaign::panic_message(&*panic),
        Err(error) => error.to_string(),
    }
}
