//! Takes a node's requests to the leader, and repeats them until they are answered or too old.
//!
//! A copy is addressed to one ballot, and the sender never returns to a lower one. Receipts make a
//! write take effect once. A reply that shows no effect counts only for a request's latest copy,
//! since that may still have one.
//!
//! A request that has blocked at the leader is *parked*: it is neither repeated nor given up while
//! the leader answers the sender's reports. It ends with a later verdict, or by being withdrawn.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use kvasir_core::id::NodeId;
use kvasir_core::version::Ballot;
use kvasir_journal::effects::SenderId;
use kvasir_journal::planted::{Bug, is_planted};
use kvasir_journal::{Acceptor, Acceptors};

use crate::host::{Failure, Output, RequestResult, Waited};
use crate::message::{
    Done, LARGE_REPLY_BYTES, Message, REPORT_MS, Refusal, Relayed, Reply, Report, Run, Verdict,
    WITHDRAW, chunks, transfer_ms,
};

/// Clients repeat a request after five seconds of silence, so the sender gives up well before.
const GIVE_UP_MS: u64 = 2_500;
/// A large request, or the second try of a read, gets at most this much more.
const EXTRA_MAX_MS: u64 = 2_000;
/// A request is repeated after this long, and the time for its transfer.
const RESEND_MS: u64 = 400;
/// While the leader is unknown or silent for this long, the acceptors are asked for it as often.
const ASK_MS: u64 = 60;
/// A leader that answers nothing for this long, not even who leads, is addressed through an
/// acceptor for a while.
const RELAY_AFTER_MS: u64 = 2 * RESEND_MS;
const RELAY_MS: u64 = 10_000;
/// Parked requests are repeated once the leader has answered nothing for this long.
const PARKED_SILENCE_MS: u64 = 2 * RESEND_MS;
/// A report of a new floor waits a millisecond for this many parked requests.
const REPORTED_PER_MS: u64 = 100;

struct Pending<T> {
    client: T,
    request: Bytes,
    may_write: bool,
    arrived_ms: u64,
    give_up_ms: u64,
    /// A read may be made once more, as a new request.
    may_restart: bool,
    /// The latest copy, or 0 if none was sent.
    copy: u64,
    sent_ms: u64,
    /// Present once it has blocked. It shows that the request has found nothing at some time.
    timeout_reply: Option<Bytes>,
    is_withdrawn: bool,
}

pub(crate) struct Sender<T> {
    id: SenderId,
    leader: Option<(NodeId, Ballot)>,
    /// An acceptor that passes messages on to the leader, and until when.
    relay: Option<(NodeId, u64)>,
    pending: BTreeMap<u64, Pending<T>>,
    parked: BTreeMap<u64, Pending<T>>,
    unsent: VecDeque<u64>,
    /// The large replies that have arrived since the last tick.
    received: Vec<u64>,
    last_number: u64,
    last_copy: u64,
    /// The last floor that was sent to the leader.
    sent_floor: u64,
    /// Since when requests have been pending without any reply.
    unanswered_ms: u64,
    asked_ms: Option<u64>,
    /// When the leader last sent a reply.
    heard_ms: u64,
    ticked_ms: u64,
    /// The floor of the last report, and when that was sent.
    reported: (u64, u64),
}

impl<T> Sender<T> {
    pub fn new(id: SenderId) -> Self {
        let (leader, relay, pending, parked, unsent, received, asked_ms) = Default::default();
        let [last_number, last_copy, sent_floor, unanswered_ms, heard_ms, ticked_ms] = [0; 6];
        Self {
            id,
            leader,
            relay,
            pending,
            parked,
            unsent,
            received,
            last_number,
            last_copy,
            sent_floor,
            unanswered_ms,
            asked_ms,
            heard_ms,
            ticked_ms,
            reported: (0, 0),
        }
    }

    pub fn leader(&self) -> Option<(NodeId, Ballot)> {
        self.leader
    }

