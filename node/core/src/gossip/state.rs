//! The gossip state of one node: its own heartbeat, the member list and pending events.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use crate::gossip::config::{ConfigError, GossipConfig};
use crate::gossip::local_health::LocalHealth;
use crate::gossip::member::{Member, RETIRED_TAGS_MAX};
use crate::gossip::message::{
    DocumentId, GossipMessage, HeartbeatState, MemberEntry, NodeState, NotServingCause,
};
use crate::gossip::pending_probes::{ProbeRelay, ProbeRound};
use crate::gossip::profile::{
    Addresses, DISK_FULL_SUFFIX, HeartbeatVersion, Labels, Profile, ProfileError, ProfileTag,
};
use crate::gossip::view::{
    Alarm, GossipCounters, GossipEvent, GossipRejection, MemberStatus, MemberView,
};
use crate::id::{ClusterId, NodeId};
use crate::reclaim::FallbackReport;

/// Events kept until [`Gossip::take_events`]; more are dropped and counted.
const EVENTS_MAX: usize = 1_024;

#[derive(Debug, Clone)]
pub struct LocalNode {
    /// Stored on the volume.
    pub id: NodeId,
    /// The boot number, already incremented and fsynced.
    pub boot: u64,
    /// Chosen randomly at every start.
    pub nonce: u64,
    /// The cluster, nil before the node belongs to one.
    pub cluster: ClusterId,
    pub addresses: Addresses,
    pub labels: Labels,
    pub version: String,
    /// The rollback mark stored on the volume.
    pub mark: u64,
    pub document: Option<DocumentId>,
    pub generation: u64,
}

#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum GossipError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// Every peer would reject this node's profile.
    #[error("this node's gossip profile is invalid: {0}")]
    Profile(#[from] ProfileError),
}

/// Another process that claims this node's ID with the same or a higher boot number.
#[derive(Debug)]
pub(super) struct DuplicateClaim {
    pub process: (u64, u64),
    pub address: String,
    /// The heartbeat counter first seen, and when it was seen.
    pub counter: u64,
    pub first_ms: u64,
    /// Whether the process keeps sending heartbeats. If not, it may only be an earlier run of this
    /// node that peers remember from before a volume rollback.
    pub confirmed: bool,
}

/// Maps a profile tag to a member's index.
#[derive(Debug, Clone, Copy)]
pub(super) struct TagEntry {
    pub tag: ProfileTag,
    pub index: u32,
    /// False for a superseded tag of the same member.
    pub current: bool,
}

#[derive(Debug)]
pub struct Gossip {
    pub(super) config: GossipConfig,
    pub(super) me: Arc<Profile>,
    pub(super) my_tag: ProfileTag,
    pub(super) my_retired_tags: Vec<ProfileTag>,
    pub(super) heartbeat: HeartbeatState,
    /// The rollback mark and node state for the next heartbeat.
    pub(super) mark: u64,
    pub(super) node_state: NodeState,
    pub(super) members: Vec<Member>,
    pub(super) by_id: BTreeMap<NodeId, usize>,
    /// Sorted by tag.
    pub(super) by_tag: Vec<TagEntry>,
    pub(super) seeds: Vec<String>,
    pub(super) pinned: BTreeSet<NodeId>,
    pub(super) marks: BTreeMap<NodeId, u64>,
    /// When each outstanding profile was requested.
    pub(super) requested_tags: BTreeMap<ProfileTag, u64>,
    /// Indirect probes run for other nodes, by probed member.
    pub(super) relays: BTreeMap<NodeId, ProbeRelay>,
    pub(super) probe_round: ProbeRound,
    pub(super) local_health: LocalHealth,
    pub(super) foreign_reported: BTreeSet<ClusterId>,
    /// The most recently reported claim to this node's ID.
    pub(super) duplicate_claim: Option<DuplicateClaim>,
    pub(super) started_ms: Option<u64>,
    pub(super) last_now_ms: u64,
    pub(super) detector_ms: u64,
    pub(super) counters: GossipCounters,
    events: VecDeque<GossipEvent>,
}

/// The information about a member that routing needs.
#[derive(Debug, Clone, Copy)]
pub struct Contact<'a> {
    pub profile: &'a Profile,
    pub node_state: &'a NodeState,
    pub status: MemberStatus,
    /// Whether this other member has announced that it stops.
    pub leaving: bool,
}

