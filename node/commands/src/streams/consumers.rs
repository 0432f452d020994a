//! The groups of a stream, their consumers and their pending entries.

use std::ops::Range;

use bytes::Bytes;
use kvasir_core::redis::stream::{Delivery, StreamId};
use serde::{Deserialize, Serialize};

use super::{CONSUMERS, ENTRIES, GROUPS, OWNED, PENDING, Stream, decode, encode, id_of, id_probe};
use crate::collection::Probe;
use crate::data::{BYTES_PER_WORK, Data};
use crate::error::{CommandError, CommandResult};
use crate::wire::put_bytes;

/// A consumer that finds nothing is noted only this often, so that most polls need no write.
const SEEN_STEP_MS: u64 = 1_000;

pub(super) struct Group {
    pub name: Bytes,
    /// Begins the keys of its consumers and pending entries.
    pub prefix: Vec<u8>,
    /// That of the last entry that was delivered.
    pub last_id: StreamId,
    pub entries_read: Option<u64>,
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Consumer {
    /// When it last asked for entries.
    pub seen_ms: u64,
    /// When it last got some.
    pub active_ms: Option<u64>,
}

#[derive(Clone)]
pub(super) struct Pending {
    pub consumer: Bytes,
    pub delivery: Delivery,
}

fn extended(prefix: &[u8], name: &[u8]) -> Vec<u8> {
    let mut prefix = prefix.to_vec();
    put_bytes(&mut prefix, name);
    prefix.push(0);
    prefix
}

/// Returns the error for a key or group that is absent.
pub(super) fn no_key_or_group(key: &[u8], group: &[u8], end: &str) -> CommandError {
    let parts = [b"NOGROUP No such key '", key, b"' or consumer group '", group, b"'"];
    CommandError::Reply([&parts.concat(), end.as_bytes()].concat().into())
}

/// Returns the error for a group that a stream lacks.
pub(super) fn no_group(key: &[u8], group: &[u8]) -> CommandError {
    let parts = [b"NOGROUP No such consumer group '", group, b"' for key name '", key, b"'"];
    CommandError::Reply(parts.concat().into())
}

impl Group {
    pub fn new(name: Bytes, (last_id, entries_read): (StreamId, Option<u64>)) -> Self {
        Self { prefix: extended(b"", &name), name, last_id, entries_read }
    }

    /// Returns the index and the prefix of its pending entries, or of those of one consumer.
    pub fn pending_place(&self, consumer: Option<&[u8]>) -> (usize, Vec<u8>) {
        match consumer {
            None => (PENDING, self.prefix.clone()),
            Some(consumer) => (OWNED, extended(&self.prefix, consumer)),
        }
    }
}

impl Pending {
    fn decode(id: StreamId, value: &Bytes) -> Self {
        let (consumer, delivered_ms, deliveries) = decode(value);
        Self {
            consumer: value.slice_ref(consumer),
            delivery: Delivery { id, delivered_ms, deliveries },
        }
    }

    fn encode(&self) -> Bytes {
        encode(&(&self.consumer, self.delivery.delivered_ms, self.delivery.deliveries))
    }

    pub fn idle_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.delivery.delivered_ms)
    }
}

impl Stream {
    pub fn group(&mut self, data: &mut Data, name: &Bytes) -> CommandResult<Option<Group>> {
        Ok(self.get(data, GROUPS, name)?.map(|value| Group::new(name.clone(), decode(&value))))
    }

    pub fn groups(&mut self, data: &mut Data) -> CommandResult<Vec<Group>> {
        let all = (GROUPS, 0..self.tree.index_len(GROUPS));
        self.collect(data, all, |one| Group::new(one.share(one.key), decode(one.value)))
    }

    pub fn put_group(&mut self, data: &mut Data, group: &Group) -> CommandResult {
        let value = encode(&(group.last_id, group.entries_read));
        self.set(data, (GROUPS, Probe::new(0, &group.name, b"")), Some(value))
    }

    /// Removes a group without reading its consumers or pending entries.
    pub fn remove_group(&mut self, data: &mut Data, group: &Group) -> CommandResult {
        for index in [CONSUMERS, PENDING, OWNED] {
            let ranks = self.ranks_under(data, (index, &group.prefix))?;
            self.tree.remove_range(data, index, ranks)?;
        }
        self.set(data, (GROUPS, Probe::new(0, &group.name, b"")), None)
    }

    /// Returns the number of entries that a group has yet to deliver.
    pub fn lag(&mut self, data: &mut Data, group: &Group) -> CommandResult<usize> {
        Ok(self.ranks_after(data, (ENTRIES, b""), group.last_id)?.len())
    }

    /// Returns the ranks of the keys that begin with the prefix of a group or consumer.
    pub fn ranks_under(
        &mut self,
        data: &mut Data,
        (index, prefix): (usize, &[u8]),
    ) -> CommandResult<Range<usize>> {
        let above = [&prefix[..prefix.len() - 1], &[1]].concat();
        let ranks = self.tree.rank(data, index, prefix)?..self.tree.rank(data, index, &above)?;
        Ok(if self.tree.is_complete() { ranks } else { 0..0 })
    }

