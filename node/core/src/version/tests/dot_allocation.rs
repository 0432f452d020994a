//! Tests when an actor is reused, when a new serial is allocated, and which contexts are rejected.

use std::sync::atomic::{AtomicU64, Ordering};

use super::*;

const TAG: u64 = 0x7a67;

fn local_actor(serial: u64) -> Actor {
    Actor { tag: TAG, serial }
}

fn text(value: &'static str) -> Sibling {
    Sibling::value(Timestamp(1), value)
}

/// Writes a value that no other write has.
fn write_unique(allocator: &DotAllocator, record: Option<&Record>, seen: &Context) -> LocalWrite {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let value = NEXT.fetch_add(1, Ordering::Relaxed).to_string();
    allocator.write(record.cloned(), seen, Sibling::value(Timestamp(1), value)).unwrap()
}

#[test]
fn write_supersedes_equal_values_and_keeps_latest_expiry() {
    let allocator = DotAllocator::new(TAG);
    let typed = |content_type: &str| {
        let payload =
            Payload::Value { bytes: "same".into(), content_type: Some(content_type.into()) };
        Sibling { payload, ..text("") }
    };
    let expiring = |expires_ms| Sibling { expires_ms, ..text("same") };
    let mut record = Record::default();
    let mut write = |sibling: Sibling| {
        let written = allocator.write(Some(record.clone()), &Context::new(), sibling).unwrap();
        record = written.record.clone();
        written
    };
    let first = write(expiring(Some(10)));
    let others = [write(text("other")).dot, write(typed("text/plain")).dot];
    let second = write(expiring(Some(5)));
    assert_eq!(second.duplicates, [first.dot]);
    assert_eq!(second.delta.context(), &Context::from_iter([first.dot, second.dot]));
    let left: Vec<Dot> = second.record.set.siblings().keys().copied().collect();
    assert_eq!(left, [others[0], others[1], second.dot]);
    let expiry_of = |written: &LocalWrite| written.record.set.siblings()[&written.dot].expires_ms;
    assert_eq!(expiry_of(&second), Some(10), "the first writer was promised this expiry");
    let third = write(expiring(None));
    assert_eq!((third.duplicates.as_slice(), expiry_of(&third)), (&[second.dot][..], None));
    assert_eq!(expiry_of(&write(expiring(Some(7)))), None);
    // A writer that has seen the value may shorten its TTL.
    let seen = record.set.context().clone();
    let last = allocator.write(Some(record), &seen, expiring(Some(7))).unwrap();
    assert_eq!((last.duplicates.len(), expiry_of(&last)), (0, Some(7)));
}

#[test]
fn actor_is_reused_within_a_boot() {
    let allocator = DotAllocator::new(TAG);
    let first = write_unique(&allocator, None, &Context::new());
    assert_eq!(first.dot, local_actor(0).dot(1));
    assert_eq!(first.record.current_actor, Some(local_actor(0)));
    let second = write_unique(&allocator, Some(&first.record), &Context::new());
    assert_eq!(second.dot, local_actor(0).dot(2));
    assert_eq!(second.record.set.siblings().len(), 2, "blind writes become siblings");
    let third = write_unique(&allocator, Some(&second.record), second.delta.context());
    assert_eq!(third.dot, local_actor(0).dot(3));
    let left: Vec<Dot> = third.record.set.siblings().keys().copied().collect();
    assert_eq!(
        left,
        [first.dot, third.dot],
        "only the siblings that the writer saw are superseded"
    );
    assert_eq!(
        write_unique(&allocator, None, &Context::new()).dot,
        local_actor(1).dot(1),
        "another key"
    );
}

#[test]
fn delta_covers_only_the_writers_context_and_dot() {
    let allocator = DotAllocator::new(TAG);
    let other = write_unique(&allocator, None, &Context::new());
    let seen = Context::from_iter([actor(1).dot(3)]);
    let written = write_unique(&allocator, Some(&other.record), &seen);
    let expected = Context::from_iter([actor(1).dot(3), written.dot]);
    assert_eq!(written.delta.context(), &expected, "not the other writer's dot");
    assert_eq!(written.record.set, other.record.set.merge(&written.delta));
}

#[test]
fn restart_and_erase_allocate_a_new_serial() {
    let allocator = DotAllocator::new(TAG);
    let first = write_unique(&allocator, None, &Context::new());

    let restarted = DotAllocator::new(TAG + 1);
    let next = write_unique(&restarted, Some(&first.record), &Context::new());
    assert_eq!(next.dot, Actor { tag: TAG + 1, serial: 0 }.dot(1));

    // The record is erased and then restored by a late delta. Its actor is from this boot, but must
    // not be reused.
    let (restored, changed) = allocator.accept(None, &first.delta).unwrap();
    assert!(changed && restored.current_actor.is_none());
    assert_eq!(
        write_unique(&allocator, Some(&restored), &Context::new()).dot,
        local_actor(1).dot(1)
    );
}

