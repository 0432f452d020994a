//! Tests of this room: laws of the merge, bytes, minting, tokens, views, and the causal oracle.

mod encoding;
mod excerpts;
mod folding;
mod keyed;
mod laws;
mod lifetime;
mod minting;
mod oracle;
mod parts;
mod parts_histories;
mod registers;
mod showing;
mod timelines;

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;

use super::*;

/// The `number`-th actor of the tests.
fn actor(number: u64) -> Actor {
    Actor { tag: 0xa0 + number, serial: number }
}

/// The sibling that the write with this name left: as in real life, one dot, one sibling.
fn sibling_of(dot: Dot) -> Sibling {
    let stamp = Stamp::from_millis(1_000 * dot.count + dot.actor.serial);
    match (dot.actor.serial + dot.count) % 4 {
        0 => Sibling::tombstone(stamp),
        1 => Sibling {
            expires_ms: Some(2_000 + 100 * dot.count),
            ..Sibling::value(stamp, "short-lived")
        },
        2 => Sibling {
            payload: Payload::Value {
                bytes: Bytes::from(vec![dot.count as u8; dot.count as usize]),
                content_type: Some("text/plain".into()),
            },
            ..Sibling::value(stamp, "")
        },
        _ => Sibling::value(stamp, dot.to_string()),
    }
}

/// Any dot of a small universe in which dots meet often.
fn any_dot() -> impl Strategy<Value = Dot> {
    (0..4u64, 1..=6u64).prop_map(|(number, count)| actor(number).dot(count))
}

/// Any context over that universe.
fn any_context() -> impl Strategy<Value = Context> {
    prop::collection::vec(any_dot(), 0..14).prop_map(|dots| dots.into_iter().collect())
}

/// Any set over that universe.
fn any_set() -> impl Strategy<Value = SiblingSet> {
    prop::collection::vec((any_dot(), any::<bool>()), 0..14).prop_map(|dots| {
        let context: Context = dots.iter().map(|(dot, _)| *dot).collect();
        let held = dots.into_iter().filter(|(_, held)| *held);
        let siblings: BTreeMap<Dot, Sibling> =
            held.map(|(dot, _)| (dot, sibling_of(dot))).collect();
        SiblingSet::from_parts(context, siblings.into_iter().collect())
            .expect("every dot was put into the context")
    })
}

/// What stands under a dot of a `redis` bucket: on lane 0 a sibling, on others increments. A lane changes its counter.
fn part_of(dot: Dot) -> Result<Sibling, Counter> {
    let field = |number: u64| Bytes::from(vec![b'a' + (number % 2) as u8]);
    if dot.actor.lane() > 0 {
        let of = dot.count / 3 + dot.actor.serial % 2;
        let field = (!of.is_multiple_of(3)).then(|| field(of));
        return Err(Counter { field, down: dot.actor.lane() == 2 });
    }
    let (name, value) = (field(dot.count), Bytes::from(dot.to_string()));
    let stamp = Stamp::from_millis(1_000 * dot.count + dot.actor.tag);
    let sibling = |payload, expires_ms| Sibling { stamp, expires_ms, payload };
    Ok(match (dot.actor.tag + dot.count) % 7 {
        0 => sibling(Payload::Life, Some(4_000)),
        1 => sibling(Payload::Kept(value), None),
        2 => sibling(Payload::Void, None),
        3 | 4 => sibling(Payload::Field { name, value }, None),
        5 => sibling(Payload::Member(name), None),
        _ => sibling_of(dot),
    })
}

/// Any set of a `redis` bucket over a small universe, with runs on several lanes, and half of them with a timeline.
fn any_parts() -> impl Strategy<Value = SiblingSet> {
    (any_untimed_parts(), prop::option::of(timelines::any_timeline())).prop_map(
        |(mut set, timeline)| {
            set.add_timeline(&timeline.unwrap_or_default());
            set
        },
    )
}

fn any_untimed_parts() -> impl Strategy<Value = SiblingSet> {
    let dot = (0..2u64, 0..4u16, 1..=8u64);
    let dot = dot.prop_map(|(number, lane, count)| actor(number).on_lane(lane).dot(count));
    prop::collection::vec((dot, any::<bool>()), 0..30).prop_map(|dots| {
        let dots: BTreeMap<Dot, bool> = dots.into_iter().collect();
        let context: Context = dots.keys().copied().collect();
        let (mut siblings, mut counts) = (BTreeMap::new(), Counts::new());
        for dot in dots.into_iter().filter(|(_, held)| *held).map(|(dot, _)| dot) {
            match part_of(dot) {
                Ok(sibling) => drop(siblings.insert(dot, sibling)),
                Err(of) => counts.add(counter::Run { first: dot, last: dot.count, of: &of }),
            }
        }
        let set = SiblingSet::from_parts(context, siblings.into_iter().collect())
            .and_then(|set| set.with_counts(counts));
        set.expect("every dot was put into the context")
    })
}
