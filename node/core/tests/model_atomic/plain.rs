//! Plain commands, as `node/src/coordinator` and `node/src/replica/order.rs` run them at a strict quorum.

use kvasir_core::version::{
    Change, Context, Key, Leaf, Minted, Minter, Outranked, Sibling, SiblingSet, Stamp, Timing,
};

use super::commands::{Answer, Content, Verb};
use super::replica::{Request, decode};
use super::rules::Weakness;
use super::world::{Phase, Task, World};

const ROUNDS_MAX: u32 = 4;

/// Of a SET.
#[derive(Default)]
pub struct Plain {
    /// It has read nothing, and relies on replicas to report what outranks it.
    is_blind: bool,
    /// What they reported.
    covers: Context,
    above: Stamp,
}

impl World<'_> {
    pub fn wake_plain(&mut self, task: &mut Task) {
        if task.tries == 0 {
            return self.fail(task);
        }
        task.tries -= 1;
        let command = &self.calls[task.calls[0]].command;
        match (task.phase, command.verb) {
            (Phase::Waiting, Verb::Set) => self.set_blindly(task),
            (Phase::Waiting, Verb::Put) => {
                let Answer { left: found, context: covers, .. } = command.seen.clone();
                let leaves = vec![Leaf { payload: command.payload(), ends_ms: None, stamp: None }];
                let mut answer = Answer { found, ..Answer::default() };
                answer.left.content = Content::Set([command.value()].into());
                task.answers = vec![answer];
                let (above, timing) = (Stamp(0), Timing::default());
                self.write(task, Change { covers, leaves, counts: vec![], above, timing });
            }
            (Phase::Waiting | Phase::Reading, _) => self.read(task),
            (phase, _) => self.broadcast(task, phase, &Request::Store(task.out.clone())),
        }
    }

    pub fn advance_plain(&mut self, task: &mut Task) {
        let entry = self.entry(task);
        let (is_read, is_stored) = (task.reaches(&entry.read), task.reaches(&entry.write));
        match task.phase {
            Phase::Reading if is_read => {
                task.out =
                    task.sets.iter().fold(SiblingSet::new(), |all, set| all.merge(&decode(set)));
                if is_stored && task.sets.iter().all(|set| *set == task.sets[0]) {
                    self.run_plain(task);
                } else {
                    self.broadcast(task, Phase::Repairing, &Request::Store(task.out.clone()));
                }
            }
            Phase::Repairing if is_stored => self.run_plain(task),
            Phase::Storing if is_stored && !task.plain.is_blind => self.answer(task),
            Phase::Storing if is_stored && (is_read || self.weak(Weakness::SetHearsNoReaders)) => {
                match task
                    .outranked
                    .take()
                    .filter(|_| self.calls[task.calls[0]].writes < ROUNDS_MAX)
                {
                    None => self.answer(task),
                    Some(above) => self.set_again(task, above),
                }
            }
            _ => {}
        }
    }

    fn read(&mut self, task: &mut Task) {
        task.plain.is_blind = false;
        self.broadcast(task, Phase::Reading, &Request::Read);
    }

    /// Runs the command on what was read.
    fn run_plain(&mut self, task: &mut Task) {
        let (now_ms, read) = (self.now_ms(task.node), &task.out);
        if self.family.keeps_siblings {
            task.answers = vec![Answer::of_siblings(read, now_ms)];
            return self.answer(task);
        }
        let mut key = Key::of(read, now_ms);
        task.answers = vec![self.calls[task.calls[0]].command.run(&mut key, None)];
        match key.change(read) {
            Some(change) => self.write(task, change),
            None => self.answer(task),
        }
    }

    fn set_again(&mut self, task: &mut Task, Outranked { dots, stamp }: Outranked) {
        self.note(task.node, "SET outranked");
        let now_ms = self.now_ms(task.node);
        self.nodes[task.node].clock.observe(stamp, now_ms);
        if dots.is_empty() {
            return self.read(task);
        }
        dots.into_iter().for_each(|dot| task.plain.covers.insert(dot));
        task.plain.above = task.plain.above.max(stamp);
        self.set_blindly(task);
    }

    fn set_blindly(&mut self, task: &mut Task) {
        let held = &self.nodes[task.node].record.set;
        if held.has_parts() {
            return self.read(task);
        }
        let command = &self.calls[task.calls[0]].command;
        let leaf = Leaf { payload: command.payload(), ends_ms: command.ends_ms, stamp: None };
        let mut covers = task.plain.covers.clone();
        covers.join(held.context());
        let above = task.plain.above.max(held.top().map_or(Stamp(0), |(_, top)| top.stamp));
        let timing = Timing::of(held, self.now_ms(task.node));
        (task.plain.is_blind, task.answers) = (true, vec![Answer::default()]);
        self.write(task, Change { covers, leaves: vec![leaf], counts: Vec::new(), above, timing });
    }

    fn write(&mut self, task: &mut Task, Change { covers, leaves, counts, above, timing }: Change) {
        if self.reclaim.refuses(task.generation) || !self.serves(task.node) {
            return self.fail(task);
        }
        self.calls[task.calls[0]].writes += 1;
        let is_fallback = !self.network.cut.is_empty() && self.one_in(5);
        let (now_ms, fallback) = (self.now_ms(task.node), Minter::new(self.random()));
        let is_timed = !self.family.keeps_siblings && !self.weak(Weakness::NoTimeline);
        let node = &mut self.nodes[task.node];
        let stamp = node.clock.now(now_ms).max(above.next());
        let siblings: Vec<Sibling> = leaves.into_iter().map(|leaf| leaf.sibling(stamp)).collect();
        let (minter, record) = match is_fallback {
            true => (&fallback, None),
            false => (&node.minter, Some(node.record.clone())),
        };
        let minted = minter.mint_exactly(record, (&covers, &[]), siblings, &counts);
        let minted = minted.expect("the context was read");
        let Minted { record, delta, .. } =
            if is_timed { minted.timed(timing, stamp) } else { minted };
        self.spreading.push(delta.context().clone());
        if is_fallback {
            self.note(task.node, "fallback write");
            self.hints.push(delta);
            return self.fail(task);
        }
        task.out =
            if !task.plain.is_blind && delta.sets_ttl() { record.set.clone() } else { delta };
        node.put(record);
        self.broadcast(task, Phase::Storing, &Request::Store(task.out.clone()));
    }
}
