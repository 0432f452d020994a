//! Tests that pruning obsolete rows (all dots of one actor) from a causal context does not change
//! reads, and that needed rows are kept.

use super::*;

const TAG: u64 = 0xf01d;

/// Every sibling set over three dots of one actor and one of another.
fn sets() -> Vec<SiblingSet> {
    let dots = [actor(0).dot(1), actor(0).dot(2), actor(0).dot(3), actor(1).dot(1)];
    let mut sets = Vec::new();
    for states in 0..81_usize {
        let state = |index: usize| states / 3_usize.pow(index as u32) % 3;
        let dots_where = |predicate: fn(usize) -> bool| {
            dots.into_iter().enumerate().filter(move |(index, _)| predicate(state(*index)))
        };
        let context = dots_where(|state| state > 0).map(|(_, dot)| dot).collect();
        let siblings =
            dots_where(|state| state > 1).map(|(_, dot)| (dot, sibling_of(dot))).collect();
        sets.push(SiblingSet::from_parts(context, siblings).unwrap());
    }
    sets
}

fn pruned(set: &SiblingSet) -> Option<SiblingSet> {
    let rows: Vec<Dot> = set.obsolete_rows().flatten().collect();
    let record = DotAllocator::new(TAG).prune_rows(Record::from_set(set.clone()), &rows)?;
    assert_eq!(Record::decode(&record.encode()), Ok(record.clone()), "it is still canonical");
    Some(record.set)
}

/// A pruned sibling set merges like the original with any write that may still be in flight,
/// including writes in its gaps. Only a superseded write would come back, and reclaim prunes only
/// when none can arrive.
#[test]
fn pruning_is_invisible_unless_a_superseded_write_arrives() {
    let (mut same, mut revived, mut gaps) = (0, 0, 0);
    for set in sets() {
        let Some(smaller) = pruned(&set) else { continue };
        assert_eq!(smaller.siblings(), set.siblings());
        assert!(set.context().includes(smaller.context()) && smaller != set);
        let is_pruned = |dot: &Dot| set.context().covers(dot) && !smaller.context().covers(dot);
        let in_pruned_row = |dot: &Dot| set.obsolete_rows().any(|row| row[0].actor == dot.actor);
        for other in sets() {
            let (with, without) = (set.merge(&other), smaller.merge(&other));
            if other.siblings().keys().any(is_pruned) {
                revived += usize::from(with.siblings() != without.siblings());
            } else {
                assert_eq!(with.siblings(), without.siblings(), "{set:?} and {other:?}");
                assert_eq!(without.merge(&set), with, "a lagging replica brings the rows back");
                same += 1;
                gaps += usize::from(other.siblings().keys().any(in_pruned_row));
            }
        }
    }
    println!(
        "{same} merges are unaffected, {gaps} with a write in a gap of the row; {revived} revive a write"
    );
    assert!(same > 0 && revived > 0 && gaps > 0);
}

#[test]
fn obsolete_rows_are_identified_by_their_exact_dots() {
    let dots = [actor(0).dot(1), actor(0).dot(2), actor(1).dot(1), actor(2).dot(1)];
    let mut context: Context = dots.into_iter().collect();
    let gaps = [actor(2).dot(3), actor(3).dot(2), actor(3).dot(5)];
    gaps.into_iter().for_each(|dot| context.insert(dot));
    // This row has too many gaps to be pruned.
    (1..12).for_each(|count| context.insert(actor(4).dot(2 * count)));
    let siblings = BTreeMap::from([(dots[2], sibling_of(dots[2]))]);
    let set = SiblingSet::from_parts(context, siblings.into_iter().collect()).unwrap();
    let (with_gap, starts_with_gap) =
        ([actor(2).dot(1), actor(2).dot(3)], [actor(3).dot(0), actor(3).dot(2), actor(3).dot(5)]);
    let rows: Vec<Vec<Dot>> = set.obsolete_rows().collect();
    assert_eq!(rows, [vec![actor(0).dot(2)], with_gap.to_vec(), starts_with_gap.to_vec()]);
    for other in [
        &[actor(0).dot(1)][..],
        &[actor(0).dot(3)],
        &[actor(0).dot(0)],
        &[actor(0).dot(1), actor(0).dot(2)],
        &[actor(2).dot(1)],
        &[actor(2).dot(3)],
        &[actor(3).dot(2), actor(3).dot(5)],
        &[actor(5).dot(1)],
        &[actor(5).dot(0)],
        &[],
    ] {
        assert!(!set.is_obsolete_row(other), "{other:?}");
    }
    let (allocator, record) = (DotAllocator::new(TAG), Record::from_set(set));
    let refused =
        [vec![], vec![actor(0).dot(1)], vec![actor(0).dot(2), actor(1).dot(1)], vec![with_gap[1]]];
    for rows in refused {
        assert_eq!(allocator.prune_rows(record.clone(), &rows), None, "{rows:?}");
    }
    let left = allocator.prune_rows(record, &rows.concat()).expect("all three are pruned").set;
    let left: Vec<Actor> = left.context().rows().map(|(actor, _)| actor).collect();
    assert_eq!(left, [actor(1), actor(4)]);
}

/// A row of this boot must stay, or the next write would reuse a dot.
#[test]
fn pruning_keeps_this_boots_rows_and_clears_old_actors() {
    let (earlier, allocator) = (DotAllocator::new(1), DotAllocator::new(TAG));
    let first = earlier.write(None, &Context::new(), Sibling::value(Timestamp(1), "a")).unwrap();
    let seen = first.delta.context().clone();
    let overwrite = Sibling::value(Timestamp(2), "b");
    let second = allocator.write(Some(first.record.clone()), &seen, overwrite).unwrap();
    let mut seen = second.record.set.context().clone();
    seen.insert(actor(0).dot(1));
    let delta = SiblingSet::delta(seen, actor(0).dot(2), sibling_of(actor(0).dot(2)));
    let (record, _) = allocator.accept(Some(second.record), &delta).unwrap();
    let rows: Vec<Dot> = record.set.obsolete_rows().flatten().collect();
    assert_eq!(rows, [first.dot, second.dot], "the row of this boot is obsolete too");
    assert_eq!(allocator.prune_rows(record.clone(), &rows), None);
    let kept = allocator.prune_rows(record.clone(), &rows[..1]).expect("the other row is pruned");
    assert_eq!(kept.current_actor, Some(second.dot.actor));
    let next = allocator.write(Some(kept), &Context::new(), Sibling::value(Timestamp(3), "c"));
    assert_eq!(next.unwrap().dot, second.dot.actor.dot(2), "the actor is reused");
    // After another boot, the current actor is cleared along with its row.
    let later =
        DotAllocator::new(2).prune_rows(record, &rows).expect("both are from earlier boots");
    assert_eq!(later.current_actor, None);
    assert!(Record::decode(&later.encode()).is_ok());
}
