//! Statistics of Pub/Sub on one node.

use std::sync::atomic::AtomicU64;

#[derive(Debug, Default)]
pub struct PubSubStats {
    /// Channels and patterns that have subscribers here.
    pub channels: AtomicU64,
    pub patterns: AtomicU64,
    /// Connections with a mailbox.
    pub subscribers: AtomicU64,
    /// Bytes of the messages that wait for them.
    pub waiting_bytes: AtomicU64,
    /// Messages from this node's clients.
    pub published: AtomicU64,
    /// Copies of them that other nodes confirmed.
    pub forwarded: AtomicU64,
    /// Copies that may not have reached a node with subscribers.
    pub lost: AtomicU64,
    /// Subscribers that fell too far behind.
    pub disconnected: AtomicU64,
}
