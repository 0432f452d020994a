//! The clients' requests, and the check of their history against a sequential specification.

use bytes::Bytes;
use kvasir_commands::{Outcome, Reply, RequestBuilder, Stamp, find};
use kvasir_models::linearizability::{Operation, is_linearizable};
use kvasir_shard::{Failure, RequestResult, SETTLE};

use super::Weakness;
use super::world::{Event, FAULT_FREE_MS, NODES, WRONG_RESULT, World, index};

const KEYS: [&str; 2] = ["a", "b"];
/// The search takes time exponential in the writes whose outcome is unknown.
const UNKNOWN_MAX: usize = 7;

/// Each key's value, and whether it has a TTL.
type State = [Option<(i64, bool)>; 2];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    Get,
    Set(i64),
    SetWithTtl(i64),
    SetNx(i64),
    Incr,
    Del,
}

#[derive(Clone, Debug)]
enum Call {
    Request {
        commands: Vec<(usize, Command)>,
        /// The value that a watched key had.
        watched: Option<(usize, Option<i64>)>,
        replies: Option<Vec<Option<i64>>>,
    },
    Clear,
    /// An administrator has accepted a loss, so the keys have any of their earlier values.
    Loss,
}

#[derive(Default)]
pub struct Clients {
    history: Vec<Operation<Call>>,
    /// The node of each operation that is under way.
    open: Vec<(usize, usize)>,
    /// Each clear that is under way, with its document.
    clears: Vec<(usize, usize)>,
    /// What each node's client has last watched.
    watches: [Option<(usize, Option<i64>, Stamp)>; NODES],
    /// The nodes that were served after the faults.
    served: [bool; NODES],
    failure: Option<String>,
    /// Otherwise a key seldom stays deleted until it is erased.
    mostly_delete: bool,
    /// The nodes that were given up are then a majority, with a history of their own.
    has_loss: bool,
}

impl Command {
    fn words(self, key: usize) -> Vec<Bytes> {
        let key = KEYS[key];
        let text = match self {
            Self::Get => format!("get {key}"),
            Self::Set(value) => format!("set {key} {value}"),
            Self::SetWithTtl(value) => format!("set {key} {value} px 300"),
            Self::SetNx(value) => format!("setnx {key} {value}"),
            Self::Incr => format!("incr {key}"),
            Self::Del => format!("del {key}"),
        };
        text.split(' ').map(|word| Bytes::from(word.to_string())).collect()
    }

    fn apply(self, key: &mut Option<(i64, bool)>) -> Option<i64> {
        match self {
            Self::Get => key.map(|(value, _)| value),
            Self::Set(value) | Self::SetWithTtl(value) => {
                *key = Some((value, self == Self::SetWithTtl(value)));
                None
            }
            Self::SetNx(value) => {
                Some((*key.get_or_insert((value, false)) == (value, false)).into())
            }
            Self::Incr => {
                let (value, _) = key.get_or_insert((0, false));
                *value += 1;
                Some(*value)
            }
            Self::Del => Some(key.take().is_some().into()),
        }
    }
}

/// Clocks are wrong, so a key with a TTL may expire before any request. It never returns.
fn step(state: &Option<State>, call: &Call) -> Vec<Option<State>> {
    let (commands, watched, replies) = match call {
        Call::Clear => return vec![Some(State::default())],
        Call::Loss => return vec![None],
        Call::Request { commands, watched, replies } => (commands, watched, replies),
    };
    let Some(state) = state else {
        let sets_all = watched.is_none()
            && matches!(commands[..], [(0, Command::Set(_)), (1, Command::Set(_))]);
        return if sets_all { step(&Some(State::default()), call) } else { vec![None] };
    };
    let after_expiries = |expiring: usize| {
        let mut state: State = std::array::from_fn(|key| {
            state[key].filter(|(_, has_ttl)| !has_ttl || expiring >> key & 1 == 0)
        });
        let is_unchanged =
            watched.is_none_or(|(key, value)| Command::Get.apply(&mut state[key]) == value);
        let results = Vec::from_iter(commands.iter().map(|(key, one)| one.apply(&mut state[*key])));
        (is_unchanged && replies.as_ref().is_none_or(|replies| *replies == results))
            .then_some(Some(state))
    };
    let mut states = Vec::from_iter((0..4).filter_map(after_expiries));
    states.dedup();
    states
}

