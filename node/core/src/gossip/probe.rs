//! Probes a silent member, directly and indirectly, before it is marked down.
//!
//! A node sends each suspect a `Ping`, and sends all suspects' rows as one `Probe` to a few live
//! members, the helpers. A helper replies immediately with any newer rows, pings the remaining
//! suspects, and relays their heartbeats. A pinged member increments its counter and replies. So
//! one broken link does not make either end mark the other down.
//!
//! A node pings a member once per interval, so that a large cluster does not flood a slow member.
//!
//! Source: SWIM (Das, Gupta, Motivala, 2002) for indirect probes.

use rand::Rng;

use crate::gossip::member::Member;
use crate::gossip::message::{ListKind, OutgoingMessage, Recipient};
use crate::gossip::pending_probes::ProbeRelay;
use crate::gossip::state::Gossip;
use crate::gossip::view::MemberStatus;
use crate::id::NodeId;

const SUSPECTS_PER_TICK: usize = 64;
/// The maximum number of members probed on behalf of other nodes.
const RELAYS_MAX: usize = 256;
/// The maximum number of nodes waiting for one relay.
const REQUESTERS_MAX: usize = 16;
const RELAY_INTERVALS: u64 = 2;
impl Gossip {
    /// Returns this tick's pings and indirect probes. If no helper replied to the previous tick's
    /// probes, the fault may be local, so this node's health is penalized.
    pub(super) fn probes<R: Rng + ?Sized>(&mut self, rng: &mut R) -> Vec<OutgoingMessage> {
        let round = std::mem::take(&mut self.probe_round);
        if !round.helpers.is_empty() && !round.replied {
            self.local_health.penalize();
        }
        let (detector_ms, timeout_ms) =
            (self.detector_ms, RELAY_INTERVALS * self.config.interval_ms);
        self.relays.retain(|_, relay| detector_ms.saturating_sub(relay.pinged_ms) < timeout_ms);
        let suspects = self.suspects();
        if suspects.is_empty() {
            return Vec::new();
        }
        let mut sends = Vec::new();
        for &index in &suspects {
            let member = &mut self.members[index];
            member.probed_ms.get_or_insert(detector_ms);
            let to = Recipient::Node(member.profile.id);
            let body = self.list(std::iter::once(index), ListKind::Ping);
            sends.push(self.outgoing(to, body));
        }
        self.counters.pings += suspects.len() as u64;
        let helpers = self.sample(rng, self.config.probe_helpers, |member| {
            member.status == MemberStatus::Alive && !member.heartbeat.leaving
        });
        for to in helpers {
            if let Recipient::Node(id) = &to {
                self.probe_round.helpers.insert(*id);
            }
            let body = self.list(suspects.iter().copied(), ListKind::Probe);
            sends.push(self.outgoing(to, body));
            self.counters.probes += 1;
        }
        sends
    }

    /// Returns the indexes of the suspects to probe, sorted by tag.
    fn suspects(&self) -> Vec<usize> {
        let suspected = |(_, member): &(usize, &Member)| member.status == MemberStatus::Suspect;
        let numbered = self.members.iter().enumerate().filter(suspected);
        let mut suspects: Vec<usize> = numbered.map(|(index, _)| index).collect();
        if suspects.len() > SUSPECTS_PER_TICK {
            // Suspects that have not been probed come first, then those silent for longest.
            suspects.sort_by_key(|&index| {
                let member = &self.members[index];
                (member.probed_ms.is_some(), member.arrivals.last_ms())
            });
            suspects.truncate(SUSPECTS_PER_TICK);
        }
        suspects.sort_by_key(|&index| self.members[index].tag);
        suspects
    }

    /// Pings the members at `indexes`, for which this node has no newer heartbeat than `requester`,
    /// and registers `requester` for their replies.
    pub(super) fn probe_on_behalf(
        &mut self,
        requester: NodeId,
        indexes: Vec<usize>,
    ) -> Vec<OutgoingMessage> {
        let mut sends = Vec::new();
        for index in indexes.into_iter().take(SUSPECTS_PER_TICK) {
            let member = &self.members[index];
            let (id, pinged_version) = (member.profile.id, member.heartbeat.version());
            let already_pinged = self.relays.contains_key(&id);
            if id == requester
                || member.heartbeat.leaving
                || (!already_pinged && self.relays.len() >= RELAYS_MAX)
            {
                continue;
            }
            let pinged_ms = self.detector_ms;
            let relay = self.relays.entry(id).or_insert(ProbeRelay {
                requesters: vec![],
                pinged_version,
                pinged_ms,
            });
            if relay.requesters.len() < REQUESTERS_MAX && !relay.requesters.contains(&requester) {
                relay.requesters.push(requester);
            }
            if !already_pinged {
                let body = self.list(std::iter::once(index), ListKind::Ping);
                sends.push(self.outgoing(Recipient::Node(id), body));
                self.counters.pings += 1;
            }
        }
        sends
    }

    /// After a message from `from`, relays its new heartbeat to the nodes that are waiting for it.
    pub(super) fn relay_heartbeat(&mut self, from: NodeId) -> Vec<OutgoingMessage> {
        let Some(&index) = self.by_id.get(&from) else { return Vec::new() };
        let version = self.members[index].heartbeat.version();
        if self.relays.get(&from).is_none_or(|relay| version <= relay.pinged_version) {
            return Vec::new();
        }
        let requesters =
            self.relays.remove(&from).map(|relay| relay.requesters).unwrap_or_default();
        self.counters.relayed += requesters.len() as u64;
        let mut sends = Vec::new();
        for requester in requesters {
            let body = self.list(std::iter::once(index), ListKind::Reply);
            sends.push(self.outgoing(Recipient::Node(requester), body));
        }
        sends
    }

    pub(super) fn record_helper_reply(&mut self, from: NodeId) {
        self.probe_round.replied |= self.probe_round.helpers.contains(&from);
    }
}
