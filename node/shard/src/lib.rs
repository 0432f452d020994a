//! One node's part in a shard. It does no I/O, reads no clock, and names no command.
//!
//! A [`Member`] joins three roles. As a *sender*, it takes its clients' requests to the leader, and
//! repeats them until they are answered. As an *acceptor*, it keeps a copy of the journal. As the
//! *leader*, it runs requests one after the other on a cache, commits their effects to the journal,
//! and then has the owners of the keys store them. `docs/internals/journal.md` has the rules.
//!
//! The caller delivers messages and the results of its jobs, calls [`Member::poll`] after each group
//! of them and as a tick every [`TICK_MS`], and carries out the [`Output`].

mod host;
mod leader;
mod liveness;
mod lookup;
mod member;
mod message;
mod sender;

pub use host::{
    Change, Failure, Host, Key, Limits, Load, Output, RequestResult, Store, Suspicion, Ticket,
    Waited,
};
pub use leader::{Backlog, LeaderStats};
pub use liveness::{HEARTBEAT_MS, TICK_MS};
pub use lookup::{Found, ListedKey, Lookup, Query};
pub use member::{JournalRouting, Member, Status};
pub use message::{Message, Refusal, SETTLE, await_copies};
