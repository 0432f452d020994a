//! Admission control and load shedding, based on a worker's lag and its in-flight work.
//!
//! Rejecting a request early is cheap. A request that is queued for too long costs as much as a
//! successful one, although its client has stopped waiting. So each kind of work has its own quota
//! ([`Admission`]), and a lagging worker ([`LagDetector`]) rejects most client requests and almost
//! all background work. Under light load, fewer workers serve the clients ([`WorkerPacking`]).
//!
//! - No kind of work can use another's quota, and under any load each may have one item in flight.
//! - Control traffic (gossip, ballots, the cluster document) has its own connections and thread,
//!   and is never shed.
//! - A request uses no quota while its body is being received, so slow senders do not block others.
//! - Lag is measured by waiting time, not by queue length, as in CoDel. A request waits at every
//!   node that it visits, so lag is only a backstop and `http.requests_max` is the main limit.
//! - A lagging worker still serves other coordinators, whose clients have already been admitted.
//! - `Retry-After` cycles from 1 to 3 s, so that rejected clients do not all retry at once.

pub mod admission;
pub mod backlog;
pub mod packing;

pub use admission::{Admission, LAGGING_CLIENTS, Quota, Quotas, ShedReason, WorkKind};
pub use backlog::LagDetector;
pub use packing::{LoadReport, WorkerPacking};
