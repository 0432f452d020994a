//! Statistics of Pub/Sub on one node.

use std::sync::atomic::AtomicU64;

#[derive(Debug, Default)]
pub struct PubSubStats {
    /// Channels and patterns that have subscribers on this node.
    pub channels: AtomicU64,
    pub patterns: AtomicU64,
    /// Connections with a mailbox.
    pub subscribers: AtomicU64,
    /// Bytes of the messages queued for subscribers.
    pub waiting_bytes: AtomicU64,
    /// Messages from this node's clients.
    pub published: AtomicU64,
    /// Forwarded messages that a peer confirmed, counted per peer.
    pub forwarded: AtomicU64,
    /// Messages that may not have reached a peer with subscribers, counted per peer.
    pub lost: AtomicU64,
    /// Subscribers that fell too far behind.
    pub disconnected: AtomicU64,
    /// Subscribers that may have missed messages from another node.
    pub interrupted: AtomicU64,
}
