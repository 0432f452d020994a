//! The history checker, shared by simulation, process and Kubernetes tests. It treats the store as
//! a black box.
//!
//! A history is a list of client operations ([`history::Operation`], one JSON object per line).
//! From the causal contexts (*tokens*) that were exchanged, the checker derives which write
//! superseded which ([`causality`]). [`evaluate()`] then applies every check that the test has
//! evidence for:
//!
//! - [`rules`], at any consistency level: no acknowledged write is lost, no read returns a value
//!   that was never written or a false conflict, and the test did enough to prove something.
//! - [`superseded`], at any consistency level: no superseded value is visible in the end.
//! - [`absence`], with sloppy quorums too: no key is reported as missing after its owners have
//!   acknowledged a write.
//! - [`regular`], with strict quorums: a read reflects earlier acknowledged writes and earlier
//!   reads. [`last_write`] is the equivalent for last-write-wins.
//! - [`availability`]: no operation fails without a fault.
//! - [`replicas`]: acknowledgements come from enough distinct nodes, dots are unique, and replicas
//!   converge.
//! - [`bounds`]: resource usage stays within its caps.
//!
//! In addition, [`node_kill`] limits the effects of killing one node, and [`work`] checks that the
//! nodes exercised the mechanisms under test.

pub mod absence;
pub mod availability;
pub mod bounds;
pub mod causality;
pub mod evaluation;
pub mod history;
pub mod last_write;
pub mod linearizable;
pub mod node_kill;
pub mod regular;
pub mod replicas;
pub mod rules;
pub mod superseded;
pub mod work;

pub use bounds::ResourceSample;
pub use evaluation::{Evidence, evaluate};
pub use history::{History, OpKind, Operation, Outcome};
pub use rules::{MinimumActivity, Report, Violation, check};
pub use work::WorkCounters;
