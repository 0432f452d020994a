//! Tests commands on one key. Sequential commands behave as on a single replica, whichever node
//! runs them. Concurrent commands leave the value that one of them wrote.

use super::*;
use proptest::prelude::*;

pub(crate) const T: u64 = 1_000_000;

pub(crate) fn command(op: KeyOp, condition: Condition) -> KeyCommand {
    KeyCommand { op, condition, return_value: true }
}

pub(crate) fn any_command() -> impl Strategy<Value = KeyCommand> {
    let bytes = || prop::sample::select(vec!["", "a", "bc"]).prop_map(Bytes::from);
    let expiry = || {
        prop_oneof![
            3 => (0_u64..40).prop_map(|ms| Expiry::At(T + ms)),
            2 => Just(Expiry::Never),
            1 => Just(Expiry::Keep),
        ]
    };
    let set_condition = prop::sample::select(vec![
        Condition::Always,
        Condition::Always,
        Condition::Absent,
        Condition::Present,
    ]);
    let ttl_condition = prop::sample::select(vec![
        Condition::Present,
        Condition::Present,
        Condition::NoTtl,
        Condition::HasTtl,
        Condition::ExtendsTtl,
        Condition::ShortensTtl,
    ]);
    prop_oneof![
        Just(command(KeyOp::Get, Condition::Always)),
        (bytes(), expiry(), set_condition)
            .prop_map(|(value, expiry, condition)| command(KeyOp::Set(value, expiry), condition)),
        Just(command(KeyOp::Delete, Condition::Always)),
        (prop::option::of(0_u64..4), bytes()).prop_map(|(offset, value)| command(
            KeyOp::WriteRange(offset, value),
            Condition::Always
        )),
        (expiry(), ttl_condition)
            .prop_map(|(expiry, condition)| command(KeyOp::SetExpiry(expiry), condition)),
    ]
}

/// Three replicas, each with its own coordinator and clock.
pub(crate) struct Replicas {
    pub sets: [SiblingSet; 3],
    pub allocators: Vec<DotAllocator>,
    current_actors: [Option<Actor>; 3],
    clocks: [HybridClock; 3],
    /// How far each clock is ahead.
    pub ahead_ms: [u64; 3],
    pub delayed: Vec<(usize, SiblingSet)>,
}

impl Replicas {
    pub fn new() -> Self {
        Self {
            sets: Default::default(),
            allocators: (0..3).map(DotAllocator::new).collect(),
            current_actors: [None; 3],
            clocks: Default::default(),
            ahead_ms: [0, 700, 1_000],
            delayed: vec![],
        }
    }

    /// Reads this replica and the next, repairs both, and returns the merged sibling set.
    pub fn read(&mut self, node: usize) -> SiblingSet {
        let both = self.sets[node].merge(&self.sets[(node + 1) % 3]);
        self.sets[node] = both.clone();
        self.sets[(node + 1) % 3] = both.clone();
        both
    }

    /// Writes a change to this replica and the previous one. Delivery to the third is delayed.
    pub fn write(&mut self, node: usize, now: u64, change: KeyChange) {
        let wall = now + self.ahead_ms[node];
        self.clocks[node].observe(change.timestamp_floor, wall);
        let timestamp = self.clocks[node].now(wall).max(change.timestamp_floor.next());
        let record =
            Record { set: self.sets[node].clone(), current_actor: self.current_actors[node] };
        let siblings = change.entries.into_iter().map(|entry| entry.into_sibling(timestamp));
        let write = self.allocators[node].write_exact(
            Some(record),
            (&change.covers, &[]),
            siblings,
            &change.increments,
        );
        let write = write.unwrap().with_timeline(change.timing, timestamp);
        let bytes = write.record.encode();
        assert_eq!(Record::decode(&bytes).as_ref(), Ok(&write.record));
        (self.sets[node], self.current_actors[node]) =
            (write.record.set, write.record.current_actor);
        self.sets[(node + 2) % 3].merge_in(&write.delta);
        self.delayed.push(((node + 1) % 3, write.delta));
    }

    /// Restarts a node, whose new boot has this actor tag.
    pub fn restart(&mut self, node: usize, tag: u64) {
        (self.allocators[node], self.current_actors[node]) = (DotAllocator::new(tag), None);
    }

    /// Erases a node's record.
    pub fn forget(&mut self, node: usize) {
        (self.sets[node], self.current_actors[node]) = (SiblingSet::new(), None);
    }

    pub fn deliver(&mut self, index: usize) {
        if !self.delayed.is_empty() {
            let (to, delta) = self.delayed.swap_remove(index % self.delayed.len());
            self.sets[to].merge_in(&delta);
        }
    }

    pub fn converge(mut self) -> SiblingSet {
        while !self.delayed.is_empty() {
            self.deliver(0);
        }
        let all = self.sets[0].merge(&self.sets[1]).merge(&self.sets[2]);
        assert!(SiblingSet::decode(&all.encode()).as_ref() == Ok(&all));
        assert_eq!(all.shape().latest_view(T).groups.len(), all.latest_view(T).groups.len());
        all
    }
}

pub(crate) fn run(
    replicas: &mut Replicas,
    node: usize,
    now: u64,
    commands: &[KeyCommand],
) -> Vec<OpResult> {
    let read = replicas.read(node);
    let mut key = RedisKey::from_set(&read, now);
    let result = commands.iter().map(|command| key.apply(command)).collect();
    if let Some(change) = key.into_change(&read) {
        replicas.write(node, now, change);
    }
    result
}

