//! Checks the tables in the module header, and the transition between every pair of stages.

use super::*;

const fn holder(node: u8, since: u64) -> Holder<u8> {
    Holder { node, since }
}

const C: Holder<u8> = holder(2, 1);
const D: Holder<u8> = holder(3, 7);
const COPYING: SlotStage<u8> = SlotStage::Copying { from: C, to: D };
const SWITCHED: SlotStage<u8> = SlotStage::Switched { from: C, to: D };
const FENCING: SlotStage<u8> = SlotStage::Fencing { back: Some(C), to: D };
const MERGING: SlotStage<u8> = SlotStage::Merging { to: D };

/// Builds three slots in one data center, of which index 2 is in `stage`, and `remote_slots` in
/// another.
fn slots(stage: SlotStage<u8>, remote_slots: usize) -> Vec<(&'static str, SlotStage<u8>)> {
    let stable = |node| SlotStage::Stable(holder(node, 1));
    let near = [stable(0), stable(1), stage].map(|stage| ("near", stage));
    near.into_iter()
        .chain([4, 5].map(|node| ("far", stable(node))).into_iter().take(remote_slots))
        .collect()
}

fn fences(nodes: &[u8], version: u64) -> Vec<Proof<u8>> {
    nodes.iter().map(|&node| Proof::Fenced { node, version }).collect()
}