impl Gossip {
    /// `seeds` are peer addresses (`host:port`) and may include the node's own.
    pub fn new(
        me: LocalNode,
        seeds: Vec<String>,
        config: GossipConfig,
    ) -> Result<Self, GossipError> {
        config.check()?;
        let profile = Profile {
            id: me.id,
            boot: me.boot,
            nonce: me.nonce,
            revision: 0,
            cluster: me.cluster,
            mark_at_boot: me.mark,
            addresses: me.addresses,
            labels: me.labels,
            version: me.version,
        };
        profile.check()?;
        let node_state = NodeState {
            document: me.document,
            generation: me.generation,
            fallback_report: FallbackReport::assume_all(me.generation),
            ..NodeState::default()
        };
        Ok(Self {
            config,
            my_tag: profile.tag(),
            me: Arc::new(profile),
            my_retired_tags: Vec::new(),
            heartbeat: HeartbeatState { mark: me.mark, node_state, ..HeartbeatState::default() },
            mark: me.mark,
            node_state,
            members: Vec::new(),
            by_id: BTreeMap::new(),
            by_tag: Vec::new(),
            seeds,
            pinned: BTreeSet::new(),
            marks: BTreeMap::new(),
            requested_tags: BTreeMap::new(),
            relays: BTreeMap::new(),
            probe_round: ProbeRound::default(),
            local_health: LocalHealth::default(),
            foreign_reported: BTreeSet::new(),
            duplicate_claim: None,
            started_ms: None,
            last_now_ms: 0,
            detector_ms: 0,
            counters: GossipCounters::default(),
            events: VecDeque::new(),
        })
    }

    pub fn config(&self) -> &GossipConfig {
        &self.config
    }

    /// Raises the rollback mark, never lowers it. Like the setters below, this takes effect with
    /// the next heartbeat.
    pub fn set_mark(&mut self, mark: u64) {
        self.mark = self.mark.max(mark);
    }

    pub fn set_document(&mut self, document: Option<DocumentId>) {
        self.node_state.document = document;
    }

    pub fn set_generation(&mut self, generation: u64) {
        self.node_state.generation = generation;
    }

    pub fn set_fallback_report(&mut self, report: FallbackReport) {
        self.node_state.fallback_report = report;
    }

    pub fn set_not_serving(&mut self, reason: Option<NotServingCause>) {
        self.node_state.not_serving = reason;
    }

    pub fn set_has_fallback_replicas(&mut self, has_replicas: bool) {
        self.node_state.has_fallback_replicas = has_replicas;
    }

    /// Sets the peer addresses to contact while no live member has them.
    pub fn set_seeds(&mut self, seeds: Vec<String>) {
        self.seeds = seeds;
    }

    /// Pins the members of the cluster document. They are never forgotten, are admitted even when
    /// the list is full, and keep their remembered rollback marks.
    pub fn pin(&mut self, ids: BTreeSet<NodeId>) {
        self.pinned = ids;
    }

    /// Sets this node's cluster and drops the members of other clusters.
    pub fn set_cluster(&mut self, cluster: ClusterId) {
        if self.me.cluster != cluster {
            // Cannot fail, because changing an ID does not lengthen the profile.
            let _ = self.update_profile(|profile| profile.cluster = cluster);
            self.drop_members(|member| !is_compatible_cluster(cluster, member.profile.cluster));
        }
    }

    pub fn set_disk_full(&mut self, full: bool) {
        // A version string that is too long for the suffix stays unchanged.
        let _ = self.update_profile(|profile| {
            let version = profile.version.trim_end_matches(DISK_FULL_SUFFIX);
            profile.version =
                if full { format!("{version}{DISK_FULL_SUFFIX}") } else { version.to_owned() };
        });
    }

    /// Continues with a higher boot number after [`GossipEvent::OwnIdInUse`] showed that the
    /// cluster remembers a later boot. The caller must have fsynced `boot`. A number that is not
    /// higher is ignored.
    pub fn adopt_boot(&mut self, boot: u64) {
        if boot > self.me.boot {
            let _ = self.update_profile(|profile| profile.boot = boot);
        }
    }

    fn update_profile(&mut self, change: impl FnOnce(&mut Profile)) -> Result<(), ProfileError> {
        let mut profile = Profile::clone(&self.me);
        change(&mut profile);
        if profile == *self.me {
            return Ok(());
        }
        profile.check()?;
        profile.revision += 1;
        self.my_retired_tags.insert(0, self.my_tag);
        self.my_retired_tags.truncate(RETIRED_TAGS_MAX);
        self.my_tag = profile.tag();
        self.me = Arc::new(profile);
        Ok(())
    }

