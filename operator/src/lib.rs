//! The Kubernetes operator of Kvasir: reconciles `KVCluster` resources and their backups.
//!
//! Data flows one way: observe (reads only) -> plan (pure) -> apply (the only writer) -> status.

pub mod access;
pub mod apply;
pub mod certificates;
pub mod controller;
pub mod crd;
pub mod events;
pub mod lease;
pub mod metrics;
mod migrate;
pub mod node_admin;
pub mod observe;
pub mod plan;
pub mod planted;
pub mod reconcile;
pub mod render;
pub mod server;
pub mod snapshot;
