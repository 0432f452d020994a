//! Tests of versioning: merge laws, encoding, dot assignment, tokens, views and the causal oracle.

mod dot_allocation;
mod encoding;
mod laws;
mod oracle;
mod pruning;
pub(crate) mod registers;
mod views;

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;

use super::timeline::{LaneTimes, PastExpiry, TtlDetails};
use super::*;

pub(crate) fn actor(number: u64) -> Actor {
    Actor { tag: 0xa0 + number, serial: number }
}

/// Derives the sibling from its dot, since a dot always identifies the same write.
pub(crate) fn sibling_of(dot: Dot) -> Sibling {
    let timestamp = Timestamp::from_millis(1_000 * dot.count + dot.actor.serial);
    match (dot.actor.serial + dot.count) % 4 {
        0 => Sibling::tombstone(timestamp),
        1 => Sibling {
            expires_ms: Some(2_000 + 100 * dot.count),
            ..Sibling::value(timestamp, "short-lived")
        },
        2 => Sibling {
            payload: Payload::Value {
                bytes: Bytes::from(vec![dot.count as u8; dot.count as usize]),
                content_type: Some("text/plain".into()),
            },
            ..Sibling::value(timestamp, "")
        },
        _ => Sibling::value(timestamp, dot.to_string()),
    }
}

/// Generates dots from a universe small enough that they often coincide.
pub(crate) fn any_dot() -> impl Strategy<Value = Dot> {
    (0..4u64, 1..=6u64).prop_map(|(number, count)| actor(number).dot(count))
}

/// Generates contexts over the universe of [`any_dot`].
pub(crate) fn any_context() -> impl Strategy<Value = Context> {
    prop::collection::vec(any_dot(), 0..14).prop_map(|dots| dots.into_iter().collect())
}

/// Generates sibling sets over the universe of [`any_dot`].
pub(crate) fn any_set() -> impl Strategy<Value = SiblingSet> {
    prop::collection::vec((any_dot(), any::<bool>()), 0..14).prop_map(|dots| {
        let context: Context = dots.iter().map(|(dot, _)| *dot).collect();
        let stored = dots.into_iter().filter(|(_, stored)| *stored);
        let siblings: BTreeMap<Dot, Sibling> =
            stored.map(|(dot, _)| (dot, sibling_of(dot))).collect();
        SiblingSet::from_parts(context, siblings.into_iter().collect())
            .expect("every dot was put into the context")
    })
}

/// Derives a `redis` entry from its dot: a sibling (`Ok`) on lane 0, and an increment's counter
/// (`Err`) on other lanes. The counter varies along a lane.
pub(crate) fn redis_entry_of(dot: Dot) -> Result<Sibling, Counter> {
    let field = |number: u64| Bytes::from(vec![b'a' + (number % 2) as u8]);
    if dot.actor.lane() > 0 {
        let selector = dot.count / 3 + dot.actor.serial % 2;
        let field = (!selector.is_multiple_of(3)).then(|| field(selector));
        let is_score = field.is_some() && dot.count == 8;
        let folded = counter::Folded {
            runs: 3,
            sum: -5 << (70 * (dot.actor.tag % 2)),
            absorbed: vec![(actor(9).on_lane(1).dot(2), 300)],
        };
        let folded = (dot.actor.lane() == 3 && dot.count == 1).then(|| folded.into());
        return Err(Counter { field, is_score, down: dot.actor.lane() == 2, folded });
    }
    let (name, value) = (field(dot.count), Bytes::from(dot.to_string()));
    let timestamp = Timestamp::from_millis(1_000 * dot.count + dot.actor.tag);
    let sibling = |payload, expires_ms| Sibling { timestamp, expires_ms, payload };
    Ok(match (dot.actor.tag + dot.count) % 7 {
        0 => sibling(Payload::Ttl, Some(4_000)),
        1 => sibling(Payload::KeepTtl(value), None),
        2 => sibling(Payload::KeepTtlTombstone, None),
        3 if dot.count > 4 => {
            sibling(Payload::Scored { name, score: 1_f64.to_be_bytes().to_vec().into() }, None)
        }
        6 if dot.count > 5 => {
            let keeps_ttl = dot.count == 6;
            let items = [&[1][..], &name, &[value.len() as u8], &value].concat().into();
            sibling(
                Payload::List { items: ListItems::Packed(items), keeps_ttl },
                (!keeps_ttl).then_some(9_000),
            )
        }
        3 | 4 => sibling(Payload::Field { name, value }, None),
        5 => sibling(Payload::Member(name), None),
        _ => sibling_of(dot),
    })
}

