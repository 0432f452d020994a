//! The consistent hashing ring: maps keys to partitions and partitions to owners.
//!
//! A key hashes to a point (`hash`), the point lies in one of 2^k equal arcs (`partition`), and the
//! cluster document (`document`, valid by itself if `check` says so) names the owners of every arc
//! (`slot`). `first` makes the first document, whose table `layout` plans, and `planner` every later one, `judge` says which document
//! may follow which, `operation` turns a posted operation into the next document (`record` is what stays of it) and `buckets` the
//! change of a bucket's settings, `moves` says who counts while a slot passes from one holder to
//! another, `progress` how far that is, `driver` what comes next, `waiting` why nothing does, `ending` how
//! an operation ends, `outgoing` who is on its way out, `takeover` what a replace changes in plans that name
//! the node it replaces, `handover` when a copy that was given away may be removed, `piece` the checksum of
//! what travels, and `placement` is the view that requests are routed with. `places` holds what both planners
//! know of machines, racks and zones.
//!
//! Everything here is a pure function of its arguments: same inputs, same bytes.

pub mod buckets;
pub mod check;
pub mod clear;
pub mod consistent_hash;
pub mod document;
pub mod driver;
pub mod ending;
mod failure_domains;
pub mod first;
pub mod handover;
pub mod layout;
pub mod member;
pub mod moves;
pub mod names;
pub mod operation;
pub mod outgoing;
pub mod partition;
mod partners;
pub mod piece;
pub mod placement;
pub mod planner;
mod posting;
pub mod progress;
mod random;
pub mod record;
mod refused;
pub mod restore;
pub mod slot;
pub mod takeover;
pub mod transitions;
pub mod waiting;

#[cfg(test)]
pub(crate) mod fixtures;

pub use buckets::{BucketRefused, SettingsChange};
pub use check::InvalidDocument;
pub use consistent_hash::key_hash;
pub use document::{
    Atomic, BucketSettings, Clears, Document, DocumentHash, Durability, Mode, Owner,
    PartitionEntry, Sealed,
};
pub use first::NewCluster;
pub use handover::{Handover, Handovers};
pub use member::{Member, MemberState};
pub use names::{BucketName, DATABASES, TokenSecret};
pub use partition::Partition;
pub use placement::{Ring, Seat};
pub use progress::{MoveRecord, MoveStage, Progress, Summary};
pub use record::{Operation, OperationKind, OperationRecord, OperationState};
pub use restore::{RestoreLock, RestoreProgress, RestoreRefused, RestoreSource, Restores};
pub use slot::{Slot, SlotState, Successor};
pub use transitions::{IllegalChange, legal_child};
