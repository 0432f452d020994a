//! The plan for one key: its placement and its bucket's settings.

use std::ops::Deref;
use std::rc::Rc;

use bytes::Bytes;
use kvasir_core::list::name;
use kvasir_core::quorum::Level;
use kvasir_core::ring::{BucketSettings, Mode};
use kvasir_storage::key::TableKey;
use tokio::time::Instant;

use super::error::RequestError;
use super::placement::Placement;
use super::request::{Durability, Showing};
use crate::replica::Replica;

/// What the cluster document and the member list say about one key.
#[derive(Debug, Clone)]
pub struct Plan {
    pub placement: Rc<Placement>,
    pub key: TableKey,
    pub settings: BucketSettings,
    /// The generation from before any of the request's data was read or minted.
    pub generation: u64,
    /// This node coordinates as a fallback node, because no owner is reachable.
    pub as_fallback: bool,
}

/// What an operation must achieve, and by when.
#[derive(Clone, Copy)]
pub(super) struct Options {
    pub level: Level,
    /// Whether fallback replicas count.
    pub sloppy: bool,
    pub durability: Durability,
    pub deadline: Instant,
    /// Whether a write returns the whole record. It can be far larger than the write, and would
    /// be held until the replicas respond.
    pub keeps_record: bool,
}

impl Options {
    /// For the read that a write is based on.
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
    pub(super) fn new(placement: Rc<Placement>, key: TableKey) -> Self {
        let settings = placement.formed.ring.document().settings(key.bucket()).clone();
        Self { generation: placement.view.generation, placement, key, settings, as_fallback: false }
    }

    /// The options of a write: as requested, or else as the bucket says.
    pub(super) fn write_options(
        &self,
        w: Option<Level>,
        sloppy: Option<bool>,
        durability: Option<Durability>,
        deadline: Instant,
    ) -> Options {
        Options {
            level: w.unwrap_or(self.settings.w),
            sloppy: sloppy.unwrap_or(self.settings.sloppy),
            durability: durability.unwrap_or(self.settings.durability),
            deadline,
            keeps_record: false,
        }
    }

    /// The same for a read. Its repairs are always synced.
    pub(super) fn read_options(
        &self,
        r: Option<Level>,
        sloppy: Option<bool>,
        deadline: Instant,
    ) -> Options {
        self.write_options(r.or(Some(self.settings.r)), sloppy, Some(Durability::Group), deadline)
    }

    /// Bucket, key and hash behind a name in a list of the plan's bucket, or of all where that is empty.
    pub fn named(&self, name: &Bytes) -> Option<(Bytes, Bytes, u64)> {
        let (bucket, key) = name::split(&self.key.encoded().slice_ref(self.key.bucket()), name)?;
        let hash = self.formed.ring.locate(&bucket, &key).0;
        Some((bucket, key, hash))
    }

    /// The owners that an atomic operation needs.
    pub(super) fn majority(&self) -> u32 {
        self.replicas() / 2 + 1
    }

    /// The deadline of a request passed while it waited for its batch.
    pub(super) fn expired(&self, may_be_stored: bool) -> RequestError {
        RequestError::Deadline {
            acks: 0,
            required: self.majority(),
            short: Vec::new(),
            may_be_stored,
        }
    }

    /// Of the bucket.
    pub fn incarnation(&self) -> u64 {
        self.formed.ring.document().clears.incarnation(self.key.bucket())
    }

    /// Whether the last write wins in the bucket.
    pub fn last_write_wins(&self) -> bool {
        self.settings.mode != Mode::Siblings
    }

    /// Whether a write may start a timeline in the key. Versions before 0.8 cannot read one.
    pub fn is_timed(&self) -> bool {
        self.settings.mode == Mode::Redis && !self.view.is_upgrading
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
}