    /// Iterates over all known nodes, including this one, in no particular order. Copies nothing,
    /// because it is called after every message.
    pub fn contacts(&self) -> impl Iterator<Item = Contact<'_>> {
        let others = self.members.iter().map(|member| Contact {
            profile: &member.profile,
            node_state: &member.heartbeat.node_state,
            status: member.status,
            leaving: member.heartbeat.leaving,
        });
        let me = Contact {
            profile: &self.me,
            node_state: &self.node_state,
            status: MemberStatus::Alive,
            leaving: false,
        };
        others.chain([me])
    }

    /// Returns all known nodes, including this one, sorted by ID. `phi` is computed at `now_ms`,
    /// while the status dates from the last tick or message.
    pub fn members(&self, now_ms: u64) -> Vec<MemberView> {
        let detector_ms = self.detector_time_at(now_ms);
        let pause_ms = self.local_health.scale_pause(self.config.pause_ms);
        let mut views: Vec<MemberView> = self
            .by_id
            .values()
            .map(|&index| {
                let member = &self.members[index];
                let phi = member.arrivals.phi(detector_ms, &self.config, pause_ms);
                self.view(&member.profile, &member.heartbeat, member.status, phi, member.since_ms)
            })
            .collect();
        let mine =
            HeartbeatState { mark: self.mark, node_state: self.node_state, ..self.heartbeat };
        let since_ms = self.started_ms.unwrap_or(now_ms);
        let position = views.partition_point(|view| view.id < self.me.id);
        views.insert(position, self.view(&self.me, &mine, MemberStatus::Alive, 0.0, since_ms));
        views
    }

    /// Returns a node's status, or `None` if it is unknown. The local node is always alive.
    pub fn status_of(&self, id: NodeId) -> Option<MemberStatus> {
        if id == self.me.id {
            return Some(MemberStatus::Alive);
        }
        self.by_id.get(&id).map(|&index| self.members[index].status)
    }

    pub fn peer_address(&self, id: NodeId) -> Option<&str> {
        if id == self.me.id {
            return Some(&self.me.addresses.peer);
        }
        self.by_id.get(&id).map(|&index| self.members[index].profile.addresses.peer.as_str())
    }

    /// Returns the newest document that any node announces, and the live peers that use it.
    pub fn newest_document(&self) -> Option<(DocumentId, Vec<NodeId>)> {
        self.newest_document_of(|_| true)
    }

    /// Like [`Self::newest_document`], but ignores the documents of peers that do not count.
    pub fn newest_document_of(
        &self,
        counts: impl Fn(NodeId) -> bool,
    ) -> Option<(DocumentId, Vec<NodeId>)> {
        let peers = self.members.iter().filter(|member| counts(member.profile.id));
        let theirs = peers.filter_map(|member| member.heartbeat.node_state.document);
        let newest = theirs.chain(self.node_state.document).max()?;
        let up_to_date = self
            .by_id
            .values()
            .map(|&index| &self.members[index])
            .filter(|member| member.status.is_up())
            .filter(|member| member.heartbeat.node_state.document == Some(newest))
            .map(|member| member.profile.id)
            .collect();
        Some((newest, up_to_date))
    }

    /// Returns the highest rollback mark seen from a node.
    pub fn remembered_mark(&self, id: NodeId) -> Option<u64> {
        self.marks.get(&id).copied()
    }

    pub fn take_events(&mut self) -> Vec<GossipEvent> {
        self.events.drain(..).collect()
    }

    /// Returns a score from 0 (healthy) to 4, which lengthens the wait before suspecting others.
    pub fn local_health(&self) -> u32 {
        self.local_health.score()
    }

    /// Returns the boot number and peer address of a live process with this node's ID that the
    /// cluster prefers over this one. Once set, it stays set until a restart.
    pub fn duplicate_process(&self) -> Option<(u64, &str)> {
        let duplicate_claim =
            self.duplicate_claim.as_ref().filter(|duplicate_claim| duplicate_claim.confirmed)?;
        Some((duplicate_claim.process.0, &duplicate_claim.address))
    }

    pub fn counters(&self) -> &GossipCounters {
        &self.counters
    }

    fn view(
        &self,
        profile: &Profile,
        heartbeat: &HeartbeatState,
        status: MemberStatus,
        phi: f64,
        since_ms: u64,
    ) -> MemberView {
        MemberView {
            id: profile.id,
            is_local: profile.id == self.me.id,
            cluster: profile.cluster,
            addresses: profile.addresses.clone(),
            labels: profile.labels.clone(),
            version: profile.version.trim_end_matches(DISK_FULL_SUFFIX).to_owned(),
            heartbeat: HeartbeatVersion {
                boot: profile.boot,
                refutation: heartbeat.refutation,
                counter: heartbeat.counter,
            },
            nonce: profile.nonce,
            status,
            phi,
            since_ms,
            leaving: heartbeat.leaving,
            mark: heartbeat.mark,
            remembered_mark: self.marks.get(&profile.id).copied().unwrap_or(0).max(heartbeat.mark),
            document: heartbeat.node_state.document,
            generation: heartbeat.node_state.generation,
            fallback_report: heartbeat.node_state.fallback_report,
            not_serving: heartbeat.node_state.not_serving,
            has_fallback_replicas: heartbeat.node_state.has_fallback_replicas,
            disk_full: profile.version.ends_with(DISK_FULL_SUFFIX),
        }
    }

    /// Advances the failure detector's clock. It advances at most two intervals per call, so a
    /// paused node does not mark its peers down when it resumes.
    pub(super) fn advance_clock(&mut self, now_ms: u64) {
        self.detector_ms = self.detector_time_at(now_ms);
        self.started_ms.get_or_insert(now_ms);
        self.last_now_ms = now_ms.max(self.last_now_ms);
    }

    fn detector_time_at(&self, now_ms: u64) -> u64 {
        let last = if self.started_ms.is_some() { self.last_now_ms } else { now_ms };
        self.detector_ms + now_ms.saturating_sub(last).min(2 * self.config.interval_ms)
    }

    pub(super) fn my_entry(&self) -> MemberEntry {
        MemberEntry { profile: self.me.clone(), heartbeat: self.heartbeat }
    }

    pub(super) fn message(&self, body: crate::gossip::message::MessageBody) -> GossipMessage {
        GossipMessage { sender: self.my_entry(), body }
    }

    pub(super) fn emit(&mut self, event: GossipEvent) {
        if let Some(alarm) = Alarm::from_event(&event) {
            *self.counters.alarms.entry(alarm).or_default() += 1;
        }
        if self.events.len() < EVENTS_MAX {
            self.events.push_back(event);
        } else {
            self.counters.events_dropped += 1;
        }
    }

    pub(super) fn refuse(&mut self, reason: GossipRejection) {
        *self.counters.refused.entry(reason).or_default() += 1;
    }

    pub(super) fn set_status(&mut self, index: usize, status: MemberStatus, now_ms: u64) {
        let member = &mut self.members[index];
        if member.status == status {
            return;
        }
        let from = std::mem::replace(&mut member.status, status);
        member.since_ms = now_ms;
        member.changed_ms = self.detector_ms;
        let id = member.profile.id;
        *self.counters.changes.entry((from, status)).or_default() += 1;
        self.emit(GossipEvent::Changed { id, from, to: status });
    }

    pub(super) fn remember_mark(&mut self, id: NodeId, mark: u64) {
        let has_capacity = self.marks.len() < 2 * self.config.members_max;
        if id != self.me.id
            && (has_capacity || self.marks.contains_key(&id) || self.pinned.contains(&id))
        {
            let remembered = self.marks.entry(id).or_default();
            *remembered = mark.max(*remembered);
            if let Some(&index) = self.by_id.get(&id) {
                self.members[index].remembered_mark = *remembered;
            }
        }
    }

    pub(super) fn drop_members(&mut self, should_drop: impl Fn(&Member) -> bool) -> Vec<NodeId> {
        let (dropped, kept): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.members).into_iter().partition(should_drop);
        self.members = kept;
        if dropped.is_empty() {
            return Vec::new();
        }
        let numbered = || self.members.iter().enumerate();
        self.by_id = numbered().map(|(index, member)| (member.profile.id, index)).collect();
        self.by_tag = numbered()
            .flat_map(|(index, member)| {
                let tag_entry = move |tag, current| TagEntry { tag, index: index as u32, current };
                let retired = member.retired_tags.iter().map(move |&tag| tag_entry(tag, false));
                retired.chain([tag_entry(member.tag, true)])
            })
            .collect();
        self.by_tag.sort_unstable_by_key(|tag_entry| tag_entry.tag);
        dropped.into_iter().map(|member| member.profile.id).collect()
    }
}

/// Whether nodes of these clusters may gossip. A nil ID means that the node has no cluster yet.
pub(super) fn is_compatible_cluster(ours: ClusterId, theirs: ClusterId) -> bool {
    ours.is_nil() || theirs.is_nil() || ours == theirs
}
