//! Reclaim (tombstone garbage collection): the only code that decides when a dead record may be
//! erased. `docs/internals/expiry.md` has the protocol and its reasons.
//!
//! If a tombstone is erased while an older value can still arrive, that value is resurrected.
//! Message delays are unbounded, so reclaim counts **generations** instead of time. All members
//! reach a generation before any begins the next, and every message with stored data carries the
//! generation of the node that read it.
//!
//! [`GenerationMargins`] defines the rule, [`next_generation`] advances a member's generation, and
//! [`FallbackReport`] is a member's report on its fallback replicas. [`is_dead`] identifies
//! garbage, a [`ReclaimBatch`] holds the records that all owners of a partition have confirmed, and
//! [`WriteThrottle`] slows writes that outrun reclaim. The `model_reclaim` tests model-check these
//! functions and find counterexamples for weaker rules.

pub mod batch;
pub mod dead;
pub mod fallback_report;
pub mod fold;
pub mod freeing;
pub mod generation;
pub mod message;
pub mod rule;
pub mod throttle;

pub use batch::{BatchReadiness, BlockReason, ReclaimBatch};
pub use dead::{fingerprint, is_dead};
pub use fallback_report::FallbackReport;
pub use fold::{EndedBoots, PendingFold};
pub use generation::{GenerationAction, ObservedGeneration, initial_generation, next_generation};
pub use message::{
    Erasure, OwnerState, OwnerTerm, PROTOCOL, ReclaimRequest, ReclaimResponse, RejectReason,
    SpentRows, SweepPage, SweepRequest, Watermark,
};
pub use rule::{GenerationMargins, MemberReport, WaitReason};
pub use throttle::WriteThrottle;
