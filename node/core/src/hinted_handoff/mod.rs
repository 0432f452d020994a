//! Sloppy quorums and hinted handoff: which node stores a write for an owner that is down, and when
//! it is delivered.
//!
//! A **fallback replica** (`StandIn` in identifiers) counts towards W instead of an owner. It is
//! never dropped by age or size, and is deleted only when every owner under one version of the
//! partition entry has stored it ([`Handoff`]). A **hint** notes that an owner missed a write that
//! succeeded without it; it is an optimisation and may be dropped. [`Fallbacks`] selects fallback
//! nodes, [`Cap`] limits what they accept, [`Pace`] is the receiver's rate limit, and [`Throttle`]
//! slows data movement in favour of clients.
//!
//! The module is pure. Source: Dynamo (DeCandia et al. 2007) section 4.6. The deletion rule is the
//! one that passed model checking: acknowledgements under two versions of an entry never add up.
//!
//! # In the node
//!
//! - Fallback nodes (`fallback.rs`) are the next live nodes on the ring in the owner's data center,
//!   on machines without an owner or another fallback node. Readers and writers find the same ones.
//! - Only as many are used as the consistency level needs. An owner that refused for lack of
//!   capacity or time is not replaced.
//! - A fallback replica is stored at the request's durability, counted in the owner's slot, listed
//!   in `X-Kvasir-Acks` and read by sloppy reads. At `handoff.standins_max_bytes` further writes
//!   are refused before they are applied (`standins_full`, `kvasir_handoff_copies_refused_total`).
//! - If no owner is reachable, `coordinator/forward.rs` forwards the request to the first fallback
//!   nodes, which mint the dot in their hint store.
//! - The coordinating owner stores a hint: the key and the node that missed it, without the value.
//!   Hints are limited by `handoff.hints_max_bytes` and `handoff.hints_max_age`; dropped and
//!   expired ones are counted.
//! - Both are kept in a separate store, `standins/`; `replica/hint_store.rs` gives the reasons and
//!   the encoding.
//! - `background/hinted_handoff.rs` delivers both to the current owners when a node returns or the
//!   cluster document changes. A fallback replica is deleted only if it is still what the owners
//!   stored (`delivery.rs`). The receiver responds to each chunk with the pause it wants
//!   (`handoff.rate`).
//! - A node that is not serving data delivers nothing, since it may have been rolled back. A node
//!   with fallback replicas gossips that fact and cannot leave. If the hint store cannot be read at
//!   startup, the node neither accepts nor delivers entries, and reports this in status and
//!   metrics.
//!
//! Reads query fallback nodes, but read repair goes only to owners. A sloppy read is therefore not
//! monotonic while owners are down; one with `sloppy=false` is.

pub mod cap;
pub mod delivery;
pub mod fallback;
pub mod rate_limit;
pub mod throttle;

pub use cap::Cap;
pub use delivery::Handoff;
pub use fallback::Fallbacks;
pub use rate_limit::Pace;
pub use throttle::Throttle;
