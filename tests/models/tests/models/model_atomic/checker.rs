//! Checks that the responses that clients received in a history satisfy the tested guarantee.
//!
//! Commands without a response are treated as follows. An atomic command may take effect once,
//! before the next atomic command that succeeds. A plain (non-atomic) write may take effect at any
//! later time. A plain SET is rewritten when a replica has a newer value, and may take effect once
//! for each time it was written.

use std::cell::Cell;

use kvasir_models::linearizability::{Operation, is_linearizable};

use super::commands::{Command, Content, KeyState, Response, Verb};
use super::rules::{Family, Guarantee};
use super::spec::{number, outcomes};

/// The step limit of the search for a linearization, at scale 1.
const STEPS_MAX: u64 = 300_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    NotLinearizable,
    /// The element (increment, field, member or sibling) added by the command with this index was
    /// lost or resurrected.
    Element(usize),
    /// The atomic command with this index behaved differently than on a single server.
    WrongResult(usize),
    /// A majority did not respond after all faults had healed.
    Stalled,
    /// The search for a linearization reached its step limit.
    Undecided,
}

/// A point in real time, with the readings of the slowest and the fastest clock.
#[derive(Clone, Copy, Debug)]
pub struct TimePoint {
    pub order: u64,
    pub slowest_ms: u64,
    pub fastest_ms: u64,
}

impl TimePoint {
    pub const NEVER: Self = Self { order: u64::MAX, slowest_ms: u64::MAX, fastest_ms: u64::MAX };
}

/// One command of a history.
#[derive(Debug)]
pub struct Call {
    pub command: Command,
    pub start: TimePoint,
    pub end: TimePoint,
    pub response: Option<Response>,
    /// For a plain command, how often it was written. For an atomic command, 1 if it was ever
    /// proposed. A call with no write and no response was rejected.
    pub writes: u32,
}

/// One possible application of a command.
#[derive(Clone, Copy)]
struct Effect<'a> {
    command: &'a Command,
    response: Option<&'a Response>,
    start: TimePoint,
    /// When the client received the response or the error.
    returned: u64,
    /// The command took effect by this time, if at all.
    end: TimePoint,
    /// For a failed plain DEL, the number of such DELs that began earlier. They are
    /// interchangeable, so the search applies them in order.
    delete_index: Option<usize>,
}

pub fn check_history(family: &Family, calls: &[Call]) -> Result<(), Failure> {
    let history = operations(calls);
    if family.guarantee == Guarantee::Elements {
        return check_elements(calls, &history);
    }
    // The search is exponential in the number of commands without a response. Those whose effect no
    // client observed are rarely needed, so try without them first.
    let mut likely = history.clone();
    likely
        .retain(|operation| !operation.optional || may_be_observed(operation.call.command, calls));
    find_order(family, &likely).or_else(|_| find_order(family, &history))
}

