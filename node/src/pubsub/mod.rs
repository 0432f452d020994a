//! Pub/Sub across the cluster: at most once, in order per publisher, and only to nodes with subscribers.
//!
//! A node knows its own subscribers (`registry`), each with a bounded `mailbox`. A node that publishes keeps a copy of each
//! peer's topics (`mirror`), and sends it the matching messages in order, one batch at a time (`broker`).
//!
//! A copy is fetched when a message needs it, and is good for a second. A node whose topics change invalidates the copies
//! of all peers that it can reach before it confirms a subscription. So a message that is published after that confirmation is
//! sent to it, and a cluster without Pub/Sub has no traffic for it.

mod broker;
mod hub;
mod mailbox;
mod mirror;
mod registry;
mod stats;
mod subscriber;

pub use broker::{Broker, Receipt, Refused};
pub use hub::Hub;
pub use mailbox::{Delivery, Limits};
pub use stats::PubSubStats;
pub use subscriber::Subscriber;

pub use crate::peer::pubsub::{Census, Message, Topic};

#[cfg(test)]
pub(crate) mod tests;
