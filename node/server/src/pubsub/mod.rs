//! Pub/Sub across the cluster: at most once, in order per publisher, and only to nodes with
//! subscribers.
//!
//! Each node tracks its own subscribers (`registry`), each with a bounded `mailbox`. A publishing
//! node caches each peer's topics (`mirror`), and sends the peer matching messages in order, one
//! batch at a time (`broker`).
//!
//! A mirror is fetched only when a message needs it, so a cluster that does not use Pub/Sub has no
//! Pub/Sub traffic. It is valid for one second. Before a node confirms a subscription, it makes all
//! reachable peers invalidate their mirrors of its topics, so that the subscriber receives every
//! message published after the confirmation.
//!
//! A subscriber never continues after a message that it missed. A node that skips a peer or drops
//! its messages says so with its next batch, and when the peer asks (`checks`). That peer then
//! disconnects its subscribers, as it does if it gets no answer (`continuity`).

mod broker;
mod checks;
mod continuity;
mod hub;
mod mailbox;
mod mirror;
mod registry;
mod stats;
mod subscriber;

pub use broker::{Broker, BrokerError, PublishReceipt};
pub use hub::Hub;
pub use mailbox::{Delivery, MailboxLimits};
pub use stats::PubSubStats;
pub use subscriber::Subscriber;

pub use crate::peer::pubsub::{Message, Topic, TopicSelector};

#[cfg(test)]
pub(crate) mod tests;
