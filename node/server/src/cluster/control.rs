//! The state of the control thread, which alone owns gossip, the Paxos acceptor, the newest cluster
//! document and the view built from them.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kvasir_core::consensus::Acceptor;
use kvasir_core::gossip::{DocumentId, Gossip};
use kvasir_core::id::NodeId;
use kvasir_core::ring::operation::reports::MoveReport;
use kvasir_core::ring::{Arrivals, Document, Handovers, LevelSupport, Partition, SealedDocument};
use rand::rngs::SmallRng;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::discovery::Discovery;
use super::identity::Identity;
use super::isolation::Isolation;
use super::location::Relocation;
use super::not_serving::NotServingReason;
use super::pending_documents::PendingDocuments;
use super::stale_data::StaleData;
use super::tenures::Tenures;
use super::timekeeping::Timekeeping;
use crate::peer::{LocalHello, Peers};
use crate::replica::{FormedCluster, HintStore, MoveTracker, Replica, SharedView};
use crate::small_files::SmallFileError;
use crate::world::Net;

const DISK_FULL_RETRY_DELAY: Duration = Duration::from_secs(1);
use crate::small_files::SmallFiles;

pub struct Control {
    pub identity: Identity,
    pub datacenter: String,
    pub gossip: RefCell<Gossip>,
    /// The lock is held across the fsync, so that votes are stored in order.
    pub acceptor: Mutex<Acceptor>,
    pub files: SmallFiles,
    /// The identity that this node presents to peers.
    pub me: LocalHello,
    /// The peer connections for control traffic.
    pub peers: Rc<Peers>,
    pub views: Arc<SharedView>,
    pub replica: Arc<Replica>,
    pub hint_store: Arc<HintStore>,
    /// For each partition, the tenure (period of ownership) that its local data belongs to.
    pub tenures: RefCell<Tenures>,
    /// The replicas that are moving or have moved to other nodes, and are not removed yet.
    pub handovers: RefCell<Handovers>,
    pub arrivals: RefCell<Arrivals>,
    /// The latest reports on moves, while this node drives an operation.
    pub driver_reports: RefCell<BTreeMap<NodeId, MoveReport>>,
    /// This node's progress in the moves of its partitions.
    pub moving: Arc<MoveTracker>,
    pub formed: RefCell<Option<Arc<FormedCluster>>>,
    /// The network, for looking up seeds.
    pub net: Rc<dyn Net>,
    pub configured_seeds: Vec<String>,
    /// The configured seeds, with each name resolved to all its addresses.
    pub seeds: RefCell<Vec<String>>,
    /// The members' last known addresses, which outlast a restart.
    pub stored_addresses: RefCell<BTreeMap<NodeId, String>>,
    /// The last reported reason why this node is not serving data, if any.
    pub not_serving: RefCell<Option<NotServingReason>>,
    /// Whether the node is still waiting for its peers to rule out a rollback of its volume.
    pub starting: Cell<bool>,
    /// See [`crate::replica::ClusterView::confirmed`].
    pub confirmed: Cell<bool>,
    /// A change of address or machine, until the node is confirmed. The volume may be a copy.
    pub relocation: RefCell<Option<Relocation>>,
    /// Whether gossip has supplied the members' addresses.
    pub discovery: Discovery,
    pub isolation: RefCell<Isolation>,
    pub timekeeping: RefCell<Timekeeping>,
    /// The local data that must not be used, for example after the volume was rolled back.
    pub stale_data: StaleData,
    /// Partitions that admit no requests, because their data is being dropped for a rebuild.
    pub closed: RefCell<Arc<BTreeSet<Partition>>>,
    /// Whether this node submits a rebuild of the replicas that it has lost.
    pub auto_rebuild: bool,
    /// The volume's free bytes, as of one or two seconds ago.
    pub disk_free: Cell<Option<u64>>,
    /// Whether this boot has already raised its boot number above one that peers remember.
    pub boot_raised: Cell<bool>,
    /// Set if the node must stop because its votes could not be stored.
    pub failed: RefCell<Option<String>>,
    pub pending_documents: PendingDocuments,
    pub document_applied: tokio::sync::Notify,
    /// The minimum time between two reclaim generations of this node.
    pub generation_interval: std::time::Duration,
    /// Members that the next generation waits for.
    pub generation_blockers: RefCell<Vec<NodeId>>,
    /// Whether the newest document announced by gossip is being fetched.
    pub pulling: Cell<bool>,
    /// Whether this node has voted for a recovery, and has not received its document.
    pub awaits_era: Cell<bool>,
    /// The peers whose document this node is fetching.
    pub fetching: RefCell<BTreeSet<NodeId>>,
    /// The newest fetched document that this node did not adopt, so that it is not fetched again.
    pub skipped_document: Cell<Option<DocumentId>>,
    /// While this node is in no cluster, the members of the last document that it has seen.
    pub found_members: RefCell<Option<Arc<BTreeSet<NodeId>>>>,
    /// The feature levels that this node confirms.
    pub level_support: LevelSupport,
    /// Those that the members last confirmed, each with the nonce of its process.
    pub member_levels: RefCell<BTreeMap<NodeId, (u64, LevelSupport)>>,
    /// When another node last reported that it refuses a member as too old.
    pub reported_too_old: RefCell<BTreeMap<NodeId, Instant>>,
    pub rng: RefCell<SmallRng>,
    pub started: Instant,
}

