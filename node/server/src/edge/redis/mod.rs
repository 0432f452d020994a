//! The Redis protocol (RESP) server. Database n is the bucket `redis-n`, created on first use.
//! `docs/reference/redis.md` gives each command's guarantees.
//!
//! - [`server`] accepts connections, `connection` does their I/O, [`session`] holds their state and
//!   [`auth`] authenticates them.
//! - [`codec`] parses commands and encodes replies, and [`table`] lists the commands.
//! - [`keys`], [`counters`], [`hash`], [`set`], [`sorted_set`], [`list`], [`pop`], [`ttl`] and
//!   [`introspection`] turn a command into per-key operations, which the coordinator applies to the
//!   result of a quorum read.
//! - Commands that arrive together, or form one transaction, run concurrently where that preserves
//!   their order (`order`), with one write per key ([`batching`]).
//! - `schedule` and `read_modify` make the commands of a transaction on one key a single step.
//! - `script` and `watch` build atomic transactions, and [`lua`] runs scripts for the coordinator.
//! - [`info`] describes the server, [`scan`] iterates over keys, and `rename` copies and moves
//!   them.
//! - [`clients`] knows the node's connections, for `CLIENT`.
//! - `failure` formats errors, and [`refusals`] counts those that client libraries may hide.

pub mod auth;
pub mod batching;
pub mod clients;
pub mod codec;
mod collection;
pub mod command;
mod connection;
pub mod counters;
mod failure;
pub mod hash;
pub mod info;
pub mod introspection;
pub mod keys;
pub mod list;
pub mod lua;
pub mod migration;
mod order;
mod output;
pub mod pop;
mod read_modify;
pub mod refusals;
mod rename;
pub mod reply_buffer;
mod reply_limits;
pub mod run;
pub mod scan;
mod schedule;
mod script;
pub mod server;
pub mod session;
pub mod set;
pub mod sorted_set;
pub mod stats;
pub mod table;
pub mod ttl;
pub mod unsupported;
mod watch;

#[cfg(test)]
mod tests;
