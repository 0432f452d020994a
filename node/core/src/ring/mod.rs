//! The consistent hashing ring: maps keys to partitions and partitions to owners.
//!
//! - A key hashes to a point (`consistent_hash`) in one of 2^k equal ranges (`partition`).
//!   `placement` is the view that requests are routed with.
//! - `document` is the cluster document: each partition's owners, and all other shared state.
//! - `planner` decides which node should own which partition.
//! - `moves` defines which nodes count while a replica changes owner (`docs/internals/moves.md`).
//! - `operation` turns a join, leave or replace into moves, and drives them to their end. It also
//!   decides which changes of the cluster document are legal.
//!
//! Everything here is a pure, deterministic function of its arguments.

pub mod consistent_hash;
pub mod document;
pub mod moves;
pub mod operation;
pub mod partition;
pub mod placement;
pub mod planner;

#[doc(hidden)]
pub mod fixtures;

pub use consistent_hash::key_hash;
pub use document::arrivals::Arrivals;
pub use document::buckets::{BucketError, SettingsChange};
pub use document::check::InvalidDocument;
pub use document::feature_level::{FeatureLevel, LevelSupport};
pub use document::handover::{Handover, Handovers};
pub use document::member::{Member, MemberState};
pub use document::names::{
    BucketName, DATABASES, JOURNAL_KEY, PAGE_TAG, TokenSecret, accounted_bucket,
};
pub use document::progress::{MoveRecord, MoveStage, OperationProgress, OperationSummary};
pub use document::record::{Operation, OperationKind, OperationRecord, OperationState};
pub use document::restore::{
    RestoreLock, RestoreLocks, RestoreProgress, RestoreRefused, RestoreSource,
};
pub use document::slot::{Slot, SlotState, Successor};
pub use document::{
    AtomicMode, BucketSettings, Clears, Document, DocumentHash, Durability, Mode, Owner,
    PartitionEntry, SealedDocument,
};
pub use operation::transitions::{IllegalChange, check_child};
pub use partition::Partition;
pub use placement::{ReplicaSlot, Ring};
pub use planner::first::NewCluster;
