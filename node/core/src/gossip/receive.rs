//! Merges received gossip into the member list. For each member the newer heartbeat wins.
//!
//! A received list has one packed *row* per member, which refers to the member's profile by a short
//! *tag*. Profiles for unknown tags are requested with `Want`.

use crate::gossip::member::{Member, RETIRED_TAGS_MAX};
use crate::gossip::message::{
    GossipMessage, HeartbeatState, ListKind, MemberEntry, MessageBody, NodeState, OutgoingMessage,
    Recipient,
};
use crate::gossip::profile::ProfileTag;
use crate::gossip::rows::{MalformedRow, Row};
use crate::gossip::send::NODE_STATES_MAX;
use crate::gossip::state::{Gossip, TagEntry, is_compatible_cluster};
use crate::gossip::view::{GossipEvent, GossipRejection, MemberStatus};
use crate::id::NodeId;

/// The maximum number of tags in one `Want`. The reply fills at most a few messages.
const WANT_MAX: usize = 256;
const WANTS_PER_LIST: usize = 8;
/// The most profiles in one message. Each takes over 100 bytes, so a 1 MiB message holds fewer.
const ENTRIES_MAX: usize = 10_000;
/// The maximum number of foreign clusters that are reported individually.
const FOREIGN_REPORTED_MAX: usize = 16;
/// How the sender's row for a member compares with the local one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RowFreshness {
    Missing,
    Stale,
    /// At least as new as the local row.
    Current,
}

#[derive(Default)]
struct ListDiff {
    /// Indexed like the local members.
    freshness: Vec<RowFreshness>,
    /// Unknown tags whose profiles should be requested.
    unknown: Vec<ProfileTag>,
}

impl Gossip {
    /// Handles a message and returns the replies. `from` is the node ID of the connection's peer.
    pub fn receive(
        &mut self,
        now_ms: u64,
        from: NodeId,
        message: GossipMessage,
    ) -> Vec<OutgoingMessage> {
        self.advance_clock(now_ms);
        self.counters.received += 1;
        let GossipMessage { sender, body } = message;
        if sender.profile.id != from {
            self.refuse(GossipRejection::SenderMismatch);
            return Vec::new();
        }
        let process = (sender.profile.boot, sender.profile.nonce);
        let peer = sender.profile.addresses.peer.clone();
        let is_own_message = from == self.me.id && process == (self.me.boot, self.me.nonce);
        if is_own_message || !self.merge_entry(sender, now_ms, true) {
            return Vec::new();
        }
        let listed = if from == self.me.id {
            self.my_entry()
        } else {
            let Some(&index) = self.by_id.get(&from) else { return Vec::new() };
            let member = &self.members[index];
            MemberEntry { profile: member.profile.clone(), heartbeat: member.heartbeat }
        };
        if (listed.profile.boot, listed.profile.nonce) != process {
            // Another process with the sender's node ID has superseded it. Reply with that one's
            // entry.
            self.refuse(GossipRejection::Superseded);
            let body = MessageBody::Profiles { entries: vec![listed] };
            return vec![self.outgoing(Recipient::Address(peer), body)];
        }
        let mut sends = self.relay_heartbeat(from);
        sends.extend(self.handle_body(now_ms, from, body));
        sends
    }

    fn handle_body(
        &mut self,
        now_ms: u64,
        from: NodeId,
        body: MessageBody,
    ) -> Vec<OutgoingMessage> {
        match body {
            MessageBody::List { kind, node_states, rows } => {
                self.handle_list(now_ms, from, kind, &node_states, &rows)
            }
            MessageBody::Want { tags } => self.reply_to_want(from, &tags),
            MessageBody::Profiles { entries } if entries.len() > ENTRIES_MAX => {
                self.refuse(GossipRejection::Oversize);
                Vec::new()
            }
            MessageBody::Profiles { entries } => {
                for entry in entries {
                    self.requested_tags.remove(&entry.profile.tag());
                    self.merge_entry(entry, now_ms, false);
                }
                Vec::new()
            }
        }
    }

