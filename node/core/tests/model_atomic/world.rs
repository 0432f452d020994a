//! The nodes, the network and the requests of one history.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use bytes::Bytes;
use kvasir_core::atomic::WINDOW_MAX_MS;
use kvasir_core::quorum::{Progress, Tally};
use kvasir_core::version::{Context, Digest, Outranked, SiblingSet};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use super::commands::{Answer, Command, Content, SUM, Verb};
use super::judge::{Call, Moment};
use super::moves::{Entry, Ring, node_id};
use super::plain::Plain;
use super::proposer::Batch;
use super::reclaim::Reclaim;
use super::replica::{Node, Reply, Request};
use super::rules::{Family, Promise, Weakness};

/// How often things happened, to show that histories reach them.
pub type Counts = BTreeMap<&'static str, u64>;

#[derive(Clone, Debug)]
pub enum Body {
    Request(Request),
    Reply(Reply),
}

#[derive(Clone, Debug)]
pub struct Message {
    pub from: usize,
    pub to: usize,
    /// Pairs a reply with its broadcast; 0 where nobody waits.
    pub broadcast: u64,
    /// Of the partition's entry.
    pub version: u64,
    pub generation: u64,
    pub body: Body,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    Waiting,
    Preparing,
    Accepting,
    Reading,
    Repairing,
    /// A commit or a plain write.
    Storing,
    Ended,
}

/// A batch of atomic commands or one plain command, at its coordinator.
pub struct Task {
    pub node: usize,
    /// Indexes into the history.
    pub calls: Vec<usize>,
    pub atomic: bool,
    pub phase: Phase,
    pub generation: u64,
    /// What is left of its deadline.
    pub tries: u32,
    pub wakes_at: u64,
    pub broadcast: u64,
    pub version: u64,
    /// Who answered the current broadcast, and what.
    pub acks: Vec<usize>,
    pub sets: Vec<Bytes>,
    pub outranked: Option<Outranked>,
    /// What it stores, and answers then.
    pub out: SiblingSet,
    pub answers: Vec<Answer>,
    pub batch: Batch,
    pub plain: Plain,
}

/// One in so many messages is lost or slow; 0 for none.
#[derive(Default)]
pub struct Network {
    pub loss: u64,
    pub slow: u64,
    /// The nodes on one side of a partition.
    pub cut: BTreeSet<usize>,
    in_flight: BTreeMap<u64, Vec<Message>>,
}

pub struct World<'a> {
    pub family: &'a Family,
    weakness: Weakness,
    counts: &'a mut Counts,
    traces: bool,
    rng: Xoshiro256PlusPlus,
    /// A millisecond.
    pub tick: u64,
    /// What the clocks show beyond the ticks. It jumps, so that windows end within a history.
    pub epoch_ms: u64,
    /// Numbers moments and broadcasts.
    serial: u64,
    pub network: Network,
    /// The owners, and one more.
    pub nodes: Vec<Node>,
    pub ring: Ring,
    pub reclaim: Reclaim,
    pub tasks: Vec<Task>,
    pub calls: Vec<Call>,
    /// Writes that a fallback node holds.
    pub hints: Vec<SiblingSet>,
    /// Of the plain writes that some owner may lack.
    pub spreading: Vec<Context>,
    seen: Answer,
    watch: Option<(usize, Digest)>,
}

impl Task {
    pub fn reaches(&self, tally: &Tally) -> bool {
        let mut tally = tally.clone();
        for node in &self.acks {
            // An error says that the node does not count here.
            let _ = tally.ack(node_id(*node));
        }
        tally.progress() == Progress::Done
    }
}

/// Chance, time and the record of what happened.
impl<'a> World<'a> {
    pub fn new(family: &'a Family, weakness: Weakness, seed: u64, counts: &'a mut Counts) -> Self {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        let skew_ms = if rng.random() { family.skew_ms } else { 0 };
        let node = |_| Node::new(rng.random(), rng.random_range(0..=skew_ms));
        Self {
            nodes: (0..=family.owners).map(node).collect(),
            family,
            weakness,
            counts,
            traces: false,
            rng,
            tick: 0,
            epoch_ms: 10 * WINDOW_MAX_MS,
            serial: 0,
            network: Network::default(),
            ring: Ring::new(family.owners),
            reclaim: Reclaim::default(),
            tasks: Vec::new(),
            calls: Vec::new(),
            hints: Vec::new(),
            spreading: Vec::new(),
            seen: Answer::default(),
            watch: None,
        }
    }

    /// Prints every event.
    pub fn traced(self) -> Self {
        Self { traces: true, ..self }
    }

    pub fn weak(&self, weakness: Weakness) -> bool {
        self.weakness == weakness
    }