fn number(reply: &[u8]) -> Option<i64> {
    let text = std::str::from_utf8(reply).unwrap();
    assert!(!text.starts_with('-'), "{text}");
    text.lines().last()?.trim_start_matches(':').parse().ok()
}

impl Clients {
    pub fn new(mostly_delete: bool) -> Self {
        Self { mostly_delete, ..Self::default() }
    }

    fn begin(&mut self, call: Call, start: u64) -> usize {
        self.history.push(Operation { start, end: u64::MAX, optional: true, call });
        self.history.len() - 1
    }

    fn complete(&mut self, operation: usize, now_ms: u64) {
        (self.history[operation].end, self.history[operation].optional) = (now_ms, false);
    }

    /// Leaves the outcomes of a crashed node's requests unknown.
    pub fn abandon(&mut self, node: usize) {
        self.open.retain(|(_, at)| *at != node);
    }

    pub fn begin_clear(&mut self, document: usize, now_ms: u64) {
        let operation = self.begin(Call::Clear, now_ms);
        self.clears.push((operation, document));
    }

    /// Starts the history again. What was unknown may still take effect.
    pub fn accept_loss(&mut self, now_ms: u64) {
        self.open.clear();
        self.has_loss = true;
        self.history.push(Operation {
            start: now_ms,
            end: now_ms,
            optional: false,
            call: Call::Loss,
        });
    }

    pub fn is_idle(&self) -> bool {
        self.open.is_empty()
    }

    fn unknown(&self) -> usize {
        self.history.iter().filter(|one| one.optional && one.call.may_write()).count()
    }
}

impl Call {
    fn may_write(&self) -> bool {
        let Self::Request { commands, .. } = self else { return true };
        commands.iter().any(|(_, command)| *command != Command::Get)
    }
}

impl World {
    /// Has a node settle the shard for each clear whose document leaves no majority without it.
    /// Until then, a takeover could still inherit a later write from before the clear.
    pub fn finish_clears(&mut self, node: usize) {
        for (operation, document) in std::mem::take(&mut self.clients.clears) {
            let is_behind = |node| self.nodes[index(node)].disk.document < document;
            if self.partition.entry(document).acceptors().is_write_majority(is_behind) {
                self.clients.clears.push((operation, document));
            } else if self.weakness == Some(Weakness::ClearUnsettled) {
                self.clients.complete(operation, self.now_ms);
            } else {
                self.clients.open.push((operation, node));
                self.with_member(node, |member, host| {
                    member.submit(operation, SETTLE, false, host.now_ms)
                });
            }
        }
    }

    fn draw_commands(&mut self) -> Vec<(usize, Command)> {
        let (key, value) = (self.rng.below(2), 1_000 * (self.clients.history.len() as i64 + 1));
        let kinds = if self.clients.unknown() < UNKNOWN_MAX { 16 } else { 6 };
        match self.rng.below(kinds) {
            0..=2 => vec![(key, Command::Get)],
            3..=5 => vec![(0, Command::Get), (1, Command::Get)],
            6..=12 if self.clients.mostly_delete => vec![(key, Command::Del)],
            6 | 7 => vec![(key, Command::Incr)],
            8 => vec![(0, Command::Incr), (1, Command::Incr)],
            9 => vec![(0, Command::Set(value)), (1, Command::Set(value))],
            10 | 11 => vec![(key, Command::Set(value))],
            12 => vec![(key, Command::SetWithTtl(value))],
            13 => vec![(key, Command::SetNx(value))],
            _ => vec![(key, Command::Del)],
        }
    }

