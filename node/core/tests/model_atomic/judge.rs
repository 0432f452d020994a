//! Judges a history by what clients were told.
//!
//! An atomic command that ended as unknown may take effect once, before the next atomic command that is answered. A plain write
//! that failed may take effect at any later time. A plain SET may take effect once for each of its rounds.

use std::cell::Cell;

use kvasir_core::linearizability::{Operation, is_linearizable};

use super::commands::{Answer, Command, Content, Shown, Verb};
use super::rules::{Family, Promise};
use super::spec::{number, outcomes};

/// Steps after which the search for an order gives up, at scale 1.
const STEPS_MAX: u64 = 300_000;

/// Why a history did not pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    NotLinearizable,
    /// What the command with this index added was lost, or came back.
    Element(usize),
    /// The atomic command with this index did something else than on a single server.
    WrongResult(usize),
    /// A healed majority gave no answer.
    Stalled,
    /// The search gave up.
    Undecided,
}

/// A point in real time, with the slowest and the fastest clock then.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    pub order: u64,
    pub slowest_ms: u64,
    pub fastest_ms: u64,
}

impl Moment {
    pub const NEVER: Self = Self { order: u64::MAX, slowest_ms: u64::MAX, fastest_ms: u64::MAX };
}

/// One command of a history.
#[derive(Debug)]
pub struct Call {
    pub command: Command,
    pub start: Moment,
    pub end: Moment,
    pub answer: Option<Answer>,
    /// How often it was written, or 1 if it was ever proposed. Without that and without an answer it was refused.
    pub writes: u32,
}

/// One time that a command may have taken effect.
#[derive(Clone, Copy)]
struct Effect<'a> {
    command: &'a Command,
    answer: Option<&'a Answer>,
    start: Moment,
    /// When its client got the answer or the error.
    returned: u64,
    /// It took effect by then, if at all.
    end: Moment,
    /// Of a failed plain DEL, how many began before it. They are alike, so the search takes them in turn.
    turn: Option<usize>,
}

pub fn judge(family: &Family, calls: &[Call]) -> Result<(), Failure> {
    let history = operations(calls);
    if family.promise == Promise::Elements {
        return keeps_elements(calls, &history);
    }
    // The search is exponential in the unanswered commands. Those that nobody saw are rarely needed.
    let mut likely = history.clone();
    likely.retain(|operation| !operation.optional || may_show(operation.what.command, calls));
    find_order(family, &likely).or_else(|_| find_order(family, &history))
}

