//! Linearizable operations on one key: Paxos over the key's record, without a log or a leader.
//!
//! Any owner proposes. A majority of the owners chooses the key's next sibling set, which is then merged like any write:
//!
//! 1. **Prepare.** The readers of the partition's slots promise a [`Ballot`](crate::version::Ballot) ([`Promises`]) and
//!    return their records.
//! 2. **Run.** The proposer merges a majority of them into a [`Draft`], and runs a batch of commands on it.
//! 3. **Accept.** The writers check the ballot again, store the result as an open proposal, and sync. No read shows it.
//! 4. **Commit.** The result is merged with its closed register. Clients are answered once a majority has synced it.
//!
//! Whoever runs these functions must keep further rules. `tests/model_atomic` refutes the protocol without them:
//!
//! - Only owners vote, never fallback nodes, and a wiped or rolled-back volume only in a new tenure.
//! - Prepare and accept use one version of the partition's entry, and a moving slot accepts on both of its holders.
//! - An accept counts only if it passes [`Promises::vote`], even if repair has already brought the proposal.
//! - Every batch is prepared, or it would miss plain writes.
//! - Accept and commit are synced, whatever the bucket's durability.
//! - A batch keeps its reclaim generation through all attempts, so that its receipt cannot be erased meanwhile.
//! - Reclaim leaves open proposals alone, and runs an empty batch to close them.
//!
//! Sources: whole states as in CASPaxos (Rystsov 2018), recognized retries as in RMWPaxos (Skrzypczak, Schintke, Schütt
//! 2020), and the order beside plain writes as in Gryff (Burke, Cheng, Lloyd 2020).

mod draft;
mod promises;
#[cfg(test)]
mod tests;

pub use draft::{Draft, Proposal, Receipt, Terms, WINDOW_MAX_MS};
pub use promises::{Promises, Rejected};
