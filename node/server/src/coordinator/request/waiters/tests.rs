//! Random interleavings of clients and dispatchers, on keys that only count their items.

use bytes::Bytes;
use futures_util::FutureExt;
use kvasir_core::redis::Output;
use kvasir_core::redis::list::ListEnd;
use rand::rngs::SmallRng;
use rand::seq::{IteratorRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use super::*;

const POP: Pop = Pop { kind: RedisType::List, end: ListEnd::Head, count: 1 };
const KEYS: usize = 3;

fn name(key: usize) -> KeyName {
    (Bytes::new(), key.to_string().into())
}

#[derive(Default)]
enum Phase {
    #[default]
    Absent,
    Awake,
    Asleep,
    Sent(DispatchStep),
    /// The step has run, and this many items were there before.
    Ran(DispatchStep, u64),
}

#[derive(Default)]
struct Key {
    items: u64,
    phase: Phase,
    is_registered: bool,
    is_notified: bool,
}

struct Client {
    keys: Vec<usize>,
    were_empty: [bool; KEYS],
    has_timed_out: bool,
}

/// It has no timer, which could hide a missed wake-up.
#[derive(Default)]
struct World {
    table: WaiterTable,
    keys: [Key; KEYS],
    clients: BTreeMap<Tick, Client>,
    undelivered: u64,
}

impl World {
    fn dispatch(&mut self, at: usize) {
        let (key, table, name) = (&mut self.keys[at], &mut self.table, &name(at));
        key.phase = match take(&mut key.phase) {
            Phase::Absent => Phase::Absent,
            Phase::Asleep
                if !key.is_notified
                    && table.wake_signal(name).notified().now_or_never().is_none() =>
            {
                Phase::Asleep
            }
            Phase::Awake | Phase::Asleep => match table.next_step(name, take(&mut key.is_notified))
            {
                DispatchStep::Idle { has_items: false } if table.close(name) => Phase::Absent,
                DispatchStep::Idle { .. } | DispatchStep::Sleep => Phase::Asleep,
                step => Phase::Sent(step),
            },
            Phase::Sent(step) => {
                let before = key.items;
                key.is_registered = step == DispatchStep::Read;
                match &step {
                    DispatchStep::Pop(batch) => {
                        key.items = before.saturating_sub(batch.len() as u64)
                    }
                    DispatchStep::Undo(all) => key.items += all.len() as u64,
                    _ => {}
                }
                Phase::Ran(step, before)
            }
            Phase::Ran(DispatchStep::Undo(all), _) => {
                table.finish_undo(name, &all, Instant::now());
                Phase::Awake
            }
            Phase::Ran(step, before) => {
                let batch = if let DispatchStep::Pop(batch) = step { batch } else { Vec::new() };
                let length = before.saturating_sub(batch.len() as u64);
                table.observe(
                    name,
                    &OpResult { kind: Some(POP.kind), length, ..OpResult::default() },
                );
                for (taken, (id, pop)) in (0..).zip(batch) {
                    let popped = Popped {
                        key: name.clone(),
                        pop,
                        result: Output::Done.into(),
                        incarnation: 0,
                    };
                    table.settle(name, id, Ok((taken < before).then_some(popped)));
                }
                Phase::Awake
            }
        };
        self.clients.values_mut().for_each(|client| client.were_empty[at] |= key.items == 0);
    }

    fn deliver(&mut self, id: Tick) {
        let Some(outcome) = self.table.take_outcome(id) else { return };
        let Client { keys, were_empty, has_timed_out } = self.clients.remove(&id).unwrap();
        let source = if let PopOutcome::Items(popped) = outcome { Some(popped.key) } else { None };
        assert!(source.is_some() || has_timed_out);
        let mut skipped = keys.into_iter().take_while(|key| Some(name(*key)) != source);
        assert!(skipped.all(|key| were_empty[key]), "a key with items was skipped");
        self.undelivered -= u64::from(source.is_some());
    }

    fn act(&mut self, rng: &mut SmallRng) {
        let (at, client) = (rng.random_range(0..KEYS), self.clients.keys().copied().choose(rng));
        let key = &mut self.keys[at];
        match (rng.random_range(0..30), client) {
            (0..3, _) => {
                (key.items, self.undelivered) = (key.items + 1, self.undelivered + 1);
                key.is_notified |= take(&mut key.is_registered);
            }
            (3..7, _) => {
                let mut keys = Vec::from_iter(0..KEYS);
                keys.shuffle(rng);
                keys.truncate(at + 1);
                let (id, new) =
                    self.table.add(keys.iter().copied().map(name).collect(), POP).unwrap();
                new.into_iter().for_each(|at| self.keys[keys[at]].phase = Phase::Awake);
                self.clients
                    .insert(id, Client { keys, were_empty: [false; KEYS], has_timed_out: false });
            }
            (7, Some(id)) => {
                self.table.end(id, WaitEnd::Timeout);
                self.clients.get_mut(&id).unwrap().has_timed_out = true;
            }
            (8, Some(id)) => {
                self.table.leave(id);
                self.clients.remove(&id);
            }
            // Another node pops.
            (9, _) if key.items > 0 => {
                (key.items, self.undelivered) = (key.items - 1, self.undelivered - 1);
                key.is_notified |= take(&mut key.is_registered);
            }
            (10..13, Some(id)) => self.deliver(id),
            _ => self.dispatch(at),
        }
    }
}

#[test]
fn no_item_is_lost_and_no_waiter_sleeps_beside_one() {
    for seed in 0..3_000 {
        let (rng, mut world) = (&mut SmallRng::seed_from_u64(seed), World::default());
        (0..seed % 150).for_each(|_| world.act(rng));
        for _ in 0..150 {
            (0..KEYS).for_each(|key| world.dispatch(key));
            Vec::from_iter(world.table.outcomes.keys().copied())
                .into_iter()
                .for_each(|id| world.deliver(id));
        }
        let World { keys, clients, undelivered, .. } = world;
        assert_eq!(keys.iter().map(|key| key.items).sum::<u64>(), undelivered, "seed {seed}");
        assert!(
            keys.iter().all(|key| matches!(key.phase, Phase::Absent | Phase::Asleep)),
            "seed {seed}"
        );
        for client in clients.values() {
            assert!(
                !client.has_timed_out && client.keys.iter().all(|key| keys[*key].items == 0),
                "seed {seed}"
            );
        }
    }
}

#[test]
fn full_queue_refuses_a_waiter_and_keeps_none_of_its_keys() {
    let mut table = WaiterTable::default();
    (0..WAITERS_PER_KEY_MAX).for_each(|_| drop(table.add([name(0)].into(), POP).unwrap()));
    assert!(table.add([name(1), name(0)].into(), POP).is_err());
    table.leave(1);
    assert_eq!(table.add([name(1), name(0)].into(), POP).unwrap().1, [0]);
}