fn find_order(family: &Family, history: &[Operation<Effect<'_>>]) -> Result<(), Failure> {
    let (steps, most) = (Cell::new(0), STEPS_MAX * super::scale());
    let is_found = is_linearizable(State::default(), history, |state, effect| {
        if steps.replace(steps.get() + 1) >= most {
            return Vec::new();
        }
        let mut states = step(family, state, effect);
        if may_expire(&state.key, effect) {
            // A plain read on a fast clock hides the key without deleting it.
            let reads = !effect.command.atomic && effect.command.verb == Verb::Get;
            let gone = State { key: Shown::default(), watches: 0, ..*state };
            let expired = step(family, &gone, effect).into_iter();
            states.extend(expired.map(|after| if reads { state.clone() } else { after }));
        }
        states
    });
    match is_found {
        true => Ok(()),
        false if steps.get() > most => Err(Failure::Undecided),
        false => Err(Failure::NotLinearizable),
    }
}

/// False if the command writes a text that no answer contains.
fn may_show(command: &Command, calls: &[Call]) -> bool {
    let written = match command.verb {
        Verb::Append => command.id.to_string().into(),
        Verb::Set | Verb::SetNx | Verb::CompareAndSet => command.value(),
        _ => return true,
    };
    let mut found = calls.iter().filter_map(|call| Some(&call.answer.as_ref()?.found.content));
    found.any(|content| match content {
        Content::Text(text) => text.split(|byte| *byte == b'+').any(|piece| piece == written),
        _ => false,
    })
}

fn keeps_elements(calls: &[Call], history: &[Operation<Effect<'_>>]) -> Result<(), Failure> {
    let mut shown = 0;
    for Call { command, answer, .. } in calls {
        let Some(Answer { found, left, .. }) = answer else { continue };
        if command.atomic && !outcomes(command, found).contains(left) {
            return Err(Failure::WrongResult(command.id));
        }
        shown |= elements(found) | elements(left);
    }
    let holds = |id: &usize| {
        let occurs = shown >> id & 1 == 1 || calls.get(*id).is_some_and(|c| adds(&c.command));
        !occurs || is_linearizable(Element::Unborn, history, |at, effect| at.after(*id, effect))
    };
    (0..63).find(|id| !holds(id)).map_or(Ok(()), |id| Err(Failure::Element(id)))
}

fn operations(calls: &[Call]) -> Vec<Operation<Effect<'_>>> {
    let (mut history, mut turns) = (Vec::new(), 0..);
    for Call { command, start, end, answer, writes } in calls {
        let settles = |other: &&Call| {
            let are_atomic = command.atomic && other.command.atomic;
            are_atomic && other.answer.is_some() && other.start.order > end.order
        };
        let settled = calls.iter().filter(settles).map(|other| other.end).min_by_key(|at| at.order);
        let (start, returned) = (*start, end.order);
        let end = if answer.is_some() { *end } else { settled.unwrap_or(Moment::NEVER) };
        let unanswered = writes.saturating_sub(answer.is_some().into());
        for answer in answer.iter().map(Some).chain((0..unanswered).map(|_| None)) {
            let optional = answer.is_none();
            let is_alike = optional && !command.atomic && command.verb == Verb::Del;
            let turn = is_alike.then(|| turns.next()).flatten();
            let what = Effect { command, answer, start, returned, end, turn };
            history.push(Operation { start: start.order, end: end.order, optional, what });
        }
    }
    history
}

#[derive(Clone, Default, PartialEq, Eq, Hash)]
struct State {
    key: Shown,
    /// A bit for each WATCH since the last change.
    watches: u64,
    /// The latest start of an atomic command that was answered. Those that had failed by then are settled.
    settled: u64,
    /// How many failed plain DELs took effect.
    deletes: usize,
}

/// A key may end early by the skew of clocks.
fn may_expire(key: &Shown, effect: &Effect<'_>) -> bool {
    key.ends_ms.is_some_and(|at| at <= effect.end.fastest_ms)
}

/// The states that a command can lead to with the answer that it got.
fn step(family: &Family, state: &State, effect: &Effect<'_>) -> Vec<State> {
    let Effect { command, answer, start, returned, turn, .. } = *effect;
    if turn.is_some_and(|turn| turn != state.deletes || state.key == Shown::default()) {
        return Vec::new();
    }
    let deletes = state.deletes + usize::from(turn.is_some());
    let settled = match (command.atomic, answer) {
        (true, None) if returned < state.settled => return Vec::new(),
        (true, Some(_)) => state.settled.max(start.order),
        _ => state.settled,
    };
    let same = |a: &Shown, b: &Shown| match family.promise {
        Promise::Values => a.content == b.content,
        _ => a == b,
    };
    // The answers of plain writes are not atomic.
    let answer = answer.filter(|_| command.atomic || command.verb == Verb::Get);
    let is_overdue = state.key.ends_ms.is_some_and(|at| at <= start.slowest_ms);
    if is_overdue || answer.is_some_and(|answer| !same(&answer.found, &state.key)) {
        return Vec::new();
    }
    let mut keys = outcomes(command, &state.key);
    if command.verb == Verb::Exec {
        if command.watch.is_none_or(|(id, _)| state.watches >> id & 1 == 0) {
            keys = vec![state.key.clone()];
        } else if family.has_plain_writes() {
            // A write that loses, or that deletes nothing, changes the digest too.
            keys.push(state.key.clone());
        }
    }
    let watch = u64::from(command.verb == Verb::Watch && answer.is_some()) << command.id;
    let mut states = Vec::new();
    for key in keys {
        let watches = if key == state.key { state.watches | watch } else { 0 };
        let next = State { key: Shown::default(), watches, settled, deletes };
        // The TTL that it sets may be over already.
        if may_expire(&key, effect) && key.ends_ms == command.ends_ms {
            states.push(State { watches: 0, ..next.clone() });
        }
        let ends_ms = key.ends_ms.filter(|_| family.promise != Promise::Values);
        states.push(State { key: Shown { ends_ms, ..key }, ..next });
    }
    states.retain(|state| answer.is_none_or(|answer| same(&answer.left, &state.key)));
    states
}

/// The bits of the commands whose increments, fields, members or siblings are shown. One that counts twice shows as another.
fn elements(key: &Shown) -> i64 {
    let bits = |text: &bytes::Bytes| number(text).expect("only numbers are written");
    match &key.content {
        Content::Absent => 0,
        Content::Text(text) => bits(text),
        Content::Hash(fields) => fields.values().map(bits).sum(),
        Content::Set(members) => members.iter().map(bits).sum(),
    }
}

fn adds(command: &Command) -> bool {
    use Verb::*;
    let conditional = matches!(command.verb, PutIfMatch | PutIfNoneMatch);
    conditional || matches!(command.verb, IncrBy | HIncrBy | HSet | HSetNx | SAdd | Put)
}

/// The life of what one command added. Merging writes have no common order, but each element has one.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Element {
    Unborn,
    Present,
    Taken,
}

impl Element {
    fn after(self, id: usize, Effect { command, answer, .. }: &Effect<'_>) -> Vec<Self> {
        let has = |key: &Shown| elements(key) >> id & 1 == 1;
        let (is_own, is_present) = (command.id == id && adds(command), self == Self::Present);
        let taken = if is_present { Self::Taken } else { self };
        let Some(Answer { found, left, .. }) = answer else {
            return match is_own {
                true => vec![Self::Present],
                false => may_take(command, id).then_some(taken).into_iter().collect(),
            };
        };
        let reads_in_order = command.atomic || command.verb == Verb::Get;
        match (has(found), has(left)) {
            (found, _) if reads_in_order && found != is_present => Vec::new(),
            (false, true) if is_own => vec![Self::Present],
            (true, false) if self == Self::Unborn => Vec::new(),
            (true, false) => vec![Self::Taken],
            // A plain DEL also hides a value that was written beside it.
            _ if !command.atomic && command.verb == Verb::Del => vec![self, taken],
            _ => vec![self],
        }
    }
}

/// Whether a command without an answer may have removed what the command `id` added.
fn may_take(command: &Command, id: usize) -> bool {
    match command.verb {
        Verb::Del | Verb::GetDel | Verb::SPop => true,
        Verb::HDel | Verb::SRem => number(&command.name).is_none_or(|name| name == 1 << id),
        Verb::Put | Verb::PutIfMatch | Verb::DeleteIfMatch => {
            elements(&command.seen.left) >> id & 1 == 1
        }
        _ => false,
    }
}
