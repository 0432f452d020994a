//! Scripts and moves on a job queue with tiny pages, through the faults of the model.
//!
//! Each request also appends its number to a list. That list is thus the serial order, in which the
//! requests must have the same replies on plain vectors. In the end all keys are deleted, and no
//! page may be left on the owners.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use kvasir_commands::{Outcome, Reply, RequestBuilder, find};
use kvasir_core::version::Versioned;
use kvasir_journal::planted::{Bug, plant};
use kvasir_shard::{Failure, Key, Lookup, RequestResult};

use super::owners::merge;
use super::world::{END_MS, Event, FAULT_FREE_MS, FAULTS_END_MS, NODES, World};

pub const ADD: &str = "local id = redis.call('incr', 'ids')
    redis.call('hset', 'job:' .. id, 'data', ARGV[1])
    for copy = 1, ARGV[2] do redis.call('rpush', 'wait', id) end
    return id";
const TAKE: &str = "local id = redis.call('rpop', 'active') or 0
    local data = redis.call('hget', 'job:' .. id, 'data') or 0
    redis.call('del', 'job:' .. id)
    return {tonumber(id), tonumber(data), redis.call('zadd', 'done', id, ARGV[1])}";
const LIST: &str = "local ids = redis.call('keys', 'job:*')
    for at, key in ipairs(ids) do ids[at] = tonumber(key:sub(5)) end
    table.sort(ids)
    return ids";

#[derive(Clone, Copy, Debug)]
enum Step {
    /// Adds a job, this many times.
    Add(usize),
    Move,
    Take,
    Trim,
    /// Lists the keys of the jobs.
    List,
    /// Renames the set of finished jobs over the last such set.
    Archive,
    /// Replaces the waiting jobs by a string, without reading them, and deletes that.
    Drop,
}

#[derive(Default)]
struct State {
    ids: u64,
    jobs: BTreeMap<u64, u64>,
    wait: VecDeque<u64>,
    active: VecDeque<u64>,
    done: BTreeSet<(u64, String)>,
}

impl Step {
    fn commands(self, number: usize) -> Vec<Vec<String>> {
        let script = |source: &str, values: &[usize]| {
            let values = values.iter().map(usize::to_string);
            vec![["eval", source, "0"].map(String::from).into_iter().chain(values).collect()]
        };
        match self {
            Self::Add(copies) => script(ADD, &[number, copies]),
            Self::Take => script(TAKE, &[number]),
            Self::List => script(LIST, &[]),
            Self::Move => lines("lmove wait active left left"),
            Self::Trim => lines("ltrim wait -4 -1; lrange wait 0 -1"),
            Self::Archive => lines("zrange done 0 -1; zadd done 0 none; rename done old"),
            Self::Drop => lines("set wait none; del wait"),
        }
    }

    /// Returns the numbers in its replies.
    fn apply(self, number: u64, state: &mut State) -> Vec<u64> {
        match self {
            Self::Add(copies) => {
                state.ids += 1;
                state.jobs.insert(state.ids, number);
                state.wait.extend(std::iter::repeat_n(state.ids, copies));
                vec![state.ids]
            }
            Self::Move => {
                Vec::from_iter(state.wait.pop_front().inspect(|id| state.active.push_front(*id)))
            }
            Self::Take => {
                let id = state.active.pop_back().unwrap_or(0);
                state.done.insert((id, number.to_string()));
                vec![id, state.jobs.remove(&id).unwrap_or(0), 1]
            }
            Self::List => state.jobs.keys().copied().collect(),
            Self::Trim => {
                state.wait.drain(..state.wait.len().saturating_sub(4));
                state.wait.iter().copied().collect()
            }
            Self::Archive => {
                let done = std::mem::take(&mut state.done).into_iter();
                done.map(|(_, member)| member.parse().unwrap()).chain([1]).collect()
            }
            Self::Drop => {
                state.wait.clear();
                vec![1]
            }
        }
    }
}

pub fn lines(text: &str) -> Vec<Vec<String>> {
    text.split("; ").map(|line| line.split(' ').map(String::from).collect()).collect()
}

pub fn request(commands: Vec<Vec<String>>) -> RequestBuilder {
    let mut request = RequestBuilder::new(false);
    request.grant(0, true, true);
    for words in commands {
        let words = Vec::from_iter(words.into_iter().map(Bytes::from));
        request.command(0, find(&words[0]).unwrap(), &words);
    }
    request
}

