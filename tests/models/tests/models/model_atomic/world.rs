//! The nodes, the network and the requests of one history.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use bytes::Bytes;
use kvasir_core::atomic::WINDOW_MAX_MS;
use kvasir_core::quorum::{QuorumProgress, QuorumTally};
use kvasir_core::version::{Context, Digest, Outranked, SiblingSet};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use super::checker::{Call, TimePoint};
use super::commands::{Command, Content, Response, SUM, Verb};
use super::moves::{Entry, Ring, node_id};
use super::plain::PlainState;
use super::proposer::Batch;
use super::reclaim::Reclaim;
use super::replica::{Node, Reply, Request};
use super::rules::{Family, Guarantee, Mutation};

/// How often each event occurred, to confirm that the histories cover it.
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
    /// Pairs a reply with its broadcast; 0 if no reply is expected.
    pub broadcast: u64,
    /// The sender's version of the partition's entry in the cluster document.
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

/// A batch of atomic commands or one plain (non-atomic) command, at its coordinator.
pub struct Task {
    pub node: usize,
    /// Indexes into the history.
    pub calls: Vec<usize>,
    pub atomic: bool,
    pub phase: Phase,
    pub generation: u64,
    /// The remaining tries, which model the request's deadline.
    pub tries_left: u32,
    pub wakes_at: u64,
    pub broadcast: u64,
    pub version: u64,
    /// The nodes that acknowledged the current broadcast. `sets` and `outranked` collect their
    /// replies.
    pub acks: Vec<usize>,
    pub sets: Vec<Bytes>,
    pub outranked: Option<Outranked>,
    /// The sibling set to store on a quorum before `responses` are sent.
    pub to_store: SiblingSet,
    pub responses: Vec<Response>,
    pub batch: Batch,
    pub plain: PlainState,
}

/// One in `loss` messages is lost, and one in `slow` is delayed; 0 for none.
#[derive(Default)]
pub struct Network {
    pub loss: u64,
    pub slow: u64,
    /// The nodes on one side of a network partition.
    pub cut: BTreeSet<usize>,
    in_flight: BTreeMap<u64, Vec<Message>>,
}

pub struct World<'a> {
    pub family: &'a Family,
    mutation: Mutation,
    counts: &'a mut Counts,
    is_tracing: bool,
    rng: Xoshiro256PlusPlus,
    /// Simulated time, in milliseconds.
    pub tick: u64,
    /// The offset of the clocks from `tick`. It jumps ahead, so that [`WINDOW_MAX_MS`] can elapse
    /// within a short history.
    pub clock_offset_ms: u64,
    /// Sequence number for time points and broadcasts.
    serial: u64,
    pub network: Network,
    /// The owners, and spare nodes that can receive a replica.
    pub nodes: Vec<Node>,
    pub ring: Ring,
    pub reclaim: Reclaim,
    pub tasks: Vec<Task>,
    pub calls: Vec<Call>,
    /// Writes that a fallback node holds.
    pub hints: Vec<SiblingSet>,
    /// The contexts of the plain writes that an owner may still lack.
    pub unreplicated: Vec<Context>,
    last_response: Response,
    watch: Option<(usize, Digest)>,
}

impl Task {
    pub fn reaches(&self, tally: &QuorumTally) -> bool {
        let mut tally = tally.clone();
        for node in &self.acks {
            // An error means that the node does not count towards this quorum.
            let _ = tally.ack(node_id(*node));
        }
        tally.progress() == QuorumProgress::Done
    }
}

/// Randomness, time and tracing.
impl<'a> World<'a> {
    pub fn new(family: &'a Family, mutation: Mutation, seed: u64, counts: &'a mut Counts) -> Self {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        let skew_ms = if rng.random() { family.skew_ms } else { 0 };
        let node = |_| Node::new(rng.random(), rng.random_range(0..=skew_ms));
        Self {
            nodes: (0..=family.owners + usize::from(family.resizes)).map(node).collect(),
            family,
            mutation,
            counts,
            is_tracing: false,
            rng,
            tick: 0,
            clock_offset_ms: 10 * WINDOW_MAX_MS,
            serial: 0,
            network: Network::default(),
            ring: Ring::new(family.owners),
            reclaim: Reclaim::default(),
            tasks: Vec::new(),
            calls: Vec::new(),
            hints: Vec::new(),
            unreplicated: Vec::new(),
            last_response: Response::default(),
            watch: None,
        }
    }

    /// Prints every event.
    pub fn traced(self) -> Self {
        Self { is_tracing: true, ..self }
    }

    pub fn has_mutation(&self, mutation: Mutation) -> bool {
        self.mutation == mutation
    }

    pub fn below(&mut self, bound: u64) -> u64 {
        self.rng.random_range(0..bound)
    }

