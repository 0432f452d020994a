//! The client API over HTTP/1.1.
//!
//! Bytes come in through [`framing`], which lets only well-framed requests through; [`server`] runs
//! the connections of a listener over any byte stream ([`connection`] is one of them, and
//! [`connection_migration`] moves it between workers); [`api`] is
//! the life of one request: the parsers ([`path`], [`query`], [`headers`], [`body`]) turn it into
//! the plain structs of [`crate::coordinator::request`], and the writers ([`get`], [`mod@write`],
//! [`list`], [`batch`]) turn outcomes into answers. Every error is a [`problem::Problem`].
//!
//! What clients may ask and what they are answered stands in `docs/reference/http.md`; tests of [`problem`] and [`query`] hold
//! it to the codes and parameters that there are.
//!
//! Nothing here decides about replicas, and nothing here is allocated by a length that a client
//! merely claims.

pub mod api;
pub mod batch;
pub mod body;
pub mod buckets;
pub mod clear;
pub mod connection;
pub mod connection_migration;
pub mod content;
pub mod cors;
pub mod framing;
pub mod gateway;
pub mod get;
pub mod headers;
pub mod json;
mod key_request;
pub mod limits;
pub mod list;
pub mod open_connections;
pub mod path;
pub mod problem;
pub mod query;
mod restores;
pub mod server;
pub mod stats;
mod time_slice;
mod value_limit;
mod watch;
pub mod write;

pub use content::Answer;

#[cfg(test)]
mod tests;
