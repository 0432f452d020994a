//! Whom an acceptor follows, and when it gives that node up. Safety depends on none of this.

use kvasir_core::id::NodeId;
use kvasir_core::version::Ballot;

/// How often a leader must tell the acceptors that it is alive.
pub const HEARTBEAT_MS: u64 = 50;
/// An acceptor that has heard its leader this recently promises nothing to others.
const LOYALTY_MS: u64 = 100;
/// Acceptors stand this long after each other.
const STAGGER_MS: u64 = 60;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Followed {
    pub node: NodeId,
    pub ballot: Ballot,
    /// False for a candidate.
    pub serves: bool,
}

#[derive(Debug)]
pub(crate) struct Liveness {
    followed: Option<Followed>,
    /// When it was last heard or given up, or else when this node began to listen.
    since_ms: u64,
    is_gone: bool,
}

impl Liveness {
    pub fn new(now_ms: u64) -> Self {
        Self { followed: None, since_ms: now_ms, is_gone: false }
    }

    pub fn node(&self) -> Option<NodeId> {
        self.followed.map(|followed| followed.node)
    }

    /// Follows a node, unless a higher ballot is known. Returns whether it does.
    pub fn follow(&mut self, new: Followed, now_ms: u64) -> bool {
        let rank = |one: Followed| (one.ballot, one.serves);
        let follows = self.followed.is_none_or(|old| rank(old) <= rank(new));
        if follows {
            *self = Self { followed: Some(new), ..Self::new(now_ms) };
        }
        follows
    }

    /// Notes a sign of life, which counts only from the node that is followed.
    pub fn hear(&mut self, node: NodeId, now_ms: u64) {
        if self.node() == Some(node) {
            (self.since_ms, self.is_gone) = (now_ms, false);
        }
    }

    /// Notes that a node has stopped leading, or cannot be reached.
    pub fn give_up(&mut self, node: NodeId, now_ms: u64) {
        if self.node() == Some(node) && !self.is_gone {
            (self.since_ms, self.is_gone) = (now_ms, true);
        }
    }

    /// Does not count a time in which this node could not listen as silence.
    pub fn excuse(&mut self, gap_ms: u64, now_ms: u64) {
        self.since_ms = now_ms.min(self.since_ms + gap_ms);
    }

    /// Starts the wait for a turn again, after an attempt of this node.
    pub fn forget(&mut self, now_ms: u64) {
        *self = Self::new(now_ms);
    }

    /// Returns the followed node if it was heard recently.
    pub fn alive(&self, now_ms: u64) -> Option<Followed> {
        self.followed.filter(|_| !self.is_gone && now_ms < self.since_ms + LOYALTY_MS)
    }

    /// Whether it is the turn of the acceptor that has `rank` others before it.
    pub fn is_turn(&self, rank: usize, silence_ms: u64, now_ms: u64) -> bool {
        let silence_ms = if self.is_gone { 0 } else { silence_ms };
        now_ms >= self.since_ms + silence_ms + rank as u64 * STAGGER_MS
    }
}
