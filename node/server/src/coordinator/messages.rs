//! The messages that operations send to replicas, batched into one frame per peer.

pub(super) mod catch_up;
pub(super) mod fetch;
pub(super) mod inbox;
pub(super) mod outbox;
pub(super) mod relay;
pub(super) mod replicate;
