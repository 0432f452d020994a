//! Workers that are gone for good, each with the volume of a member.

use super::*;

/// Three members, of which the last lost its worker; the others may have lost theirs as well.
fn stranded(gone: &[usize]) -> Snapshot {
    let calm = scene(3, 3).snapshot();
    let known = plan(&calm).status;
    let mut scene = scene(3, 3);
    gone.iter().for_each(|number| scene.pods[*number].running = false);
    let mut snapshot = scene.snapshot();
    snapshot.cluster.status = Some(known);
    snapshot.cluster.spec.repair.replace_after_seconds = 600;
    let workers =
        gone.iter().map(|number| (format!("demo-default-{number}"), format!("w{number}")));
    snapshot.gone_workers = Ok(workers.collect());
    for number in gone {
        let pod = snapshot.pods.get_mut(&format!("demo-default-{number}")).unwrap();
        pod.worker.clear();
        (pod.unplaced, pod.trouble) = ("had volume node affinity conflict".to_owned(), None);
    }
    snapshot
}

/// The same, so many seconds after it was first seen.
fn later(snapshot: &Snapshot, seconds: i64) -> Snapshot {
    let mut later = next(snapshot, &plan(snapshot));
    later.now += SignedDuration::from_secs(seconds);
    later
}

fn told(plan: &Plan) -> &str {
    let mut conditions = plan.status.conditions.iter();
    &conditions.find(|held| held.type_ == condition::DEGRADED).unwrap().message
}

#[test]
fn a_volume_is_given_up_when_its_worker_is_gone_for_as_long_as_the_spec_says() {
    let snapshot = stranded(&[2]);
    let first = plan(&snapshot);
    assert_eq!(acts(&first), Vec::<&Step>::new());
    assert_eq!(holds(&first, condition::DEGRADED), ("True", "WorkerGone"));
    assert!(told(&first).ends_with("will delete it at 2026-01-01T00:10:00Z"), "{}", told(&first));
    assert_eq!(acts(&plan(&later(&snapshot, 599))), Vec::<&Step>::new());
    let due = plan(&later(&snapshot, 600));
    let [Step::DeleteVolume { name, uid }] = acts(&due)[..] else { panic!("{:?}", due.steps) };
    assert_eq!((name.as_str(), uid.as_str()), ("data-demo-default-2", "volume-2"));
}

#[test]
fn nothing_is_given_up_beyond_a_majority_nor_on_hearsay() {
    let two = stranded(&[1, 2]);
    let plan_now = plan(&later(&two, 1_000));
    assert_eq!(acts(&plan_now), Vec::<&Step>::new());
    assert!(told(&plan_now).contains("automatic replacement is blocked"), "{}", told(&plan_now));
    // Another one is down for another reason.
    let mut other = stranded(&[1, 2]);
    other.gone_workers.as_mut().unwrap().remove("demo-default-1");
    assert_eq!(acts(&plan(&later(&other, 1_000))), Vec::<&Step>::new());
    let mut refused = later(&stranded(&[2]), 1_000);
    refused.gone_workers = Err("nodes is forbidden".to_owned());
    let plan_now = plan(&refused);
    assert_eq!(acts(&plan_now), Vec::<&Step>::new());
    let kept = plan_now.status.node_statuses.iter().any(|row| row.worker_gone_since.is_some());
    assert!(kept, "what was known is not forgotten");
    let mut conditions = plan_now.status.conditions.iter();
    let said = &conditions.find(|held| held.type_ == condition::PROGRESSING).unwrap().message;
    assert!(said.contains("rbac.workers=true: nodes is forbidden"), "{said}");
}
