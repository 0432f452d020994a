//! Sloppy quorums and hinted handoff: which node stores a write for an owner that is down, and when
//! it is delivered.
//!
//! A **fallback replica** counts towards W instead of an owner. It is never dropped by age or size.
//! It is deleted only when every owner has stored it, all under the same version of the partition's
//! owner list ([`HandoffProgress`]); this rule is model-checked. A **hint** notes that an owner
//! missed a write that succeeded without it. Hints are an optimisation and may be dropped.
//! [`FallbackCandidates`] selects fallback nodes, [`ByteCap`] limits what they accept,
//! [`ByteRateLimiter`] is the receiver's rate limit, and [`AdaptiveThrottle`] slows data movement
//! in favour of clients.
//!
//! Source: Dynamo (DeCandia et al. 2007) section 4.6.
//!
//! # In the node
//!
//! - Fallback nodes (`fallback.rs`) are the next live nodes on the ring in the owner's data center,
//!   on machines without an owner or another fallback node. Readers and writers find the same ones.
//! - Only as many are used as the consistency level needs. An owner that refused for lack of
//!   capacity or time is not replaced.
//! - A fallback replica is stored at the request's durability, counted in place of its owner,
//!   listed in `X-Kvasir-Acks` and read by sloppy reads. At `handoff.standins_max_bytes` further
//!   writes are refused before they are applied (`standins_full`,
//!   `kvasir_handoff_copies_refused_total`).
//! - If no owner is reachable, `coordinator/route/forward.rs` forwards the request to the first
//!   fallback nodes, which assign the dot in their hint store.
//! - The coordinating owner stores a hint: the key and the node that missed it, without the value.
//!   Hints are limited by `handoff.hints_max_bytes` and `handoff.hints_max_age`; dropped and
//!   expired ones are counted.
//! - Fallback replicas and hints are kept in a separate store, `standins/`; `replica/hint_store.rs`
//!   gives the reasons and the encoding.
//! - `background/hinted_handoff.rs` delivers both to the current owners when a node returns or the
//!   cluster document changes. A fallback replica is deleted only if it has not changed since the
//!   owners stored it (`delivery.rs`). The receiver answers each chunk with the pause that keeps it
//!   within `handoff.rate`.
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

pub use cap::ByteCap;
pub use delivery::HandoffProgress;
pub use fallback::FallbackCandidates;
pub use rate_limit::ByteRateLimiter;
pub use throttle::AdaptiveThrottle;
