//! Sending gossip: increments this node's heartbeat and sends the member list to a few peers.

use bytes::Bytes;
use rand::{Rng, RngExt};

use crate::gossip::member::Member;
use crate::gossip::message::{
    GossipMessage, HeartbeatState, ListKind, MessageBody, NodeState, OutgoingMessage, Recipient,
};
use crate::gossip::rows::{ROW_MAX_BYTES, Row};
use crate::gossip::state::Gossip;
use crate::gossip::view::{GossipEvent, MemberStatus};

/// The most distinct node states in one list. Members with further states wait for a later list.
pub(super) const NODE_STATES_MAX: usize = 32;
/// The bytes of a message reserved for its sender, node states and framing.
const RESERVED_BYTES: usize = 8 * 1024;
/// Once members are known, one round in this many also contacts a seed.
const SEED_ONE_IN: u32 = 10;
/// For this many intervals after a change, a member has priority in every list.
const RECENT_CHANGE_INTERVALS: u64 = 10;
/// The number of members notified of a graceful shutdown.
const LEAVE_FANOUT: usize = 8;

impl Gossip {
    /// Runs one gossip round: increments the heartbeat, updates the members' statuses, and returns
    /// the probes and lists to send. May be called early to spread a change immediately.
    pub fn tick<R: Rng + ?Sized>(&mut self, now_ms: u64, rng: &mut R) -> Vec<OutgoingMessage> {
        self.advance_clock(now_ms);
        self.local_health.tick(now_ms, self.config.interval_ms);
        self.beat();
        self.update_statuses(now_ms);
        let mut sends = self.probes(rng);
        let targets = self.targets(rng);
        sends.extend(self.list_to(targets, rng));
        sends
    }

    /// Announces a graceful shutdown to some members, which mark this node down immediately and
    /// gossip that. Call this once, before the listeners close.
    pub fn leave<R: Rng + ?Sized>(&mut self, now_ms: u64, rng: &mut R) -> Vec<OutgoingMessage> {
        self.advance_clock(now_ms);
        self.heartbeat.leaving = true;
        self.beat();
        let count = self.config.fanout.max(LEAVE_FANOUT);
        let targets =
            self.sample(rng, count, |member| member.status.is_up() && !member.heartbeat.leaving);
        self.list_to(targets, rng)
    }

    pub(super) fn beat(&mut self) {
        self.heartbeat = HeartbeatState {
            refutation: self.heartbeat.refutation,
            counter: self.heartbeat.counter + 1,
            mark: self.mark,
            node_state: self.node_state,
            leaving: self.heartbeat.leaving,
        };
    }

    fn update_statuses(&mut self, now_ms: u64) {
        let pause_ms = self.local_health.scale_pause(self.config.pause_ms);
        for index in 0..self.members.len() {
            let status = self.members[index].assess(self.detector_ms, &self.config, pause_ms);
            self.set_status(index, status, now_ms);
        }
        let forget_after_ms = self.config.forget_after_ms;
        let expired = |member: &Member| {
            member.status == MemberStatus::Down
                && now_ms.saturating_sub(member.since_ms) >= forget_after_ms
        };
        if self
            .members
            .iter()
            .any(|member| expired(member) && !self.pinned.contains(&member.profile.id))
        {
            let pinned = std::mem::take(&mut self.pinned);
            let forgotten =
                self.drop_members(|member| expired(member) && !pinned.contains(&member.profile.id));
            self.pinned = pinned;
            for id in forgotten {
                self.marks.remove(&id);
                self.emit(GossipEvent::Forgotten(id));
            }
        }
        let (detector_ms, limit) = (self.detector_ms, 10 * self.config.interval_ms);
        self.requested_tags
            .retain(|_, requested_ms| detector_ms.saturating_sub(*requested_ms) < limit);
    }

    /// Selects the recipients: some live members, sometimes one that is down (so that a healed
    /// network partition reconnects), and sometimes a seed. While no member is up, seeds take the
    /// place of live members.
    fn targets<R: Rng + ?Sized>(&self, rng: &mut R) -> Vec<Recipient> {
        let fanout = self.config.fanout;
        let is_up = |member: &Member| member.status.is_up() && !member.heartbeat.leaving;
        let is_down = |member: &Member| !member.status.is_up() && !member.heartbeat.leaving;
        let count = |predicate: &dyn Fn(&Member) -> bool| {
            self.members.iter().filter(|member| predicate(member)).count() as u32
        };
        let mut targets = self.sample(rng, fanout, is_up);
        let (up, down) = (count(&is_up), count(&is_down));
        if down > 0 && rng.random_ratio(down.min(up + 1), up + 1) {
            targets.extend(self.sample(rng, 1, is_down));
        }
        let seeds = if up == 0 { fanout } else { usize::from(rng.random_ratio(1, SEED_ONE_IN)) };
        targets.extend(self.sample_seeds(rng, seeds));
        targets
    }

    pub(super) fn sample<R: Rng + ?Sized>(
        &self,
        rng: &mut R,
        count: usize,
        predicate: impl Fn(&Member) -> bool,
    ) -> Vec<Recipient> {
        let mut pool: Vec<usize> =
            (0..self.members.len()).filter(|&index| predicate(&self.members[index])).collect();
        retain_random(&mut pool, count, rng);
        pool.into_iter().map(|index| Recipient::Node(self.members[index].profile.id)).collect()
    }

