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

fn with_fields(key: &KeyState, change: impl FnOnce(&mut BTreeMap<Bytes, Bytes>)) -> KeyState {
    let mut fields = match &key.content {
        Content::Absent => BTreeMap::new(),
        Content::Hash(fields) => fields.clone(),
        _ => return key.clone(),
    };
    change(&mut fields);
    match fields.is_empty() {
        true => KeyState::default(),
        false => KeyState { content: Content::Hash(fields), expires_ms: key.expires_ms },
    }
}

fn with_members(key: &KeyState, change: impl FnOnce(&mut BTreeSet<Bytes>)) -> KeyState {
    let mut members = match &key.content {
        Content::Absent => BTreeSet::new(),
        Content::Set(members) => members.clone(),
        _ => return key.clone(),
    };
    change(&mut members);
    match members.is_empty() {
        true => KeyState::default(),
        false => KeyState { content: Content::Set(members), expires_ms: key.expires_ms },
    }
}
