//! Kills every node at once under load. All acknowledged writes must be present after the restart.

use std::time::Duration;

use kvasir_tests::check::{Evidence, MinimumActivity, evaluate};
use kvasir_tests::load::run::LoadTarget;
use kvasir_tests::load::{Clock, Plan, Recorder, drive, read_final_state};
use kvasir_tests::process::{Cluster, run};

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn crash_of_all_nodes_keeps_acknowledged_writes() {
    run(async {
        let mut cluster = Cluster::formed(3, 3, &[]).await;
        let plan = Plan {
            seed: 3,
            clients: 16,
            operations: 150,
            keys: 200,
            read_percent: 20,
            delete_percent: 5,
            token_percent: 70,
            padding: 200,
        };
        let target = LoadTarget {
            servers: cluster.servers(),
            level: "quorum".to_string(),
            query: "timeout=3s&sloppy=false".to_string(),
            think_ms: 20,
        };
        let recorder = Recorder::new(Clock::start());
        let mut sessions = Vec::new();
        for client in 0..plan.clients {
            let (plan, target, session_recorder) = (plan.clone(), target.clone(), recorder.clone());
            let http = cluster.client();
            sessions.push(tokio::task::spawn_local(async move {
                drive(&plan, client, &target, &http, &session_recorder).await;
            }));
        }
        // Kill halfway through the load, regardless of the machine's speed.
        let total = plan.clients as usize * plan.operations as usize;
        while recorder.history().operations.len() < total / 2 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        for node in 0..3 {
            cluster.kill(node);
        }
        let before = recorder.history().operations.len();
        assert!(before < total, "the load ended before the kill");
        for node in 0..3 {
            cluster.restart_until_live(node).await;
        }
        for node in 0..3 {
            cluster.wait_until_ready(node).await;
        }
        for session in sessions {
            session.await.expect("a session ends");
        }
        let fault_free_from_ms = recorder.now_ms();
        read_final_state(&plan, &target, &cluster.client(), &recorder).await;
        let earlier = cluster.read_replicas("check", plan.keys).await;
        let target_all = LoadTarget { level: "all".to_string(), ..target.clone() };
        read_final_state(&plan, &target_all, &cluster.client(), &recorder).await;
        let (history, last) = (recorder.history(), cluster.read_replicas("check", plan.keys).await);
        let requirements = MinimumActivity { operations: total, ok_percent: 30, settled_keys: 200 };
        let report = evaluate(&Evidence {
            strict: true,
            min_acks: 2,
            fault_free_from_ms: Some(fault_free_from_ms),
            earlier_records: &earlier,
            final_records: &last,
            ..Evidence::new(&history, requirements)
        });
        let [ok, fail, unknown] = report.outcomes;
        println!(
            "{before} operations before the kill of {total}; ok {ok}, refused {fail}, unknown {unknown}, \
             {} reads with a conflict",
            report.conflicts
        );
        report.assert_no_violations();
    });
}
