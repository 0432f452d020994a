//! Who owns a key, what the bucket's settings say, and where to send first. Pure: a function of the
//! view and the request.

use std::cell::OnceCell;
use std::sync::Arc;

use bytes::Bytes;
use kvasir_core::hinted_handoff::Fallbacks;
use kvasir_core::id::NodeId;
use kvasir_core::list::name;
use kvasir_core::quorum::{Level, LevelError, Tally};
use kvasir_core::ring::{BucketSettings, Mode, Owner, Partition, Seat};
use kvasir_core::version::{Actor, Context, Token};
use kvasir_storage::key::TableKey;

use super::error::RequestError;
use super::request::{Durability, Showing};
use crate::peer::Route;
use crate::replica::{Formed, Replica, View};

/// Everything that the document and the member list say about one request.
#[derive(Debug)]
pub struct Plan {
    /// The instant this plan was made in.
    pub view: Arc<View>,
    formed: Arc<Formed>,
    pub bucket: Bytes,
    pub key: Bytes,
    /// Ring position.
    pub hash: u64,
    /// Where the engine keeps it.
    pub table_key: TableKey,
    /// What each frame names so that a stale coordinator is noticed.
    pub route: Route,
    /// With what the data of this request is stamped: the generation from before any was read or minted.
    pub stamp: u64,
    /// Put in order when they are first asked for: the short way never does.
    owners: OnceCell<Vec<Owner>>,
    readers: OnceCell<Vec<Owner>>,
    pub settings: BucketSettings,
}

/// Refuses where this node serves no data.
fn serves(view: &View) -> Result<(), RequestError> {
    match &view.retired {
        Some(reason) if view.formed.is_some() => {
            Err(RequestError::NotServing { reason: reason.clone() })
        }
        _ => Ok(()),
    }
}

/// Refuses where this node may not even stand between clients and owners. One that left may: it owns nothing, so
/// whatever is asked of it is handed over.
fn serves_clients(view: &View) -> Result<(), RequestError> {
    if view.left { Ok(()) } else { serves(view) }
}

impl Plan {
    /// # Errors
    /// [`RequestError::NotFormed`], [`RequestError::NotServing`].
    pub fn new(view: Arc<View>, bucket: &Bytes, key: &Bytes) -> Result<Self, RequestError> {
        serves(&view)?;
        Self::for_client(view, bucket, key)
    }

