//! Online partition moves: transfers a replica to another node while reads and writes continue.
//! `docs/internals/moves.md` is the full specification.
//!
//! - A partition has N *slots*, one per replica. Its *entry* in the cluster document lists them,
//!   and the *entry version* is the epoch that last changed it. Requests carry that version.
//! - A *holder* is a node in one *tenure*, named by the epoch in which the node gained the slot.
//! - A node is *fenced at v* once it has persisted entry version v or later, rejects older
//!   requests, and has none still running.
//! - A *barrier* is ⌈N/2⌉ holders of the other slots, which intersects every majority
//!   ([`proof::barrier`]). It must hold over all slots, and also within the moving slot's data
//!   center unless that has only one replica. Where none is left, an administrator can *abandon*
//!   the lost holders. All the others then take the barrier's place.
//!
//! A slot is in one of five stages ([`SlotStage`]), connected by six transitions ([`Transition`]).
//! Each transition takes a new cluster document. Only one slot of a partition moves at a time.
//! Below, C is the old holder and D the new one, whose tenure begins with step 1. Finish is step 3.
//!
//! ```text
//! move              Stable C -Begin->   Copying C,D -Switch-> Switched C,D -Finish-> Stable D
//! replace, rebuild  any      -Replace-> Fencing D   -Admit->  Merging D    -Finish-> Stable D
//! cancel            Copying C,D or Fencing D (from C) -Cancel-> Stable C
//! ```
//!
//! | stage | a write counts when stored by | reads go to | hinted handoff must reach |
//! |---|---|---|---|
//! | `Stable` | the holder | the holder | the holder |
//! | `Copying` (step 1) | C and D, as one | C | C and D |
//! | `Switched` (step 2) | C and D, as one | D | C and D |
//! | `Fencing` (step 1) | never counts | no node | postponed |
//! | `Merging` (step 2) | D | no node | D |
//!
//! | transition | required proof |
//! |---|---|
//! | Begin, Cancel, Replace | none |
//! | Switch | D has synced a copy of C, read after C was fenced at step 1 |
//! | Finish of a move | C, or a barrier, is fenced at step 2 |
//! | Admit | a barrier is fenced at step 1 |
//! | Finish of a replace | a barrier is fenced at step 2, and D has synced the data of a barrier, read after each was fenced at step 1 |
//!
//! [`resize`] adds and removes slots.
//!
//! Invariant: every later majority read sees a write that a majority of slots acknowledged,
//! whichever entry version each coordinator and node has. The `model_moves` tests check this by
//! calling the functions of this module in every interleaving, and show that each of them is
//! necessary. Smaller quorums are only eventually consistent while a slot moves.
//!
//! The functions take small plain values and are generic over the node ID, so that the model and
//! the node run the same code. Writing to both holders while fencing only the old one is our own
//! design, found by the search that the model describes; compare Garage's layout transitions
//! (quorums in the old and the new set) and Cassandra's pending ranges.

pub mod chunk;
pub mod proof;
pub mod replica;
pub mod resize;
pub mod stage;

#[cfg(test)]
mod tests;

pub use proof::{
    PartitionSlots, Proof, Scope, TransitionError, cancels_on_suspicion, check_forward,
    check_transition,
};
pub use replica::{
    Admission, LocalReplica, ReplicaAction, ReplicaCondition, admit, replica_action,
};
pub use resize::Resize;
pub use stage::{Holder, SlotStage, Transition};
