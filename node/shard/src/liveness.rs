//! Whom an acceptor follows, and when it gives that node up. Safety depends on none of this.
//!
//! Silence is measured on a clock that stands still while this node cannot listen. A leader whose
//! signs of life have lately been late may be silent for longer, since a saturated machine or a CPU
//! limit stops threads for 100 ms at a time.

use kvasir_core::id::NodeId;
use kvasir_core::version::Ballot;

use crate::host::Suspicion;

pub const TICK_MS: u64 = 20;
/// How often a leader must tell the acceptors that it is alive.
pub const HEARTBEAT_MS: u64 = 50;
/// An acceptor that has heard its leader this recently promises nothing to others.
const LOYALTY_MS: u64 = 100;
/// A leader probes every 100 ms. After this long without that, its thread is busy.
const RESPONSIVE_MS: u64 = 250;
/// Acceptors stand this long after each other.
const STAGGER_MS: u64 = 60;
/// A sign of life that is later than this ends an outage, and says nothing about the load.
const LATE_MAX_MS: u64 = 300;
/// Each millisecond of a delay is remembered for this long.
const MEMORY_MS: u64 = 1_000;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Followed {
    pub node: NodeId,
    pub ballot: Ballot,
    /// False for a candidate.
    pub serves: bool,
}

#[derive(Debug)]
pub(crate) struct Liveness {
    me: NodeId,
    followed: Option<Followed>,
    /// When it was last heard or given up, or else when this node began to listen.
    since_ms: u64,
    is_gone: bool,
    /// When it last sent a batch or a probe.
    appended_ms: u64,
    /// When all delays so far will be forgotten.
    forgotten_ms: u64,
    /// The real time of the last tick, and how much of it this node could not listen.
    tick_ms: u64,
    stalled_ms: u64,
}

impl Liveness {
    pub fn new(me: NodeId, now_ms: u64) -> Self {
        let [since_ms, appended_ms, tick_ms] = [now_ms; 3];
        Self {
            me,
            followed: None,
            since_ms,
            appended_ms,
            is_gone: false,
            forgotten_ms: 0,
            tick_ms,
            stalled_ms: 0,
        }
    }

    /// The clock stops once a tick is overdue, since any input may be the first after a stall.
    fn listened_ms(&self, now_ms: u64) -> u64 {
        now_ms.min(self.tick_ms + 2 * TICK_MS) - self.stalled_ms
    }

    /// Returns how long this node could not listen since the last tick.
    pub fn tick(&mut self, now_ms: u64) -> u64 {
        let stall_ms = now_ms.saturating_sub(self.tick_ms + 2 * TICK_MS);
        (self.tick_ms, self.stalled_ms) = (now_ms, self.stalled_ms + stall_ms);
        stall_ms
    }

    pub fn node(&self) -> Option<NodeId> {
        self.followed.map(|followed| followed.node)
    }

    /// Follows a node, unless a higher ballot is known. Returns whether it does.
    pub fn follow(&mut self, new: Followed, now_ms: u64) -> bool {
        let rank = |one: Followed| (one.ballot, one.serves);
        let follows = self.followed.is_none_or(|old| rank(old) <= rank(new));
        if follows {
            self.hear(new.node, now_ms);
            self.forget(now_ms);
            self.followed = Some(new);
        }
        follows
    }

    /// Notes a sign of life, which counts only from the node that is followed.
    pub fn hear(&mut self, node: NodeId, now_ms: u64) {
        let Some(followed) = self.followed.filter(|followed| followed.node == node) else { return };
        let late_ms = self.silence_ms(now_ms).saturating_sub(HEARTBEAT_MS);
        (self.since_ms, self.is_gone) = (self.listened_ms(now_ms), false);
        if followed.serves && node != self.me && late_ms <= LATE_MAX_MS {
            self.forgotten_ms = self.forgotten_ms.max(self.since_ms + late_ms * MEMORY_MS);
        }
    }

    pub fn note_append(&mut self, node: NodeId, now_ms: u64) {
        if self.node() == Some(node) {
            self.appended_ms = self.listened_ms(now_ms);
        }
    }

    /// Notes that a node has stopped leading, or cannot be reached.
    pub fn give_up(&mut self, node: NodeId, now_ms: u64) {
        if self.node() == Some(node) && !self.is_gone {
            (self.since_ms, self.is_gone) = (self.listened_ms(now_ms), true);
        }
    }

    /// Starts the wait for a turn again, after an attempt of this node.
    pub fn forget(&mut self, now_ms: u64) {
        (self.followed, self.since_ms, self.is_gone) = (None, self.listened_ms(now_ms), false);
    }

    fn silence_ms(&self, now_ms: u64) -> u64 {
        self.listened_ms(now_ms).saturating_sub(self.since_ms)
    }

    /// Returns how much longer than usual a leader may be silent: twice the recent delays.
    pub fn grace_ms(&self) -> u64 {
        2 * self.forgotten_ms.saturating_sub(self.since_ms) / MEMORY_MS
    }

