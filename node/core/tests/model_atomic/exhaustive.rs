//! Every interleaving of a small case: two proposers append a letter each, on three acceptors of which one may crash.
//!
//! A request is delivered with its reply or never. Accepts and commits may arrive at any later time, also of attempts that
//! were given up. Whichever majority a further round reads, it must find each answer, and no letter twice.

use std::hash::{Hash, Hasher};

use bytes::Bytes;
use kvasir_core::atomic::{Draft, Promises, Receipt, Terms, WINDOW_MAX_MS};
use kvasir_core::explore::{Model, Verdict, search};
use kvasir_core::version::{Ballot, Key, Only, SiblingSet, Step, What};

use super::replica::decode;
use super::rules::Weakness;

const TERMS: Terms = Terms {
    incarnation: 0,
    keeps_siblings: false,
    now_ms: 0,
    window_ms: WINDOW_MAX_MS,
    timed: true,
};
/// Each attempt is above the ceiling that the one before may have raised.
const ROUNDS_APART: u64 = 1 << 40;

#[derive(Clone)]
struct Acceptor {
    promises: Promises,
    /// The last ballot that it voted for since its start, from which its promises follow.
    promised: Option<Ballot>,
    ceiling: u64,
    set: Bytes,
}

impl Hash for Acceptor {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.promised, self.ceiling, &self.set).hash(state);
    }
}

impl Acceptor {
    fn vote(&mut self, ballot: Ballot) -> bool {
        if let Some(ceiling) = self.promises.ceiling_for(ballot.round) {
            self.ceiling = ceiling;
            self.promises.raised(ceiling);
        }
        let accepted = decode(&self.set).register().map(|register| register.ballot);
        let votes = self.promises.vote(1, ballot, accepted).is_ok();
        self.promised = votes.then_some(ballot).or(self.promised);
        votes
    }

    fn merge(&mut self, set: &Bytes) {
        self.set = decode(&self.set).merge(&decode(set)).encode().into();
    }
}

#[derive(Clone, Hash)]
struct Attempt {
    ballot: Ballot,
    /// The value after its command.
    answer: Bytes,
    open: Bytes,
    committed: Bytes,
    accepted: [bool; 3],
}

impl Attempt {
    fn is_chosen(&self) -> bool {
        self.accepted.iter().filter(|accepted| **accepted).count() >= 2
    }
}

#[derive(Clone, Default, Hash)]
struct Proposer {
    /// The first reply to its next prepare.
    promised: Option<(usize, Bytes)>,
    attempts: Vec<Attempt>,
}

#[derive(Clone, Hash)]
struct State {
    acceptors: [Acceptor; 3],
    proposers: [Proposer; 2],
    /// After the crash, the floor that the acceptor started with.
    floor: Option<u64>,
}

/// With the proposer, its attempt and the acceptor.
#[derive(Debug)]
#[expect(dead_code, reason = "traces print the fields")]
enum Event {
    Prepare(usize, usize, usize),
    Accept(usize, usize, usize),
    Commit(usize, usize, usize),
    Crash(usize),
}

struct Paxos {
    /// The most of each proposer.
    attempts: [usize; 2],
    weakness: Weakness,
}

fn value(draft: &Draft) -> Bytes {
    Key::of(draft.set(), TERMS.now_ms).value().unwrap_or_default()
}

impl Paxos {
    fn prepare(&self, state: &State, who: usize, at: usize) -> Option<State> {
        let Proposer { promised, attempts } = &state.proposers[who];
        let is_done =
            attempts.len() == self.attempts[who] || attempts.iter().any(Attempt::is_chosen);
        if is_done || promised.as_ref().is_some_and(|(first, _)| *first == at) {
            return None;
        }
        let round = 1 + attempts.len() as u64 * ROUNDS_APART;
        let (ballot, mut next) =
            (Ballot { version: 0, round, proposer: who as u64 }, state.clone());
        next.acceptors[at].vote(ballot).then_some(())?;
        let (set, proposer) = (next.acceptors[at].set.clone(), &mut next.proposers[who]);
        match proposer.promised.take() {
            None => proposer.promised = Some((at, set)),
            Some((_, first)) => proposer.attempts.push(self.run(ballot, &[first, set], attempts)),
        }
        Some(next)
    }