    pub fn start_request(&mut self, node: usize) {
        let pause_ms = 1 + self.draw(if self.is_faulty() { 250 } else { 700 });
        self.after(pause_ms, node, Event::Client);
        let under_way = self.clients.open.iter().filter(|(_, at)| *at == node).count();
        let is_apart = self.clients.has_loss && self.partition.is_given_up(node);
        if self.nodes[node].member.is_none() || under_way >= 2 || is_apart {
            return;
        }
        let commands = self.draw_commands();
        self.submit(node, commands);
    }

    /// Takes commands, each with the index of its key.
    pub fn submit(&mut self, node: usize, commands: Vec<(usize, Command)>) {
        let mut request = RequestBuilder::new(false);
        let watch = self.clients.watches[node].take().filter(|_| self.one_in(3));
        if let Some((key, _, stamp)) = watch {
            request.require(0, &Bytes::from(KEYS[key]), stamp);
        }
        for (key, command) in &commands {
            let words = command.words(*key);
            request.command(0, find(&words[0]).unwrap(), &words);
        }
        if let [(key, Command::Get)] = commands[..] {
            request.watch(0, &Bytes::from(KEYS[key]));
        }
        let watched = watch.map(|(key, value, _)| (key, value));
        let client =
            self.clients.begin(Call::Request { commands, watched, replies: None }, self.now_ms);
        self.clients.open.push((client, node));
        let may_write = request.may_write();
        self.with_member(node, |member, host| {
            member.submit(client, request.finish(), may_write, host.now_ms)
        });
    }

    pub fn finish_request(&mut self, client: usize, answer: RequestResult) {
        let Some(at) = self.clients.open.iter().position(|(one, _)| *one == client) else { return };
        let (clients, now_ms) = (&mut self.clients, self.now_ms);
        let (node, operation) = (clients.open.remove(at).1, &mut clients.history[client]);
        let Call::Request { commands, replies, .. } = &mut operation.call else {
            return answer.result.into_iter().for_each(|_| clients.complete(client, now_ms));
        };
        let is_fault_free = operation.start >= FAULT_FREE_MS && !self.partition.is_given_up(node);
        clients.served[node] |= is_fault_free;
        if let Some(failure) = answer.result.as_ref().err().filter(|_| is_fault_free) {
            clients.failure = Some(format!("no progress: node {node} answers {failure:?}"));
        }
        match answer.result.map(|outcome| Outcome::decode(outcome).unwrap()) {
            Ok(Outcome::Replies(items)) => {
                let mut numbers = Vec::new();
                for item in items {
                    match item {
                        Reply::Resp(reply) => numbers.push(number(&reply)),
                        Reply::Stamp(stamp) => {
                            clients.watches[node] = Some((commands[0].0, numbers[0], stamp))
                        }
                    }
                }
                (*replies, operation.end, operation.optional) = (Some(numbers), now_ms, false);
            }
            Ok(Outcome::Aborted) | Err(Failure::Refused(_)) => commands.clear(),
            Err(Failure::Unknown | Failure::ReplyLost) => self.note("unknown outcome"),
        }
    }

    pub fn check(&self) -> Result<(), String> {
        let Clients { history, failure, served, .. } = &self.clients;
        let history = Vec::from_iter(
            history.iter().filter(|one| !one.optional || one.call.may_write()).cloned(),
        );
        if !is_linearizable(Some(State::default()), &history, step) {
            let lines = Vec::from_iter(history.iter().map(|one| format!("{one:?}")));
            return Err(format!("{WRONG_RESULT}:\n{}", lines.join("\n")));
        }
        match (0..NODES).find(|node| !served[*node] && !self.partition.is_given_up(*node)) {
            Some(node) => Err(format!("no progress: node {node} answers nothing")),
            None => failure.clone().map_or(Ok(()), Err),
        }
    }
}
