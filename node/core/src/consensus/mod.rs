//! Consensus: members agree on each cluster document with Paxos.
//!
//! Each epoch is one instance (*decree*) of single-decree Paxos (Lamport, "Paxos Made Simple",
//! 2001), whose acceptors are the members of the previous epoch. A proposer gathers promises for
//! its term (ballot number) from a majority, adopts the proposal accepted under the highest term if
//! there is one, and gets a majority to accept. Every acceptor checks that the new document is a
//! legal successor, or *child*, of the previous one (`crate::ring::operation::transitions`). Epoch
//! 1 has no predecessor, so all nodes that it names must be blank and accept it.
//!
//! Paxos assumes stable storage, but an administrator can roll a volume back. Every vote therefore
//! increments a *rollback mark* that peers remember. A member whose mark is lower than a peer
//! remembers has forgotten votes, and votes again only after catching up from enough other members
//! (`Recovery`). A rollback goes undetected if no peer that saw the member's last votes is
//! reachable.
//!
//! All types here are state machines driven by messages. The caller sends the messages that they
//! return. If a step has `persist` set, the caller first fsyncs [`Acceptor::state`]. A node's own
//! acceptor receives the same messages as any other. The `model_ballots` tests check that these
//! state machines never choose two documents for one epoch.
//!
//! # Rationale
//!
//! - A mark carries its owner's epoch as well as the count. Otherwise a member rolled back by
//!   several epochs could recover on an old decree, and then vote a second time in a later decree.
//! - The mark does not advance while the member is recovering, or until enough peers have reported
//!   the mark that they remember. A mark that advanced with time alone would soon pass the
//!   remembered one and hide the rollback.
//! - A prepare is refused even for the term already promised, and only a member that may vote may
//!   propose. A rolled-back proposer therefore cannot reuse one of its terms for a second document.
//! - A prepare carries the proposed document, so that an illegal one is refused before any promise.
//! - After a boot, a member queries all others for the mark that they remember, although it needs
//!   only half of them to vote. Any of them could be the one that saw its last votes.

pub mod acceptor;
pub mod bootstrap;
pub mod era;
#[cfg(test)]
mod harness;
pub mod message;
pub mod proposer;
pub mod recovery;
pub mod state;

pub use acceptor::{Acceptor, AcceptorStep, AdoptError, Readiness};
pub use bootstrap::{BootstrapAttempt, BootstrapOutcome};
pub use era::{EraBase, Standing, StandingId};
pub use message::{
    BallotRejection, ConsensusMessage, EraVote, RollbackMark, RollbackMarks, Term, VolumeTrust,
    Vote,
};
pub use proposer::{Proposer, ProposerStep, RoundOutcome, StartError, back_off_ms};
pub use recovery::{Recovery, RecoveryOutcome, RecoveryStep};
pub use state::{AcceptorState, StateError};

pub const fn majority(members: usize) -> usize {
    members / 2 + 1
}

/// Returns how many peers must report their copy of a member's rollback mark before that member may
/// vote after a boot.
pub const fn mark_reports_before_voting(members: usize) -> usize {
    members / 2
}

/// Returns how many peers, none of them recovering, must reply to a member that forgot votes. With
/// M members, each majority that it voted in had at least floor(M/2) of its M - 1 peers, so any
/// ceil(M/2) peers include one of them.
pub const fn replies_to_recover(members: usize) -> usize {
    members.div_ceil(2)
}