    /// Returns the request's number.
    pub fn submit(&mut self, client: T, request: Bytes, may_write: bool, arrived_ms: u64) -> u64 {
        if self.pending.is_empty() {
            self.unanswered_ms = arrived_ms;
        }
        let (may_restart, copy, sent_ms) = (!may_write, 0, 0);
        let give_up_ms = arrived_ms + GIVE_UP_MS + transfer_ms(&request).min(EXTRA_MAX_MS);
        self.add(Pending {
            client,
            request,
            may_write,
            arrived_ms,
            give_up_ms,
            may_restart,
            copy,
            sent_ms,
            timeout_reply: None,
            is_withdrawn: false,
        });
        self.last_number
    }

    /// Ends the wait of a blocking request, as soon as it has blocked.
    pub fn withdraw(&mut self, number: u64, now_ms: u64) {
        self.unpark(number, now_ms);
        let Some(one) = self.pending.get_mut(&number) else { return };
        one.is_withdrawn = true;
        if one.timeout_reply.is_some() && one.request != WITHDRAW {
            one.request = WITHDRAW;
            self.unsent.push_back(number);
        }
    }

    /// Returns whether the request was parked.
    fn unpark(&mut self, number: u64, now_ms: u64) -> bool {
        let Some(one) = self.parked.remove(&number) else { return false };
        if self.pending.is_empty() {
            self.unanswered_ms = now_ms;
        }
        self.pending.insert(number, Pending { give_up_ms: now_ms + GIVE_UP_MS, ..one });
        true
    }

    fn repeat_parked(&mut self, numbers: Vec<u64>, now_ms: u64) {
        for number in numbers {
            if self.unpark(number, now_ms) {
                self.unsent.push_back(number);
            }
        }
    }

    fn repeat_all_parked(&mut self, now_ms: u64) {
        self.repeat_parked(self.parked.keys().copied().collect(), now_ms);
    }

    fn add(&mut self, pending: Pending<T>) {
        self.last_number += 1;
        self.pending.insert(self.last_number, pending);
        self.unsent.push_back(self.last_number);
    }

    /// Notes that `node` serves under this ballot. `witness` has said so.
    pub fn learn(&mut self, (node, ballot): (NodeId, Ballot), witness: NodeId, now_ms: u64) {
        let known = self.leader.map(|(_, known)| known);
        if known < Some(ballot) {
            (self.leader, self.relay, self.sent_floor) = (Some((node, ballot)), None, 0);
            self.unanswered_ms = now_ms;
            self.repeat_all_parked(now_ms);
        } else if known == Some(ballot)
            && ![node, self.id.node].contains(&witness)
            && !self.pending.is_empty()
            && now_ms >= self.unanswered_ms + RELAY_AFTER_MS
        {
            (self.relay, self.unanswered_ms) = (Some((witness, now_ms + RELAY_MS)), now_ms);
        } else {
            return;
        }
        self.unsent = self.pending.keys().copied().collect();
    }

    /// Notes that `node` has answered who leads. If that is the leader, it is only slow: a relay would
    /// add to its load, and could fail.
    pub fn reached(&mut self, node: NodeId, now_ms: u64) {
        if self.leader.is_some_and(|(leader, _)| leader == node) {
            self.unanswered_ms = now_ms;
            if self.relay.take().is_some() {
                self.unsent = self.pending.keys().copied().collect();
            }
        }
    }

    /// Starts a life above `life`. The requests of this one can no longer be repeated.
    pub fn renew(&mut self, sender: SenderId, life: u64, out: &mut Output<T>) {
        if sender == self.id {
            self.id.life = life + 1;
            self.pending.append(&mut self.parked);
            let sent = self.pending.extract_if(.., |_, one| one.copy > 0 && one.may_write);
            out.answers.extend(sent.map(|(_, one)| one.answer(Err(Failure::Unknown), 0)));
            self.unsent = self.pending.keys().copied().collect();
        }
    }

