//! A restore during which replicas are given up still ends with every key of its backup.

use std::future::pending;
use std::time::Duration;

use kvasir_admin_api::BucketList;
use kvasir_cli::backup::destination::{Destination, DestinationSpec};
use kvasir_cli::backup::report::Report;
use kvasir_cli::backup::{Create, ReadLevel, Restore, create, restore};
use kvasir_tests::sim::{inline_blocking, run};
use serde_json::json;
use tokio::time::sleep;

use super::DETECTION;
use super::world::{Fault, World};
use crate::sim::backup::{ClientFactory, target};

const KEYS: u64 = 200;
const TIMEOUT: Duration = Duration::from_secs(600);

async fn back_up(place: &DestinationSpec, destination: &Destination) {
    let mut source = World::new(1, &[(3, 3)], &[]).await;
    source.write(0, KEYS, "").await;
    let arguments = Create {
        r: ReadLevel::Quorum,
        place: place.clone(),
        buckets: Vec::new(),
        keep: None,
        restart: false,
        full: true,
        max_file_age: TIMEOUT,
        run: None,
        parts: Some(32),
        parallel: 1,
        report: None,
        timeout: TIMEOUT,
        target: target(),
    };
    let (client, mut report) = (ClientFactory::new(&source.sim).client(), Report::default());
    let backup = create::write(&arguments, (&client, destination), pending(), &mut report);
    inline_blocking(backup).await.expect("a backup");
}

/// Completes once the restore has saved progress that includes keys.
async fn progress_saved(world: &World) {
    let has_keys = || {
        let document = world.sim.document(0).expect("a document");
        document.restores.0.values().any(|lock| lock.progress.is_some_and(|done| done.keys > 0))
    };
    while !has_keys() {
        sleep(Duration::from_millis(10)).await;
    }
}

/// Loses the volumes of `count` owners of the partition that is restored first, and gives them up:
/// by a recovery if they are the majority, or else by letting them leave. Returns a survivor.
async fn give_up(world: &mut World, count: usize) -> usize {
    let document = world.sim.document(0).expect("a document");
    let lost = Vec::from_iter(document.table[0].owners().map(|owner| owner.node).take(count));
    let mut survivor = 0;
    for host in 0..5 {
        if lost.contains(&world.sim.node_id(host).await) {
            world.inject((Fault::LostVolume, host)).await;
        } else {
            survivor = host;
        }
    }
    sleep(DETECTION).await;
    if count > 2 {
        let (code, plan) = world.recover(survivor, json!({"lost": lost, "acceptLoss": true})).await;
        assert_eq!(code, 200, "{plan}");
        return survivor;
    }
    for node in &lost {
        let leave = json!({"id": node, "kind": "leave", "node": node, "acceptLoss": lost});
        let (code, response) = world.sim.submit_operation(survivor, leave).await;
        assert_eq!(code, 200, "{response}");
    }
    for node in lost {
        world.sim.wait_for_operation(survivor, &node.to_string()).await;
    }
    survivor
}

/// Gives up `lost` nodes halfway through a restore, which then goes on, or with `is_resumed` is
/// killed and runs again.
async fn restore_across_loss(lost: usize, is_resumed: bool) {
    let folder = tempfile::tempdir().expect("a folder");
    let place = DestinationSpec::Folder(folder.path().to_owned());
    let destination = place.open(true, TIMEOUT).await.expect("a folder");
    back_up(&place, &destination).await;
    let mut world = World::new(2, &[(5, 3)], &[]).await;
    (0..5).for_each(|host| world.sim.set_disk_latency(host, 300));
    let (name, buckets, renamed, report) = Default::default();
    let arguments =
        Restore { place, name, buckets, renamed, report, timeout: TIMEOUT, target: target() };
    let clients = ClientFactory::new(&world.sim);
    let command = async || {
        let (client, mut report) = (clients.client(), Report::default());
        let ends = (&client, &destination);
        inline_blocking(restore::restore_from(&arguments, ends, pending(), &mut report))
            .await
            .map(|()| (report.keys, report.warnings.concat().contains("starts over")))
    };
    let mut restoring = Box::pin(command());
    tokio::select! {
        biased;
        ended = &mut restoring => panic!("the restore ended too soon: {ended:?}"),
        () = progress_saved(&world) => {}
    }
    if is_resumed {
        restoring = Box::pin(command());
    }
    (0..5).for_each(|host| world.sim.set_disk_latency(host, 0));
    let survivor = give_up(&mut world, lost).await;
    let listed = BucketList::from_document(&world.sim.document(survivor).expect("a document"));
    let progress = Vec::from_iter(listed.restores.0.values().map(|lock| lock.progress));
    assert_eq!(progress, [Some(Default::default())], "no progress counts any more");
    assert_eq!(restoring.await, Ok((KEYS, !is_resumed)));
    world.expected = (0..KEYS).collect();
    world.assert_readable(survivor, "quorum").await;
}

#[test]
fn restore_starts_over_after_a_recovery() {
    for is_resumed in [false, true] {
        run(restore_across_loss(3, is_resumed));
    }
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn restore_starts_over_after_an_accepted_loss() {
    for is_resumed in [false, true] {
        run(restore_across_loss(2, is_resumed));
    }
}