#[test]
fn slot_stages_have_documented_writers_and_readers() {
    type Row = (SlotStage<u8>, &'static [Holder<u8>], Option<Holder<u8>>);
    let rows: [Row; 5] = [
        (SlotStage::Stable(C), &[C], Some(C)),
        (COPYING, &[C, D], Some(C)),
        (SWITCHED, &[C, D], Some(D)),
        (FENCING, &[], None),
        (MERGING, &[D], None),
    ];
    for (stage, writers, reader) in rows {
        assert_eq!(stage.writers().collect::<Vec<_>>(), writers);
        assert_eq!(stage.reader(), reader);
        assert_eq!(stage.is_acknowledged(|_| true), !writers.is_empty(), "{stage:?}");
        for without in writers {
            assert!(!stage.is_acknowledged(|holder| holder != *without), "{stage:?}");
        }
    }
    let older = |stored: Holder<u8>| stored.node == D.node && stored.since == D.since - 1;
    assert!(!MERGING.is_acknowledged(older), "an earlier tenure's acknowledgement does not count");
}

#[test]
fn handoff_needs_all_writers_and_waits_during_fencing() {
    assert!(!FENCING.is_handoff_complete(|_| true));
    assert!(
        COPYING.is_handoff_complete(|_| true) && !COPYING.is_handoff_complete(|holder| holder == D)
    );
}

#[test]
fn transitions_are_exactly_the_documented_ones() {
    let at = D.since;
    let stages = [
        SlotStage::Stable(C),
        SlotStage::Stable(D),
        COPYING,
        SWITCHED,
        FENCING,
        SlotStage::Fencing { back: None, to: D },
        SlotStage::Fencing { back: None, to: holder(C.node, at) },
        MERGING,
        SlotStage::Merging { to: holder(C.node, at) },
    ];
    let mut found = Vec::new();
    for before in stages {
        for after in stages {
            if let Some(transition) = before.transition_to(&after, at) {
                found.push((before, transition, after));
            }
        }
    }
    let [stable_c, stable_d, _, _, _, forced, rebuilding, _, rebuilt] = stages;
    let mut expected = vec![
        (stable_c, Transition::Begin, COPYING),
        (COPYING, Transition::Switch, SWITCHED),
        (SWITCHED, Transition::Finish, stable_d),
        (COPYING, Transition::Cancel, stable_c),
        (FENCING, Transition::Cancel, stable_c),
        (FENCING, Transition::Admit, MERGING),
        (forced, Transition::Admit, MERGING),
        (MERGING, Transition::Finish, stable_d),
        (rebuilding, Transition::Admit, rebuilt),
        (stable_c, Transition::Replace, FENCING),
        (COPYING, Transition::Replace, FENCING),
        (FENCING, Transition::Replace, FENCING),
        (stable_d, Transition::Replace, forced),
        (SWITCHED, Transition::Replace, forced),
        (MERGING, Transition::Replace, forced),
        (forced, Transition::Replace, forced),
        (rebuilding, Transition::Replace, forced),
        (rebuilt, Transition::Replace, forced),
    ];
    for before in stages {
        // A rebuild can start from any stage, and cannot be cancelled.
        expected.push((before, Transition::Replace, rebuilding));
    }
    // Exception: if D's stable slot is given to C, a cancel can restore D.
    expected.retain(|(before, _, after)| (*before, *after) != (stable_d, rebuilding));
    found.sort();
    expected.sort();
    assert_eq!(found, expected);
    assert_eq!(COPYING.transition_to(&stable_d, at), None, "step 2 cannot be skipped");
    assert_eq!(stable_c.transition_to(&COPYING, at + 1), None, "a tenure begins in its own epoch");
}

#[test]
fn stream_proof_must_match_tenure_source_and_fence() {
    let table = slots(COPYING, 0);
    let entry = PartitionSlots { version: D.since, slots: &table, moving: 2, abandoned: &[] };
    let check =
        |to, source, fenced| check_forward(&entry, &[Proof::Streamed { to, source, fenced }]);
    assert_eq!(check(D, C, D.since), Ok(Transition::Switch));
    for (to, source, fenced) in [
        (holder(D.node, D.since - 1), C, D.since),
        (D, holder(0, 1), D.since),
        (D, holder(C.node, 0), D.since),
        (D, C, D.since - 1),
    ] {
        let refused = TransitionError::Stream { from: C, to: D, at: D.since };
        assert_eq!(check(to, source, fenced), Err(refused));
    }
}

#[test]
fn move_finishes_with_old_holder_or_barrier_fenced() {
    let table = slots(SWITCHED, 0);
    let entry = PartitionSlots { version: 8, slots: &table, moving: 2, abandoned: &[] };
    assert_eq!(check_forward(&entry, &fences(&[C.node], 8)), Ok(Transition::Finish));
    assert_eq!(check_forward(&entry, &fences(&[0, 1], 9)), Ok(Transition::Finish));
    let short = Err(TransitionError::Fence { node: C.node, at: 8 });
    assert_eq!(check_forward(&entry, &fences(&[C.node, 0, 1], 7)), short);
    assert_eq!(check_forward(&entry, &fences(&[0, D.node], 8)), short);
}

#[test]
fn barrier_is_required_per_data_center_and_globally() {
    assert_eq!([1, 2, 3, 4, 5].map(proof::barrier), [1, 1, 2, 2, 3]);
    let table = slots(FENCING, 2);
    let entry = PartitionSlots { version: D.since, slots: &table, moving: 2, abandoned: &[] };
    let admits = |nodes: &[u8]| check_forward(&entry, &fences(nodes, D.since));
    assert_eq!(admits(&[0, 1, 4]), Ok(Transition::Admit));
    let short = |scope, have, need| Err(TransitionError::Fences { scope, at: D.since, have, need });
    assert_eq!(admits(&[0, 1]), short(Scope::All, 2, 3));
    assert_eq!(admits(&[0, 4, 5]), short(Scope::Datacenter("near"), 1, 2));
}

#[test]
fn replace_fills_sole_replica_from_other_data_centers() {
    let stable = |node| SlotStage::Stable(holder(node, 1));
    let table = [("far", FENCING), ("near", stable(0)), ("near", stable(1))];
    let entry = PartitionSlots { version: D.since, slots: &table, moving: 0, abandoned: &[] };
    assert_eq!(check_forward(&entry, &fences(&[0, 1], D.since)), Ok(Transition::Admit));
    let alone = [("near", FENCING)];
    let entry = PartitionSlots { version: D.since, slots: &alone, moving: 0, abandoned: &[] };
    let short = TransitionError::Fences { scope: Scope::All, at: D.since, have: 0, need: 1 };
    assert_eq!(check_forward(&entry, &fences(&[C.node, D.node], 9)), Err(short));
}

#[test]
fn replace_finishes_with_step_two_fences_and_merges() {
    let table = slots(MERGING, 0);
    let entry = PartitionSlots { version: 8, slots: &table, moving: 2, abandoned: &[] };
    let merge = |node, fenced| Proof::Merged { to: D, source: holder(node, 1), fenced };
    let mut proofs = fences(&[0, 1], 8);
    proofs.extend([merge(0, 7), merge(1, 7)]);
    assert_eq!(check_forward(&entry, &proofs), Ok(Transition::Finish));
    let late = |at| [&proofs[..3], &[merge(1, at)]].concat();
    let short =
        TransitionError::Merges { to: D, scope: Scope::Datacenter("near"), have: 1, need: 2 };
    assert_eq!(check_forward(&entry, &late(6)), Err(short));
    let fenced_before = [fences(&[0, 1], 7), proofs[2..].to_vec()].concat();
    assert!(matches!(
        check_forward(&entry, &fenced_before),
        Err(TransitionError::Fences { at: 8, .. })
    ));
}

#[test]
fn move_rejects_second_moving_slot_and_duplicate_holder() {
    let mut table = slots(COPYING, 0);
    let begin = SlotStage::Stable(holder(0, 1)).begin(9, 8).unwrap();
    let entry = PartitionSlots { version: 7, slots: &table, moving: 0, abandoned: &[] };
    assert_eq!(check_transition(&entry, &begin, 8, &[]), Err(TransitionError::OtherSlotMoves));
    table[2].1 = SlotStage::Stable(C);
    let entry = PartitionSlots { version: 7, slots: &table, moving: 0, abandoned: &[] };
    assert_eq!(check_transition(&entry, &begin, 8, &[]), Ok(Transition::Begin));
    let twice = SlotStage::Stable(holder(0, 1)).begin(1, 8).unwrap();
    assert_eq!(check_transition(&entry, &twice, 8, &[]), Err(TransitionError::HoldsAnotherSlot(1)));
    assert_eq!(check_transition(&entry, &begin, 9, &[]), Err(TransitionError::NoTransition));
}

const fn replica(holder: Holder<u8>, condition: ReplicaCondition) -> LocalReplica<u8> {
    LocalReplica { holder, condition }
}

#[test]
fn replica_use_depends_on_tenure_and_condition() {
    let (old, new) = (replica(C, ReplicaCondition::Intact), replica(D, ReplicaCondition::Intact));
    assert!(old.serves_reads(&COPYING) && !old.serves_reads(&SWITCHED));
    assert!(new.serves_reads(&SWITCHED) && !new.serves_reads(&COPYING));
    assert!(
        new.can_issue_proof(&COPYING)
            && new.can_issue_proof(&MERGING)
            && !old.can_issue_proof(&COPYING)
    );
    let earlier = replica(holder(D.node, D.since - 1), ReplicaCondition::Intact);
    assert!(!earlier.serves_reads(&SWITCHED) && !earlier.can_issue_proof(&SWITCHED));
    assert_eq!(earlier.acknowledges_as(&COPYING), None);

    assert!(old.may_be_streamed(&COPYING, D.since) && !old.may_be_streamed(&SWITCHED, D.since));
    assert!(!old.may_be_streamed(&COPYING, D.since - 1));
    let other = replica(holder(0, 1), ReplicaCondition::Intact);
    assert!(other.may_be_merged(&FENCING, 7) && other.may_be_merged(&MERGING, 8));
    assert!(!other.may_be_merged(&FENCING, 6) && !other.may_be_merged(&COPYING, 7));

    for (condition, takes_writes) in
        [(ReplicaCondition::Incomplete, true), (ReplicaCondition::RolledBack, false)]
    {
        let replica = |holder| replica(holder, condition);
        assert_eq!(replica(C).acknowledges_as(&COPYING), takes_writes.then_some(C));
        assert!(!replica(C).serves_reads(&COPYING) && !replica(C).may_be_streamed(&COPYING, 7));
        assert!(
            !replica(other.holder).may_be_merged(&FENCING, 7)
                && !replica(D).can_issue_proof(&FENCING)
        );
    }
}

#[test]
fn tenure_begins_only_once() {
    let at = |stage, node, version, floor| {
        replica_action(None::<LocalReplica<u8>>, node, stage, version, floor)
    };
    for stage in [&COPYING, &FENCING, &MERGING] {
        assert_eq!(at(stage, D.node, 7, 0), ReplicaAction::Begin(D));
        assert_eq!(at(stage, D.node, 9, 6), ReplicaAction::Begin(D), "a node that was slow");
        assert_eq!(
            at(stage, D.node, 7, 7),
            ReplicaAction::Lost(D),
            "it may have had this tenure before"
        );
    }
    assert_eq!(
        at(&SWITCHED, D.node, 8, 0),
        ReplicaAction::Lost(D),
        "the node has already reported a complete copy"
    );
    assert_eq!(at(&SlotStage::Stable(D), D.node, 9, 0), ReplicaAction::Lost(D));
    assert_eq!(
        at(&SlotStage::Stable(C), C.node, 1, 0),
        ReplicaAction::Begin(C),
        "the first document"
    );
    assert_eq!(at(&COPYING, 9, 7, 0), ReplicaAction::Retired);

    let kept = |holder, stage| {
        replica_action(Some(replica(holder, ReplicaCondition::Intact)), holder.node, stage, 8, 0)
    };
    assert_eq!(kept(D, &SWITCHED), ReplicaAction::Keep);
    assert_eq!(kept(C, &COPYING), ReplicaAction::Keep);
    assert_eq!(kept(C, &FENCING), ReplicaAction::Keep, "a cancel may return to it");
    assert_eq!(kept(C, &MERGING), ReplicaAction::Retired);
    assert_eq!(kept(holder(D.node, 3), &FENCING), ReplicaAction::Begin(D));
    assert_eq!(kept(holder(D.node, 3), &SWITCHED), ReplicaAction::Lost(D));
}

#[test]
fn admission_compares_entry_versions() {
    assert_eq!(
        [6, 7, 8].map(|version| admit(7, version)),
        [Admission::Refuse, Admission::Serve, Admission::AdoptFirst]
    );
}

#[test]
fn suspicion_cancels_only_step_one_of_a_move() {
    for (stage, cancels) in [(COPYING, true), (SWITCHED, false), (FENCING, false)] {
        let table = slots(stage, 0);
        let entry = PartitionSlots { version: 8, slots: &table, moving: 2, abandoned: &[] };
        assert_eq!(cancels_on_suspicion(&entry, |node| node == 1), cancels);
        assert!(!cancels_on_suspicion(&entry, |node| node == C.node || node == D.node));
    }
}