    pub fn receive(&mut self, done: Done, acceptor: &Acceptor, now_ms: u64, out: &mut Output<T>) {
        if done.sender != self.id {
            return;
        }
        (self.unanswered_ms, self.heard_ms) = (now_ms, now_ms);
        let votes = votes_for(acceptor, done.ballot);
        done.replies.into_iter().for_each(|reply| self.take_reply(reply, votes, now_ms, out));
        self.repeat_parked(done.unknown, now_ms);
    }

    fn take_reply(&mut self, reply: Reply, votes: bool, now_ms: u64, out: &mut Output<T>) {
        self.received.extend((reply.bytes() >= LARGE_REPLY_BYTES).then_some(reply.number));
        let Reply { number, copy, verdict, load_ms } = reply;
        self.unpark(number, now_ms);
        let Some(pending) = self.pending.get_mut(&number) else { return };
        let is_final = copy == pending.copy || !pending.may_write;
        let result = match verdict {
            Verdict::Wrote(kept) if kept.is_empty() => Err(Failure::ReplyLost),
            Verdict::Wrote(kept) => Ok(kept),
            _ if !is_final => return,
            Verdict::Read { needs_vote: true, .. } if !votes => {
                return self.unsent.push_back(number);
            }
            Verdict::Read { reply, blocks: true, .. } => {
                pending.timeout_reply = Some(reply);
                return match pending.is_withdrawn {
                    true => self.withdraw(number, now_ms),
                    false => self.parked.extend(self.pending.remove_entry(&number)),
                };
            }
            Verdict::Read { reply, .. } => Ok(reply),
            Verdict::Refused(Refusal::Withdrawn) => {
                pending.timeout_reply.take().ok_or(Failure::Refused(Refusal::Withdrawn))
            }
            Verdict::Refused(refusal) => Err(Failure::Refused(refusal)),
        };
        let one = self.pending.remove(&number).expect("it is pending");
        match result {
            // A read has a receipt if it has deleted an expired key.
            Err(
                Failure::ReplyLost | Failure::Refused(Refusal::Overloaded | Refusal::SlowLoads),
            ) if one.may_restart => {
                let give_up_ms = GIVE_UP_MS + now_ms.min(one.arrived_ms + EXTRA_MAX_MS);
                self.add(Pending { give_up_ms, may_restart: false, copy: 0, ..one });
            }
            result => out.answers.push(one.answer(result, load_ms)),
        }
    }

    /// Gives up old requests, repeats unanswered ones, and looks for the leader.
    pub fn tick(&mut self, acceptors: &Acceptors, now_ms: u64, out: &mut Output<T>) {
        // The client of a blocked request expects no quick answer, so a pause of this node does not count.
        if now_ms >= std::mem::replace(&mut self.ticked_ms, now_ms) + RESEND_MS {
            let blocked = self.pending.values_mut().filter(|one| one.timeout_reply.is_some());
            blocked.for_each(|one| one.give_up_ms = now_ms + GIVE_UP_MS);
        }
        for (_, old) in self.pending.extract_if(.., |_, one| one.is_too_old(now_ms)) {
            let failure = match old.may_write && old.copy > 0 {
                true => Failure::Unknown,
                false => Failure::Refused(Refusal::NoLeader),
            };
            out.answers.push(old.answer(Err(failure), 0));
        }
        self.relay.take_if(|(_, until_ms)| now_ms >= *until_ms);
        self.unsent.extend(self.overdue(now_ms));
        if now_ms >= self.heard_ms + PARKED_SILENCE_MS {
            self.repeat_all_parked(now_ms);
        }
        if !self.pending.is_empty() && now_ms >= self.unanswered_ms + ASK_MS {
            self.ask(acceptors, now_ms, out);
        }
    }

    fn overdue(&self, now_ms: u64) -> Vec<u64> {
        let is_overdue = |one: &Pending<T>| {
            one.copy > 0 && now_ms >= one.sent_ms + RESEND_MS + transfer_ms(&one.request)
        };
        self.pending.iter().filter(|(_, one)| is_overdue(one)).map(|(number, _)| *number).collect()
    }