impl Control {
    /// Returns the monotonic milliseconds since boot.
    pub fn now_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns the epoch of the newest local document, or 0 if there is none.
    pub fn epoch(&self) -> u64 {
        self.formed.borrow().as_ref().map_or(0, |f| f.ring.epoch())
    }

    pub fn newest(&self) -> Option<SealedDocument> {
        self.formed.borrow().as_ref().map(|f| f.ring.sealed().clone())
    }

    /// Returns the addresses of the other members that are up.
    pub(super) fn peers_up(&self, document: &Document) -> BTreeMap<NodeId, String> {
        let gossip = self.gossip.borrow();
        let up = gossip.contacts().filter(|contact| contact.status.is_up());
        up.map(|contact| contact.profile)
            .filter(|peer| peer.id != self.identity.node && document.members.contains_key(&peer.id))
            .map(|peer| (peer.id, peer.addresses.peer.clone()))
            .collect()
    }

    /// Whether this node has no agreed time, other than while the feature level rises.
    pub(super) fn lacks_time(&self) -> bool {
        let (clock, mut state) = (self.replica.clock(), self.timekeeping.borrow_mut());
        state.has_served |= clock.is_local();
        !state.has_served && !clock.is_settled()
    }

    /// Whether this node must not serve, because it has no agreed time and may yet get it.
    pub(super) fn awaits_time(&self, document: &Document) -> bool {
        self.lacks_time() && self.timekeeping.borrow().awaits(self.peers_up(document).into_keys())
    }

    /// Whether this node must not serve, because it has no agreed time and the clocks contradict
    /// each other.
    pub(super) fn is_time_disputed(&self) -> bool {
        self.lacks_time() && self.timekeeping.borrow().is_disputed
    }

    /// Replaces a small file that the node cannot do without. Returns false if the node must stop.
    pub(super) async fn replace_file(&self, file: &str, content: Vec<u8>) -> bool {
        self.replace_in(&self.files, file, content).await
    }

    /// Like [`Self::replace_file`], through a handle that sets the file's version.
    pub(super) async fn replace_in(
        &self,
        files: &SmallFiles,
        file: &str,
        content: Vec<u8>,
    ) -> bool {
        loop {
            match files.replace(file, content.clone()).await {
                Ok(()) => {
                    self.pending_documents.set_failure(None);
                    return true;
                }
                // The old content is intact, and no vote or mark is sent until there is space.
                Err(SmallFileError::Io(error)) if error.is_full() => {
                    tracing::warn!(%error, "no disk space for consensus votes and rollback marks; this member \
                         cannot vote until space is freed");
                    self.pending_documents.set_failure(Some(error.to_string()));
                    tokio::time::sleep(DISK_FULL_RETRY_DELAY).await;
                }
                Err(error) => {
                    tracing::error!(%error, "cannot store the consensus state");
                    *self.failed.borrow_mut() =
                        Some(format!("cannot store the consensus state: {error}"));
                    return false;
                }
            }
        }
    }
}
