//! Member discovery: whether gossip has supplied the members' addresses. The cluster document lists
//! only ids, so a node that served immediately after forming or starting would consider
//! undiscovered members down.

use std::cell::Cell;

use kvasir_core::gossip::Gossip;
use kvasir_core::ring::Document;

const DISCOVERY_TIMEOUT_MS: u64 = 2_000;

/// Once done, discovery stays done, so members that join later are not waited for.
#[derive(Debug, Default)]
pub struct Discovery(Cell<Stage>);

#[derive(Debug, Default, Clone, Copy)]
enum Stage {
    #[default]
    NoDocument,
    WaitingSince(u64),
    Done,
}

impl Discovery {
    /// Whether every member is discovered or the wait has timed out. `now_ms` counts from boot.
    pub fn is_done(&self, document: &Document, gossip: &Gossip, now_ms: u64) -> bool {
        let since_ms = match self.0.get() {
            Stage::Done => return true,
            Stage::WaitingSince(ms) => ms,
            Stage::NoDocument => now_ms,
        };
        let all_discovered =
            document.members.keys().all(|node| gossip.peer_address(*node).is_some());
        let done = all_discovered || now_ms.saturating_sub(since_ms) >= DISCOVERY_TIMEOUT_MS;
        self.0.set(if done { Stage::Done } else { Stage::WaitingSince(since_ms) });
        done
    }
}
