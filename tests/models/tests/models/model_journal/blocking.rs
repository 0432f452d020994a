//! Blocking moves through the faults of the model.
//!
//! Each push adds its own number to one list, and each move takes an element into a list of its own.
//! So the lists show in the end how often every request has run, whatever its reply was.

use std::collections::BTreeSet;

use bytes::Bytes;
use kvasir_commands::{RequestBuilder, find};
use kvasir_journal::planted::{Bug, plant};
use kvasir_shard::Failure;

use super::queues::{lines, request};
use super::world::{END_MS, Event, FAULT_FREE_MS, NODES, WRONG_RESULT, World};

/// The requests of a history, by their numbers.
#[derive(Default)]
pub struct Blocking {
    pushes: Vec<usize>,
    /// Each with its node, and that node's boot.
    moves: Vec<(usize, usize, u64)>,
}

impl World {
    fn blocking(&mut self) -> &mut Blocking {
        self.blocking.get_or_insert_default()
    }

    fn push(&mut self, node: usize) -> usize {
        let number = self.queues().sent.len();
        self.blocking().pushes.push(number);
        self.send_request(node, request(lines(&format!("rpush jobs {number}"))))
    }

    fn begin_move(&mut self, node: usize) -> usize {
        let (number, boot) = (self.queues().sent.len(), self.nodes[node].disk.boot);
        let words = lines(&format!("blmove jobs taken:{number} left left 0")).remove(0);
        let words = Vec::from_iter(words.into_iter().map(Bytes::from));
        let mut request = RequestBuilder::new(false);
        request.blocking(0, find(&words[0]).unwrap(), &words);
        self.blocking().moves.push((number, node, boot));
        self.send_request(node, request)
    }

    pub fn push_or_move(&mut self, node: usize) {
        if self.now_ms >= END_MS {
            return;
        }
        let pause_ms = 1 + self.draw(if self.is_faulty() { 150 } else { 1_000 });
        self.after(pause_ms, node, Event::Client);
        if self.nodes[node].member.is_none() {
            return;
        } else if self.one_in(3) {
            self.push(node);
            return;
        }
        let (client, boot) = (self.begin_move(node), self.nodes[node].disk.boot);
        let number = self.queues().sent[client].number;
        if !self.one_in(20) {
            let timeout_ms = [20, 200, 2_000][self.rng.below(3)];
            let timeout_ms = self.draw(timeout_ms);
            self.after(timeout_ms, node, Event::Withdraw { boot, number });
        }
    }

    /// No move may stay blocked beside an element, and later ones are served in the order of arrival.
    fn serve_the_rest(&mut self) -> Result<(), String> {
        for (client, node, boot) in self.blocking().moves.clone() {
            let is_open = |world: &mut Self| {
                world.nodes[node].disk.boot == boot && world.queues().sent[client].end.is_none()
            };
            while is_open(self) {
                if self.ask(request(lines("llen jobs")))? != [0] {
                    return Err(format!("no progress: {client} waits beside an element"));
                }
                self.push(0);
                self.run_until(self.now_ms + 100);
            }
        }
        while self.ask(request(lines("lmove jobs rest left left")))?.len() == 1 {}
        let begin = |node| (self.begin_move(node), self.run_until(self.now_ms + 50)).0;
        for client in Vec::from_iter((0..NODES).rev().map(begin)) {
            let element = self.push(0) as u64;
            self.run_until(self.now_ms + 100);
            match &self.queues().sent[client].end {
                Some((Ok(numbers), _)) if *numbers == [element] => {}
                end => return Err(format!("it was the turn of {client}, which got {end:?}")),
            }
        }
        Ok(())
    }

    fn check_blocking(&mut self) -> Result<(), String> {
        self.run_until(END_MS + 3_000);
        self.serve_the_rest()?;
        let Blocking { pushes, moves } = std::mem::take(self.blocking());
        let mut elements = self.ask(request(lines("lrange rest 0 -1; lrange jobs 0 -1")))?;
        for (client, ..) in moves {
            let taken = self.ask(request(lines(&format!("lrange taken:{client} 0 -1"))))?;
            let sent = &self.queues().sent[client];
            let (is_right, event) = match &sent.end {
                Some((Ok(numbers), _)) if numbers.is_empty() => (taken.is_empty(), "timeout"),
                Some((Ok(numbers), _)) => (*numbers == taken, "element"),
                end if sent.start_ms >= FAULT_FREE_MS => {
                    return Err(format!("no progress: {client} got {end:?}"));
                }
                Some((Err(Failure::Refused(_)), _)) => (taken.is_empty(), "refusal"),
                _ => (taken.len() <= 1, "unknown outcome"),
            };
            if !is_right {
                return Err(format!("{WRONG_RESULT}: {client} took {taken:?}: {:?}", sent.end));
            }
            self.note(event);
            elements.extend(taken);
        }
        for client in pushes {
            let copies = elements.iter().filter(|element| **element == client as u64).count();
            let end = &self.queues().sent[client].end;
            let allowed = match end {
                Some((Ok(_), _)) => 1..=1,
                Some((Err(Failure::Refused(_)), _)) => 0..=0,
                _ => 0..=1,
            };
            if !allowed.contains(&copies) {
                return Err(format!("{WRONG_RESULT}: {client} is there {copies} times: {end:?}"));
            }
        }
        Ok(())
    }
}

fn run(seed: u64, bug: Option<Bug>) -> Result<World, String> {
    plant(bug);
    let mut world = World::new(seed, None);
    world.queues();
    world.blocking();
    let result = world.check_blocking();
    plant(None);
    result.map(|()| world)
}

fn check(seeds: std::ops::Range<u64>) {
    let mut seen = BTreeSet::new();
    for seed in seeds {
        let world = run(seed, None).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
        seen.extend(world.seen.into_iter().filter(|(_, count)| *count > 0).map(|(event, _)| event));
    }
    let events = ["takeover", "move", "timeout", "element", "unknown outcome"];
    assert!(events.iter().all(|event| seen.contains(event)), "{seen:?}");
}

#[test]
fn each_element_is_moved_once_and_in_turn() {
    check(0..12);
}

#[test]
#[ignore = "slow: tests/run slow"]
fn each_element_is_moved_once_and_in_turn_in_many_histories() {
    let first = std::env::var("KVASIR_FIRST_SEED").map_or(12, |seed| seed.parse().unwrap());
    check(first..first + 400);
}

#[test]
fn weakened_rules_on_blocking_are_refuted() {
    for bug in [Bug::ForgetParked, Bug::WithdrawBlindly] {
        let is_wrong =
            |seed: &u64| run(*seed, Some(bug)).is_err_and(|why| why.starts_with(WRONG_RESULT));
        let seed = (0..200).find(is_wrong).expect("no history shows that the rule is needed");
        println!("{bug:?}: seed {seed}");
    }
}