/// Generates small sibling sets with Redis entries and increments. Half of them have a timeline.
pub(crate) fn any_redis_set() -> impl Strategy<Value = SiblingSet> {
    (any_untimed_redis_set(), prop::option::of(any_timeline())).prop_map(|(mut set, timeline)| {
        set.add_timeline(&timeline.unwrap_or_default());
        set
    })
}

pub(crate) fn any_untimed_redis_set() -> impl Strategy<Value = SiblingSet> {
    let dot = (0..2u64, 0..4u16, 1..=8u64);
    let dot = dot.prop_map(|(number, lane, count)| actor(number).on_lane(lane).dot(count));
    prop::collection::vec((dot, any::<bool>()), 0..30).prop_map(|dots| {
        let dots: BTreeMap<Dot, bool> = dots.into_iter().collect();
        let context: Context = dots.keys().copied().collect();
        let (mut siblings, mut increments) = (BTreeMap::new(), Increments::new());
        for dot in dots.into_iter().filter(|(_, stored)| *stored).map(|(dot, _)| dot) {
            match redis_entry_of(dot) {
                Ok(sibling) => drop(siblings.insert(dot, sibling)),
                Err(counter) => increments.add(counter::IncrementRun {
                    first: dot,
                    last: dot.count,
                    counter: &counter,
                }),
            }
        }
        let set = SiblingSet::from_parts(context, siblings.into_iter().collect())
            .and_then(|set| set.with_increments(increments));
        set.expect("every dot was put into the context")
    })
}

/// Generates timelines over the universe of [`any_redis_set`].
pub(crate) fn any_timeline() -> impl Strategy<Value = Timeline> {
    let time = || (0..9u64).prop_map(|seconds| seconds * 1_000);
    let lane = || (0..2u64, 0..4u16).prop_map(|(number, lane)| actor(number).on_lane(lane));
    let lanes = prop::collection::vec((lane(), time(), 0..3u64), 0..4);
    let seen = prop::collection::vec((lane(), 1..9u64), 0..3);
    let ttls = prop::collection::vec((any_dot(), prop::option::of(time()), seen), 0..30);
    (time(), time(), lanes, ttls).prop_map(|(at_ms, timestamp_ms, lanes, ttls)| {
        let lane =
            |(lane, written_ms, expired_count)| (lane, LaneTimes { written_ms, expired_count });
        let ttl = |(dot, since_ms, seen): (_, _, Vec<_>)| {
            (dot, TtlDetails { since_ms, seen: seen.into() })
        };
        let is_ttl_change = |(dot, since_ms, _): &(Dot, Option<u64>, _)| {
            let is_change = |sibling: Sibling| {
                sibling.payload == Payload::Ttl && *since_ms <= Some(sibling.timestamp.millis())
            };
            dot.actor.serial < 2 && redis_entry_of(*dot).is_ok_and(is_change)
        };
        Timeline {
            last_expiry: (at_ms > 0)
                .then_some(PastExpiry { at_ms, timestamp: Timestamp::from_millis(timestamp_ms) }),
            atomic_from_ms: 0,
            lanes: lanes.into_iter().map(lane).collect(),
            ttls: ttls.into_iter().filter(is_ttl_change).map(ttl).collect(),
        }
    })
}

pub(crate) fn name(number: u64) -> Bytes {
    number.to_string().into()
}

/// Generates hashes written by three actors, with gaps and optionally mixed with other entries.
pub(crate) fn any_hash() -> impl Strategy<Value = SiblingSet> {
    let dots = prop::collection::vec((2..5u64, 1..12u64, 0..5), 0..20);
    (dots, prop::option::of(any_redis_set())).prop_map(|(dots, other)| {
        let mut set = other.unwrap_or_default();
        for (number, count, kind) in dots {
            let (dot, timestamp) =
                (actor(number).dot(count), Timestamp::from_millis(count * 7 % 11 * 900));
            let payload = Payload::Field { name: name((number + count) % 8), value: name(count) };
            let sibling =
                (kind > 0).then_some((dot, Sibling { timestamp, expires_ms: None, payload }));
            set.merge_in(
                &SiblingSet::from_parts(Context::from_iter([dot]), sibling.into_iter().collect())
                    .unwrap(),
            );
        }
        set
    })
}