    /// Returns true with probability 1 / `times`, and never if `times` is 0.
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
        self.clock_offset_ms + self.tick + self.nodes[node].skew_ms
    }

    pub fn time_point(&mut self) -> TimePoint {
        self.serial += 1;
        let clocks = || (0..self.nodes.len()).map(|node| self.now_ms(node));
        let (slowest_ms, fastest_ms) = (clocks().min().unwrap_or(0), clocks().max().unwrap_or(0));
        TimePoint { order: self.serial, slowest_ms, fastest_ms }
    }

    pub fn record_event(&mut self, node: usize, event: &'static str) {
        *self.counts.entry(event).or_default() += 1;
        self.trace(&format_args!("node {node}: {event}"));
    }

    pub fn trace(&self, event: &dyn Debug) {
        if self.is_tracing {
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
            let max_delay = if self.one_in(slow) { self.pick(&[15, 40, 120]) } else { 2 };
            let at = self.tick + 1 + self.below(max_delay);
            self.network.in_flight.entry(at).or_default().push(message);
        }
    }

    /// Begins a phase by sending `request` to the owners. An accept keeps the entry version of its
    /// prepare. Other phases use the node's current version.
    pub fn broadcast(&mut self, task: &mut Task, phase: Phase, request: &Request) {
        if phase != Phase::Accepting || self.has_mutation(Mutation::AcceptUnderNewerVersion) {
            task.version = self.nodes[task.node].version;
        }
        self.serial += 1;
        (task.phase, task.broadcast) = (phase, self.serial);
        (task.acks, task.sets, task.outranked) = (Vec::new(), Vec::new(), None);
        task.wakes_at = self.tick + self.pick(&[10, 20, 80]);
        let mut targets = match phase {
            Phase::Preparing | Phase::Reading => self.entry(task).readers.clone(),
            _ => self.entry(task).writers.clone(),
        };
        if self.has_mutation(Mutation::FallbackVotes) && task.atomic && !self.network.cut.is_empty()
        {
            targets.push(self.family.owners);
        }
        let Task { node: from, broadcast, version, generation, .. } = *task;
        for to in targets {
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
        if self.reclaim.rejects(message.generation) {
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
                let is_awaiting =
                    |task: &Task| task.broadcast == broadcast && !task.acks.contains(&from);
                self.with_task(is_awaiting, |world, task| world.on_reply(task, from, reply));
            }
        }
    }

    fn on_reply(&mut self, task: &mut Task, from: usize, reply: Reply) {
        match reply {
            Reply::Set(set) => task.sets.push(set),
            Reply::Stored(outranked) => {
                task.outranked =
                    task.outranked.take().into_iter().chain(outranked).reduce(Outranked::merge);
            }
            Reply::Rejected { round } => {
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
        let expires_ms = expires.then(|| self.now_ms(node) + ttl_ms);
        let (name, last_response, watch) =
            (self.pick_name(verb, atomic), self.last_response.clone(), self.watch);
        let command = Command { id, verb, atomic, name, expires_ms, last_response, watch };
        self.trace(&format_args!("node {node}: command {id}, {verb:?}, atomic: {atomic}"));
        let start = self.time_point();
        self.calls.push(Call { command, start, end: TimePoint::NEVER, response: None, writes: 0 });
        if atomic { self.nodes[node].queue.push(id) } else { self.begin(node, vec![id], false) }
    }

    /// Picks a field or member name. Under [`Guarantee::Elements`] each write gets a unique name,
    /// because two writes of one field would overwrite each other.
    fn pick_name(&mut self, verb: Verb, atomic: bool) -> Bytes {
        if self.family.guarantee != Guarantee::Elements {
            return self.pick(&["a", "b", "c"]).into();
        }
        let mut names = match (verb, &self.last_response.after.content) {
            (Verb::HIncrBy | Verb::ZIncrBy, _) => vec![SUM],
            (Verb::HDel, Content::Hash(fields)) | (Verb::ZRem, Content::SortedSet(fields)) => {
                fields.keys().cloned().collect()
            }
            (Verb::SRem, Content::Set(members)) => members.iter().cloned().collect(),
            _ => Vec::new(),
        };
        // Never delete the counter field with a plain HDEL, because a concurrent increment would
        // bring back its whole sum.
        names.retain(|name| atomic || !matches!(verb, Verb::HDel | Verb::ZRem) || *name != SUM);
        match names.is_empty() {
            true => (1_u64 << self.calls.len()).to_string().into(),
            false => self.pick(&names),
        }
    }

    pub fn begin(&mut self, node: usize, calls: Vec<usize>, atomic: bool) {
        let tries = if self.network.slow == 0 { 20 } else { self.pick(&[1, 3, 6, 6]) };
        let batch = Batch::new(match self.family.many_proposers {
            true => self.random(),
            false => self.nodes[node].allocator.tag(),
        });
        self.tasks.push(Task {
            node,
            calls,
            atomic,
            phase: Phase::Waiting,
            generation: self.reclaim.generation,
            tries_left: tries,
            wakes_at: 0,
            broadcast: 0,
            version: 0,
            acks: Vec::new(),
            sets: Vec::new(),
            outranked: None,
            to_store: SiblingSet::new(),
            responses: Vec::new(),
            batch,
            plain: PlainState::default(),
        });
    }

    pub fn respond(&mut self, task: &mut Task) {
        for (id, response) in task.calls.drain(..).zip(task.responses.drain(..)) {
            self.trace(&format_args!(
                "command {id}: {:?} to {:?}",
                response.before, response.after
            ));
            self.watch = response.digest.map(|digest| (id, digest)).or(self.watch);
            if task.atomic || self.calls[id].command.verb == Verb::Get {
                self.last_response = response.clone();
            }
            if task.atomic && response.before != response.after {
                self.record_event(task.node, "changed");
            }
            (self.calls[id].end, self.calls[id].response) = (self.time_point(), Some(response));
            self.record_event(task.node, "answered");
        }
        task.phase = Phase::Ended;
    }

    pub fn fail(&mut self, task: &mut Task) {
        for id in task.calls.drain(..) {
            self.calls[id].end = self.time_point();
            self.record_event(
                task.node,
                if self.calls[id].writes > 0 { "unknown" } else { "refused" },
            );
        }
        task.phase = Phase::Ended;
    }

    /// Runs `step` on the first task that matches. Returns whether there was one.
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

    /// Advances time by one millisecond.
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
