//! The client API over HTTP/1.1.
//!
//! - [`framing`] admits only well-framed requests.
//! - [`server`] runs the connections of a listener over any byte stream. [`connection`] handles
//!   one, and [`super::connection_migration`] moves it between workers.
//! - [`api`] handles one request. The parsers ([`path`], [`query`], [`headers`], [`body`]) turn it
//!   into the plain structs of [`crate::coordinator::request`], and the writers ([`get`],
//!   [`mod@write`], [`list`], [`batch`]) turn outcomes into responses.
//!
//! Every error is a [`problem::Problem`]. `docs/reference/http.md` specifies the API, and tests in
//! [`problem`] and [`query`] check it against the actual codes and parameters.
//!
//! This layer makes no decisions about replicas, and never allocates by a length that a client
//! merely claims.

pub mod api;
pub mod batch;
pub mod body;
pub mod buckets;
pub mod clear;
mod conditions;
pub mod connection;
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

pub use content::HttpResponse;

#[cfg(test)]
mod tests;
