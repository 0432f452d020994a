//! The control plane, on the control thread: gossip, Paxos rounds, rollback marks, the operation
//! driver, rebuilds and cleanup of moved replicas. Workers call it through a [`ControlHandle`] and
//! read its published state from [`crate::replica::SharedView`].

mod ballots;
mod buckets;
pub mod changes;
mod cleanup;
mod clear;
pub mod control;
mod discard;
pub mod discovery;
mod driver;
mod era_start;
pub mod errors;
pub mod feature_level;
mod free_space;
pub mod generations;
mod gossip;
mod handle;
pub mod identity;
pub mod installation;
pub mod isolation;
pub mod location;
mod new_location;
pub mod not_serving;
mod older_members;
mod pending_documents;
mod publish;
mod rebuilds;
mod rollback_marks;
mod run;
pub mod seeds;
mod serving_status;
pub mod stale_data;
pub mod survivor;
mod tenure_start;
pub mod tenures;
pub mod time;
mod timekeeping;

pub use buckets::initial_mode;
pub use changes::Changes;
pub use control::Control;
pub use driver::fetch_reports;
pub use errors::{ChangeError, ProposeError};
pub use gossip::leave;
pub use handle::{BucketChange, ControlHandle, ControlInbox};
pub use identity::{Identity, IdentityError};
pub use not_serving::NotServingReason;
pub use publish::stay_ready;
pub use run::run;
pub use serving_status::not_serving_reason;
