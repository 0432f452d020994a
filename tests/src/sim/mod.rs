//! The simulation: production nodes in one thread and in virtual time, over a network, disks and
//! maintenance that fail as told.
//!
//! [`cluster`] makes and breaks nodes, [`faults`] and [`gate`] hold them up, [`processor`] gives them a speed,
//! [`lanes`] runs their background work as events, [`weather`] decides the fate of every frame from one seed and
//! keeps a hash of all of it: the same seed twice gives the same hash. [`script`] is faults as data, `stage` lets
//! them happen, [`scenario`] runs one under load and judges it, [`hunt`] tells many and shrinks what fails. [`ring`]
//! posts operations and looks at what moved.

mod anti_entropy;
mod apart;
pub mod atomic;
mod blocking;
mod centers;
pub mod cluster;
pub mod faults;
pub mod gate;
pub mod hunt;
pub mod lanes;
mod moving;
pub mod processor;
mod reclaiming;
mod redis;
pub mod ring;
pub mod scenario;
pub mod script;
mod stage;
pub mod weather;

pub use blocking::inline_blocking;
pub use cluster::{Sim, run};
pub use processor::Costs;
pub use ring::{Stored, owned};
pub use scenario::{Scenario, Told};
pub use script::{Fault, Script, Timed, Unsynced};
pub use weather::{Conditions, Weather};
