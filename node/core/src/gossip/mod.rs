//! Gossip membership with heartbeat counters, and failure detection by a phi accrual detector.
//!
//! Every node keeps a list of members, each with a heartbeat counter. Every interval it increments
//! its own counter and sends the list to a few random members, which reply with the rows for which
//! they have a higher counter. The higher counter wins. A member whose counter stops advancing is
//! suspected, probed, and eventually marked down. This status only steers requests and fallback
//! replicas. Ownership of data is decided by the cluster document alone.
//!
//! [`Gossip`] is a state machine: time, messages and randomness go in, messages and
//! [`GossipEvent`]s come out.
//!
//! Messages carry two kinds of member state:
//! - The **profile** (addresses, labels, boot number, ...) changes rarely and is identified by a
//!   6-byte tag. Every message includes the sender's profile. Others are sent only on request
//!   (`Want` -> `Profiles`).
//! - The **heartbeat state** (refutation counter, heartbeat counter, rollback mark, document,
//!   generation, leaving flag) changes every interval. A list carries it as a packed row of about
//!   11 bytes per member, so 1,000 members cost about 11 KB per message.
//!
//! Invariants: within one process of a node (boot number and nonce), the heartbeat state is a
//! function of the counter, so merging by maximum is commutative, associative and idempotent. A
//! profile with a higher boot number supersedes the old one immediately. All collections are
//! bounded.
//!
//! Sources: Dynamo (DeCandia et al. 2007) 4.8; van Renesse, Minsky, Hayden, "A Gossip-Style Failure
//! Detection Service" (1998) for the counters; Hayashibara et al., "The phi Accrual Failure
//! Detector" (2004) for suspicion; SWIM (Das et al. 2002) for indirect probes and the refutation
//! counter (its incarnation number); Lifeguard (2018) for local health.
//!
//! # Failure detection
//!
//! - **Suspect** at phi 3. The member is then pinged every second, directly and through three live
//!   members, so one broken link does not make either end mark the other down (`probe.rs`).
//! - **Down** at phi 8, after at least two seconds of unanswered probes. Other nodes that suspect
//!   the member and have no newer heartbeat adopt this status. Only a heartbeat clears it. A member
//!   that learns that it is suspected increments its refutation and heartbeat counters.
//! - **Local health**: a node tolerates up to three times the usual pause if its own tick was late,
//!   a peer considered it down, or none of its probe helpers replied (`local_health.rs`).
//! - **Large clusters**: a list is complete for up to 700 members. Beyond that it carries the most
//!   urgent rows: recent changes, then the members silent for longest, then a random sample.
//!   Complete lists of 1,000 members would cost each node 62 KB/s, counting both directions.

mod claims;
pub mod config;
mod local_health;
mod member;
pub mod message;
mod pending_probes;
mod phi_accrual;
mod probe;
pub mod profile;
mod receive;
mod rows;
mod send;
mod state;
pub mod view;

pub use config::{ConfigError, GossipConfig};
pub use message::{
    DocumentId, GossipMessage, HeartbeatState, ListKind, MemberEntry, MessageBody, NodeState,
    NotServingCause, OutgoingMessage, Recipient,
};
pub use profile::{Addresses, HeartbeatVersion, Labels, Profile, ProfileError, ProfileTag};
pub use state::{Contact, Gossip, GossipError, LocalNode};
pub use view::{Alarm, GossipCounters, GossipEvent, GossipRejection, MemberStatus, MemberView};

#[cfg(test)]
mod tests;