proptest! {
    #[test]
    fn sequential_commands_behave_like_a_single_replica(
        requests in prop::collection::vec(
            (0_usize..3, prop::collection::vec(any_command(), 1..4), 0_u64..6, any::<usize>()), 1..25)
    ) {
        let (mut replicas, mut now) = (Replicas::new(), T);
        let mut single = RedisKey::from_set(&SiblingSet::new(), now);
        for (at, commands, elapsed_ms, delivery) in requests {
            now += elapsed_ms;
            single = single.advance_to(now);
            let expected: Vec<OpResult> = commands.iter().map(|command| single.apply(command)).collect();
            prop_assert_eq!(run(&mut replicas, at, now, &commands), expected);
            replicas.deliver(delivery);
        }
        let all = replicas.converge();
        let end = RedisKey::from_set(&all, now);
        let single = single.advance_to(now);
        prop_assert_eq!((end.value(), end.expires_ms()), (single.value(), single.expires_ms()));
    }

    #[test]
    fn concurrent_commands_leave_one_written_value(
        begin in any_command(), commands in [any_command(), any_command()], at in [0_usize..3, 0_usize..3]
    ) {
        let mut replicas = Replicas::new();
        run(&mut replicas, 0, T, &[begin]);
        let read = [replicas.read(at[0]), replicas.read(at[1])];
        let before = RedisKey::from_set(&read[0], T);
        let keys = [0, 1].map(|index| {
            let mut key = RedisKey::from_set(&read[index], T);
            let result = key.apply(&commands[index]);
            (key, result)
        });
        for ((key, _), (read, at)) in keys.iter().zip(read.iter().zip(at)) {
            if let Some(change) = key.clone().into_change(read) {
                replicas.write(at, T, change);
            }
        }
        let end = RedisKey::from_set(&replicas.converge(), T);
        // An expiry in the past deletes the key.
        let writes_value = |op: &KeyOp| matches!(op, KeyOp::Set(..) | KeyOp::Delete | KeyOp::WriteRange(..) | KeyOp::SetExpiry(Expiry::At(T)));
        let written = keys.iter().zip(&commands).filter(|((_, result), command)| result.is_applied() && writes_value(&command.op));
        let written: Vec<Option<Bytes>> = written.map(|((key, _), _)| key.value()).collect();
        // A TTL change alone never revives a value, and never removes one that it has not read.
        match written[..] {
            [] => prop_assert_eq!(end.value(), before.value()),
            _ => prop_assert!(written.contains(&end.value()), "{:?} of {:?}", end.value(), written),
        }
    }
}

#[test]
fn expiry_of_an_append_leaves_a_concurrent_set_from_after_the_deadline() {
    let mut replicas = Replicas::new();
    run(
        &mut replicas,
        0,
        T,
        &[command(KeyOp::Set("a".into(), Expiry::At(T + 50)), Condition::Always)],
    );
    let read = replicas.read(0);
    let (mut set, mut append) = (RedisKey::from_set(&read, T), RedisKey::from_set(&read, T));
    set.apply(&command(KeyOp::Set("new".into(), Expiry::Never), Condition::Always));
    append.apply(&command(KeyOp::WriteRange(None, "b".into()), Condition::Always));
    // Both clocks are past the deadline, and the append's clock is further ahead.
    replicas.write(1, T, set.into_change(&read).unwrap());
    replicas.write(2, T, append.into_change(&read).unwrap());
    assert_eq!(RedisKey::from_set(&replicas.converge(), T).value(), Some("new".into()));
}

#[test]
fn concurrent_expire_wins_over_ttl_kept_by_append() {
    let mut replicas = Replicas::new();
    let set = command(KeyOp::Set("a".into(), Expiry::At(T + 50)), Condition::Always);
    run(&mut replicas, 0, T, &[set]);
    let read = replicas.read(0);
    let (mut append, mut expire) = (RedisKey::from_set(&read, T), RedisKey::from_set(&read, T));
    expire.apply(&command(KeyOp::SetExpiry(Expiry::At(T + 9)), Condition::Present));
    append.apply(&command(KeyOp::WriteRange(None, "b".into()), Condition::Always));
    replicas.write(1, T, expire.into_change(&read).unwrap());
    replicas.write(2, T, append.into_change(&read).unwrap());
    let end = RedisKey::from_set(&replicas.converge(), T);
    assert_eq!((end.value(), end.expires_ms()), (Some("ab".into()), Some(T + 9)));
}

#[test]
fn expired_key_is_invisible_like_a_deleted_one() {
    let mut replicas = Replicas::new();
    run(&mut replicas, 0, T, &[command(KeyOp::Set("a".into(), Expiry::Never), Condition::Always)]);
    run(&mut replicas, 1, T, &[command(KeyOp::SetExpiry(Expiry::At(T + 5)), Condition::Present)]);
    let all = replicas.converge();
    assert_eq!(all.encode()[0], 5, "older versions of Kvasir must reject this layout");
    assert!(!all.is_invisible(T + 4) && all.is_invisible(T + 5));
    assert_eq!(RedisKey::from_set(&all, T + 5).value(), None);
}

#[test]
fn write_range_respects_the_value_limit() {
    let mut key = RedisKey::from_set(&SiblingSet::new(), T);
    let far = command(KeyOp::WriteRange(Some(u64::MAX), "a".into()), Condition::Always);
    assert!(!key.apply(&far).is_applied() && key.value().is_none());
    let result = key.apply(&command(KeyOp::WriteRange(Some(3), "a".into()), Condition::Always));
    assert_eq!(
        (result.is_applied(), result.length, key.value()),
        (true, 4, Some("\0\0\0a".into()))
    );
}
