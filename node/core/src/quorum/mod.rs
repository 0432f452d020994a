//! Quorums: consistency levels, counting of acknowledgements, hedged reads and read repair.
//!
//! A [`ConsistencyLevel`] defines how many acknowledgements a request needs, a [`QuorumTally`]
//! counts them for one request, and [`read_repair`] compares the replies to a read. Counts are kept
//! per data center: `each_quorum` needs a majority in every one, the `local_*` levels consider only
//! one, and the others count all replicas.
//!
//! The module is pure. The caller waits for replies and keeps the time.

pub mod hedging;
pub mod level;
pub mod read_repair;
pub mod tally;

pub use hedging::{HedgeBudget, ReplicaLatencies};
pub use level::{ConsistencyLevel, LevelError};
pub use read_repair::ReadReplies;
pub use tally::{DatacenterShortfall, Joint, QuorumProgress, QuorumTally};