    /// Up to `count` seeds that are neither this node nor a member that is up.
    fn sample_seeds<R: Rng + ?Sized>(&self, rng: &mut R, count: usize) -> Vec<Recipient> {
        if count == 0 || self.seeds.is_empty() {
            return Vec::new();
        }
        let known = |seed: &&String| {
            **seed == self.me.addresses.peer
                || self
                    .members
                    .iter()
                    .any(|m| m.status.is_up() && m.profile.addresses.peer == **seed)
        };
        let mut candidates: Vec<&String> = self.seeds.iter().filter(|seed| !known(seed)).collect();
        let count = count.min(candidates.len());
        for index in 0..count {
            let other = rng.random_range(index..candidates.len());
            candidates.swap(index, other);
        }
        candidates[..count].iter().map(|seed| Recipient::Address((*seed).clone())).collect()
    }

    fn list_to<R: Rng + ?Sized>(
        &mut self,
        targets: Vec<Recipient>,
        rng: &mut R,
    ) -> Vec<OutgoingMessage> {
        if targets.is_empty() {
            return Vec::new();
        }
        let selected = self.select_rows(&targets, rng);
        // The starting point matters only if the rows do not all fit into one message.
        let start = rng.random_range(0..self.by_tag.len().max(1));
        let tag_count = self.by_tag.len();
        let order = (0..tag_count).map(|step| self.by_tag[(start + step) % tag_count]);
        let current =
            order.filter(|tag_entry| tag_entry.current).map(|tag_entry| tag_entry.index as usize);
        let message = match selected {
            None => self.message(self.list(current, ListKind::Complete)),
            Some(selected) => {
                let current = current.filter(|&index| selected[index]);
                self.message(self.list(current, ListKind::Partial))
            }
        };
        self.counters.sent += targets.len() as u64;
        targets.into_iter().map(|to| OutgoingMessage { to, message: message.clone() }).collect()
    }

    /// Selects the members for a partial list, or returns `None` if all fit. A quarter of the rows
    /// go to recently changed members, a quarter to the live members that were silent for longest
    /// (to solicit newer rows), and the rest are random. Recipients are always included, so that
    /// they can refute a suspicion.
    fn select_rows<R: Rng + ?Sized>(
        &self,
        targets: &[Recipient],
        rng: &mut R,
    ) -> Option<Vec<bool>> {
        let (rows, quarter) = (self.config.rows_max, self.config.rows_max / 4);
        if self.members.len() <= rows {
            return None;
        }
        let recent_since_ms =
            self.detector_ms.saturating_sub(RECENT_CHANGE_INTERVALS * self.config.interval_ms);
        let (mut changed, mut up, mut down) = (Vec::new(), Vec::new(), Vec::new());
        for (index, member) in self.members.iter().enumerate() {
            match member.status {
                _ if member.changed_ms >= recent_since_ms => changed.push(index),
                MemberStatus::Alive | MemberStatus::Suspect => up.push(index),
                MemberStatus::Down => down.push(index),
            }
        }
        let mut rest = retain_random(&mut changed, quarter, rng);
        let silent_count = quarter.min(up.len());
        if silent_count < up.len() {
            up.select_nth_unstable_by_key(silent_count, |&i| self.members[i].arrivals.last_ms());
        }
        rest.extend(up.split_off(silent_count));
        rest.append(&mut down);
        let sampled = rows - changed.len() - up.len();
        retain_random(&mut rest, sampled, rng);
        let recipients = targets.iter().filter_map(|target| match target {
            Recipient::Node(id) => self.by_id.get(id).copied(),
            Recipient::Address(_) => None,
        });
        let mut selected = vec![false; self.members.len()];
        let all = changed.into_iter().chain(up).chain(rest).chain(recipients);
        all.for_each(|index| selected[index] = true);
        Some(selected)
    }

    /// Builds a list of as many of these members as fit. `Complete` becomes `Partial` if some do
    /// not.
    pub(super) fn list(&self, indexes: impl Iterator<Item = usize>, kind: ListKind) -> MessageBody {
        let capacity = self.config.message_max_bytes - RESERVED_BYTES;
        let mut node_states: Vec<NodeState> = Vec::new();
        let (mut rows, mut kind) = (Vec::new(), kind);
        for index in indexes {
            let member = &self.members[index];
            let node_state = member.heartbeat.node_state;
            let existing = node_states.iter().position(|other| *other == node_state);
            if rows.len() + ROW_MAX_BYTES > capacity
                || (existing.is_none() && node_states.len() == NODE_STATES_MAX)
            {
                kind = if kind == ListKind::Complete { ListKind::Partial } else { kind };
                continue;
            }
            let state_index = existing.unwrap_or_else(|| {
                node_states.push(node_state);
                node_states.len() - 1
            });
            Row::new(
                member.tag,
                &member.profile,
                &member.heartbeat,
                member.status,
                state_index as u16,
            )
            .pack(&mut rows);
        }
        MessageBody::List { kind, node_states, rows: Bytes::from(rows) }
    }

    pub(super) fn outgoing(&mut self, to: Recipient, body: MessageBody) -> OutgoingMessage {
        let message: GossipMessage = self.message(body);
        self.counters.sent += 1;
        OutgoingMessage { to, message }
    }
}

/// Keeps up to `count` random elements in `pool`, in no particular order, and returns the rest.
fn retain_random<R: Rng + ?Sized>(pool: &mut Vec<usize>, count: usize, rng: &mut R) -> Vec<usize> {
    let count = count.min(pool.len());
    for index in 0..count {
        let other = rng.random_range(index..pool.len());
        pool.swap(index, other);
    }
    pool.split_off(count)
}
