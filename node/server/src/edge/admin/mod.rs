//! The admin port: probes, metrics, status, the cluster document, operations, reads of the local
//! replica, and the web console.
//!
//! It has its own listener, connections and limits, so that load on a client port cannot make the
//! probes fail. It uses the connection loop of [`crate::edge::http::server`].

pub mod backend;
mod console;
mod data;
pub mod metrics;
pub mod node;
mod operation_metrics;
mod query;
pub mod routes;

pub use backend::AdminBackend;
pub use operation_metrics::OperationMetrics;
pub use routes::Admin;

#[cfg(test)]
mod tests;