pub struct Sent {
    step: Option<Step>,
    /// Its number at its sender.
    pub number: u64,
    pub start_ms: u64,
    /// The numbers in its replies, and when those arrived.
    pub end: Option<(Result<Vec<u64>, Failure>, u64)>,
}

#[derive(Default)]
pub struct Queues {
    pub sent: Vec<Sent>,
    pub dead_roots: Vec<Bytes>,
    /// The lookups that wait for these requests to settle the shard.
    pub settling: BTreeMap<usize, Lookup>,
    errors: Vec<String>,
}

impl Queues {
    pub fn finish(&mut self, client: usize, answer: RequestResult, now_ms: u64) {
        let numbers = answer.result.map(|outcome| {
            let Ok(Outcome::Replies(replies)) = Outcome::decode(outcome) else {
                panic!("no replies")
            };
            let text = String::from_iter(replies.map(|reply| match reply {
                Reply::Resp(text) => String::from_utf8_lossy(&text).into_owned(),
                Reply::Stamp(_) => String::new(),
            }));
            self.errors.extend(text.lines().filter(|line| line.starts_with('-')).map(String::from));
            text.lines().filter_map(|line| line.trim_start_matches(':').parse().ok()).collect()
        });
        self.sent[client].end = Some((numbers, now_ms));
    }

    /// Replays the requests in this order, and returns what `wait` and `active` must hold.
    fn replay(&self, order: &[u64]) -> Result<Vec<u64>, String> {
        let (mut state, mut latest_start_ms) = (State::default(), 0);
        for (before, number) in order.iter().enumerate() {
            let Sent { step, start_ms, end, .. } = &self.sent[*number as usize];
            let step = step.expect("only steps are in the list");
            let expected = [vec![before as u64 + 1], step.apply(*number, &mut state)].concat();
            let is_right = match end {
                Some((Ok(numbers), end_ms)) => *numbers == expected && *end_ms >= latest_start_ms,
                Some((Err(failure), _)) => !matches!(failure, Failure::Refused(_)),
                None => true,
            };
            if !is_right || order[..before].contains(number) {
                return Err(format!("{number}: {step:?} got {end:?}, and not {expected:?}"));
            }
            latest_start_ms = latest_start_ms.max(*start_ms);
        }
        for (number, sent) in (0..).zip(&self.sent).filter(|(_, sent)| sent.step.is_some()) {
            let must_count = matches!(sent.end, Some((Ok(_), _))) || sent.start_ms >= FAULT_FREE_MS;
            if must_count && !order.contains(&number) {
                return Err(format!("{number} is lost: {:?}", sent.end));
            }
        }
        self.errors
            .first()
            .cloned()
            .map_or(Ok(state.wait.into_iter().chain(state.active).collect()), Err)
    }
}

impl World {
    pub fn queues(&mut self) -> &mut Queues {
        self.queues.get_or_insert_default()
    }

    /// Returns the request's number.
    pub fn send_request(&mut self, node: usize, request: RequestBuilder) -> usize {
        let may_write = request.may_write();
        let client = self.send_bytes(node, request.finish(), may_write);
        self.poll(node, false);
        client
    }

    /// The request leaves with the node's next event.
    pub fn send_bytes(&mut self, node: usize, request: Bytes, may_write: bool) -> usize {
        let (start_ms, client) = (self.now_ms, self.queues().sent.len());
        let number =
            self.with_member(node, |member, _| member.submit(client, request, may_write, start_ms));
        let number = number.unwrap_or_default();
        self.queues().sent.push(Sent { step: None, number, start_ms, end: None });
        client
    }

    pub fn wait_for_reply(&mut self, client: usize) -> Result<Vec<u64>, String> {
        loop {
            if let Some((result, _)) = &self.queues().sent[client].end {
                return result.clone().map_err(|failure| format!("no progress: {failure:?}"));
            }
            self.run_until(self.now_ms + 5);
        }
    }

    pub fn ask(&mut self, request: RequestBuilder) -> Result<Vec<u64>, String> {
        let client = self.send_request(0, request);
        self.wait_for_reply(client)
    }

