//! Temporary failure: who keeps a copy for an owner that is down, how much of it, and when it goes back.
//!
//! A **stand-in copy** counts towards W in the place of an owner: it is never dropped by age or cap,
//! and deleted only when every owner of one version of the partition's entry stored it
//! ([`HandBack`]). A **hint** is a note that an owner missed a write which was counted without it: an
//! optimisation, bounded and droppable. [`Bench`] says who stands in, [`Cap`] what is still taken,
//! [`Pace`] how fast a receiver wants things back, [`Throttle`] how fast data moves beside clients.
//!
//! Everything here is a function of what it is told. Source: Dynamo (DeCandia et al. 2007) section
//! 4.6; the rule for deleting is the one that the models did not refute: acknowledgements under two
//! versions of an entry never add up.
//!
//! # In the node
//!
//! - Who: `core/src/handoff/bench.rs`, the next nodes on the ring that are held for alive, on machines without an
//!   owner or another stand-in, in the owner's data center. Readers and writers find the same ones.
//! - How many: as many as the level needs after the owners that are left, and no more. An owner that refused for
//!   want of room or time is not replaced.
//! - What a stand-in stores is a **copy**: at the durability of the request, counted in the owner's seat, named in
//!   `X-Kvasir-Acks`, read by sloppy reads, never dropped. At `handoff.standins_max_bytes` the next one is refused
//!   before it is applied (`standins_full`, `kvasir_handoff_copies_refused_total`).
//! - Where no owner can be reached, `coordinator/forward.rs` hands the request to the first stand-ins, which mint
//!   into what they keep for others.
//! - A write that reached its level without an owner leaves a **hint** with the coordinating owner: the name of the
//!   key and of who missed it. It holds no value, since its writer owns the key. Bounded by
//!   `handoff.hints_max_bytes` and `handoff.hints_max_age`; what overflows or expires is counted.
//! - Both live in a store of their own, `standins/` beside `store/` (encoding at the top of `replica/standins.rs`).
//!   In the store of owned data they would be met by scans of a partition and dropped with it; and finding them
//!   again after a start would cost reading everything.
//! - `upkeep/hand_back.rs` brings both to the owners of the day when somebody comes back or the document changes. A
//!   copy is deleted when all owners stored it under one version of the entry (`core/src/handoff/hand_back.rs`), and
//!   only if it is still what they stored. The receiver answers each piece with the pause it wants (`handoff.rate`).
//!   A node that serves no data hands nothing back: what it keeps may be of an older state. A node that keeps copies
//!   says so by gossip, and cannot leave meanwhile. If what an earlier start left cannot be read, the node takes
//!   nothing and hands nothing back, and says so in status and metrics.
//!
//! A read asks stand-ins but never repairs them: their copies are what was counted there, and the owners get the
//! merge. So a sloppy read is not monotonic while owners are down; `sloppy=false` is.

pub mod cap;
pub mod delivery;
pub mod fallback;
pub mod rate_limit;
pub mod throttle;

pub use cap::Cap;
pub use delivery::HandBack;
pub use fallback::Bench;
pub use rate_limit::Pace;
pub use throttle::Throttle;
