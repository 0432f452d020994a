//! A sequential specification of the atomic operations on one key or on a few strings,
//! independent of the node's code.

use std::collections::BTreeMap;

use kvasir_models::linearizability::{Operation, is_linearizable};

/// The fields of a hash or the members of a set. A string is the field with the empty name, and
/// each of several strings is a field.
type State = BTreeMap<String, String>;

/// The text of a null reply.
pub const NIL: &str = "nil";

/// A request. Requests on a string use the field "".
#[derive(Clone, Debug)]
pub enum Call {
    /// Returns the field's value.
    Get(String),
    /// Returns all names and values.
    GetAll,
    /// Sets a field, and returns its old value.
    Swap(String, String),
    /// Sets a field if it does not exist. Returns 1 or 0.
    Create(String, String),
    /// Removes a field, and returns its value.
    Take(String),
    /// Removes a field. Returns 1 or 0.
    Remove(String),
    /// Appends to the string, and returns the new length.
    Append(String),
    /// Adds 1 to a field, and returns the sum.
    Increment(String),
    /// Replaces or deletes the string if it equals `expected`. Returns 1 or 0. A `weak` exchange
    /// may fail spuriously.
    Exchange { expected: String, new: Option<String>, weak: bool },
    /// Pops and returns any member, then adds this one.
    Rotate(String),
    /// Sets several fields. Returns `OK`.
    StoreAll(Vec<(String, String)>),
    /// Sets several fields if none of them exists. Returns 1 or 0.
    CreateAll(Vec<(String, String)>),
    /// Moves the value of the first field to the second.
    Rename(String, String),
    /// Makes these calls in one step, and joins their replies.
    Transaction(Vec<Call>),
    /// Makes the second call if the first would give this reply. It may also return nil instead.
    Watched(Box<(Call, String, Call)>),
}

impl Call {
    pub fn may_write(&self) -> bool {
        match self {
            Self::Get(_) | Self::GetAll => false,
            Self::Transaction(calls) => calls.iter().any(Self::may_write),
            _ => true,
        }
    }
}

/// A call and its reply, which is `None` if the outcome is unknown.
pub type RecordedCall = Operation<(Call, Option<String>)>;

/// Whether the history of a key that began empty is linearizable.
pub fn is_valid_history(history: &[RecordedCall]) -> bool {
    is_linearizable(State::new(), history, |state, (call, reply)| {
        let possible = outcomes(state, call).into_iter();
        Vec::from_iter(
            possible
                .filter(|(_, specified)| reply.as_ref().is_none_or(|reply| reply == specified))
                .map(|(state, _)| state),
        )
    })
}

/// Returns the states that a call may lead to, each with its reply.
fn outcomes(before: &State, call: &Call) -> Vec<(State, String)> {
    let or_nil = |value: Option<String>| value.unwrap_or_else(|| NIL.to_string());
    let flag = |yes: bool| u8::from(yes).to_string();
    let mut state = before.clone();
    let reply = match call.clone() {
        Call::Get(name) => or_nil(state.get(&name).cloned()),
        Call::GetAll => {
            Vec::from_iter(state.iter().map(|(name, value)| format!("{name} {value}"))).join(" ")
        }
        Call::Swap(name, value) => or_nil(state.insert(name, value)),
        Call::Create(name, value) => {
            state.entry(name.clone()).or_insert(value);
            flag(!before.contains_key(&name))
        }
        Call::Take(name) => or_nil(state.remove(&name)),
        Call::Remove(name) => flag(state.remove(&name).is_some()),
        Call::Append(more) => {
            let value = state.entry(String::new()).or_default();
            value.push_str(&more);
            value.len().to_string()
        }
        Call::Increment(name) => {
            let sum = (state.get(&name).map_or(0, |text| text.parse().expect("a number")) + 1)
                .to_string();
            state.insert(name, sum.clone());
            sum
        }
        Call::Exchange { expected, new, weak } if or_nil(state.get("").cloned()) == expected => {
            let changed = (State::from_iter(new.map(|new| (String::new(), new))), flag(true));
            return [changed].into_iter().chain(weak.then(|| (state, flag(false)))).collect();
        }
        Call::Exchange { .. } => flag(false),
        Call::Rotate(new) => {
            let popped = before.keys().cloned().map(Some).chain(before.is_empty().then_some(None));
            return Vec::from_iter(popped.map(|popped| {
                let mut state = before.clone();
                popped.iter().for_each(|member| drop(state.remove(member)));
                state.insert(new.clone(), String::new());
                (state, or_nil(popped))
            }));
        }
        _ => return outcomes_on_several(state, call),
    };
    vec![(state, reply)]
}

fn outcomes_on_several(mut state: State, call: &Call) -> Vec<(State, String)> {
    let reply = match call.clone() {
        Call::CreateAll(pairs) if pairs.iter().any(|(name, _)| state.contains_key(name)) => "0",
        Call::CreateAll(pairs) => {
            state.extend(pairs);
            "1"
        }
        Call::StoreAll(pairs) => {
            state.extend(pairs);
            "OK"
        }
        Call::Rename(from, to) => match state.remove(&from) {
            Some(value) => {
                state.insert(to, value);
                "OK"
            }
            None => "-ERR no such key",
        },
        Call::Transaction(calls) => {
            let step = |call| {
                let (after, reply) = outcomes(&state, call).remove(0);
                state = after;
                reply
            };
            let reply = Vec::from_iter(calls.iter().map(step)).join(" ");
            return vec![(state, reply)];
        }
        Call::Watched(watched) => {
            let (read, seen, write) = *watched;
            let holds = outcomes(&state, &read)[0].1 == seen;
            let written = if holds { outcomes(&state, &write) } else { Vec::new() };
            return [written, vec![(state, NIL.to_string())]].concat();
        }
        _ => unreachable!("{call:?} uses one field"),
    };
    vec![(state, reply.to_string())]
}
