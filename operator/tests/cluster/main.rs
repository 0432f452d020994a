//! Tests the operator against an in-memory Kubernetes: a fake API server, simulated controllers,
//! and simulated nodes that use the real ring logic. There are no sockets, wall clock or
//! randomness.
//!
//! - `api/` is the API server, and `world/` simulates the rest of Kubernetes and the nodes.
//!   Conformance tests check both against the behavior of the real ones.
//! - `operator.rs` starts and crashes operator processes.
//! - `guards.rs` checks every request against the operator's safety invariants.
//! - `matrix.rs` crashes the operator at every write, starting from saved cluster states.
//! - `search/` interleaves random changes and faults.
//!
//! The other modules test single steps, or scenarios for one feature each. `cargo test` runs the
//! central cases of each feature. Any other that takes more than about half a second is ignored, and
//! runs in the optimized build of `tests/run slow`.

mod api;
mod api_conformance;
mod backups;
mod bad_changes;
mod blocked;
mod buckets;
mod certificates;
mod checkpoint;
mod closed;
mod datacenters;
mod etcd_rollback;
mod gitops;
mod guards;
mod locked;
mod lost_kube_nodes;
mod matrix;
mod mistakes;
mod moving;
mod old_nodes;
mod operator;
mod protection;
mod racks;
mod restores;
mod revocation;
mod scenarios;
mod search;
mod secrets;
mod shapes;
mod steps;
mod stuck;
mod users;
mod world;

/// A faster allocator, because these tests allocate and free millions of small values.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
