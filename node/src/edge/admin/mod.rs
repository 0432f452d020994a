//! The admin port: probes, metrics, status, the cluster document, operations, the replica read,
//! and the web console.
//!
//! It has a listener, connections and bounds of its own, so that a client port under load cannot
//! take the probes with it. The connection loop and its framing rules are those of
//! [`crate::edge::http::server`].

pub mod backend;
mod console;
mod data;
pub mod metrics;
pub mod node;
mod operation_metrics;
mod query;
pub mod routes;

pub use backend::{AdminBackend, GossipMetrics, MemberMetrics, Metrics, RingMetrics};
pub use operation_metrics::OperationMetrics;
pub use routes::Admin;

#[cfg(test)]
mod tests;
