//! The plan for one key: its placement and its bucket's settings.

use std::ops::Deref;
use std::rc::Rc;

use bytes::Bytes;
use kvasir_core::list::name;
use kvasir_core::quorum::ConsistencyLevel;
use kvasir_core::ring::{BucketSettings, Mode};
use kvasir_storage::key::TableKey;
use tokio::time::Instant;

use super::placement::Placement;
use crate::coordinator::request::error::RequestError;
use crate::coordinator::request::{ConflictMode, Durability};
use crate::planted::{Bug, is_planted};
use crate::replica::Replica;

#[derive(Debug, Clone)]
pub struct Plan {
    pub placement: Rc<Placement>,
    pub key: TableKey,
    pub settings: BucketSettings,
    /// The reclaim generation from before the request read any data or assigned a dot.
    pub generation: u64,
    /// This node coordinates as a fallback node, because no owner is reachable.
    pub as_fallback: bool,
}

#[derive(Clone, Copy)]
pub(crate) struct QuorumOptions {
    pub level: ConsistencyLevel,
    /// Whether fallback replicas count.
    pub sloppy: bool,
    pub durability: Durability,
    pub deadline: Instant,
}

impl QuorumOptions {
    /// Returns the options for the quorum read that precedes a write.
    pub fn quorum(self) -> Self {
        Self { level: self.level.quorum(), ..self }
    }
}

impl Deref for Plan {
    type Target = Placement;

    fn deref(&self) -> &Placement {
        &self.placement
    }
}

impl Plan {
    pub(crate) fn new(placement: Rc<Placement>, key: TableKey) -> Self {
        let stored = placement.formed.ring.document().settings(key.bucket());
        let mut settings = stored.effective();
        settings.sloppy |= stored.sloppy && is_planted(Bug::SloppyRedis);
        Self { generation: placement.view.generation, placement, key, settings, as_fallback: false }
    }

    /// Returns the options of a write. The bucket's settings supply the defaults.
    pub(crate) fn write_options(
        &self,
        w: Option<ConsistencyLevel>,
        sloppy: Option<bool>,
        durability: Option<Durability>,
        deadline: Instant,
    ) -> QuorumOptions {
        QuorumOptions {
            level: w.unwrap_or(self.settings.w),
            sloppy: sloppy.unwrap_or(self.settings.sloppy),
            durability: durability.unwrap_or(self.settings.durability),
            deadline,
        }
    }

    /// Returns the options of a read, with the bucket's defaults. Read repairs are always synced.
    pub(crate) fn read_options(
        &self,
        r: Option<ConsistencyLevel>,
        sloppy: Option<bool>,
        deadline: Instant,
    ) -> QuorumOptions {
        self.write_options(r.or(Some(self.settings.r)), sloppy, Some(Durability::Group), deadline)
    }

    /// Splits a listed name into bucket, key and hash. The plan's bucket is empty if all are
    /// listed.
    pub fn resolve_list_name(&self, name: &Bytes) -> Option<(Bytes, Bytes, u64)> {
        let (bucket, key) = name::split(&self.key.encoded().slice_ref(self.key.bucket()), name)?;
        let hash = self.formed.ring.locate(&bucket, &key).0;
        Some((bucket, key, hash))
    }

    /// The number of owners that an atomic operation needs.
    pub(crate) fn majority(&self) -> u32 {
        self.replicas() / 2 + 1
    }

    /// Returns the error for a request whose deadline passed while it waited for its batch.
    pub(crate) fn deadline_error(&self, may_be_stored: bool) -> RequestError {
        RequestError::Deadline {
            acks: 0,
            required: self.majority(),
            shortages: Vec::new(),
            may_be_stored,
        }
    }

    /// Whether only a shard's leader may read and write the key.
    pub(crate) fn has_leader(&self) -> bool {
        self.settings.mode == Mode::Serial
    }

    pub fn incarnation(&self) -> u64 {
        self.formed.ring.document().clears.incarnation(self.key.bucket())
    }

    pub fn last_write_wins(&self) -> bool {
        self.settings.mode != Mode::Siblings
    }

    /// Whether the key may be a large collection.
    pub fn may_be_large(&self) -> bool {
        self.settings.mode == Mode::Redis
    }

    /// Whether writes add expiry metadata (a timeline).
    pub fn is_timed(&self) -> bool {
        self.settings.mode == Mode::Redis
    }

    /// Returns the time, in Unix milliseconds, against which the bucket's keys expire.
    pub fn now_ms(&self, replica: &Replica) -> u64 {
        self.now_us(replica) / 1_000
    }

    pub fn now_us(&self, replica: &Replica) -> u64 {
        match self.settings.mode {
            Mode::Redis => replica.key_now_us(),
            Mode::Siblings | Mode::LastWriteWins | Mode::Serial => {
                replica.now_ms().saturating_mul(1_000)
            }
        }
    }

    pub fn conflict_mode(&self) -> ConflictMode {
        if self.last_write_wins() { ConflictMode::LastWriteWins } else { ConflictMode::Siblings }
    }
}
