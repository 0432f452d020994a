//! The state of the control thread. One owner, one thread: gossip, the acceptor, the newest document and the view built
//! from them live here.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kvasir_core::consensus::Acceptor;
use kvasir_core::gossip::{DocumentId, Gossip};
use kvasir_core::id::NodeId;
use kvasir_core::ring::{Handovers, Partition, Sealed};
use rand::rngs::SmallRng;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::discovery::Gathering;
use super::identity::Identity;
use super::stale_data::SetAside;
use super::tenures::Tenures;
use super::unfit::Unfit;
use crate::peer::{Me, Peers};
use crate::replica::{Formed, Moving, Replica, StandIns, Views};
use crate::small_files::SmallFileError;
use crate::world::Net;

/// How often a full disk is tried again.
const FULL_PAUSE: Duration = Duration::from_secs(1);
use crate::small_files::SmallFiles;

/// Everything that the control thread owns.
pub struct Control {
    /// Who this node is.
    pub identity: Identity,
    /// The data center of this node.
    pub datacenter: String,
    /// The member list.
    pub gossip: RefCell<Gossip>,
    /// Votes and the newest document. Held over its own fsync, so that votes are stored in order.
    pub acceptor: Mutex<Acceptor>,
    /// Where the acceptor's state is stored.
    pub files: SmallFiles,
    /// What this node says of itself to peers.
    pub me: Me,
    /// Connections of the control class.
    pub peers: Rc<Peers>,
    /// What workers read.
    pub views: Arc<Views>,
    /// The local side, for figures and replica reads.
    pub replica: Arc<Replica>,
    /// What is kept for others, of which gossip tells.
    pub standins: Arc<StandIns>,
    /// Which tenure the local data of each partition is of.
    pub tenures: RefCell<Tenures>,
    /// Which copies this node gives or gave to others and has not removed.
    pub handovers: RefCell<Handovers>,
    /// What this node did for the moves of its partitions.
    pub moving: Arc<Moving>,
    /// The newest document, prepared.
    pub formed: RefCell<Option<Arc<Formed>>>,
    /// The network, for looking up seeds.
    pub net: Rc<dyn Net>,
    /// Peer addresses that the configuration names.
    pub configured_seeds: Vec<String>,
    /// The same, with every address behind a name.
    pub seeds: RefCell<Vec<String>>,
    /// Why this node serves no data, if so, as it was last told.
    pub unfit: RefCell<Option<Unfit>>,
    /// The node has not heard yet what the others remember of it, and has not waited long enough.
    pub starting: Cell<bool>,
    /// See [`crate::replica::View::confirmed`].
    pub confirmed: Cell<bool>,
    /// Whether gossip has told where the members are.
    pub gathering: Gathering,
    /// Which data of this node must not be used: that of a volume that was put back, say.
    pub set_aside: SetAside,
    /// Partitions that nobody enters, since this node is about to begin anew in them.
    pub closed: RefCell<Arc<BTreeSet<Partition>>>,
    /// Whether this node posts a rebuild of what it lost.
    pub rebuilds: bool,
    /// Free bytes of the volume, as of a second ago or two.
    pub disk_free: Cell<Option<u64>>,
    /// This start has already gone on above a boot that others remember.
    pub boot_raised: Cell<bool>,
    /// Why this node must stop, if so: its own votes could not be stored.
    pub failed: RefCell<Option<String>>,
    /// Told whenever another document came into force.
    pub enforced: tokio::sync::Notify,
    /// Shortest time between two generations of this node.
    pub generation_interval: std::time::Duration,
    /// Members that the next generation waits for.
    pub held_up_by: RefCell<Vec<NodeId>>,
    /// The newest document that gossip named is being fetched.
    pub pulling: Cell<bool>,
    /// Whom this node is asking for its document.
    pub fetching: RefCell<BTreeSet<NodeId>>,
    /// The newest document that was fetched and does not concern this node: not fetched again.
    pub passed_over: Cell<Option<DocumentId>>,
    /// Randomness of this thread.
    pub rng: RefCell<SmallRng>,
    /// Start of the node, from which its steady milliseconds count.
    pub started: Instant,
}

impl Control {
    /// Milliseconds since the start.
    pub fn now_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Epoch of the newest document here, 0 without one.
    pub fn epoch(&self) -> u64 {
        self.formed.borrow().as_ref().map_or(0, |f| f.ring.epoch())
    }

    /// The newest document.
    pub fn newest(&self) -> Option<Sealed> {
        self.formed.borrow().as_ref().map(|f| f.ring.sealed().clone())
    }

    /// Takes note of the free bytes of the volume: also while there is no room for the next beat.
    pub(super) async fn look_at_room(&self) {
        let space = self.files.space().await;
        self.disk_free.set(space.map(|space| space.free));
        if let Some(space) = space {
            self.replica.room().look(space);
        }
    }

    /// Replaces a small file without which the node must not go on. False: it must stop.
    pub(super) async fn replace(&self, file: &str, content: Vec<u8>) -> bool {
        loop {
            match self.files.replace(file, content.clone()).await {
                Ok(()) => return true,
                // Surely the old content is there: no vote or mark leaves until there is room again.
                Err(SmallFileError::Io(error)) if error.is_full() => {
                    tracing::warn!(%error, "no disk space for consensus votes and rollback marks; this member \
                         cannot vote until space is freed");
                    self.look_at_room().await;
                    tokio::time::sleep(FULL_PAUSE).await;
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