#[test]
fn merge_keeps_the_current_actor() {
    let allocator = DotAllocator::new(TAG);
    let first = write_unique(&allocator, None, &Context::new());
    let elsewhere = write_unique(&DotAllocator::new(9), None, first.delta.context());
    let (record, changed) = allocator.accept(Some(first.record), &elsewhere.record.set).unwrap();
    assert!(changed);
    assert_eq!(record.current_actor, Some(local_actor(0)));
    let (same, changed) = allocator.accept(Some(record.clone()), &elsewhere.record.set).unwrap();
    assert!(!changed);
    assert_eq!(same, record);
}

#[test]
fn unallocated_serial_is_rejected_in_writes_and_merges() {
    let allocator = DotAllocator::new(TAG);
    let first = write_unique(&allocator, None, &Context::new());
    let forged = Context::from_iter([local_actor(1).dot(1)]);
    let refusal = ContextRefused::SerialNotTaken { actor: local_actor(1), taken: 1 };
    for record in [None, Some(first.record)] {
        let written = allocator.write(record.clone(), &forged, text("v"));
        assert_eq!(written, Err(refusal));
        let delta = SiblingSet::delta(Context::new(), local_actor(1).dot(1), text("v"));
        assert_eq!(allocator.accept(record, &delta), Err(refusal));
    }
    let next = write_unique(&allocator, None, &Context::new());
    assert_eq!(next.dot, local_actor(1).dot(1), "a refused write takes no serial");
    // A dot after a gap is checked too.
    let after_gap = Context::from_iter([local_actor(5).dot(7)]);
    assert!(allocator.write(None, &after_gap, text("v")).is_err());
}

#[test]
fn unassigned_count_of_the_current_actor_is_rejected() {
    let allocator = DotAllocator::new(TAG);
    let first = write_unique(&allocator, None, &Context::new());
    let forged = Context::from_iter([local_actor(0).dot(1), local_actor(0).dot(2)]);
    let refusal = ContextRefused::CountNotAssigned { claimed: local_actor(0).dot(2), assigned: 1 };
    let written = allocator.write(Some(first.record.clone()), &forged, text("v"));
    assert_eq!(written, Err(refusal));
    let delta = SiblingSet::delta(forged.clone(), actor(1).dot(1), text("v"));
    assert_eq!(allocator.accept(Some(first.record.clone()), &delta), Err(refusal));
    let at_the_record = Context::from_iter([local_actor(0).dot(1)]);
    assert!(allocator.write(Some(first.record), &at_the_record, text("v")).is_ok());
}

#[test]
fn contexts_that_faults_can_explain_are_accepted() {
    let allocator = DotAllocator::new(TAG);
    let first = write_unique(&allocator, None, &Context::new());
    let second = write_unique(&allocator, Some(&first.record), &Context::new());
    let _another_key = write_unique(&allocator, None, &Context::new());
    let high = Context::from_iter([local_actor(0).dot(1), local_actor(0).dot(2)]);
    // Accepted: the record was erased.
    assert!(allocator.write(None, &high, text("v")).is_ok());
    // Accepted: a serial that this key used earlier, before the record switched to another.
    let (merged, _) = allocator.accept(None, &first.delta).unwrap();
    let with_new_actor = write_unique(&allocator, Some(&merged), &Context::new());
    assert_ne!(with_new_actor.dot.actor, local_actor(0));
    let (_, changed) = allocator.accept(Some(with_new_actor.record), &second.delta).unwrap();
    assert!(changed);
    // Accepted: any counts from another boot, whose last writes may have been lost.
    let other_boot = Context::from_iter([Actor { tag: 1, serial: 9 }.dot(99)]);
    assert!(allocator.write(Some(first.record), &other_boot, text("v")).is_ok());
}

#[test]
fn serials_are_unique_across_threads() {
    let allocator = DotAllocator::new(TAG);
    let dots = std::thread::scope(|scope| {
        let allocate = || (0..2_000).map(|_| write_unique(&allocator, None, &Context::new()).dot);
        let threads: Vec<_> =
            (0..4).map(|_| scope.spawn(move || allocate().collect::<Vec<_>>())).collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect::<Vec<_>>()
    });
    let distinct: std::collections::BTreeSet<Dot> = dots.iter().copied().collect();
    assert_eq!(distinct.len(), 8_000);
}
