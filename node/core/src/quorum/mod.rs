//! Quorums: consistency levels, counting of acknowledgements, hedged reads and read repair.
//!
//! A [`Level`] says how many acknowledgements a request wants, a [`Tally`] counts them for one
//! request, and [`read_repair`] compares what the replicas of a read answered. Tallies count per data
//! center from the first day: `each_quorum` wants a majority in every one of them, the `local_*`
//! levels look at one only, and the others count over all replicas.
//!
//! Everything here is a function of what it is told; whoever waits for replies owns the clock.

pub mod hedging;
pub mod level;
pub mod read_repair;
pub mod tally;

pub use hedging::{Budget, Speeds};
pub use level::{Level, LevelError};
pub use read_repair::Replies;
pub use tally::{Progress, Shortage, Tally};