    pub fn ask(&mut self, acceptors: &Acceptors, now_ms: u64, out: &mut Output<T>) {
        if self.asked_ms.is_none_or(|asked_ms| now_ms >= asked_ms + ASK_MS) {
            self.asked_ms = Some(now_ms);
            out.messages.extend(acceptors.writers().iter().map(|node| (*node, Message::Who)));
        }
    }

    /// Sends the copies that are due. At a tick, it also reports a new floor and large replies.
    pub fn send(&mut self, context: SendContext<'_>, out: &mut Output<T>) {
        let SendContext { acceptors, acceptor, now_ms, is_tick } = context;
        let Some((leader, ballot)) = self.leader else {
            self.unsent.retain(|number| self.pending.contains_key(number));
            if !self.unsent.is_empty() {
                self.ask(acceptors, now_ms, out);
            }
            return;
        };
        let floor = self.pending.keys().next().map_or(self.last_number + 1, |first| *first);
        let mut report = is_tick.then(|| self.report(floor, now_ms)).flatten();
        let floor = self.parked.keys().next().map_or(floor, |first| floor.min(*first));
        // Until the tick, the clients have had time to take their replies.
        let mut received = if is_tick { std::mem::take(&mut self.received) } else { Vec::new() };
        let has_news = !received.is_empty() || (is_tick && floor > self.sent_floor.max(1));
        if self.unsent.is_empty() && !has_news && report.is_none() {
            return;
        }
        let sent_before = self.last_copy;
        let is_due =
            |number: &u64| self.pending.get(number).is_some_and(|one| !one.is_too_old(now_ms));
        let due = Vec::from_iter(self.unsent.drain(..).filter(is_due));
        for numbers in chunks(due, |number| self.pending[number].request.len()) {
            self.last_copy += 1;
            let copy = |number| {
                let one = self.pending.get_mut(&number).filter(|one| one.copy <= sent_before)?;
                (one.copy, one.sent_ms) = (self.last_copy, now_ms);
                Some((number, one.request.clone()))
            };
            let requests = numbers.into_iter().filter_map(copy).collect();
            let (sender, votes) = (self.id, votes_for(acceptor, ballot));
            let (copy, received) = (self.last_copy, std::mem::take(&mut received));
            let run = Run {
                ballot,
                sender,
                copy,
                floor,
                votes,
                received,
                requests,
                report: report.take(),
            };
            out.messages.push(match self.relay {
                None => (leader, Message::Run(run)),
                Some((relay, _)) => {
                    let message = Relayed::Run(run);
                    (relay, Message::Relay { from: sender.node, to: leader, message })
                }
            });
        }
        self.sent_floor = floor;
    }

    /// Returns a report, if one is due.
    fn report(&mut self, floor: u64, now_ms: u64) -> Option<Report> {
        let ((last_floor, last_ms), count) = (self.reported, self.parked.len() as u64);
        let pause_ms = if floor == last_floor { REPORT_MS } else { count / REPORTED_PER_MS };
        if count == 0 || now_ms < last_ms + pause_ms.min(REPORT_MS) {
            return None;
        }
        self.reported = (floor, now_ms);
        Some(Report { floor, parked: self.parked.keys().copied().collect() })
    }
}

fn votes_for(acceptor: &Acceptor, ballot: Ballot) -> bool {
    acceptor.confirms(ballot) || is_planted(Bug::NoSenderVote)
}

#[derive(Clone, Copy)]
pub(crate) struct SendContext<'a> {
    pub acceptors: &'a Acceptors,
    pub acceptor: &'a Acceptor,
    pub now_ms: u64,
    pub is_tick: bool,
}

impl<T> Pending<T> {
    fn is_too_old(&self, now_ms: u64) -> bool {
        now_ms >= self.give_up_ms
    }

    fn answer(self, result: Result<Bytes, Failure>, load_ms: u64) -> (T, RequestResult) {
        let leader_ms = match self.copy {
            0 => GIVE_UP_MS,
            _ => self.sent_ms.saturating_sub(self.arrived_ms),
        };
        (self.client, RequestResult { result, waited: Waited { leader_ms, load_ms } })
    }
}
