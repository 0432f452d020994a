//! A data center fails, the link between the two breaks, or owners in one are down. Checks which
//! requests succeed or are refused, and that the replicas converge afterwards.

use std::time::Duration;

use hyper::Method;
use kvasir::planted::Planted;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::check::{Evidence, MinimumActivity, Outcome, evaluate};
use kvasir_tests::load::{Clock, Recorder, read_final_state};
use kvasir_tests::sim::{Scenario, campaign, run};
use tokio::time::{Instant, sleep};

use super::{
    TIMEOUT, assert_no_quorum, fill_keys, hosts, join_sessions, load_target, plan, put, send,
    start_load, three_nodes_per_center, two_centers, wait_until_converged, wait_until_down,
};

#[test]
#[ignore = "long simulation: tests/run slow"]
fn data_center_outage_keeps_local_levels_and_converges() {
    run(async {
        let mut sim = three_nodes_per_center(3, &["repair.interval=5s"]).await;
        let (plan, recorder) = (plan(3, 120), Recorder::new(Clock::start()));
        let near = load_target(&sim, &hosts(1, 6), "local_quorum", "timeout=4s&sloppy=false");
        fill_keys(&sim, &plan, &near, &recorder).await;
        let sessions = start_load(&sim, &plan, &near, &recorder);
        sleep(Duration::from_secs(2)).await;
        for host in hosts(2, 6) {
            sim.crash(host, Crash::DropAll).await;
        }
        for (method, path) in [
            (Method::PUT, "/v1/kv/b/k?w=each_quorum"),
            (Method::GET, "/v1/kv/b/k?r=each_quorum"),
            (Method::DELETE, "/v1/kv/b/k?w=each_quorum"),
            (Method::GET, "/v1/kv/b?r=each_quorum"),
        ] {
            assert_eq!(assert_no_quorum(&sim, 0, method, path).await, ["dc2"], "{path}");
        }
        // `quorum` counts over both data centers, and three of six are not a majority. So the error
        // names no particular data center.
        assert!(assert_no_quorum(&sim, 2, Method::PUT, "/v1/kv/b/k?w=quorum").await.is_empty());
        wait_until_down(&sim, 0, 3).await;
        assert_eq!(
            assert_no_quorum(&sim, 4, Method::PUT, "/v1/kv/b/k?w=each_quorum").await,
            ["dc2"]
        );
        put(&sim, 0, "/v1/kv/b/k?w=local_quorum").await;
        let http = sim.client(Duration::from_secs(6));
        let path = "/v1/kv/b/k?w=local_quorum";
        let deleted = send(&http, &sim.servers()[0], Method::DELETE, path, "").await;
        assert_eq!(deleted.status, 204, "without a token: {}", deleted.text());
        join_sessions(sessions).await;
        let failed =
            recorder.history().operations.iter().filter(|o| o.outcome != Outcome::Ok).count();
        assert_eq!(failed, 0, "a local level failed while the other data center was dead");
        for host in hosts(2, 6) {
            sim.start(host);
        }
        for host in hosts(2, 6) {
            sim.wait_until_ready(host).await;
        }
        let last = wait_until_converged(&sim, 6, plan.keys, 6).await;
        let everywhere =
            load_target(&sim, &[0, 1, 2, 3, 4, 5], "local_quorum", "timeout=4s&sloppy=false");
        read_final_state(&plan, &everywhere, &http, &recorder).await;
        let history = recorder.history();
        let min_activity = MinimumActivity { operations: 500, ok_percent: 100, settled_keys: 40 };
        let evidence = Evidence {
            strict: true,
            min_acks: 2,
            final_records: &last,
            ..Evidence::new(&history, min_activity)
        };
        let report = evaluate(&evidence);
        println!("one dead: ok/fail/unknown {:?}", report.outcomes);
        report.assert_no_violations();
    });
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn partitioned_data_centers_both_serve_and_converge() {
    run(async {
        // Hints and read repair are off, so only anti-entropy repairs.
        let mut sim = two_centers(4, 6, &["repair.interval=5s"]);
        sim.planted = Planted::default().with_anti_entropy_only();
        sim.form(3).await;
        sleep(Duration::from_secs(5)).await;
        let (plan, recorder) = (plan(4, 60), Recorder::new(Clock::start()));
        let all_hosts: Vec<usize> = (0..6).collect();
        let target = load_target(&sim, &all_hosts, "local_quorum", "timeout=4s&sloppy=false");
        fill_keys(&sim, &plan, &target, &recorder).await;
        let sessions = start_load(&sim, &plan, &target, &recorder);
        sleep(Duration::from_secs(1)).await;
        let between = |from: &usize, to: &usize| from % 2 != to % 2;
        let links = (0..6).flat_map(|from| (0..6).map(move |to| (from, to)));
        sim.cut_only(links.filter(|(from, to)| between(from, to)).collect());
        join_sessions(sessions).await;
        sleep(Duration::from_secs(20)).await;
        assert_eq!(
            assert_no_quorum(&sim, 1, Method::PUT, "/v1/kv/b/k?w=each_quorum").await,
            ["dc1"]
        );
        sim.heal();
        let last = wait_until_converged(&sim, 6, plan.keys, 6).await;
        read_final_state(&plan, &target, &sim.client(Duration::from_secs(6)), &recorder).await;
        let history = recorder.history();
        let failed = history.operations.iter().filter(|o| o.outcome != Outcome::Ok).count();
        assert_eq!(failed, 0, "a local level failed while the link was cut");
        let min_activity = MinimumActivity { operations: 300, ok_percent: 100, settled_keys: 40 };
        let evidence =
            Evidence { min_acks: 2, final_records: &last, ..Evidence::new(&history, min_activity) };
        let report = evaluate(&evidence);
        println!("link cut: ok/fail/unknown {:?}", report.outcomes);
        report.assert_no_violations();
    });
}

#[test]
fn fallback_replicas_stay_in_their_data_center() {
    run(async {
        let mut sim = two_centers(5, 8, &[]);
        sim.form(3).await;
        sleep(Duration::from_secs(5)).await;
        let mut owners = Vec::new();
        for host in 0..8 {
            if sim.replica(host, "check", "key-0").await.expect("a read").owner {
                owners.push(host);
            }
        }
        let (far, near): (Vec<usize>, Vec<usize>) = owners.iter().partition(|host| *host % 2 == 1);
        assert_eq!((far.len(), near.len()), (3, 3));
        let fallback = hosts(2, 8).into_iter().find(|host| !far.contains(host)).expect("one");
        let fallback_id = sim.node_id(fallback).await;
        for host in &far[..2] {
            sim.crash(*host, Crash::DropAll).await;
        }
        wait_until_down(&sim, near[0], 2).await;
        wait_until_down(&sim, fallback, 2).await;
        let path = "/v1/kv/check/key-0";
        // In `dc2`, one of the three owners and one fallback replica form a majority.
        let (_, fallbacks) = put(&sim, near[0], &format!("{path}?w=each_quorum")).await;
        assert_eq!(fallbacks, [fallback_id]);
        let strict = format!("{path}?w=each_quorum&sloppy=false");
        assert_eq!(assert_no_quorum(&sim, near[0], Method::PUT, &strict).await, ["dc2"]);
        sim.crash(far[2], Crash::DropAll).await;
        wait_until_down(&sim, near[0], 3).await;
        wait_until_down(&sim, fallback, 3).await;
        // The non-owner in `dc1` cannot serve as a fallback for `dc2`.
        let each = format!("{path}?w=each_quorum");
        assert_eq!(assert_no_quorum(&sim, near[0], Method::PUT, &each).await, ["dc2"]);
        // A `local_*` request never goes to the other data center, even if no local owner is left.
        let local = format!("{path}?w=local_quorum");
        assert_eq!(assert_no_quorum(&sim, fallback, Method::PUT, &local).await, ["dc2"]);
        let (acked_owners, fallbacks) = put(&sim, fallback, &format!("{path}?w=local_one")).await;
        assert_eq!((acked_owners, fallbacks), (vec![], vec![fallback_id]));
        let strict = format!("{path}?r=local_one&sloppy=false");
        assert_eq!(assert_no_quorum(&sim, fallback, Method::GET, &strict).await, ["dc2"]);
        // Any other level uses the owners in the other data center.
        let (acked_owners, _) = put(&sim, fallback, &format!("{path}?w=3&sloppy=false")).await;
        assert_eq!(acked_owners.len(), 3);
        for host in &far {
            sim.start(*host);
        }
        wait_until_converged(&sim, 8, 1, 6).await;
        let deadline = Instant::now() + TIMEOUT;
        while sim.metric(fallback, "kvasir_handoff_copies").await > 0.0 {
            assert!(Instant::now() < deadline, "the fallback replica was not handed off");
            sleep(Duration::from_secs(1)).await;
        }
        assert!(sim.metric(fallback, "kvasir_handoff_copies_returned_total").await >= 1.0);
    });
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn random_two_center_scenarios_violate_no_invariant() {
    let summary = campaign::run_campaign(0..4, Scenario::two_datacenters);
    summary.assert_no_failures();
}