    fn handle_list(
        &mut self,
        now_ms: u64,
        from: NodeId,
        kind: ListKind,
        node_states: &[NodeState],
        rows: &[u8],
    ) -> Vec<OutgoingMessage> {
        if node_states.len() > NODE_STATES_MAX || rows.len() > self.config.message_max_bytes {
            self.refuse(GossipRejection::Oversize);
            return Vec::new();
        }
        let mut diff = ListDiff {
            freshness: vec![RowFreshness::Missing; self.members.len()],
            ..ListDiff::default()
        };
        if self.merge_rows(now_ms, from, node_states, rows, &mut diff).is_err() {
            self.refuse(GossipRejection::Malformed);
            return Vec::new();
        }
        self.record_helper_reply(from);
        if kind == ListKind::Ping {
            // Advance the counter, so that the reply is newer than any heartbeat the requester has.
            self.beat();
            return vec![
                self.outgoing(
                    Recipient::Node(from),
                    self.list(std::iter::empty(), ListKind::Reply),
                ),
            ];
        }
        let mut sends = Vec::new();
        for tags in diff.unknown.chunks(WANT_MAX).take(WANTS_PER_LIST) {
            self.requested_tags.extend(tags.iter().map(|tag| (*tag, self.detector_ms)));
            sends.push(
                self.outgoing(Recipient::Node(from), MessageBody::Want { tags: tags.to_vec() }),
            );
        }
        if kind != ListKind::Reply {
            sends.extend(self.reply_to_list(from, kind, &diff.freshness));
        }
        if kind == ListKind::Probe {
            let up_to_date = |(index, state): (usize, &RowFreshness)| {
                (*state == RowFreshness::Current).then_some(index)
            };
            let silent = diff.freshness.iter().enumerate().filter_map(up_to_date).collect();
            sends.extend(self.probe_on_behalf(from, silent));
        }
        sends
    }

    /// Merges the rows into the local list in one pass, since both are sorted by tag.
    fn merge_rows(
        &mut self,
        now_ms: u64,
        from: NodeId,
        node_states: &[NodeState],
        mut bytes: &[u8],
        diff: &mut ListDiff,
    ) -> Result<(), MalformedRow> {
        let mut cursor = 0;
        while !bytes.is_empty() {
            let row = Row::unpack(&mut bytes)?;
            let node_state = *node_states.get(usize::from(row.state_index)).ok_or(MalformedRow)?;
            if row.tag == self.my_tag {
                self.refute_if_suspected(from, &row);
                continue;
            }
            if self.by_tag.get(cursor).is_none_or(|tag_entry| tag_entry.tag > row.tag) {
                cursor = self.by_tag.partition_point(|tag_entry| tag_entry.tag < row.tag);
            }
            while self.by_tag.get(cursor).is_some_and(|tag_entry| tag_entry.tag < row.tag) {
                cursor += 1;
            }
            match self.by_tag.get(cursor).filter(|tag_entry| tag_entry.tag == row.tag) {
                Some(&TagEntry { index, current, .. }) => {
                    let index = index as usize;
                    diff.freshness[index] = match current {
                        true => self.merge_row(index, &row, node_state, now_ms),
                        false => RowFreshness::Stale,
                    };
                }
                None if self.should_request_profile(&row) => diff.unknown.push(row.tag),
                None => {}
            }
        }
        Ok(())
    }

    fn merge_row(
        &mut self,
        index: usize,
        row: &Row,
        node_state: NodeState,
        now_ms: u64,
    ) -> RowFreshness {
        let member = &self.members[index];
        let version = (row.refutation, row.counter);
        if version > member.heartbeat.version() {
            let heartbeat = HeartbeatState {
                refutation: row.refutation,
                counter: row.counter,
                mark: row.mark(&member.profile),
                node_state,
                leaving: row.leaving,
            };
            self.advance(index, heartbeat, now_ms);
            return RowFreshness::Current;
        }
        if version < member.heartbeat.version() {
            return RowFreshness::Stale;
        }
        // Both nodes have the same last heartbeat, and the sender's probes have already timed out.
        if row.status == MemberStatus::Down && member.status == MemberStatus::Suspect {
            self.set_status(index, MemberStatus::Down, now_ms);
        }
        RowFreshness::Current
    }

    /// Refutes a peer's suspicion of this node, unless the suspicion predates the last refutation.
    fn refute_if_suspected(&mut self, accuser: NodeId, row: &Row) {
        let accused = row.status != MemberStatus::Alive && !row.leaving;
        if accused && !self.heartbeat.leaving && row.refutation >= self.heartbeat.refutation {
            self.heartbeat.refutation = row.refutation.saturating_add(1);
            self.beat();
            self.local_health.penalize();
            self.counters.refutations += 1;
            let refutation = self.heartbeat.refutation;
            self.emit(GossipEvent::Refuted { accuser, refutation });
        }
    }

