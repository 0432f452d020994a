//! Linearizable operations on one key: Paxos over the key's record, without a log or a leader.
//!
//! Any owner can propose. A majority of the owners chooses the key's next sibling set, which is
//! then merged like any write. The record keeps its Paxos state in a *register*.
//!
//! 1. **Prepare.** The owners that serve reads promise a [`Ballot`](crate::version::Ballot)
//!    ([`Promises`]) and return their records.
//! 2. **Run.** The proposer merges a majority of those records into a [`Draft`], and runs a batch
//!    of commands on it.
//! 3. **Accept.** The owners that take writes check the ballot again, store the result in the
//!    register, and sync. This *open proposal* is uncommitted, and reads do not see it.
//! 4. **Commit.** Owners merge the result into their records, which closes the proposal. Clients
//!    get their responses once a majority has synced it.
//!
//! Callers must also follow these rules. The `model_atomic` tests find violations without them:
//!
//! - Only owners vote, never fallback nodes. A node whose volume was wiped or rolled back votes
//!   again only after it has been assigned the partition again.
//! - Prepare and accept use the same version of the partition's owner list. A replica that is being
//!   moved accepts on both its old and its new owner.
//! - An accept counts only if it passes [`Promises::vote`], even if repair has already delivered
//!   the proposal.
//! - Every batch runs the prepare phase, or it would miss non-atomic writes.
//! - Accept and commit are synced, regardless of the bucket's durability.
//! - A batch keeps its reclaim generation through all attempts, so that reclaim cannot erase its
//!   *receipt*, the register entry that shows whether an earlier attempt took effect.
//! - Reclaim does not erase open proposals, and runs an empty batch to close them.
//!
//! Sources: replicating whole states follows CASPaxos (Rystsov 2018), detecting retries follows
//! RMWPaxos (Skrzypczak, Schintke, Schütt 2020), and ordering relative to non-atomic writes follows
//! Gryff (Burke, Cheng, Lloyd 2020).

mod draft;
mod promises;
mod script_clock;
#[cfg(test)]
mod tests;

pub use draft::{Draft, Fork, Proposal, ReceiptStatus, RoundParams, WINDOW_MAX_MS};
pub use promises::{Promises, VoteRejection};
pub use script_clock::ScriptClock;
