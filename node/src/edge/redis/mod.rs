//! The Redis port: strings, counters, hashes and sets, how long they live, and what clients ask before they begin.
//!
//! [`codec`] reads commands and writes answers, [`table`] says which there are. A command on keys becomes steps
//! ([`keys`], [`counters`], [`parts`], [`introspection`]), which the coordinator runs on what a quorum holds; all commands that came at the same moment, or stand in one
//! transaction, leave one write for each key ([`batching`]). [`session`] is one connection and [`auth`] whose it is, [`info`] what a client is told of
//! the server, [`scan`] goes through all keys, and [`server`] takes connections.
//!
//! Database n is the bucket `redis-n`, made when it is used first. What each command promises stands in `docs/reference/redis.md`.

pub mod auth;
pub mod batching;
pub mod codec;
pub mod counters;
pub mod glob;
pub mod info;
pub mod introspection;
pub mod keys;
pub mod parts;
pub mod reply_buffer;
pub mod run;
pub mod scan;
pub mod server;
pub mod session;
pub mod stats;
pub mod table;
pub mod unsupported;

#[cfg(test)]
mod tests;