    pub fn use_queues(&mut self, node: usize) {
        if self.now_ms >= END_MS {
            return;
        }
        let pause_ms = 1 + self.draw(if self.now_ms < FAULTS_END_MS { 200 } else { 1_000 });
        self.after(pause_ms, node, Event::Client);
        let (number, copies) = (self.queues().sent.len(), 1 + self.rng.below(60));
        let step = match self.rng.below(22) {
            0..=5 => Step::Add(copies),
            6..=10 => Step::Move,
            11..=14 => Step::Take,
            15 => Step::Trim,
            16 => Step::Archive,
            17 => Step::Drop,
            18 | 19 => Step::List,
            _ => {
                return self
                    .queues()
                    .dead_roots
                    .pop()
                    .into_iter()
                    .for_each(|root| _ = self.remove_step(node, &root));
            }
        };
        if self.nodes[node].member.is_some() {
            let commands =
                [lines(&format!("rpush order {number}")), step.commands(number)].concat();
            self.send_request(node, request(commands));
            self.queues().sent[number].step = Some(step);
        }
    }

    fn remove_step(&mut self, node: usize, root: &Bytes) -> usize {
        let mut request = RequestBuilder::new(false);
        request.remove_pages(root, 6);
        self.send_request(node, request)
    }

    /// Returns the pages that the owners have, once they have all changes.
    fn stored_pages(&mut self) -> Result<Vec<(Bytes, Bytes)>, String> {
        self.run_until(self.now_ms + 1_500);
        let mut merged = BTreeMap::<Key, Bytes>::new();
        for node in self.settled_owners().ok_or("no progress: the partition is still moving")? {
            for (key, (record, _)) in
                self.nodes[node].disk.records.iter().filter(|(key, _)| key.is_page())
            {
                let known = merged.entry(key.clone()).or_default();
                *known = merge(known, record);
            }
        }
        let page = |(key, record): (Key, Bytes)| {
            Some((key.name, Versioned::decode_record(&record).ok()?.value?))
        };
        Ok(merged.into_iter().filter_map(page).collect())
    }

    /// Asks for the removal of every root, as a sweeper might whose replica is outdated.
    fn sweep(&mut self) -> Result<(), String> {
        for (name, page) in self.stored_pages()? {
            while kvasir_commands::root_owner(&name, &page).is_some() {
                let client = self.remove_step(0, &name);
                if self.wait_for_reply(client)? == [0] {
                    break;
                }
            }
        }
        Ok(())
    }

    fn check_queues(&mut self) -> Result<(), String> {
        self.run_until(END_MS + 3_000);
        self.sweep()?;
        // The next leader has to find everything on the owners.
        (0..NODES).for_each(|node| self.crash(node, 0));
        self.run_until(self.now_ms + 1_000);
        let order = self.ask(request(lines("lrange order 0 -1")))?;
        let found = self.ask(request(lines("lrange wait 0 -1; lrange active 0 -1")))?;
        if found != self.queues().replay(&order)? {
            return Err(format!("the lists hold {found:?}"));
        }
        *self.seen.entry("page").or_default() += self.stored_pages()?.len();
        self.ask(request(lines("del order wait active done old")))?;
        self.sweep()?;
        self.stored_pages()?
            .first()
            .map_or(Ok(()), |(name, _)| Err(format!("{name:?} is left over")))
    }
}

fn run(seed: u64, bug: Option<Bug>) -> Result<World, String> {
    plant(bug);
    let mut world = World::new(seed, None);
    world.queues();
    let result = world.check_queues();
    plant(None);
    result.map(|()| world)
}

fn check(seeds: std::ops::Range<u64>) {
    let mut seen = BTreeSet::new();
    for seed in seeds {
        let world = run(seed, None).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
        seen.extend(world.seen.into_iter().filter(|(_, count)| *count > 0).map(|(event, _)| event));
    }
    assert!(
        ["takeover", "move", "load", "page", "listing"].iter().all(|event| seen.contains(event)),
        "{seen:?}"
    );
}

#[test]
fn scripts_and_moves_are_strictly_serializable_and_leave_no_page() {
    check(0..12);
}

#[test]
#[ignore = "slow: tests/run slow"]
fn many_scripts_and_moves_are_strictly_serializable_and_leave_no_page() {
    let first = std::env::var("KVASIR_FIRST_SEED").map_or(12, |seed| seed.parse().unwrap());
    check(first..first + 600);
}

#[test]
fn weakened_rules_on_pages_and_listings_are_refuted() {
    for bug in [Bug::TrimSplices, Bug::CountIncomplete, Bug::StaleListing] {
        let is_wrong =
            |seed: &u64| run(*seed, Some(bug)).is_err_and(|why| !why.starts_with("no progress"));
        println!(
            "{bug:?}: seed {}",
            (0..40).find(is_wrong).expect("no history shows that the rule is needed")
        );
    }
}