    pub fn below(&mut self, bound: u64) -> u64 {
        self.rng.random_range(0..bound)
    }

    /// Never for 0.
    pub fn one_in(&mut self, times: u64) -> bool {
        times > 0 && self.below(times) == 0
    }

    pub fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize].clone()
    }

    pub fn random(&mut self) -> u64 {
        self.rng.random()
    }

    pub fn any_node(&mut self) -> usize {
        self.below(self.nodes.len() as u64) as usize
    }

    pub fn now_ms(&self, node: usize) -> u64 {
        self.epoch_ms + self.tick + self.nodes[node].skew_ms
    }

    pub fn moment(&mut self) -> Moment {
        self.serial += 1;
        let clocks = || (0..self.nodes.len()).map(|node| self.now_ms(node));
        let (slowest_ms, fastest_ms) = (clocks().min().unwrap_or(0), clocks().max().unwrap_or(0));
        Moment { order: self.serial, slowest_ms, fastest_ms }
    }

    pub fn note(&mut self, node: usize, event: &'static str) {
        *self.counts.entry(event).or_default() += 1;
        self.trace(&format_args!("node {node}: {event}"));
    }

    pub fn trace(&self, event: &dyn Debug) {
        if self.traces {
            println!("{:4} {event:?}", self.tick);
        }
    }
}

/// Messages.
impl World<'_> {
    pub fn send(&mut self, message: Message) {
        let Network { loss, slow, ref cut, .. } = self.network;
        let is_cut = cut.contains(&message.from) != cut.contains(&message.to);
        if is_cut || message.from != message.to && self.one_in(loss) {
            return;
        }
        let duplicate = self.one_in(30).then(|| message.clone());
        for message in duplicate.into_iter().chain([message]) {
            let longest = if self.one_in(slow) { self.pick(&[15, 40, 120]) } else { 2 };
            let at = self.tick + 1 + self.below(longest);
            self.network.in_flight.entry(at).or_default().push(message);
        }
    }

    /// Begins a phase. Only an accept keeps the version of the one before.
    pub fn broadcast(&mut self, task: &mut Task, phase: Phase, request: &Request) {
        if phase != Phase::Accepting || self.weak(Weakness::AcceptUnderNewerVersion) {
            task.version = self.nodes[task.node].version;
        }
        self.serial += 1;
        (task.phase, task.broadcast) = (phase, self.serial);
        (task.acks, task.sets, task.outranked) = (Vec::new(), Vec::new(), None);
        task.wakes_at = self.tick + self.pick(&[10, 20, 80]);
        let mut asked = match phase {
            Phase::Preparing | Phase::Reading => self.entry(task).readers.clone(),
            _ => self.entry(task).writers.clone(),
        };
        if self.weak(Weakness::FallbackVotes) && task.atomic && !self.network.cut.is_empty() {
            asked.push(self.family.owners);
        }
        let Task { node: from, broadcast, version, generation, .. } = *task;
        for to in asked {
            let body = Body::Request(request.clone());
            self.send(Message { from, to, broadcast, version, generation, body });
        }
    }

    pub fn entry(&self, task: &Task) -> &Entry {
        self.ring.entry(task.version)
    }

    fn deliver(&mut self, message: Message) {
        self.trace(&message);
        self.learn(message.to, message.version);
        if self.reclaim.refuses(message.generation) {
            return;
        }
        let Message { from, to, broadcast, generation, version, body } = message;
        match body {
            Body::Request(request) => {
                let reply = self.serve(to, version, request);
                let (version, body) = (self.nodes[to].version, Body::Reply(reply));
                if broadcast != 0 {
                    self.send(Message { from: to, to: from, broadcast, version, generation, body });
                }
            }
            Body::Reply(reply) => {
                let waits = |task: &Task| task.broadcast == broadcast && !task.acks.contains(&from);
                self.with_task(waits, |world, task| world.hear(task, from, reply));
            }
        }
    }

    fn hear(&mut self, task: &mut Task, from: usize, reply: Reply) {
        match reply {
            Reply::Holds(set) => task.sets.push(set),
            Reply::Stored(above) => {
                task.outranked =
                    task.outranked.take().into_iter().chain(above).reduce(Outranked::and);
            }
            Reply::Refused { round } => {
                self.nodes[task.node].promises.observe(round);
                if self.one_in(2) && task.phase != Phase::Waiting {
                    task.wakes_at = task.wakes_at.min(self.tick + self.below(12));
                }
                return;
            }
        }
        task.acks.push(from);
        if task.atomic { self.advance_batch(task) } else { self.advance_plain(task) }
    }
}

