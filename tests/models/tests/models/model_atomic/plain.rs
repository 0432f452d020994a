//! Plain (non-atomic) commands, as `node/server/src/coordinator` and `node/server/src/replica/write_intent.rs`
//! run them at a strict quorum.

use kvasir_core::redis::{KeyChange, PendingEntry, RedisKey, WriteTiming};
use kvasir_core::version::{
    Context, DotAllocator, LocalWrite, Outranked, Sibling, SiblingSet, Timestamp,
};

use super::commands::{Content, Response, Verb};
use super::replica::{Request, decode};
use super::rules::Mutation;
use super::world::{Phase, Task, World};

const MAX_SET_ATTEMPTS: u32 = 4;

/// The state of a plain SET, which is written again while replicas report siblings that outrank it.
#[derive(Default)]
pub struct PlainState {
    /// The SET has read nothing, and relies on replicas to report siblings that outrank it.
    is_blind: bool,
    /// The dots of the outranking siblings, which the next attempt supersedes.
    covers: Context,
    timestamp_floor: Timestamp,
}

impl World<'_> {
    pub fn wake_plain(&mut self, task: &mut Task) {
        if task.tries_left == 0 {
            return self.fail(task);
        }
        task.tries_left -= 1;
        let command = &self.calls[task.calls[0]].command;
        match (task.phase, command.verb) {
            (Phase::Waiting, Verb::Set) => self.set_blindly(task),
            (Phase::Waiting, Verb::Put) => {
                let Response { after: before, context: covers, .. } = command.last_response.clone();
                let entries = vec![PendingEntry {
                    payload: command.payload(),
                    expires_ms: None,
                    timestamp: None,
                }];
                let mut response = Response { before, ..Response::default() };
                response.after.content = Content::Set([command.value()].into());
                task.responses = vec![response];
                let (timestamp_floor, timing) = (Timestamp(0), WriteTiming::default());
                self.write(
                    task,
                    KeyChange { covers, entries, increments: vec![], timestamp_floor, timing },
                );
            }
            (Phase::Waiting | Phase::Reading, _) => self.read(task),
            (phase, _) => self.broadcast(task, phase, &Request::Store(task.to_store.clone())),
        }
    }

    pub fn advance_plain(&mut self, task: &mut Task) {
        let entry = self.entry(task);
        let (is_read, is_stored) = (task.reaches(&entry.read), task.reaches(&entry.write));
        match task.phase {
            Phase::Reading if is_read => {
                task.to_store =
                    task.sets.iter().fold(SiblingSet::new(), |all, set| all.merge(&decode(set)));
                if is_stored && task.sets.iter().all(|set| *set == task.sets[0]) {
                    self.run_plain(task);
                } else {
                    self.broadcast(task, Phase::Repairing, &Request::Store(task.to_store.clone()));
                }
            }
            Phase::Repairing if is_stored => self.run_plain(task),
            Phase::Storing if is_stored && !task.plain.is_blind => self.respond(task),
            Phase::Storing
                if is_stored && (is_read || self.has_mutation(Mutation::SetSkipsReadQuorum)) =>
            {
                match task
                    .outranked
                    .take()
                    .filter(|_| self.calls[task.calls[0]].writes < MAX_SET_ATTEMPTS)
                {
                    None => self.respond(task),
                    Some(outranked) => self.set_again(task, outranked),
                }
            }
            _ => {}
        }
    }

    fn read(&mut self, task: &mut Task) {
        task.plain.is_blind = false;
        self.broadcast(task, Phase::Reading, &Request::Read);
    }

    /// Runs the command on the result of the quorum read.
    fn run_plain(&mut self, task: &mut Task) {
        let (now_ms, read) = (self.now_ms(task.node), &task.to_store);
        if self.family.keeps_siblings {
            task.responses = vec![Response::from_siblings(read, now_ms)];
            return self.respond(task);
        }
        let mut key = RedisKey::from_set(read, now_ms);
        task.responses = vec![self.calls[task.calls[0]].command.run(&mut key, None)];
        match key.into_change(read) {
            Some(change) => self.write(task, change),
            None => self.respond(task),
        }
    }

    fn set_again(&mut self, task: &mut Task, Outranked { dots, timestamp }: Outranked) {
        self.record_event(task.node, "SET outranked");
        let now_ms = self.now_ms(task.node);
        self.nodes[task.node].clock.observe(timestamp, now_ms);
        if dots.is_empty() {
            return self.read(task);
        }
        dots.into_iter().for_each(|dot| task.plain.covers.insert(dot));
        task.plain.timestamp_floor = task.plain.timestamp_floor.max(timestamp);
        self.set_blindly(task);
    }

    fn set_blindly(&mut self, task: &mut Task) {
        let stored = &self.nodes[task.node].record.set;
        if stored.has_elements() {
            return self.read(task);
        }
        let command = &self.calls[task.calls[0]].command;
        let entry = PendingEntry {
            payload: command.payload(),
            expires_ms: command.expires_ms,
            timestamp: None,
        };
        let mut covers = task.plain.covers.clone();
        covers.join(stored.context());
        let timestamp_floor = task
            .plain
            .timestamp_floor
            .max(stored.top().map_or(Timestamp(0), |(_, top)| top.timestamp));
        let timing = WriteTiming::from_read(stored, self.now_ms(task.node));
        (task.plain.is_blind, task.responses) = (true, vec![Response::default()]);
        self.write(
            task,
            KeyChange {
                covers,
                entries: vec![entry],
                increments: Vec::new(),
                timestamp_floor,
                timing,
            },
        );
    }

    fn write(
        &mut self,
        task: &mut Task,
        KeyChange { covers, entries, increments, timestamp_floor, timing }: KeyChange,
    ) {
        if self.reclaim.rejects(task.generation) || !self.serves(task.node) {
            return self.fail(task);
        }
        self.calls[task.calls[0]].writes += 1;
        let is_fallback = !self.network.cut.is_empty() && self.one_in(5);
        let (now_ms, fallback) = (self.now_ms(task.node), DotAllocator::new(self.random()));
        let has_timeline = !self.family.keeps_siblings && !self.has_mutation(Mutation::NoTimeline);
        let node = &mut self.nodes[task.node];
        let timestamp = node.clock.now(now_ms).max(timestamp_floor.next());
        let siblings: Vec<Sibling> =
            entries.into_iter().map(|entry| entry.into_sibling(timestamp)).collect();
        let (allocator, record) = match is_fallback {
            true => (&fallback, None),
            false => (&node.allocator, Some(node.record.clone())),
        };
        let local_write = allocator.write_exact(record, (&covers, &[]), siblings, &increments);
        let local_write = local_write.expect("the context was read");
        let LocalWrite { record, delta, .. } =
            if has_timeline { local_write.with_timeline(timing, timestamp) } else { local_write };
        self.unreplicated.push(delta.context().clone());
        if is_fallback {
            self.record_event(task.node, "fallback write");
            self.hints.push(delta);
            return self.fail(task);
        }
        task.to_store =
            if !task.plain.is_blind && delta.has_ttl_change() { record.set.clone() } else { delta };
        node.put(record);
        self.broadcast(task, Phase::Storing, &Request::Store(task.to_store.clone()));
    }
}
