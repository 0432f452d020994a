//! Traffic between data centers. A write crosses in one frame, to a forwarder that passes it to the
//! other owners there. It needs more frames only if the forwarder is slow or dead. A local read
//! needs none.

use std::time::Duration;

use hyper::Method;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::check::{Evidence, MinimumActivity, evaluate};
use kvasir_tests::load::{Clock, Recorder, read_final_state};
use kvasir_tests::sim::{NetworkConditions, run};
use tokio::time::sleep;

use super::{
    CROSS_CENTER_WRITES, RELAYS_GIVEN_UP, fill_keys, hosts, join_sessions, load_target, plan, put,
    send, start_load, sum_metric, three_nodes_per_center, wait_until_converged, wait_until_down,
};

#[test]
fn write_crosses_to_other_data_center_once() {
    run(async {
        let sim = three_nodes_per_center(1, &[]).await;
        let all_hosts: Vec<usize> = (0..6).collect();
        let mut writes = 0.0;
        for (level, min_owners) in [
            ("one", 1),
            ("quorum", 4),
            ("all", 6),
            ("5", 5),
            ("local_one", 1),
            ("local_quorum", 2),
            ("each_quorum", 4),
        ] {
            for host in 0..6 {
                let path = format!("/v1/kv/check/key-{host}?w={level}");
                let (owners, fallbacks) = put(&sim, host, &path).await;
                assert!(owners.len() >= min_owners && fallbacks.is_empty(), "{level}: {owners:?}");
                writes += 1.0;
            }
        }
        sleep(Duration::from_secs(1)).await;
        let crossed = sum_metric(&sim, &all_hosts, CROSS_CENTER_WRITES).await;
        println!("{writes} writes crossed over in {crossed} frames");
        assert_eq!((crossed, sum_metric(&sim, &all_hosts, RELAYS_GIVEN_UP).await), (writes, 0.0));
        // Writes at low consistency levels also reached every owner, without hints.
        wait_until_converged(&sim, 6, 6, 6).await;
        let hints = sum_metric(&sim, &all_hosts, "kvasir_handoff_hints_returned_total").await;
        assert_eq!(hints, 0.0);
    });
}

#[test]
fn local_read_stays_in_its_data_center() {
    run(async {
        let sim = three_nodes_per_center(2, &[]).await;
        let http = sim.client(Duration::from_secs(20));
        put(&sim, 0, "/v1/kv/b/k?w=all").await;
        sleep(Duration::from_secs(3)).await;
        let served = || hosts(2, 6).into_iter().map(|host| sim.served_requests(host)).sum::<u64>();
        let before = served();
        for level in ["local_one", "local_quorum"] {
            for host in hosts(1, 6) {
                let path = format!("/v1/kv/b/k?r={level}");
                let get = send(&http, &sim.servers()[host], Method::GET, &path, "").await;
                assert_eq!((get.status, get.text()), (200, "v".to_string()));
            }
        }
        assert_eq!(served(), before, "a local read crossed over");
        let get = send(&http, &sim.servers()[0], Method::GET, "/v1/kv/b/k?r=each_quorum", "").await;
        assert_eq!(get.status, 200);
        assert_eq!(served(), before + 2, "a majority there and no more");
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn slow_or_dead_forwarder_fails_no_write() {
    run(async {
        let mut sim = three_nodes_per_center(6, &[]).await;
        let far = hosts(2, 6);
        let conditions = NetworkConditions { delay_ms: 10, ..NetworkConditions::default() };
        sim.network_faults.set(conditions);
        let mut written = 0;
        for host in far.clone() {
            // First pause the host too briefly to be suspected, then kill it.
            for round in 0..2 {
                match round {
                    0 => sim.pause(host, true),
                    _ => sim.crash(host, Crash::DropAll).await,
                }
                for key in 0..12 {
                    for level in ["each_quorum", "quorum"] {
                        let path =
                            format!("/v1/kv/check/key-{key}?w={level}&sloppy=false&timeout=4s");
                        let (owners, _) = put(&sim, hosts(1, 6)[key % 3], &path).await;
                        assert!(owners.len() >= 4);
                        written += 1;
                    }
                }
                match round {
                    0 => sim.pause(host, false),
                    _ => sim.start(host),
                }
                sim.wait_until_ready(host).await;
                for other in 0..6 {
                    wait_until_down(&sim, other, 0).await;
                }
                sleep(Duration::from_secs(3)).await;
            }
        }
        let given_up = sum_metric(&sim, &hosts(1, 6), RELAYS_GIVEN_UP).await;
        let crossed = sum_metric(&sim, &hosts(1, 6), CROSS_CENTER_WRITES).await;
        println!("{written} writes crossed over in {crossed} frames, {given_up} given up");
        assert!(given_up >= 3.0, "no forwarder was slow or dead");
        assert!(crossed < f64::from(written) * 3.0, "as many as without forwarders");
        wait_until_converged(&sim, 6, 12, 6).await;
    });
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn lost_duplicated_and_late_frames_lose_no_write() {
    for seed in 10..=12 {
        run(async move {
            let sim = three_nodes_per_center(seed, &["repair.interval=5s"]).await;
            let (plan, recorder) = (plan(seed, 100), Recorder::new(Clock::start()));
            let all_hosts: Vec<usize> = (0..6).collect();
            let target = load_target(&sim, &all_hosts, "each_quorum", "timeout=3s&sloppy=false");
            fill_keys(&sim, &plan, &target, &recorder).await;
            sim.network_faults.set(NetworkConditions {
                loss_permille: 10,
                duplicate_permille: 30,
                delay_ms: 10,
                late_permille: 3,
                late_ms: 2_000,
            });
            join_sessions(start_load(&sim, &plan, &target, &recorder)).await;
            sim.network_faults.set(NetworkConditions::default());
            sleep(Duration::from_secs(10)).await;
            let last = wait_until_converged(&sim, 6, plan.keys, 6).await;
            read_final_state(&plan, &target, &sim.client(Duration::from_secs(6)), &recorder).await;
            let history = recorder.history();
            let min_activity =
                MinimumActivity { operations: 500, ok_percent: 85, settled_keys: 40 };
            let evidence = Evidence {
                strict: true,
                min_acks: 4,
                final_records: &last,
                ..Evidence::new(&history, min_activity)
            };
            let report = evaluate(&evidence);
            let given_up = sum_metric(&sim, &all_hosts, RELAYS_GIVEN_UP).await;
            println!("seed {seed}: ok/fail/unknown {:?}, {given_up} given up", report.outcomes);
            report.assert_no_violations();
            assert!(given_up > 0.0, "no forwarder failed");
        });
    }
}

#[test]
fn relay_with_the_slowest_disk_still_counts() {
    run(async {
        let sim = three_nodes_per_center(1, &[]).await;
        for slow in hosts(2, 6) {
            sim.set_disk_latency(slow, 100);
            for key in 0..5 {
                assert_eq!(put(&sim, 0, &format!("/v1/kv/b/{slow}-{key}?w=all")).await.0.len(), 6);
            }
            sim.set_disk_latency(slow, 0);
        }
    });
}
