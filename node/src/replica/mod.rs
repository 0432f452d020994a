//! The local replica: reads, writes and merges a key's record through the storage engine.
//!
//! The engine runs the closures of this room under the lock of the key, so that reading the old
//! record, merging or minting, appending to the log and inserting into memory are one step.
//! Nothing here waits for the network; waiting for the disk is a ticket.
//!
//! Absent on purpose: quorums and peers (`coordinator`), who owns what (`ring` in the core; the
//! newest document and the member list arrive here as a [`view::View`]).

pub mod acceptor;
pub mod compare;
pub mod disk_space;
mod error;
pub mod generation;
pub mod hint_store;
pub mod hint_usage;
pub mod local;
mod merkle_leaves;
pub mod merkle_tree;
pub mod move_stats;
pub mod moving;
mod observer;
mod order;
mod outsider;
pub mod reclaim;
pub mod scan;
mod sweep;
mod usage;
mod usage_report;
pub mod view;
mod watches;

pub use acceptor::Acceptor;
pub use error::LocalError;
pub use generation::Generation;
pub use hint_store::StandIns;
pub use hint_usage::{Shelf, Shelves};
pub use local::Replica;
pub use merkle_tree::{LookError, Trees};
pub use move_stats::MoveMetrics;
pub use moving::Moving;
pub use observer::Observers;
pub use order::{Minted, Order, SetLimit, Size, Writes};
pub use reclaim::Holder;
pub use sweep::{SWEEP_RETRY, rest_after};
pub use usage::Usage;
pub use view::{Duty, Formed, Member, OtherVersion, Pass, View, Views};
pub use watches::Watches;
