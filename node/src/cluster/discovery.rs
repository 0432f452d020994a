//! Member discovery: whether gossip has supplied the members' addresses. The cluster document lists
//! only ids, so a node that served immediately after forming or starting would consider
//! undiscovered members down.

use std::cell::Cell;

use kvasir_core::gossip::Gossip;
use kvasir_core::ring::Document;

/// How long members that nobody tells of are waited for.
const PATIENCE_MS: u64 = 2_000;

/// How far this node is with it. Once done it stays so: whoever joins later is not waited for.
#[derive(Debug, Default)]
pub struct Gathering(Cell<Stage>);

#[derive(Debug, Default, Clone, Copy)]
enum Stage {
    #[default]
    NoDocument,
    Since(u64),
    Done,
}

impl Gathering {
    /// Whether every member has been heard of, or was waited for, at this many milliseconds since the start.
    pub fn is_done(&self, document: &Document, gossip: &Gossip, now_ms: u64) -> bool {
        let since_ms = match self.0.get() {
            Stage::Done => return true,
            Stage::Since(ms) => ms,
            Stage::NoDocument => now_ms,
        };
        let heard = document.members.keys().all(|node| gossip.peer_address(*node).is_some());
        let done = heard || now_ms.saturating_sub(since_ms) >= PATIENCE_MS;
        self.0.set(if done { Stage::Done } else { Stage::Since(since_ms) });
        done
    }
}
