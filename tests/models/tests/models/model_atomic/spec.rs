//! The sequential specification: the effect of each command on a single server. It shares no code
//! with the node.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::commands::{Command, Content, KeyState, Verb};

/// Returns the key's possible states after a command. The caller handles expiry and EXEC's WATCH.
pub fn outcomes(command: &Command, key: &KeyState) -> Vec<KeyState> {
    match (command.verb, &key.content) {
        (Verb::SPop, Content::Set(members)) => {
            members.iter().map(|name| with_members(key, |set| _ = set.remove(name))).collect()
        }
        _ => vec![outcome(command, key)],
    }
}

fn outcome(command: &Command, key: &KeyState) -> KeyState {
    let (name, value, expires_ms) = (command.name.clone(), command.value(), command.expires_ms);
    let is_absent = key.content == Content::Absent;
    let is_unchanged = key.content == command.last_response.after.content;
    let text = match &key.content {
        Content::Absent => Some(None),
        Content::Text(text) => Some(Some(text)),
        _ => None,
    };
    let keeping_ttl = |text| KeyState { content: Content::Text(text), expires_ms: key.expires_ms };
    let set = KeyState { content: Content::Text(value.clone()), expires_ms };
    let singleton = |member| KeyState { content: Content::Set([member].into()), expires_ms };
    match (command.verb, text) {
        (Verb::Set | Verb::Exec, _) => set,
        (Verb::SetNx, _) if is_absent => set,
        (Verb::CompareAndSet, _) if is_unchanged => set,
        (Verb::SetKeepTtl, _) => keeping_ttl(value),
        (Verb::Append, Some(old)) => {
            let old = String::from_utf8_lossy(old.map_or(&[][..], |old| old));
            keeping_ttl(format!("{old}+{}", command.id).into())
        }
        (Verb::IncrBy, Some(old)) => add(old, command.number()).map_or(key.clone(), keeping_ttl),
        (Verb::Del, _) | (Verb::GetDel, Some(_)) => KeyState::default(),
        (Verb::Release | Verb::DeleteIfMatch, _) if is_unchanged => KeyState::default(),
        (Verb::Expire, _) if !is_absent => KeyState { expires_ms, ..key.clone() },
        (Verb::Persist, _) => KeyState { expires_ms: None, ..key.clone() },
        (Verb::HSet, _) => with_fields(key, |fields| _ = fields.insert(name, value)),
        (Verb::HSetNx, _) => with_fields(key, |fields| _ = fields.entry(name).or_insert(value)),
        (Verb::HDel, _) => with_fields(key, |fields| _ = fields.remove(&name)),
        (Verb::HIncrBy, _) => with_fields(key, |fields| {
            fields.extend(add(fields.get(&name), command.number()).map(|sum| (name, sum)));
        }),
        (Verb::RenameField, _) => match with_fields(key, |fields| _ = fields.remove(&name)) {
            // The key loses its TTL if this was its only field.
            rest if rest != *key => with_fields(&rest, |fields| {
                let Content::Hash(before) = &key.content else { unreachable!() };
                fields.insert(value, before[&name].clone());
            }),
            same => same,
        },
        (Verb::SAdd, _) => with_members(key, |members| _ = members.insert(name)),
        (Verb::SRem, _) => with_members(key, |members| _ = members.remove(&name)),
        (Verb::ZAdd, _) => with_scores(key, |scores| _ = scores.insert(name, value)),
        (Verb::ZAddNx, _) => with_scores(key, |scores| _ = scores.entry(name).or_insert(value)),
        (Verb::ZRem, _) => with_scores(key, |scores| _ = scores.remove(&name)),
        (Verb::ZIncrBy, _) => with_scores(key, |scores| {
            scores.extend(add(scores.get(&name), command.number()).map(|sum| (name, sum)));
        }),
        (Verb::ZPop, _) => with_scores(key, |scores| {
            let highest = scores.iter().map(|(name, score)| (number(score), name.clone())).max();
            scores.retain(|name, _| highest.as_ref().is_none_or(|(_, highest)| highest != name));
        }),
        (Verb::LPush, _) => with_items(key, |items| items.insert(0, value)),
        (Verb::RPop, _) => with_items(key, |items| _ = items.pop()),
        (Verb::LTrim, _) => with_items(key, |items| items.truncate(3)),
        (Verb::Recreate, _) => singleton(name),
        (Verb::PutIfNoneMatch, _) if is_absent => singleton(value),
        (Verb::PutIfMatch, _) if is_unchanged && !is_absent => singleton(value),
        _ => key.clone(),
    }
}

/// Parses an integer. Rejects the leading `+` that APPEND to a missing key produces.
pub fn number(text: &[u8]) -> Option<i64> {
    str::from_utf8(text).ok().filter(|text| !text.starts_with('+'))?.parse().ok()
}

fn add(old: Option<&Bytes>, by: i64) -> Option<Bytes> {
    let old = old.map_or(Some(0), |text| number(text))?;
    Some((old + by).to_string().into())
}

/// Changes a collection of the type that `wrap` makes. `found` is the key's, if it has that type.
fn with_collection<T: Clone + Default + PartialEq>(
    (key, found): (&KeyState, Option<&T>),
    wrap: fn(T) -> Content,
    change: impl FnOnce(&mut T),
) -> KeyState {
    if found.is_none() && key.content != Content::Absent {
        return key.clone();
    }
    let mut collection = found.cloned().unwrap_or_default();
    change(&mut collection);
    match collection == T::default() {
        true => KeyState::default(),
        false => KeyState { content: wrap(collection), expires_ms: key.expires_ms },
    }
}

fn with_fields(key: &KeyState, change: impl FnOnce(&mut BTreeMap<Bytes, Bytes>)) -> KeyState {
    let found = if let Content::Hash(fields) = &key.content { Some(fields) } else { None };
    with_collection((key, found), Content::Hash, change)
}

fn with_members(key: &KeyState, change: impl FnOnce(&mut BTreeSet<Bytes>)) -> KeyState {
    let found = if let Content::Set(members) = &key.content { Some(members) } else { None };
    with_collection((key, found), Content::Set, change)
}

fn with_scores(key: &KeyState, change: impl FnOnce(&mut BTreeMap<Bytes, Bytes>)) -> KeyState {
    let found = if let Content::SortedSet(scores) = &key.content { Some(scores) } else { None };
    with_collection((key, found), Content::SortedSet, change)
}

fn with_items(key: &KeyState, change: impl FnOnce(&mut Vec<Bytes>)) -> KeyState {
    let found = if let Content::List(items) = &key.content { Some(items) } else { None };
    with_collection((key, found), Content::List, change)
}
