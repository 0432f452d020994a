//! Admission control and load shedding, based on a worker's lag and its in-flight work of each
//! kind.
//!
//! What is refused early costs little and says so; what is queued for too long costs as much as what
//! succeeds, and nobody waits for it any more. So every kind of work has a share of its own
//! ([`Admission`]), and a worker that is behind ([`Backlog`]) takes on nothing new of its clients and next
//! to nothing of what can wait.
//!
//! Where there is little to do, fewer workers do it ([`Packing`]).
//!
//! Everything here is a function of what it is told.
//!
//! Shares are kept apart ([`Admission`]): no kind of work takes the room of another, and each gets on with at least
//! one piece under any load. What keeps the cluster together (gossip, ballots, the document) has connections of its
//! own, runs on a thread of its own and is never refused for want of room. A request holds no place while its body
//! comes in, so a thousand clients that trickle bodies keep nobody out. *Late* is judged by the wait, not by a
//! length ([`Backlog`], after CoDel); it is the second bound, since a request that waits at several nodes waits as
//! often: `http.requests_max` is the first. A worker that is late still takes what other coordinators ask, since
//! their clients were admitted already. `Retry-After` is 1 to 3 s in turn, so that those refused do not come back
//! together.

pub mod admission;
pub mod backlog;
pub mod packing;

pub use admission::{Admission, Full, Share, Shares, Work};
pub use backlog::Backlog;
pub use packing::{Packing, Report};