    pub fn consumer(
        &mut self,
        data: &mut Data,
        (group, name): (&Group, &[u8]),
    ) -> CommandResult<Option<Consumer>> {
        Ok(self.get(data, CONSUMERS, &[&group.prefix, name].concat())?.map(|value| decode(&value)))
    }

    pub fn consumers(
        &mut self,
        data: &mut Data,
        group: &Group,
    ) -> CommandResult<Vec<(Bytes, Consumer)>> {
        let ranks = self.ranks_under(data, (CONSUMERS, &group.prefix))?;
        self.collect(data, (CONSUMERS, ranks), |one| {
            (one.share(&one.key[group.prefix.len()..]), decode(one.value))
        })
    }

    pub fn put_consumer(
        &mut self,
        data: &mut Data,
        (group, name): (&Group, &[u8]),
        consumer: Option<Consumer>,
    ) -> CommandResult {
        let probe = Probe::new(0, &group.prefix, name);
        self.set(data, (CONSUMERS, probe), consumer.as_ref().map(encode))
    }

    /// Notes that a consumer has asked for entries, and whether it got any. Creates it if necessary.
    pub fn note_consumer(
        &mut self,
        data: &mut Data,
        (group, name): (&Group, &[u8]),
        (now_ms, is_active): (u64, bool),
    ) -> CommandResult {
        self.update(data, (CONSUMERS, [Probe::new(0, &group.prefix, name)]), |_, value| {
            let old = value.as_deref().map(decode::<Consumer>);
            if is_active || old.is_none_or(|old| old.seen_ms.abs_diff(now_ms) >= SEEN_STEP_MS) {
                let active_ms = is_active.then_some(now_ms).or(old.and_then(|old| old.active_ms));
                *value = Some(encode(&Consumer { seen_ms: now_ms, active_ms }));
            }
        })
    }

    /// Returns the ranks of all pending entries of a group or of one consumer, for [`Self::pending`].
    pub fn pending_ranks(
        &mut self,
        data: &mut Data,
        (group, consumer): (&Group, Option<&[u8]>),
    ) -> CommandResult<Range<usize>> {
        let (index, prefix) = group.pending_place(consumer);
        self.ranks_under(data, (index, &prefix))
    }

    /// Returns the pending entries with these ranks in the [place](Group::pending_place) of a group or
    /// of one consumer.
    pub fn pending(
        &mut self,
        data: &mut Data,
        (group, consumer): (&Group, Option<&[u8]>),
        ranks: Range<usize>,
    ) -> CommandResult<Vec<Pending>> {
        if consumer.is_none() {
            return self.collect(data, (PENDING, ranks), |one| {
                Pending::decode(id_of(one), &one.share(one.value))
            });
        }
        let (ids, mut all) = (self.collect(data, (OWNED, ranks), id_of)?, Vec::new());
        self.update_pending(data, (group, &ids), |_, pending| all.extend(pending.clone()))?;
        Ok(all)
    }

    /// Lets `change` read and replace the pending entry of each ID, given its position.
    pub fn update_pending(
        &mut self,
        data: &mut Data,
        (group, ids): (&Group, &[StreamId]),
        mut change: impl FnMut(usize, &mut Option<Pending>),
    ) -> CommandResult {
        data.copy(ids.len() * group.prefix.len())?;
        let probes = ids.iter().enumerate().map(|(at, id)| id_probe(at, &group.prefix, *id));
        // Each ID that a consumer has lost or gained.
        let (mut moves, mut bytes, max_bytes) = (Vec::new(), 0, data.copyable_bytes);
        self.update(data, (PENDING, probes), |at, value| {
            let mut pending = value.as_ref().map(|value| Pending::decode(ids[at], value));
            let old_owner = pending.as_ref().map(|old| old.consumer.clone());
            change(at, &mut pending);
            let new_owner = pending.as_ref().map(|new| new.consumer.clone());
            bytes += old_owner.iter().chain(&new_owner).map(Bytes::len).sum::<usize>();
            if bytes > max_bytes {
                return;
            } else if old_owner != new_owner {
                moves.extend(old_owner.map(|owner| (owner, ids[at], false)));
                moves.extend(new_owner.map(|owner| (owner, ids[at], true)));
            }
            *value = pending.as_ref().map(Pending::encode);
        })?;
        data.copy(bytes)?;
        data.charge(bytes / BYTES_PER_WORK)?;
        let probes = moves.iter().enumerate();
        let probes =
            probes.map(|(at, (owner, id, _))| id_probe(at, &extended(&group.prefix, owner), *id));
        self.update(data, (OWNED, probes), |at, value| *value = moves[at].2.then(Bytes::new))
    }
}
