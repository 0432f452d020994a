//! The member's picture of the node and the cluster, for one turn of its loop.

use std::cell::RefCell;

use bytes::Bytes;
use kvasir_commands::{CURSOR_SHIFT, Scripts};
use kvasir_core::id::NodeId;
use kvasir_core::ring::{DATABASES, JOURNAL_KEY, Partition, Ring};
use kvasir_journal::{Acceptors, Standing};
use kvasir_shard::{JournalRouting, Key, Refusal};
use kvasir_storage::TableKey;

use super::lookups::Lookups;
use super::owners::OwnerHealth;
use crate::peer::{Peers, Route};
use crate::replica::{ClusterView, ReplicaRole};

/// How long a leader may be silent, within a data center and between several.
const SILENCE_MS: u64 = 150;
const REMOTE_SILENCE_MS: u64 = 300;

pub(super) struct NodeHost<'a> {
    pub ring: &'a Ring,
    pub view: &'a ClusterView,
    pub peers: &'a Peers,
    pub lookups: &'a Lookups,
    pub health: &'a RefCell<OwnerHealth>,
    pub scripts: &'a Scripts,
    pub now_ms: u64,
    pub time_ms: u64,
    pub generation: u64,
}

pub(super) fn bucket(key: &Key) -> &'static [u8] {
    if key.is_page() { b"" } else { DATABASES[usize::from(key.database)].as_bytes() }
}

impl kvasir_shard::Host for NodeHost<'_> {
    fn now_ms(&self) -> u64 {
        self.now_ms
    }

    fn time_ms(&self) -> u64 {
        self.time_ms
    }

    fn epoch(&self) -> u64 {
        self.ring.epoch()
    }

    fn generation(&self) -> u64 {
        self.generation
    }

    fn incarnation(&self, database: u8) -> u64 {
        self.ring.document().clears.incarnation(DATABASES[usize::from(database)].as_bytes())
    }

    fn name_seed(&self) -> u64 {
        self.ring.document().seed
    }

    fn scripts(&self) -> &Scripts {
        self.scripts
    }

    fn cursor(&self, key: &Key) -> u64 {
        self.ring.locate(bucket(key), &key.name).0 >> CURSOR_SHIFT
    }

    fn receivers(&self, channel: &Bytes) -> Option<u64> {
        self.lookups.known_receivers(channel)
    }

    fn is_connected(&self, node: NodeId) -> bool {
        let member = self.view.members.get(&node);
        member.is_some_and(|member| self.peers.is_connected(node, &member.peer_address))
    }

    fn check_store(&self, key: &Key, room_bytes: u64) -> Result<(), Refusal> {
        self.health.borrow().check(self.ring, key, room_bytes)
    }
}

pub(super) fn route(ring: &Ring, partition: Partition) -> Route {
    let (version, entry_hash) =
        ring.version(partition).expect("the ring has located the partition");
    Route { partition, version, entry_hash }
}

/// Returns the owners of a partition, with their majorities.
pub(super) fn owners(ring: &Ring, partition: Partition) -> Acceptors {
    Acceptors::new(route(ring, partition).version, ring.slots(partition), ring.joint(partition))
        .expect("a partition has distinct owners")
}

/// The journal's record, and this node's part in it.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct JournalPlace {
    pub key: TableKey,
    pub route: Route,
    pub standing: Standing,
}

impl JournalPlace {
    pub fn new(view: &ClusterView, ring: &Ring) -> Self {
        let (hash, partition) = ring.locate(b"", JOURNAL_KEY);
        let route = route(ring, partition);
        let may_vote = view.check_can_vote().is_ok() && view.check_open(route).is_ok();
        let [reads, stores] = [ReplicaRole::Read, ReplicaRole::Store]
            .map(|role| may_vote && view.check_role(route, role).is_ok());
        let standing = Standing { version: route.version, reads, stores };
        Self { key: TableKey::new(hash, b"", JOURNAL_KEY), route, standing }
    }

    /// A node that stops leaves the lead to another acceptor, if one is up.
    pub fn routing(&self, view: &ClusterView, ring: &Ring, is_stopping: bool) -> JournalRouting {
        let acceptors = owners(ring, self.route.partition);
        let slots = ring.slots(self.route.partition);
        let is_local = slots.iter().all(|slot| slot.datacenter == slots[0].datacenter);
        let has_successor =
            acceptors.readers().iter().any(|node| *node != view.me && view.rank(*node) == 0);
        JournalRouting {
            may_lead: self.standing.reads
                && view.not_serving_reason.is_none()
                && !view.lacks_time
                && !(is_stopping && has_successor),
            silence_ms: if is_local { SILENCE_MS } else { REMOTE_SILENCE_MS },
            acceptors,
        }
    }
}
