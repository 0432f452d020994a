//! The operator against a Kubernetes in memory: a fake API server, simulated controllers, and nodes
//! that decide by the real rules of the ring.
//!
//! `api/` is the server, `world/` what the rest of Kubernetes and the nodes do; `laws.rs` in both
//! hold them to what real ones do. `operator.rs` gives the operator lives and deaths, `guards.rs`
//! says what it must never do, `hands.rs` tries single steps, `scenarios.rs` tells stories, `moving.rs`
//! and `racks.rs` those in which data moves, `stuck.rs` those in which a pod does not come up, `certificates.rs` those of encrypted connections, `backups.rs` those
//! of backups, `older.rs` those in which the API server forgets, `matrix.rs` kills it at every write,
//! `moment.rs` keeps the worlds from which it does. No sockets, no wall clock, no randomness.

mod api;
mod backups;
mod blocked;
mod buckets;
mod certificates;
mod gitops;
mod gone;
mod guards;
mod hands;
mod laws;
mod matrix;
mod moment;
mod moving;
mod older;
mod operator;
mod racks;
mod revocation;
mod scenarios;
mod secrets;
mod stuck;
mod users;
mod world;

/// The allocator that nodes run with: these tests make and drop millions of small values.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
