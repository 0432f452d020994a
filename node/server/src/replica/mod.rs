//! The local replica: reads, writes and merges a key's record through the storage engine.
//!
//! The engine runs this module's closures under the key's lock. So reading the old record, merging
//! or assigning a dot, appending to the log and inserting into the memtable are one atomic step.
//! Nothing here waits for the network, and disk operations return futures (`Ticket`).
//!
//! Quorums are handled in `coordinator`, and ownership in `kvasir_core::ring`. The newest cluster
//! document and the member list arrive here as a [`view::ClusterView`].

pub mod acceptor;
mod admission_advice;
mod cached;
mod cluster_clock;
mod collections;
pub mod compare;
pub mod disk_space;
mod error;
pub mod generation;
mod held_memory;
pub mod hint_store;
pub mod hint_usage;
mod intake;
mod largest;
pub mod local;
mod lookup;
mod merkle_leaves;
pub mod merkle_tree;
mod mirrors;
pub mod move_stats;
pub mod moving;
mod observer;
mod pruned_rows;
pub mod reclaim;
pub mod scan;
mod shared_slots;
mod sweep;
pub mod transfer;
pub mod unhinted;
mod usage;
mod usage_report;
mod versioned;
pub mod view;
mod watches;
mod write_intent;

pub use acceptor::Acceptor;
pub use cached::{CachedKey, put};
pub use collections::Collections;
pub use error::LocalError;
pub use generation::Generation;
pub use held_memory::HeldMemory;
pub use hint_store::HintStore;
pub use hint_usage::{HintRange, HintUsage};
pub use local::Replica;
pub use lookup::{KeyState, LocalRecord, PROBE_BYTES, ReplicaSet};
pub use merkle_tree::{MerkleIndex, VerifyError};
pub use move_stats::MoveMetrics;
pub use moving::MoveTracker;
pub use observer::Observers;
pub use reclaim::ReclaimOwner;
pub use sweep::{SWEEP_RETRY, SWEEP_STEP, sweep_pause};
pub use unhinted::UnhintedWrites;
pub use usage::{UsageTracker, key_range};
pub use view::{
    ClusterView, EntryGuard, EntryMismatch, FormedCluster, MemberInfo, ReplicaRole, SharedView,
};
pub use watches::Watches;
pub use write_intent::{LocalWrite, SetLimit, SetSize, WriteContent, WriteIntent};
