//! Runs this node's [`kvasir_shard::Member`], which serves the Redis databases of mode `serial`.
//!
//! The member is one task on one worker ([`driver`]). All other threads reach it through a
//! [`ShardHandle`]. It starts once the cluster has such a database.
//!
//! - `host` answers its questions from the cluster view.
//! - `journal` writes its journal and its promise.
//! - `owners` stores records at a majority of their owners, and `loading` reads them there.
//! - `lookups` lists keys and counts subscribers for scripts.
//! - `removal` has the pages of dead trees deleted, and `sweeper` finds those and expired keys.
//! - `signs_of_life` sends its heartbeats, and notices a closed connection to the leader.

pub mod driver;
mod handle;
mod host;
mod journal;
pub mod loading;
mod lookups;
pub mod owners;
mod removal;
pub mod signs_of_life;
mod sweeper;

pub use handle::{BlockingRequest, Cleanup, ShardHandle, ShardInbox};
pub use journal::load_promise;
pub use sweeper::SweepPace;