fn find_order(family: &Family, history: &[Operation<Effect<'_>>]) -> Result<(), Failure> {
    let (steps, steps_max) = (Cell::new(0), STEPS_MAX * super::scale());
    let is_found = is_linearizable(State::default(), history, |state, effect| {
        if steps.replace(steps.get() + 1) >= steps_max {
            return Vec::new();
        }
        let mut states = step(family, state, effect);
        if may_expire(&state.key, effect) {
            // A plain read on a fast clock hides the key without deleting it.
            let is_plain_read = !effect.command.atomic && effect.command.verb == Verb::Get;
            let expired_state = State { key: KeyState::default(), watches: 0, ..*state };
            let expired = step(family, &expired_state, effect).into_iter();
            states.extend(expired.map(|after| if is_plain_read { state.clone() } else { after }));
        }
        states
    });
    match is_found {
        true => Ok(()),
        false if steps.get() > steps_max => Err(Failure::Undecided),
        false => Err(Failure::NotLinearizable),
    }
}

/// Returns false if the command writes a string or list item that no response contains.
fn may_be_observed(command: &Command, calls: &[Call]) -> bool {
    let written = match command.verb {
        Verb::Append => command.id.to_string().into(),
        Verb::Set | Verb::SetNx | Verb::CompareAndSet | Verb::LPush => command.value(),
        _ => return true,
    };
    let mut found = calls.iter().filter_map(|call| Some(&call.response.as_ref()?.before.content));
    found.any(|content| match content {
        Content::Text(text) => text.split(|byte| *byte == b'+').any(|segment| segment == written),
        Content::List(items) => items.contains(&written),
        _ => false,
    })
}

fn check_elements(calls: &[Call], history: &[Operation<Effect<'_>>]) -> Result<(), Failure> {
    let mut observed = 0;
    for Call { command, response, .. } in calls {
        let Some(Response { before, after, .. }) = response else { continue };
        if command.atomic && !outcomes(command, before).contains(after) {
            return Err(Failure::WrongResult(command.id));
        }
        observed |= elements(before) | elements(after);
    }
    let holds = |id: &usize| {
        let occurs =
            observed >> id & 1 == 1 || calls.get(*id).is_some_and(|c| adds_element(&c.command));
        !occurs
            || is_linearizable(ElementState::NotAdded, history, |at, effect| at.after(*id, effect))
    };
    (0..63).find(|id| !holds(id)).map_or(Ok(()), |id| Err(Failure::Element(id)))
}

fn operations(calls: &[Call]) -> Vec<Operation<Effect<'_>>> {
    let (mut history, mut delete_indices) = (Vec::new(), 0..);
    for Call { command, start, end, response, writes } in calls {
        let is_later_success = |other: &&Call| {
            let are_atomic = command.atomic && other.command.atomic;
            are_atomic && other.response.is_some() && other.start.order > end.order
        };
        let later_success_end =
            calls.iter().filter(is_later_success).map(|other| other.end).min_by_key(|at| at.order);
        let (start, returned) = (*start, end.order);
        let end =
            if response.is_some() { *end } else { later_success_end.unwrap_or(TimePoint::NEVER) };
        let unacknowledged_writes = writes.saturating_sub(response.is_some().into());
        for response in response.iter().map(Some).chain((0..unacknowledged_writes).map(|_| None)) {
            let optional = response.is_none();
            let is_interchangeable = optional && !command.atomic && command.verb == Verb::Del;
            let delete_index = is_interchangeable.then(|| delete_indices.next()).flatten();
            let effect = Effect { command, response, start, returned, end, delete_index };
            history.push(Operation { start: start.order, end: end.order, optional, call: effect });
        }
    }
    history
}

#[derive(Clone, Default, PartialEq, Eq, Hash)]
struct State {
    key: KeyState,
    /// A bit per command index, set for each WATCH since the key last changed.
    watches: u64,
    /// The latest start of a successful atomic command. Atomic commands that had failed by then can
    /// no longer take effect.
    last_success_start: u64,
    /// How many failed plain DELs took effect.
    deletes: usize,
}

/// Returns whether the key may have expired. Clock skew can make it expire early.
fn may_expire(key: &KeyState, effect: &Effect<'_>) -> bool {
    key.expires_ms.is_some_and(|at| at <= effect.end.fastest_ms)
}

/// Returns the states that a command can lead to, given its response.
fn step(family: &Family, state: &State, effect: &Effect<'_>) -> Vec<State> {
    let Effect { command, response, start, returned, delete_index, .. } = *effect;
    if delete_index.is_some_and(|delete_index| {
        delete_index != state.deletes || state.key == KeyState::default()
    }) {
        return Vec::new();
    }
    let deletes = state.deletes + usize::from(delete_index.is_some());
    let last_success_start = match (command.atomic, response) {
        (true, None) if returned < state.last_success_start => return Vec::new(),
        (true, Some(_)) => state.last_success_start.max(start.order),
        _ => state.last_success_start,
    };
    let same = |a: &KeyState, b: &KeyState| match family.guarantee {
        Guarantee::Values => a.content == b.content,
        _ => a == b,
    };
    // Check only the responses to atomic commands and reads. Plain writes guarantee nothing about
    // theirs.
    let response = response.filter(|_| command.atomic || command.verb == Verb::Get);
    let is_overdue = state.key.expires_ms.is_some_and(|at| at <= start.slowest_ms);
    if is_overdue || response.is_some_and(|response| !same(&response.before, &state.key)) {
        return Vec::new();
    }
    let mut keys = outcomes(command, &state.key);
    if command.verb == Verb::Exec {
        if command.watch.is_none_or(|(id, _)| state.watches >> id & 1 == 0) {
            keys = vec![state.key.clone()];
        } else if family.has_plain_writes() {
            // EXEC may also abort, because a plain write changes the watched digest even if it
            // loses to a newer value or deletes nothing.
            keys.push(state.key.clone());
        }
    }
    let watch = u64::from(command.verb == Verb::Watch && response.is_some()) << command.id;
    let mut states = Vec::new();
    for key in keys {
        let watches = if key == state.key { state.watches | watch } else { 0 };
        let next = State { key: KeyState::default(), watches, last_success_start, deletes };
        // The TTL that the command sets may have expired already.
        if may_expire(&key, effect) && key.expires_ms == command.expires_ms {
            states.push(State { watches: 0, ..next.clone() });
        }
        let expires_ms = key.expires_ms.filter(|_| family.guarantee != Guarantee::Values);
        states.push(State { key: KeyState { expires_ms, ..key }, ..next });
    }
    states.retain(|state| response.is_none_or(|response| same(&response.after, &state.key)));
    states
}

/// Returns one bit for each command whose increment, field, member or sibling is visible. Command
/// `i` writes `1 << i`, so one that was applied twice sets a different command's bit.
fn elements(key: &KeyState) -> i64 {
    let bits = |text: &bytes::Bytes| number(text).expect("only numbers are written");
    match &key.content {
        Content::Absent => 0,
        Content::Text(text) => bits(text),
        Content::Hash(fields) | Content::SortedSet(fields) => fields.values().map(bits).sum(),
        Content::Set(members) => members.iter().map(bits).sum(),
        Content::List(items) => items.iter().map(bits).sum(),
    }
}

fn adds_element(command: &Command) -> bool {
    use Verb::*;
    let conditional = matches!(command.verb, PutIfMatch | PutIfNoneMatch);
    conditional
        || matches!(command.verb, IncrBy | HIncrBy | HSet | HSetNx | SAdd | Put)
        || matches!(command.verb, ZAdd | ZAddNx | ZIncrBy)
}

/// The state of the element that one command added. Writes that merge, such as increments, have no
/// total order, but the operations on each single element do.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum ElementState {
    NotAdded,
    Present,
    Removed,
}