    /// Returns whether to request the profile of an unknown tag. Skips members that are down
    /// (otherwise they would never be forgotten everywhere), recently requested tags, and this
    /// node's own old tags.
    fn should_request_profile(&self, row: &Row) -> bool {
        let retry_ms = 2 * self.config.interval_ms;
        let recent = |requested_ms: &u64| self.detector_ms.saturating_sub(*requested_ms) < retry_ms;
        row.status.is_up()
            && !row.leaving
            && !self.my_retired_tags.contains(&row.tag)
            && !self.requested_tags.get(&row.tag).is_some_and(recent)
    }

    /// Replies with the rows that were stale in the sender's list. If that list was complete, also
    /// adds the members that it lacked. Those that are down are left out, or a forgotten member
    /// would keep coming back.
    fn reply_to_list(
        &mut self,
        from: NodeId,
        kind: ListKind,
        freshness: &[RowFreshness],
    ) -> Option<OutgoingMessage> {
        let mut body = None;
        {
            let should_send = |tag_entry: &&TagEntry| {
                let member = &self.members[tag_entry.index as usize];
                let send_missing = kind == ListKind::Complete && member.status.is_up();
                match freshness.get(tag_entry.index as usize) {
                    _ if !tag_entry.current || member.profile.id == from => false,
                    Some(RowFreshness::Stale) => true,
                    Some(RowFreshness::Missing) => send_missing,
                    Some(RowFreshness::Current) | None => false,
                }
            };
            let mut indexes =
                self.by_tag.iter().filter(should_send).map(|tag_entry| tag_entry.index as usize);
            if let Some(first) = indexes.next() {
                body = Some(self.list(std::iter::once(first).chain(indexes), ListKind::Reply));
            } else if kind == ListKind::Probe {
                // An empty reply shows the prober that its messages get through.
                body = Some(self.list(std::iter::empty(), ListKind::Reply));
            }
        }
        body.map(|body| self.outgoing(Recipient::Node(from), body))
    }

    fn reply_to_want(&mut self, from: NodeId, tags: &[ProfileTag]) -> Vec<OutgoingMessage> {
        if tags.len() > WANT_MAX {
            self.refuse(GossipRejection::Oversize);
            return Vec::new();
        }
        let mut batches = vec![Vec::new()];
        let capacity = self.config.message_max_bytes - 4 * 1024;
        let mut used = 0;
        for tag in tags {
            let tag_entry = self.by_tag.binary_search_by_key(tag, |tag_entry| tag_entry.tag);
            let Ok(tag_entry) = tag_entry.map(|at| self.by_tag[at]) else { continue };
            let member = &self.members[tag_entry.index as usize];
            let size = member.profile.size_bound() + 80;
            if used + size > capacity {
                batches.push(Vec::new());
                used = 0;
            }
            used += size;
            if let Some(batch) = batches.last_mut() {
                batch.push(MemberEntry {
                    profile: member.profile.clone(),
                    heartbeat: member.heartbeat,
                });
            }
        }
        batches.retain(|entries| !entries.is_empty());
        batches
            .into_iter()
            .map(|entries| self.outgoing(Recipient::Node(from), MessageBody::Profiles { entries }))
            .collect()
    }

    /// Merges a full entry, or returns false if it is rejected. `direct` means that the member sent
    /// the entry itself.
    fn merge_entry(&mut self, entry: MemberEntry, now_ms: u64, direct: bool) -> bool {
        let profile = &entry.profile;
        if profile.check().is_err() {
            self.refuse(GossipRejection::Malformed);
            return false;
        }
        if !is_compatible_cluster(self.me.cluster, profile.cluster) {
            self.refuse(GossipRejection::Foreign);
            let (cluster, address) = (profile.cluster, profile.addresses.peer.clone());
            if self.foreign_reported.len() < FOREIGN_REPORTED_MAX
                && self.foreign_reported.insert(cluster)
            {
                self.emit(GossipEvent::Foreign { cluster, address });
            }
            return false;
        }
        if profile.id == self.me.id {
            self.merge_own_id(&entry);
            return true;
        }
        match self.by_id.get(&profile.id) {
            Some(&index) => {
                self.merge_known_member(index, entry, now_ms, direct);
                true
            }
            None => self.admit(entry, now_ms),
        }
    }

    fn admit(&mut self, entry: MemberEntry, now_ms: u64) -> bool {
        let id = entry.profile.id;
        if self.members.len() >= self.config.members_max && !self.pinned.contains(&id) {
            self.refuse(GossipRejection::Full);
            return false;
        }
        let (tag, index, mark) = (entry.profile.tag(), self.members.len(), entry.heartbeat.mark);
        let interval_ms = self.config.interval_ms;
        self.members.push(Member::new(entry, tag, self.detector_ms, now_ms, interval_ms));
        self.by_id.insert(id, index);
        self.insert_tag(TagEntry { tag, index: index as u32, current: true });
        self.emit(GossipEvent::Joined(id));
        self.load_remembered_mark(index);
        self.check_mark(index, mark);
        true
    }

