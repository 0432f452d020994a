//! Background replica maintenance, run on one worker: hinted handoff ([`hinted_handoff`]),
//! streaming of moving partitions ([`streaming`]), anti-entropy ([`anti_entropy`],
//! [`merkle_scrub`]) and tombstone reclaim ([`reclaim`]). [`notify`] notifies watchers of changes.

pub mod anti_entropy;
pub mod anti_entropy_state;
pub mod handoff_schedule;
pub mod hinted_handoff;
pub mod merkle_scrub;
mod neighbours;
pub mod notify;
pub mod purge;
pub mod reclaim;
pub mod recount;
pub mod streaming;

pub use anti_entropy::AntiEntropy;
pub use anti_entropy_state::{AntiEntropyState, RepairMetrics};
pub use hinted_handoff::HintedHandoff;
pub use merkle_scrub::TreeScrub;
pub use reclaim::{ReclaimMetrics, ReclaimTask};
pub use streaming::PartitionStreamer;