impl ElementState {
    fn after(self, id: usize, Effect { command, response, .. }: &Effect<'_>) -> Vec<Self> {
        let has = |key: &KeyState| elements(key) >> id & 1 == 1;
        let (is_own, is_present) =
            (command.id == id && adds_element(command), self == Self::Present);
        let removed = if is_present { Self::Removed } else { self };
        let Some(Response { before, after, .. }) = response else {
            return match is_own {
                true => vec![Self::Present],
                false => may_remove(command, id).then_some(removed).into_iter().collect(),
            };
        };
        let reads_in_order = command.atomic || command.verb == Verb::Get;
        match (has(before), has(after)) {
            (before, _) if reads_in_order && before != is_present => Vec::new(),
            (false, true) if is_own => vec![Self::Present],
            (true, false) if self == Self::NotAdded => Vec::new(),
            (true, false) => vec![Self::Removed],
            // A plain DEL may also hide a concurrently written value.
            _ if !command.atomic && command.verb == Verb::Del => vec![self, removed],
            _ => vec![self],
        }
    }
}

/// Whether a command without a response may have removed the element that command `id` added.
fn may_remove(command: &Command, id: usize) -> bool {
    match command.verb {
        Verb::Del | Verb::GetDel | Verb::SPop | Verb::ZPop => true,
        Verb::HDel | Verb::SRem | Verb::ZRem => {
            number(&command.name).is_none_or(|name| name == 1 << id)
        }
        Verb::Put | Verb::PutIfMatch | Verb::DeleteIfMatch => {
            elements(&command.last_response.after) >> id & 1 == 1
        }
        _ => false,
    }
}
