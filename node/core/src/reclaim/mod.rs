//! Reclaim (tombstone garbage collection): the only code that decides when a dead record may be
//! erased. `docs/internals/expiry.md` has the protocol and its reasons.
//!
//! A tombstone that is erased while an older value can still arrive from anywhere brings that value
//! back. Time proves nothing about messages, so reclaim counts **generations**: all members reach a
//! generation before any begins the next, and everything that carries stored data is stamped with the
//! generation of who read it.
//!
//! [`Margins`] is the rule, [`next`] how a member comes by its generation, and [`Held`] what it reports
//! about its fallback replicas. [`is_dead`] says which records are garbage, a [`Batch`] is what all
//! owners of a partition have confirmed, and [`Throttle`] slows writes that outrun reclaim.
//! `node/core/tests/model_reclaim` searches the rule on these very functions and refutes what is weaker.

pub mod batch;
pub mod begin;
pub mod dead;
pub mod held;
pub mod message;
pub mod rule;
pub mod throttle;

pub use batch::{Batch, Due, Hold};
pub use begin::{Next, Seen, next, rejoin};
pub use dead::{fingerprint, is_dead};
pub use held::Held;
pub use message::{
    Erasure, OwnerState, PROTOCOL, Page, ReclaimRequest, ReclaimResponse, RejectReason, SpentRows,
    SweepRequest, Term, Watermark,
};
pub use rule::{Margins, Report, Wait};
pub use throttle::Throttle;
