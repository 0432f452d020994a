//! One client sends plain and atomic commands to a key that keeps expiring. The stored record must
//! read like a key in memory, although atomic writes reuse old timestamps.

use proptest::prelude::*;

use super::*;
use crate::redis::RedisType;
use crate::version::Record;

const WINDOW_MS: u64 = 40;

/// In its commands, `Expiry::At` counts from the time of the request.
#[derive(Clone, Debug)]
struct Request {
    wait_ms: u64,
    /// Orders the dots of a plain write among others with the same timestamp.
    tag: u64,
    is_atomic: bool,
    ops: Vec<KeyOp>,
}

fn any_request() -> impl Strategy<Value = Request> {
    let expiry = || prop::sample::select(vec![0, 2, 5, 9, 30, 500]).prop_map(Expiry::At);
    let name = || prop::sample::select(vec!["f", "g"]).prop_map(Bytes::from);
    let op = prop_oneof![
        2 => expiry().prop_map(|expiry| KeyOp::Set("5".into(), expiry)),
        1 => Just(KeyOp::Set("7".into(), Expiry::Keep)),
        6 => expiry().prop_map(KeyOp::SetExpiry),
        1 => Just(KeyOp::SetExpiry(Expiry::Never)),
        1 => Just(KeyOp::Delete),
        3 => prop::option::of(name()).prop_map(|field| KeyOp::IncrBy(field, 1)),
        2 => name().prop_map(|name| KeyOp::SetFields(vec![(name, "3".into())])),
        2 => name().prop_map(|name| KeyOp::RemoveElements(RedisType::Hash, vec![name])),
    ];
    let wait_ms = prop::sample::select(vec![0, 0, 1, 1, 3, 6, 12, 50]);
    (wait_ms, 0..3_u64, any::<bool>(), prop::collection::vec(op, 1..4))
        .prop_map(|(wait_ms, tag, is_atomic, ops)| Request { wait_ms, tag, is_atomic, ops })
}

fn command_at(mut op: KeyOp, now_ms: u64) -> KeyCommand {
    if let KeyOp::Set(_, Expiry::At(ms)) | KeyOp::SetExpiry(Expiry::At(ms)) = &mut op {
        *ms += now_ms;
    }
    let is_ttl_change = matches!(op, KeyOp::SetExpiry(_));
    let condition = if is_ttl_change { Condition::Present } else { Condition::Always };
    KeyCommand { op, condition, return_value: false }
}

fn run_atomic(read: &SiblingSet, round: u64, now_ms: u64, commands: &[KeyCommand]) -> SiblingSet {
    let params = RoundParams { now_ms, window_ms: WINDOW_MS, ..PARAMS };
    let mut draft =
        Draft::new(ballot(round, 1), std::slice::from_ref(read), Default::default(), params);
    draft.update(|key| commands.iter().for_each(|command| drop(key.apply(command))));
    draft.propose().committed()
}

fn run_plain(read: &SiblingSet, tag: u64, now_ms: u64, commands: &[KeyCommand]) -> SiblingSet {
    let mut key = RedisKey::from_set(read, now_ms);
    commands.iter().for_each(|command| drop(key.apply(command)));
    let Some(change) = key.into_change(read) else { return read.clone() };
    let timestamp = Timestamp::from_millis(now_ms).max(change.timestamp_floor.next());
    let siblings = change.entries.into_iter().map(|entry| entry.into_sibling(timestamp));
    let record = Some(Record::from_set(read.clone()));
    let write = DotAllocator::new(tag).write_exact(
        record,
        (&change.covers, &[]),
        siblings,
        &change.increments,
    );
    write.expect("a valid context").with_timeline(change.timing, timestamp).delta
}

fn expire(mut key: RedisKey, now_ms: u64) -> RedisKey {
    if key.expires_ms().is_some_and(|at_ms| at_ms <= now_ms) {
        key.apply(&command(KeyOp::Delete));
    }
    key
}

fn check(requests: Vec<Request>) {
    let contents = |key: &RedisKey| {
        let elements = key.elements().map(|(name, value)| (name.clone(), value));
        (key.value(), Vec::from_iter(elements), key.expires_ms())
    };
    let (mut stored, mut now_ms) = (SiblingSet::new(), NOW_MS);
    let mut expected = RedisKey::from_set(&SiblingSet::new(), now_ms);
    for (round, Request { wait_ms, tag, is_atomic, ops }) in (1..).zip(requests) {
        now_ms += wait_ms;
        let commands = Vec::from_iter(ops.into_iter().map(|op| command_at(op, now_ms)));
        for command in &commands {
            expected = expire(expected, now_ms);
            expected.apply(command);
        }
        stored = stored.merge(&match is_atomic {
            true => run_atomic(&stored, round, now_ms, &commands),
            false => run_plain(&stored, tag << 62 | round << 8, now_ms, &commands),
        });
        for at_ms in [now_ms, now_ms + 10, now_ms + 1_000] {
            let (found, expected) =
                (RedisKey::from_set(&stored, at_ms), expire(expected.clone(), at_ms));
            assert_eq!(contents(&found), contents(&expected), "at {at_ms}: {stored:?}");
        }
    }
}

#[test]
fn second_extension_keeps_a_reused_key() {
    let request = |(wait_ms, is_atomic, op)| Request { wait_ms, tag: 0, is_atomic, ops: vec![op] };
    let requests = [
        (0, false, KeyOp::Set("old".into(), Expiry::At(2))),
        (3, true, KeyOp::Set("new".into(), Expiry::At(10))),
        (1, true, KeyOp::SetExpiry(Expiry::At(600))),
        (13, false, KeyOp::SetExpiry(Expiry::At(600))),
    ];
    check(requests.map(request).into());
}

proptest! {
    #[test]
    fn plain_and_atomic_commands_behave_like_a_key_in_memory(requests in prop::collection::vec(any_request(), 1..60)) {
        check(requests);
    }
}