    fn run(&self, ballot: Ballot, promised: &[Bytes], earlier: &[Attempt]) -> Attempt {
        let mut draft = Draft::new(ballot, promised, TERMS).expect("sets decode");
        let ballots: Vec<Ballot> = earlier.iter().map(|attempt| attempt.ballot).collect();
        let answer = match draft.receipt(&ballots) {
            Receipt::Included(index) if self.weakness != Weakness::NoReceipts => {
                earlier[index].answer.clone()
            }
            _ => {
                let what = What::Write(None, vec![b'a' + ballot.proposer as u8].into());
                draft.update(|key| key.take(&Step { what, only: Only::Always, shows: false }));
                draft.include();
                value(&draft)
            }
        };
        let proposal = draft.propose();
        let (open, committed) = (proposal.open().encode(), proposal.committed().encode());
        Attempt {
            ballot,
            answer,
            open: open.into(),
            committed: committed.into(),
            accepted: [false; 3],
        }
    }

    fn accept(&self, state: &State, (who, index): (usize, usize), at: usize) -> Option<State> {
        let mut next = state.clone();
        let (proposer, acceptor) = (&mut next.proposers[who], &mut next.acceptors[at]);
        let is_awaited = proposer.promised.is_none() && index + 1 == proposer.attempts.len();
        let attempt = &mut proposer.attempts[index];
        let votes = acceptor.vote(attempt.ballot) || self.weakness == Weakness::AcceptBelowPromise;
        acceptor.merge(&attempt.open);
        attempt.accepted[at] |= is_awaited;
        if attempt.is_chosen() {
            attempt.accepted = [true; 3];
        }
        votes.then_some(next)
    }

    fn crash(&self, state: &State, at: usize) -> State {
        let mut next = state.clone();
        let acceptor = &mut next.acceptors[at];
        let floor = if self.weakness == Weakness::NoCeiling { 0 } else { acceptor.ceiling };
        (acceptor.promises, acceptor.promised) = (Promises::new(floor, 1), None);
        State { floor: Some(floor), ..next }
    }
}

impl Model for Paxos {
    type State = State;
    type Step = Event;

    fn initial(&self) -> Vec<State> {
        let (promises, set) = (Promises::new(0, 1), SiblingSet::new().encode().into());
        let acceptor = Acceptor { promises, promised: None, ceiling: 0, set };
        let acceptors = [acceptor.clone(), acceptor.clone(), acceptor];
        vec![State { acceptors, proposers: Default::default(), floor: None }]
    }

    fn steps(&self, state: &State, out: &mut Vec<(Event, State)>) {
        for (who, at) in (0..2).flat_map(|who| (0..3).map(move |at| (who, at))) {
            let attempts = &state.proposers[who].attempts;
            let event = Event::Prepare(who, attempts.len(), at);
            out.extend(self.prepare(state, who, at).map(|next| (event, next)));
            for (index, attempt) in attempts.iter().enumerate() {
                let event = Event::Accept(who, index, at);
                out.extend(self.accept(state, (who, index), at).map(|next| (event, next)));
                if attempt.is_chosen() {
                    let mut next = state.clone();
                    next.acceptors[at].merge(&attempt.committed);
                    out.push((Event::Commit(who, index, at), next));
                }
            }
        }
        // Acceptors are alike, so it may as well be the first.
        if state.floor.is_none() {
            out.push((Event::Crash(0), self.crash(state, 0)));
        }
    }

    fn broken(&self, state: &State) -> Option<String> {
        let attempts = || state.proposers.iter().flat_map(|proposer| &proposer.attempts);
        let ballot = Ballot { version: 1, ..Ballot::default() };
        [[0, 1], [0, 2], [1, 2]].into_iter().find_map(|majority| {
            let promised = majority.map(|at| state.acceptors[at].set.clone());
            let found = value(&Draft::new(ballot, &promised, TERMS).expect("sets decode"));
            let repeats = found.len() > 2 || found.len() == 2 && found[0] == found[1];
            let loses = attempts().any(|one| one.is_chosen() && !found.starts_with(&one.answer));
            (repeats || loses).then(|| format!("acceptors {majority:?} hold {found:?}"))
        })
    }
}

fn explore(attempts: [usize; 2], weakness: Weakness) -> Verdict {
    let verdict = search(&Paxos { attempts, weakness }, 20_000_000);
    println!("{attempts:?} attempts, {weakness:?}: {verdict}");
    verdict
}

#[test]
fn one_retry_keeps_every_answer() {
    assert!(explore([2, 1], Weakness::None).is_complete());
}

#[test]
#[ignore = "long search: tests/run slow"]
fn retries_of_both_proposers_keep_every_answer() {
    assert!(explore([2, 2], Weakness::None).is_complete());
}

#[test]
fn the_search_finds_what_votes_ceilings_and_receipts_prevent() {
    for weakness in [Weakness::AcceptBelowPromise, Weakness::NoCeiling, Weakness::NoReceipts] {
        assert!(!explore([2, 1], weakness).holds(), "{weakness:?}");
    }
}
