//! Detects two processes that claim the same node ID, as after a volume is cloned or rolled back.
//!
//! Member lists keep the process with the larger (boot number, nonce), called the *listed* process.
//! Peers reject the other one's messages, reply with the listed entry, and report the clone.
//!
//! A process that sees a claim to its own ID first assumes that peers remember a boot from before a
//! rollback ([`GossipEvent::OwnIdInUse`]), and may continue with a higher boot number. If the
//! claimant keeps sending heartbeats, it is a live duplicate, and the unlisted process must stop
//! serving ([`GossipEvent::DuplicateProcess`]).

use crate::gossip::member::{RETIRED_TAGS_MAX, StaleProcess};
use crate::gossip::message::MemberEntry;
use crate::gossip::profile::Profile;
use crate::gossip::state::{DuplicateClaim, Gossip};
use crate::gossip::view::GossipEvent;
use crate::id::NodeId;

/// For how many intervals a process with an older boot number must keep sending heartbeats to count
/// as a clone. Longer than any message delay.
const STALE_PROCESS_INTERVALS: u64 = 5;
/// Another process with this node's ID counts as running once it has been observed for this many
/// intervals and its counter has risen by `DUPLICATE_HEARTBEATS`. In a large cluster, peers hold
/// different old counters of a dead process, so the rise must exceed that spread.
const DUPLICATE_INTERVALS: u64 = 20;
const DUPLICATE_HEARTBEATS: u64 = 15;
/// A clone that has been silent for this many intervals counts as stopped.
const CLONE_SILENCE_INTERVALS: u64 = 10;

impl Gossip {
    /// Returns the other members that run twice, each with the peer addresses of both processes.
    pub fn running_twice(&self) -> impl Iterator<Item = (NodeId, [String; 2])> {
        let silence_ms = CLONE_SILENCE_INTERVALS * self.config.interval_ms;
        self.members.iter().filter_map(move |member| {
            let (heard_ms, addresses) = member.clone_heard.as_ref()?;
            (self.detector_ms - heard_ms < silence_ms)
                .then(|| (member.profile.id, addresses.clone()))
        })
    }

    pub(super) fn merge_own_id(&mut self, entry: &MemberEntry) {
        let profile = &entry.profile;
        let (theirs, mine) = ((profile.boot, profile.nonce), (self.me.boot, self.me.nonce));
        if profile.boot < mine.0 || theirs == mine {
            let tag = profile.tag();
            if tag != self.my_tag && !self.my_retired_tags.contains(&tag) {
                self.my_retired_tags.insert(0, tag);
                self.my_retired_tags.truncate(RETIRED_TAGS_MAX);
            }
            return;
        }
        let (boot, address) = (profile.boot, profile.addresses.peer.clone());
        let (counter, first_ms) = (entry.heartbeat.counter, self.detector_ms);
        if self.duplicate_claim.as_ref().is_none_or(|rival| rival.process != theirs) {
            let confirmed = self.duplicate_claim.as_ref().is_some_and(|rival| rival.confirmed);
            let rival = DuplicateClaim { process: theirs, address, counter, first_ms, confirmed };
            let address = rival.address.clone();
            self.duplicate_claim = Some(rival);
            self.emit(GossipEvent::OwnIdInUse { boot, address });
            return;
        }
        let interval_ms = self.config.interval_ms;
        let Some(rival) = self.duplicate_claim.as_mut().filter(|rival| !rival.confirmed) else {
            return;
        };
        let observed_long_enough =
            first_ms.saturating_sub(rival.first_ms) >= DUPLICATE_INTERVALS * interval_ms;
        if theirs > mine
            && observed_long_enough
            && counter.saturating_sub(rival.counter) >= DUPLICATE_HEARTBEATS
        {
            rival.confirmed = true;
            self.emit(GossipEvent::DuplicateProcess { boot, address });
        }
    }

    /// Handles a message sent by a process with an older boot number of this member. A single
    /// message may just be late, but continued heartbeats prove a second process.
    pub(super) fn track_stale_process(&mut self, index: usize, entry: &MemberEntry) {
        let (detector_ms, wait_ms) =
            (self.detector_ms, STALE_PROCESS_INTERVALS * self.config.interval_ms);
        let process = (entry.profile.boot, entry.profile.nonce);
        let counter = entry.heartbeat.counter;
        let member = &mut self.members[index];
        // One message suffices here: a late one only delays a recovery.
        let addresses = [&member.profile, &entry.profile].map(|it| it.addresses.peer.clone());
        if addresses[0] != addresses[1] {
            member.clone_heard = Some((detector_ms, addresses));
        }
        let stale = &mut member.stale_process;
        match stale.filter(|stale| stale.process == process) {
            None => *stale = Some(StaleProcess { process, counter, first_ms: detector_ms }),
            Some(known) if counter > known.counter && detector_ms - known.first_ms >= wait_ms => {
                self.report_clone(index, &entry.profile);
            }
            Some(_) => {}
        }
    }

    pub(super) fn report_clone(&mut self, index: usize, other: &Profile) {
        let member = &mut self.members[index];
        if !member.clone_reported {
            member.clone_reported = true;
            let describe = |profile: &Profile| (profile.boot, profile.addresses.peer.clone());
            let (id, listed) = (other.id, describe(&member.profile));
            self.emit(GossipEvent::Cloned { id, listed, other: describe(other) });
        }
    }
}