    /// Returns the followed node if it was heard recently.
    pub fn alive(&self, now_ms: u64) -> Option<Followed> {
        let is_recent = self.silence_ms(now_ms) < LOYALTY_MS + self.grace_ms();
        self.followed.filter(|_| !self.is_gone && is_recent)
    }

    /// Returns the leader if it would answer a request that this node relays.
    pub fn responsive(&self, now_ms: u64) -> Option<Followed> {
        let is_recent = self.listened_ms(now_ms) < self.appended_ms + RESPONSIVE_MS;
        self.alive(now_ms).filter(|one| one.serves && is_recent)
    }

    /// Whether it is the turn of the acceptor that has `rank` others before it.
    pub fn is_turn(&self, rank: usize, silence_max_ms: u64, now_ms: u64) -> bool {
        let wait_ms = if self.is_gone { 0 } else { silence_max_ms + self.grace_ms() };
        self.silence_ms(now_ms) >= wait_ms + rank as u64 * STAGGER_MS
    }

    /// Returns what this node holds against the leader or candidate that it has followed.
    pub fn suspicion(&self, now_ms: u64) -> Option<Suspicion> {
        let leader = self.followed.filter(|one| one.node != self.me)?.node;
        Some(match self.is_gone {
            true => Suspicion::Gone { leader },
            false => Suspicion::Silent { leader, ms: self.silence_ms(now_ms) },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SILENCE_MS: u64 = 150;

    fn node(number: u8) -> NodeId {
        NodeId::from_bytes([number; 16])
    }

    /// An acceptor that follows node 1.
    struct Listener {
        liveness: Liveness,
        now_ms: u64,
    }

    impl Listener {
        fn new(me: u8) -> Self {
            let mut liveness = Liveness::new(node(me), 0);
            liveness.follow(Followed { node: node(1), ballot: Ballot::default(), serves: true }, 0);
            Self { liveness, now_ms: 0 }
        }

        fn listen(&mut self, ms: u64) {
            for _ in 0..ms {
                self.now_ms += 1;
                if self.now_ms >= self.liveness.tick_ms + TICK_MS {
                    self.liveness.tick(self.now_ms);
                }
            }
        }

        fn hear_after(&mut self, ms: u64) {
            self.listen(ms);
            self.liveness.hear(node(1), self.now_ms);
        }

        /// Returns how long it listens without a sign of life before it stands.
        fn timeout_ms(&mut self) -> u64 {
            let start_ms = self.now_ms;
            while !self.liveness.is_turn(0, SILENCE_MS, self.now_ms) {
                self.listen(1);
            }
            self.now_ms - start_ms
        }
    }

    #[test]
    fn own_stall_is_no_silence_even_before_the_next_tick() {
        let mut listener = Listener::new(2);
        listener.now_ms += 5_000;
        assert!(!listener.liveness.is_turn(0, SILENCE_MS, listener.now_ms));
        assert!(listener.liveness.alive(listener.now_ms).is_some());
        assert_eq!(listener.liveness.tick(listener.now_ms), 5_000 - 2 * TICK_MS);
        assert_eq!(listener.timeout_ms(), SILENCE_MS - 2 * TICK_MS);
    }

    #[test]
    fn late_heartbeats_prolong_the_timeout_for_a_while() {
        for (gap_ms, punctual_s, timeout_ms) in [
            (50, 0, 150),
            (130, 0, 310),
            (130, 40, 230),
            (130, 80, 150),
            (350, 0, 750),
            (351, 0, 150),
        ] {
            let mut listener = Listener::new(2);
            listener.hear_after(gap_ms);
            (0..punctual_s * 1_000 / HEARTBEAT_MS).for_each(|_| listener.hear_after(HEARTBEAT_MS));
            assert_eq!(listener.timeout_ms(), timeout_ms, "{gap_ms} ms, {punctual_s} s ago");
        }
    }

    #[test]
    fn late_heartbeats_prolong_loyalty_but_not_to_a_leader_that_is_gone() {
        let mut listener = Listener::new(2);
        listener.hear_after(130);
        listener.listen(250);
        assert!(listener.liveness.alive(listener.now_ms).is_some());
        listener.liveness.give_up(node(1), listener.now_ms);
        assert!(listener.liveness.alive(listener.now_ms).is_none());
        assert_eq!(listener.timeout_ms(), 0);
    }

    #[test]
    fn leader_that_sends_only_heartbeats_is_alive_but_not_responsive() {
        let mut listener = Listener::new(2);
        (0..20).for_each(|_| listener.hear_after(HEARTBEAT_MS));
        let Listener { mut liveness, now_ms } = listener;
        assert!(liveness.alive(now_ms).is_some() && liveness.responsive(now_ms).is_none());
        liveness.note_append(node(1), now_ms);
        assert!(liveness.responsive(now_ms).is_some());
    }

    #[test]
    fn leader_learns_no_delay_from_its_own_probes() {
        let mut listener = Listener::new(1);
        listener.hear_after(100);
        assert_eq!(listener.liveness.grace_ms(), 0);
    }
}
