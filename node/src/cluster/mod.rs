//! The control plane, on the control thread: gossip, Paxos rounds, rollback marks, the operation
//! driver, rebuilds and cleanup of moved replicas. Workers call it through a [`ControlHandle`] and
//! read what it publishes from [`crate::replica::Views`].

mod ballots;
mod buckets;
pub mod changes;
mod cleanup;
mod clear;
pub mod control;
mod discard;
pub mod discovery;
mod driver;
pub mod errors;
mod fitness;
pub mod generations;
mod gossip;
mod handle;
pub mod identity;
mod publish;
mod rebuilds;
mod rollback_marks;
mod run;
mod seeds;
pub mod stale_data;
mod tenure_start;
pub mod tenures;
pub mod unfit;

pub use buckets::first_mode;
pub use changes::Changes;
pub use control::Control;
pub use errors::{ChangeError, ProposeError};
pub use fitness::unfit;
pub use gossip::leave;
pub use handle::{BucketChange, ControlHandle, Inbox};
pub use identity::{Identity, IdentityError};
pub use run::run;
pub use unfit::Unfit;