    fn merge_known_member(&mut self, index: usize, entry: MemberEntry, now_ms: u64, direct: bool) {
        let member = &self.members[index];
        let theirs = (entry.profile.boot, entry.profile.nonce);
        if theirs.0 == member.profile.boot && theirs.1 != member.profile.nonce {
            self.report_clone(index, &entry.profile);
        }
        if theirs > self.members[index].process() {
            self.supersede(index, entry, now_ms);
        } else if theirs == self.members[index].process() {
            if entry.profile.revision > self.members[index].profile.revision {
                self.replace_profile(index, &entry);
            }
            if entry.heartbeat.version() > self.members[index].heartbeat.version() {
                self.advance(index, entry.heartbeat, now_ms);
            }
            self.retire_tag(index, entry.profile.tag());
        } else {
            if direct {
                self.track_stale_process(index, &entry);
            }
            self.retire_tag(index, entry.profile.tag());
        }
    }

    /// Replaces a member's process with a newer one, and discards the old heartbeat history.
    fn supersede(&mut self, index: usize, entry: MemberEntry, now_ms: u64) {
        let (id, boot, heartbeat) = (entry.profile.id, entry.profile.boot, entry.heartbeat);
        let interval_ms = self.config.interval_ms;
        let restarted = boot > self.members[index].profile.boot;
        self.replace_profile(index, &entry);
        let member = &mut self.members[index];
        let old = std::mem::replace(
            member,
            Member::new(entry, member.tag, self.detector_ms, now_ms, interval_ms),
        );
        let new_status = member.status;
        (member.status, member.since_ms, member.retired_tags) =
            (old.status, old.since_ms, old.retired_tags);
        member.clone_reported = old.clone_reported && !restarted;
        member.clone_heard = old.clone_heard;
        if restarted {
            self.emit(GossipEvent::Restarted { id, boot });
        }
        self.set_status(index, new_status, now_ms);
        self.load_remembered_mark(index);
        self.check_mark(index, heartbeat.mark);
    }

    fn replace_profile(&mut self, index: usize, entry: &MemberEntry) {
        let old = self.members[index].tag;
        let tag = entry.profile.tag();
        self.by_tag.retain(|tag_entry| tag_entry.tag != old && tag_entry.tag != tag);
        let member = &mut self.members[index];
        member.retired_tags.retain(|other| *other != tag);
        (member.profile, member.tag) = (entry.profile.clone(), tag);
        member.changed_ms = self.detector_ms;
        self.insert_tag(TagEntry { tag, index: index as u32, current: true });
        self.retire_tag(index, old);
    }

    /// Records `tag` as a superseded tag of the member, so that it is not requested again.
    fn retire_tag(&mut self, index: usize, tag: ProfileTag) {
        let member = &mut self.members[index];
        if tag == member.tag || member.retired_tags.contains(&tag) {
            return;
        }
        member.retired_tags.insert(0, tag);
        let dropped =
            member.retired_tags.split_off(member.retired_tags.len().min(RETIRED_TAGS_MAX));
        self.by_tag.retain(|tag_entry| !dropped.contains(&tag_entry.tag));
        self.insert_tag(TagEntry { tag, index: index as u32, current: false });
    }

    fn insert_tag(&mut self, tag_entry: TagEntry) {
        let at = self.by_tag.partition_point(|other| other.tag < tag_entry.tag);
        self.by_tag.insert(at, tag_entry);
    }

    fn advance(&mut self, index: usize, heartbeat: HeartbeatState, now_ms: u64) {
        self.members[index].advance(heartbeat, self.detector_ms);
        let status = if heartbeat.leaving { MemberStatus::Down } else { MemberStatus::Alive };
        self.set_status(index, status, now_ms);
        self.check_mark(index, heartbeat.mark);
    }

    fn load_remembered_mark(&mut self, index: usize) {
        let member = &mut self.members[index];
        member.remembered_mark = self.marks.get(&member.profile.id).copied().unwrap_or(0);
    }

    fn check_mark(&mut self, index: usize, received: u64) {
        let Member { profile, remembered_mark: remembered, .. } = &self.members[index];
        let (id, remembered) = (profile.id, *remembered);
        if received < remembered && !self.members[index].rollback_reported {
            self.members[index].rollback_reported = true;
            self.emit(GossipEvent::MarkBehind { id, heard: received, remembered });
        }
        if received > remembered {
            self.remember_mark(id, received);
        }
    }
}