/// Clients and their requests.
impl World<'_> {
    pub fn submit(&mut self, node: usize, verb: Verb, atomic: bool) {
        let (id, ttl_ms) = (self.calls.len(), self.family.ttl_ms);
        let expires = ttl_ms > 0 && (verb == Verb::Expire || !self.one_in(3));
        let ends_ms = expires.then(|| self.now_ms(node) + ttl_ms);
        let (name, seen, watch) = (self.name(verb, atomic), self.seen.clone(), self.watch);
        let command = Command { id, verb, atomic, name, ends_ms, seen, watch };
        self.trace(&format_args!("node {node}: command {id}, {verb:?}, atomic: {atomic}"));
        let start = self.moment();
        self.calls.push(Call { command, start, end: Moment::NEVER, answer: None, writes: 0 });
        if atomic { self.nodes[node].queue.push(id) } else { self.begin(node, vec![id], false) }
    }

    /// Where writes merge, two of one field would overwrite each other, so each has its own.
    fn name(&mut self, verb: Verb, atomic: bool) -> Bytes {
        if self.family.promise != Promise::Elements {
            return self.pick(&["a", "b", "c"]).into();
        }
        let mut names = match (verb, &self.seen.left.content) {
            (Verb::HIncrBy, _) => vec![SUM],
            (Verb::HDel, Content::Hash(fields)) => fields.keys().cloned().collect(),
            (Verb::SRem, Content::Set(members)) => members.iter().cloned().collect(),
            _ => Vec::new(),
        };
        // A field that is written beside a plain HDEL stays, with all that it had summed up.
        names.retain(|name| atomic || verb != Verb::HDel || *name != SUM);
        match names.is_empty() {
            true => (1_u64 << self.calls.len()).to_string().into(),
            false => self.pick(&names),
        }
    }

    pub fn begin(&mut self, node: usize, calls: Vec<usize>, atomic: bool) {
        let tries = if self.network.slow == 0 { 20 } else { self.pick(&[1, 3, 6, 6]) };
        let batch = Batch::by(match self.family.many_proposers {
            true => self.random(),
            false => self.nodes[node].minter.tag(),
        });
        self.tasks.push(Task {
            node,
            calls,
            atomic,
            phase: Phase::Waiting,
            generation: self.reclaim.generation,
            tries,
            wakes_at: 0,
            broadcast: 0,
            version: 0,
            acks: Vec::new(),
            sets: Vec::new(),
            outranked: None,
            out: SiblingSet::new(),
            answers: Vec::new(),
            batch,
            plain: Plain::default(),
        });
    }

    pub fn answer(&mut self, task: &mut Task) {
        for (id, answer) in task.calls.drain(..).zip(task.answers.drain(..)) {
            self.trace(&format_args!("command {id}: {:?} to {:?}", answer.found, answer.left));
            self.watch = answer.digest.map(|digest| (id, digest)).or(self.watch);
            if task.atomic || self.calls[id].command.verb == Verb::Get {
                self.seen = answer.clone();
            }
            if task.atomic && answer.found != answer.left {
                self.note(task.node, "changed");
            }
            (self.calls[id].end, self.calls[id].answer) = (self.moment(), Some(answer));
            self.note(task.node, "answered");
        }
        task.phase = Phase::Ended;
    }

    pub fn fail(&mut self, task: &mut Task) {
        for id in task.calls.drain(..) {
            self.calls[id].end = self.moment();
            self.note(task.node, if self.calls[id].writes > 0 { "unknown" } else { "refused" });
        }
        task.phase = Phase::Ended;
    }

    /// Takes a step of the first task that matches. Returns whether there was one.
    pub fn with_task(
        &mut self,
        matches: impl Fn(&Task) -> bool,
        step: impl FnOnce(&mut Self, &mut Task),
    ) -> bool {
        let Some(index) = self.tasks.iter().position(matches) else { return false };
        let mut task = self.tasks.swap_remove(index);
        step(self, &mut task);
        if task.phase != Phase::Ended {
            self.tasks.push(task);
        }
        true
    }

    pub fn is_idle(&self) -> bool {
        self.tasks.is_empty() && self.nodes.iter().all(|node| node.queue.is_empty())
    }

    /// Lets a millisecond pass.
    pub fn step(&mut self) {
        self.tick += 1;
        for message in self.network.in_flight.remove(&self.tick).unwrap_or_default() {
            self.deliver(message);
        }
        for node in 0..self.nodes.len() {
            if !self.nodes[node].queue.is_empty() && self.may_begin_batch(node) {
                let calls = std::mem::take(&mut self.nodes[node].queue);
                self.begin(node, calls, true);
            }
        }
        let tick = self.tick;
        let wake = |world: &mut Self, task: &mut Task| match task.atomic {
            true => world.wake_batch(task),
            false => world.wake_plain(task),
        };
        while self.with_task(|task| task.wakes_at <= tick, wake) {}
    }
}
