//! What keeps the members one cluster, on the control thread: gossip, ballots, marks, the driver of operations, rebuilds
//! of this node, the removal of copies that were handed over. Workers reach it through a [`ControlHandle`] and read
//! what it publishes from [`crate::replica::Views`].

mod ballots;
mod beginning;
mod buckets;
pub mod changes;
pub mod control;
mod driver;
pub mod errors;
pub mod finding;
mod fitness;
pub mod gathering;
pub mod generations;
mod gossip;
mod handle;
mod handovers;
pub mod identity;
mod marks;
mod publish;
mod rebuilds;
mod run;
mod seeds;
mod set_aside;
pub mod tenures;
pub mod unfit;
mod versions;

pub use changes::Changes;
pub use control::Control;
pub use errors::{ChangeError, ProposeError};
pub use fitness::unfit;
pub use gossip::leave;
pub use handle::{BucketChange, ControlHandle, Inbox};
pub use identity::{Identity, IdentityError};
pub use run::run;
pub use unfit::Unfit;
