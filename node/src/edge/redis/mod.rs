//! The Redis protocol (RESP) server: strings, counters, hashes, sets, TTLs and connection setup.
//!
//! [`codec`] parses commands and encodes replies; [`table`] lists the commands. A command on keys
//! becomes steps ([`keys`], [`counters`], [`hash`], [`set`], [`ttl`], [`introspection`]), which
//! the coordinator applies to the result of a quorum read. Commands that arrive together, or form one transaction,
//! run in waves that keep their order (`order`), with one write per key ([`batching`]).
//! [`session`] holds a connection's state, [`auth`]
//! authenticates it, [`info`] describes the server, [`scan`] iterates over keys, [`server`]
//! accepts connections, and `connection` moves their bytes.
//!
//! `script` and `watch` make the steps of atomic transactions, and [`lua`] runs a script for the coordinator. `rename`
//! parses the commands that copy and move keys. `failure` words errors, and [`refusals`] counts those that libraries may hide.
//!
//! Database n is the bucket `redis-n`, created on first use. `docs/reference/redis.md` gives each
//! command's guarantees.

pub mod auth;
pub mod batching;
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
pub mod lua;
mod order;
pub mod refusals;
mod rename;
pub mod reply_buffer;
mod reply_limits;
pub mod run;
pub mod scan;
mod script;
pub mod server;
pub mod session;
pub mod set;
pub mod stats;
pub mod table;
pub mod ttl;
pub mod unsupported;
mod watch;

#[cfg(test)]
mod tests;
