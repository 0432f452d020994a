//! When the leader of the Redis journal is replaced or bypassed, and when it is not.

use std::time::Duration;

use kvasir_storage::disk::memory::Crash;
use kvasir_tests::sim::run;
use tokio::time::sleep;

use crate::sim::database::{Database, sleep_secs};
use crate::sim::serial::{Load, cluster, leader};

async fn freeze(db: &Database, hosts: &[usize], ms: u64) {
    hosts.iter().for_each(|host| db.pause(*host, true));
    sleep(Duration::from_millis(ms)).await;
    hosts.iter().for_each(|host| db.pause(*host, false));
    sleep(Duration::from_millis(330)).await;
}

#[test]
fn loss_of_the_leader_fails_and_repeats_no_request_of_other_nodes() {
    for (fault, pause_max_ms) in [("kill", 200), ("freeze", 400), ("stop", 200), ("cut off", 400)] {
        run(async {
            let mut db = cluster(3, (5, 5), &[]).await;
            let old = leader(&db).await;
            let others = Vec::from_iter((0..5).filter(|host| *host != old));
            let load = Load::start(&db, others.clone());
            sleep_secs(1).await;
            match fault {
                "kill" => db.crash(old, Crash::DropAll).await,
                "freeze" => db.pause(old, true),
                "stop" => db.drain(old),
                _ => db.split(&[old]),
            }
            sleep_secs(2).await;
            db.pause(old, false);
            db.heal();
            sleep_secs(1).await;
            load.stop_without_errors(&db, others[0]).await;
            assert!(load.longest.get().as_millis() < pause_max_ms, "{fault}: {:?}", load.longest);
        });
    }
}

#[test]
fn node_that_cannot_reach_the_leader_is_served_through_another() {
    run(async {
        let db = cluster(4, (3, 3), &[]).await;
        let old = leader(&db).await;
        let host = (old + 1) % 3;
        db.cut_only([(old, host), (host, old)].into());
        let load = Load::start(&db, 0..3);
        sleep_secs(4).await;
        load.stop_without_errors(&db, old).await;
        assert_eq!(leader(&db).await, old);
    });
}

#[test]
fn leader_on_a_saturated_machine_is_given_time_until_that_has_passed() {
    run(async {
        let db = cluster(15, (3, 3), &[]).await;
        let old = leader(&db).await;
        let timeout =
            async || db.metric((old + 1) % 3, "kvasir_journal_leader_timeout_seconds").await;
        for ms in [90, 90, 90, 150, 220, 220, 110] {
            freeze(&db, &[old], ms).await;
            assert_eq!(leader(&db).await, old, "after {ms} ms");
        }
        assert!(timeout().await > 0.45);
        sleep_secs(240).await;
        assert!(timeout().await < 0.16);
        freeze(&db, &[old], 220).await;
        assert_ne!(leader(&db).await, old);
    });
}

#[test]
fn pause_of_all_nodes_causes_no_takeover() {
    run(async {
        let db = cluster(16, (3, 3), &[]).await;
        let old = leader(&db).await;
        for ms in [200, 1_000, 4_000] {
            freeze(&db, &[0, 1, 2], ms).await;
            assert_eq!(leader(&db).await, old, "after {ms} ms");
        }
    });
}

#[test]
fn loss_of_a_node_fails_no_request_after_slow_commits_or_a_cut() {
    for fault in ["slow commits", "cut"] {
        run(async {
            let mut db = cluster(17, (3, 3), &[]).await;
            let old = leader(&db).await;
            let (host, third) = ((old + 1) % 3, (old + 2) % 3);
            match fault {
                "cut" => db.cut_only([(old, host), (host, old)].into()),
                _ => (0..3).for_each(|host| db.set_disk_latency(host, 600)),
            }
            assert_eq!(db.command(host, "SET slow 1").await, "OK", "{fault}");
            db.heal();
            (0..3).for_each(|host| db.set_disk_latency(host, 1));
            sleep_secs(2).await;
            db.crash(third, Crash::DropAll).await;
            let load = Load::start(&db, [host]);
            sleep_secs(4).await;
            load.stop_without_errors(&db, old).await;
        });
    }
}

#[test]
fn takeover_succeeds_on_disks_that_need_seconds_for_a_promise() {
    run(async {
        let mut db = cluster(18, (3, 3), &[]).await;
        let old = leader(&db).await;
        (0..3).for_each(|host| db.set_disk_latency(host, 900));
        db.crash(old, Crash::DropAll).await;
        sleep_secs(20).await;
        assert_ne!(leader(&db).await, old);
    });
}
