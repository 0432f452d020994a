//! Deterministic simulation: production nodes run on one thread in virtual time, with injected
//! network, disk and maintenance faults.
//!
//! - [`cluster`] starts and crashes nodes. [`faults`] and [`gate`] pause and slow them.
//! - [`processor`] models CPU time, and [`lanes`] runs background work as scheduled events.
//! - [`network_faults`] decides from one seed what happens to each frame, and hashes the trace. The
//!   same seed always gives the same hash.
//! - [`script`] describes faults as data, and `fault_runner` injects them.
//! - [`scenario`] runs a script under load and checks the result. [`campaign`] runs many scenarios
//!   and shrinks the failures.
//! - [`ring`] submits cluster operations and inspects the data that moved.

mod anti_entropy;
pub mod atomic;
mod blocking;
pub mod campaign;
pub mod cluster;
mod datacenters;
mod fault_runner;
pub mod faults;
pub mod gate;
mod histories;
pub mod lanes;
mod large_collections;
mod minority_partition;
mod moving;
pub mod network_faults;
pub mod processor;
mod reclaiming;
mod redis;
pub mod ring;
pub mod scenario;
pub mod script;
mod seeds;
pub mod transactions;

pub use blocking::inline_blocking;
pub use cluster::{Sim, run};
pub use large_collections::ALL_LARGE;
pub use network_faults::{NetworkConditions, NetworkFaults};
pub use processor::CpuCosts;
pub use ring::{PartitionStats, owned_slots};
pub use scenario::{Scenario, ScenarioResult};
pub use script::{Fault, FaultScript, TimedFault, UnsyncedData};
pub use seeds::{has_fresh_seeds, seeds};