    /// The plan of a client's request. As [`Self::new`], and also where this node left.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn for_client(view: Arc<View>, bucket: &Bytes, key: &Bytes) -> Result<Self, RequestError> {
        serves_clients(&view)?;
        let formed = view.formed.clone().ok_or(RequestError::NotFormed)?;
        let (hash, partition) = formed.ring.locate(bucket, key);
        Self::at((view, formed), bucket, key, (hash, partition))
    }

    /// The plan of a whole partition, for requests that name no key: its key is empty, its hash the first
    /// of the partition.
    ///
    /// # Errors
    /// As [`Self::for_client`].
    pub fn of_partition(
        view: Arc<View>,
        bucket: &Bytes,
        partition: Partition,
    ) -> Result<Self, RequestError> {
        serves_clients(&view)?;
        let formed = view.formed.clone().ok_or(RequestError::NotFormed)?;
        let first = partition.range().0;
        let mut plan = Self::at((view, formed), bucket, &Bytes::new(), (first, partition))?;
        // One order for all partitions, another one for each node that asks: few nodes are asked by each,
        // and not the same ones by all.
        let me = plan.view.me;
        let mut readers = plan.readers().to_vec();
        readers.sort_by_key(|o| {
            let (away, rank) = (o.datacenter != plan.view.datacenter, plan.view.rank(o.node));
            (o.node != me, away, rank, o.node < me, o.node)
        });
        plan.readers = readers.into();
        Ok(plan)
    }

    fn at(
        (view, formed): (Arc<View>, Arc<Formed>),
        bucket: &Bytes,
        key: &Bytes,
        (hash, partition): (u64, Partition),
    ) -> Result<Self, RequestError> {
        let ring = &formed.ring;
        let (version, entry_hash) =
            ring.version(partition).ok_or_else(|| RequestError::NotServing {
                reason: "the cluster document names no owner of this key".to_string(),
            })?;
        let route = Route { partition, version, entry_hash };
        let settings = ring.document().settings(bucket).clone();
        let table_key = TableKey::new(hash, bucket, key);
        let (bucket, key) = (bucket.clone(), key.clone());
        let stamp = view.generation;
        Ok(Self {
            stamp,
            view,
            formed,
            bucket,
            key,
            hash,
            table_key,
            route,
            owners: OnceCell::new(),
            readers: OnceCell::new(),
            settings,
        })
    }

    /// Who stores writes: this node first if it does, then by liveness, own data center first.
    pub fn owners(&self) -> &[Owner] {
        self.owners
            .get_or_init(|| self.in_order(self.formed.ring.owners(self.route.partition).to_vec()))
    }

    /// Who answers reads, in the same order: one for each slot that can count.
    pub fn readers(&self) -> &[Owner] {
        let reader = |seat: &Seat| {
            seat.reader.map(|node| Owner { node, datacenter: seat.datacenter.clone() })
        };
        self.readers.get_or_init(|| self.in_order(self.seats().iter().filter_map(reader).collect()))
    }

    fn in_order(&self, mut owners: Vec<Owner>) -> Vec<Owner> {
        let view = &self.view;
        // A stable sort keeps the document's order among equals.
        owners.sort_by_key(|o| {
            (o.node != view.me, o.datacenter != view.datacenter, view.rank(o.node))
        });
        owners
    }

    /// The same request, planned by what is known now.
    ///
    /// # Errors
    /// As [`Plan::new`].
    pub fn anew(&self, view: Arc<View>) -> Result<Self, RequestError> {
        Self::new(view, &self.bucket, &self.key)
    }

    /// The document that it was made by.
    pub fn formed(&self) -> &Arc<Formed> {
        &self.formed
    }

    /// Bucket, key and hash behind a name in a list of the plan's bucket, or of all where that is empty.
    pub fn named(&self, name: &Bytes) -> Option<(Bytes, Bytes, u64)> {
        let (bucket, key) = name::split(&self.bucket, name)?;
        let hash = self.formed.ring.locate(&bucket, &key).0;
        Some((bucket, key, hash))
    }

    /// Whether the last write wins in the bucket.
    pub fn last_write_wins(&self) -> bool {
        self.settings.mode != Mode::Siblings
    }

    /// By which time, in Unix milliseconds, the lives of its keys are judged.
    pub fn now_ms(&self, replica: &Replica) -> u64 {
        match self.settings.mode {
            Mode::Redis => replica.key_now_ms(),
            Mode::Siblings | Mode::LastWriteWins => replica.now_ms(),
        }
    }

    /// How the bucket's mode shows a set.
    pub fn showing(&self) -> Showing {
        if self.last_write_wins() { Showing::LastWriteWins } else { Showing::Siblings }
    }

    /// Whether stand-ins count: asked for, else as the bucket says.
    pub fn sloppy(&self, asked: Option<bool>) -> bool {
        asked.unwrap_or(self.settings.sloppy)
    }

    /// Who may stand in for owners of the key: nodes that are considered alive.
    pub fn bench(&self) -> Fallbacks {
        let partition = self.route.partition;
        Fallbacks::new(&self.formed.ring, partition, |node| self.view.rank(node) == 0)
    }

    /// Whether this node holds a copy of the key that answers reads: then it coordinates.
    pub fn owns(&self) -> bool {
        self.seats().iter().any(|seat| seat.reader == Some(self.view.me))
    }

    /// Whether this node stores writes of the key, be it read or not.
    pub fn stores(&self) -> bool {
        self.owners().iter().any(|o| o.node == self.view.me)
    }

    /// The tenure under which a node holds a copy of the key, or comes to hold one.
    pub fn tenure(&self, node: NodeId) -> Option<u64> {
        self.formed.ring.document().entry(self.route.partition)?.tenure(node)
    }

    /// Whether a member is in another data center than this node.
    pub fn is_far(&self, node: NodeId) -> bool {
        let member = self.formed.ring.document().members.get(&node);
        member.is_some_and(|member| member.datacenter != self.view.datacenter)
    }

    /// What counts once each.
    pub fn seats(&self) -> &[Seat] {
        self.formed.ring.seats(self.route.partition)
    }

    /// The first of the owners that share a slot with this one: they count as one.
    pub fn slot_of(&self, owner: NodeId) -> NodeId {
        let seat = self.seats().iter().find(|seat| seat.writers.contains(&owner));
        seat.and_then(|seat| seat.writers.first().copied()).unwrap_or(owner)
    }

    /// Whether a node counts for its slot though it may lack earlier writes.
    pub fn is_rebuilding(&self, node: NodeId) -> bool {
        self.seats().iter().any(|seat| seat.reader.is_none() && seat.writers.contains(&node))
    }

    /// Whether a copy shares its slot with another, or counts alone.
    pub fn shares_slot(&self, owner: NodeId) -> bool {
        self.seats().iter().any(|seat| seat.writers.len() > 1 && seat.writers.contains(&owner))
    }

    /// An empty tally of who stored, slot by slot.
    ///
    /// # Errors
    /// The level cannot be met by them.
    pub fn tally(&self, level: Level) -> Result<Tally, LevelError> {
        self.tally_in(level, &self.view.datacenter)
    }

    /// The same, as a coordinator in this data center counts.
    ///
    /// # Errors
    /// The level cannot be met by them.
    pub fn tally_in(&self, level: Level, datacenter: &str) -> Result<Tally, LevelError> {
        let slots: Vec<(Vec<NodeId>, &str)> =
            self.seats().iter().map(|s| (s.writers.clone(), s.datacenter.as_str())).collect();
        Tally::over(level, &slots, datacenter)
    }

    /// An empty tally of who was read, slot by slot.
    ///
    /// # Errors
    /// The level cannot be met by them.
    pub fn read_tally(&self, level: Level) -> Result<Tally, LevelError> {
        let reader = |seat: &Seat| seat.reader.into_iter().collect();
        let slots: Vec<(Vec<NodeId>, &str)> =
            self.seats().iter().map(|s| (reader(s), s.datacenter.as_str())).collect();
        Tally::over(level, &slots, &self.view.datacenter)
    }

    /// What the client has seen.
    ///
    /// # Errors
    /// [`RequestError::BadToken`].
    pub fn context(&self, token: Option<&str>) -> Result<Context, RequestError> {
        let Some(token) = token else { return Ok(Context::new()) };
        let cluster = self.formed.ring.document().cluster_id;
        Token::decode(&self.formed.token_key, cluster, self.hash, token)
            .map_err(|e| RequestError::BadToken { reason: e.to_string() })
    }

    /// The token that covers exactly `context`.
    ///
    /// # Errors
    /// It would not fit into a header.
    pub fn token(&self, context: &Context) -> Result<String, RequestError> {
        let cluster = self.formed.ring.document().cluster_id;
        Token::encode(&self.formed.token_key, cluster, self.hash, context)
            .map_err(|e| RequestError::BadToken { reason: e.to_string() })
    }

    /// Whether the token of a write over `seen` will fit into a header, asked before anything is stored.
    ///
    /// # Errors
    /// It will not.
    pub fn token_fits(&self, seen: &Context) -> Result<(), RequestError> {
        if Token::surely_fits(seen) {
            return Ok(());
        }
        // No dot takes more bytes than this one.
        let longest = Actor { tag: u64::MAX, serial: u64::MAX }.dot(u64::MAX);
        let mut context = seen.clone();
        context.insert(longest);
        self.token(&context).map(drop)
    }

    /// The durability of a write: asked for, else the bucket's.
    pub fn durability(&self, asked: Option<Durability>) -> Durability {
        asked.unwrap_or(self.settings.durability)
    }
}
