//! Stories in which the API server forgets: an older status, or all objects as they were in an older snapshot of
//! etcd, put back at rest and in the middle of every change. The ring does not go back, and the end is the same.

use std::collections::BTreeSet;

use kvasir_core::admin_api::OperationKind;
use serde_json::Value;

use crate::matrix::{CHANGES, Change, base, start};
use crate::moving::{document, held, is_well, nodes, rest, summaries};
use crate::operator::{Bench, Ended};

/// Every status that a change went through, in a world that is slow.
async fn statuses(bench: &mut Bench, to: i32) -> Vec<Value> {
    let mut all = vec![bench.status()];
    let mut life = bench.life(None);
    nodes(bench, to);
    for _ in 0..120 {
        bench.pass(&mut life).await;
        bench.world.turn();
        let now = bench.status();
        if all.last() != Some(&now) {
            all.push(now);
        }
    }
    rest(bench).await;
    is_well(bench, usize::try_from(to).expect("a small number"));
    all
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn an_older_status_at_any_moment_does_not_rewind_the_ring() {
    let mut bench = Bench::formed(|_| {}).await;
    bench.slow = true;
    let mut old = statuses(&mut bench, 5).await;
    old.extend(statuses(&mut bench, 3).await);
    let small = bench.fork();
    // The nodes that left are members again, under the identities that they had.
    old.extend(statuses(&mut bench, 5).await);
    assert!(old.len() > 30, "only {} statuses", old.len());
    // Each of them once, by turns in the small ring and in the one that is large again.
    for (now, status) in [&small, &bench].into_iter().cycle().zip(&old) {
        let bench = now.fork();
        let (before, pods) = (document(&bench), bench.names("pods"));
        bench.change("kvclusters", crate::operator::NAME, |cluster| {
            cluster["status"] = status.clone();
        });
        rest(&bench).await;
        let after = document(&bench);
        assert_eq!(after.members, before.members, "{status:#}");
        assert_eq!(after.table, before.table, "{status:#}");
        assert_eq!(bench.names("pods"), pods, "{status:#}");
        assert_eq!(bench.condition("Ready").0, "True", "{status:#}");
        assert_eq!(bench.violations(), Vec::<String>::new(), "{status:#}");
    }
}

#[tokio::test]
async fn an_older_api_server_does_not_rewind_the_ring() {
    let bench = Bench::formed(|_| {}).await;
    let snapshot = bench.world.api.state().store.clone();
    nodes(&bench, 4);
    rest(&bench).await;
    is_well(&bench, 4);
    let before = document(&bench);
    // Three pods, three claims and a spec of three; the ring has four members.
    bench.world.restore(snapshot);
    assert_eq!(bench.names("pods").len(), 3);
    rest(&bench).await;
    is_well(&bench, 3);
    let after = document(&bench);
    assert!(after.epoch > before.epoch, "nothing is formed or put back");
    assert_eq!(bench.world.nodes().formed, 1);
    // The member whose pod and volume were forgotten was rebuilt before anybody left.
    assert_eq!(summaries(&bench, OperationKind::Replace).len(), 1);
    assert_eq!(summaries(&bench, OperationKind::Leave).len(), 1);
}

/// A change in a world that is slow: the world each time that the status was another, and how it ended.
async fn moments(change: &Change) -> (Vec<Bench>, Bench) {
    let bench = start(&base(change).await, change, true);
    let mut life = bench.life(None);
    let mut moments = vec![bench.fork()];
    let mut last = bench.status();
    for _ in 0..120 {
        bench.pass(&mut life).await;
        let now = bench.status();
        if now != last {
            moments.push(bench.fork());
            last = now;
        }
        bench.world.turn();
    }
    assert_eq!(bench.rest(&mut life).await, Ended::AtRest, "{}", change.name);
    assert_eq!(bench.violations(), Vec::<String>::new(), "{}", change.name);
    (moments, bench)
}

/// Claims that were made after the snapshot: their volumes are nobody's once it is put back.
fn forgotten(now: &Bench, older: &Bench) -> usize {
    let claims = |bench: &Bench| -> BTreeSet<String> {
        let names = bench.names("persistentvolumeclaims");
        let claim = |name: &String| bench.object("persistentvolumeclaims", name);
        let uid = |claim: Value| claim["metadata"]["uid"].to_string();
        names.iter().filter_map(claim).map(uid).collect()
    };
    claims(now).difference(&claims(older)).count()
}

/// The snapshot of one moment is put back in another one: the ring does not go back, and everything comes to the
/// end of the change. Where two volumes are forgotten at once, some copies may be too few, and that is said.
async fn put_back(at: &str, now: &Bench, older: &Bench, wanted: &Bench) {
    let bench = now.fork();
    let before = document(&bench);
    bench.world.restore(older.world.api.state().store.clone());
    assert_eq!(bench.rest(&mut bench.life(None)).await, Ended::AtRest, "{at}");
    let after = document(&bench);
    assert!(after.epoch >= before.epoch, "{at}: from epoch {} to {}", before.epoch, after.epoch);
    assert_eq!(after.cluster_id, before.cluster_id, "{at}");
    assert_eq!(bench.world.nodes().formed, 1, "{at}");
    assert_eq!(bench.violations(), Vec::<String>::new(), "{at}");
    if bench.condition("Degraded") == held("True", "LostVolume") {
        let lost = forgotten(now, older);
        assert!(lost > 1, "{at}: one volume is no reason");
        let stays = |id| after.members.contains_key(id);
        assert!(before.members.keys().all(stays), "{at}: a copy is given up that nobody has");
        return;
    }
    assert_eq!(bench.condition("Ready").0, "True", "{at}: {:#}", bench.status());
    assert_eq!(bench.picture(), wanted.picture(), "{at}");
}

/// Every other snapshot of a change is put back when it is over, and two in the middle of it.
async fn a_snapshot_of_the_middle(name: &str) {
    let change = CHANGES.iter().find(|change| change.name == name).expect("it is one of them");
    let (moments, end) = moments(change).await;
    let in_flight = |bench: &Bench| !bench.status()["operation"].is_null();
    let count = moments.iter().filter(|bench| in_flight(bench)).count();
    assert!(count > 2, "{name}: a journal in {count} of {} moments", moments.len());
    for (number, older) in moments.iter().enumerate().step_by(2) {
        put_back(&format!("{name}, snapshot {number} at the end"), &end, older, &end).await;
    }
    for number in [moments.len() / 3, moments.len() * 2 / 3] {
        let (now, older) = (&moments[number], number / 2);
        let at = format!("{name}, snapshot {older} in moment {number}");
        put_back(&at, now, &moments[older], &end).await;
    }
    println!("{name}: {} snapshots, {count} of them with an operation", moments.len());
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn a_snapshot_of_a_scale_up_does_not_rewind_the_ring() {
    a_snapshot_of_the_middle("scale up").await;
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn a_snapshot_of_a_scale_up_by_two_does_not_rewind_the_ring() {
    a_snapshot_of_the_middle("scale up by two").await;
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn a_snapshot_of_a_scale_down_does_not_rewind_the_ring() {
    a_snapshot_of_the_middle("scale down").await;
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn a_snapshot_of_a_scale_down_by_two_does_not_rewind_the_ring() {
    a_snapshot_of_the_middle("scale down by two").await;
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn a_snapshot_of_a_scale_down_whose_volume_is_deleted_does_not_rewind_the_ring() {
    a_snapshot_of_the_middle("scale down, volumes deleted").await;
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn a_snapshot_of_a_replace_does_not_rewind_the_ring() {
    a_snapshot_of_the_middle("replace").await;
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn a_snapshot_of_a_change_of_racks_does_not_rewind_the_ring() {
    a_snapshot_of_the_middle("a rack gives way to another").await;
}
