//! Cancels every kind of operation after every number of epochs. Moves still in their first step
//! return to their old owner, and the others complete. A further cancel is then rejected.

use super::*;
use crate::ring::operation::cancel;

/// Returns the slot's owner after a cancel: the old one if the move can be undone, else the new.
fn holder_after_cancel(slot: &Slot) -> Holder<NodeId> {
    let state = slot.stage();
    match (state.cancel(), state.incoming()) {
        (Some(restored), _) => restored.reader().unwrap(),
        (None, Some(to)) => to,
        (None, None) => Holder { node: slot.owner, since: slot.since },
    }
}

fn slots(document: &Document) -> Vec<Slot> {
    document.table.iter().flat_map(|entry| entry.slots.values().flatten().cloned()).collect()
}

/// Cancels the operation after `epochs` epochs. Returns how many moves were undone and how many
/// completed, or `None` if the operation had already ended.
fn cancel_after(
    begun: &SealedDocument,
    unavailable: &[NodeId],
    epochs: usize,
) -> Option<(usize, usize)> {
    let mut document = begun.clone();
    drive_for(&mut document, unavailable, epochs);
    if !document.operations["op"].is_running() {
        let refused = cancel(&document, "op");
        assert_eq!(refused, Err(OperationRefused::NotRunning("op".into())));
        return None;
    }
    let slots_at_cancel = slots(&document);
    let child = SealedDocument::new(
        cancel(&document, "op").unwrap().expect("the operation was not cancelled yet"),
    );
    assert_eq!(check_child(&document, &child), Ok(()));
    document = child;
    assert_eq!(cancel(&document, "op"), Ok(None), "a second cancel changes nothing");
    drive(&mut document, unavailable);
    let record = &document.operations["op"];
    assert!(matches!(record.state, OperationState::Cancelled(_)), "{epochs}: {:?}", record.state);
    let mut counts = (0, 0);
    for (before, after) in slots_at_cancel.iter().zip(slots(&document)) {
        let holder = holder_after_cancel(before);
        assert_eq!(after, Slot::stable(holder.node, holder.since), "{epochs}: it was {before:?}");
        match before.stage().cancel() {
            _ if !before.state.is_moving() => {}
            Some(_) => counts.0 += 1,
            None => counts.1 += 1,
        }
    }
    let refused = cancel(&document, "op");
    assert_eq!(refused, Err(OperationRefused::NotRunning("op".into())));
    assert!(
        refused.unwrap_err().to_string().contains("op is not running"),
        "the error names the reason"
    );
    Some(counts)
}

#[test]
fn cancel_works_for_every_operation_at_every_step() {
    let even = SealedDocument::new(cluster(5, 3));
    let (dead, uneven) = ([node(0)], uneven_cluster());
    let all_up: &[NodeId] = &[];
    // The last column is whether a cancel can undo any move. A rebuild can never be undone.
    for (kind, first, subject, replaces, unavailable, expect_rollback) in [
        (OperationKind::Join, &even, Some(7), None, all_up, true),
        (OperationKind::Leave, &even, Some(0), None, all_up, true),
        (OperationKind::Drain, &even, Some(0), None, all_up, true),
        (OperationKind::Rebalance, &uneven, None, None, all_up, true),
        (OperationKind::Replace, &even, Some(7), Some(0), &dead[..], true),
        (OperationKind::Rebuild, &even, Some(0), None, all_up, false),
    ] {
        let begun = submit(first, "op", kind, subject, replaces).unwrap();
        cancel_at_every_step(&begun, unavailable, expect_rollback);
    }
    cancel_at_every_step(&leave(&even, "op", 0, &[1], true), all_up, true);
}

fn cancel_at_every_step(begun: &SealedDocument, unavailable: &[NodeId], expect_rollback: bool) {
    let operation = &begun.operations["op"].operation;
    let mut all = (0, 0);
    let mut steps = 0;
    while let Some((undone, completed)) = cancel_after(begun, unavailable, steps) {
        (all.0, all.1) = (all.0 + undone, all.1 + completed);
        steps += 1;
        assert!(steps < 200, "the operation does not end");
    }
    assert!(
        steps > 3 && all.1 > 0 && (all.0 > 0) == expect_rollback,
        "{operation:?}: {steps} {all:?}"
    );
}

#[test]
fn cancel_rejects_doubling_as_already_finished() {
    let doubled =
        submit(&SealedDocument::new(cluster(5, 3)), "op", OperationKind::Double, None, None);
    assert_eq!(cancel(&doubled.unwrap(), "op"), Err(OperationRefused::NotRunning("op".into())));
}
