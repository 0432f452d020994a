//! A node joins and leaves one of two data centers under load. In every epoch, a partition's
//! replicas are on distinct machines.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hyper::Method;
use kvasir_core::id::NodeId;
use kvasir_tests::check::{Evidence, MinimumActivity, evaluate};
use kvasir_tests::load::{Clock, Recorder, read_final_state};
use kvasir_tests::sim::{Sim, run};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{
    TIMEOUT, document, fill_keys, join_sessions, load_target, plan, start_load, two_centers,
    wait_until_converged,
};

/// Asserts that each partition has three replica slots in each data center, and that their nodes,
/// including the targets of moves, are in that data center and on distinct machines.
fn assert_distinct_machines(document: &Value) {
    for (index, entry) in document["table"].as_array().expect("a table").iter().enumerate() {
        for center in ["dc1", "dc2"] {
            let slots = entry["slots"][center].as_array().expect("slots");
            assert_eq!(slots.len(), 3, "partition {index}: {entry}");
            let mut machines = BTreeSet::new();
            for slot in slots {
                let named: BTreeSet<&str> = [&slot["owner"], &slot["state"]]
                    .into_iter()
                    .chain(slot["state"].as_object().into_iter().flat_map(|state| state.values()))
                    .filter_map(|id| id.as_str().or_else(|| id["node"].as_str()))
                    .filter(|id| id.parse::<NodeId>().is_ok())
                    .collect();
                for id in named {
                    let member = &document["members"][id];
                    assert_eq!(member["datacenter"], center, "partition {index}: {entry}");
                    let machine = member["machine"].as_str().expect("a machine");
                    assert!(machines.insert(machine.to_owned()), "partition {index}: {entry}");
                }
            }
        }
    }
}

/// Posts an operation and waits until it finishes. Checks each cluster document on the way, and
/// records for its epoch whether replicas were moving.
async fn run_operation(sim: &Sim, body: Value, moving_by_epoch: &mut BTreeMap<u64, bool>) {
    let id = body["id"].as_str().expect("an id").to_owned();
    let posted =
        sim.admin(0, Method::POST, "/v1/operations", Some(body)).await.expect("a response");
    assert_eq!(posted.status, 200, "{}", posted.text());
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let document = document(sim, 0).await;
        let epoch = document["epoch"].as_u64().expect("an epoch");
        moving_by_epoch.entry(epoch).or_insert_with(|| {
            assert_distinct_machines(&document);
            let entries = document["table"].as_array().expect("a table").iter();
            let slots = entries.flat_map(|entry| entry["slots"].as_object().expect("slots"));
            let moving = slots.flat_map(|(_, slots)| slots.as_array().expect("slots"));
            moving.into_iter().any(|slot| slot["state"] != "stable")
        });
        let state = &document["operations"][&id]["state"];
        if state["finished"].is_object() {
            return;
        }
        assert!(state["running"].is_object() && Instant::now() < deadline, "{id}: {state}");
        sleep(Duration::from_millis(20)).await;
    }
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn join_and_leave_keep_replicas_on_distinct_machines() {
    run(async {
        let mut sim = two_centers(7, 7, &[]);
        sim.form_first(6, 3).await;
        sleep(Duration::from_secs(5)).await;
        let (plan, recorder) = (plan(7, 150), Recorder::new(Clock::start()));
        let target =
            load_target(&sim, &[0, 1, 2, 3, 4, 5], "each_quorum", "timeout=4s&sloppy=false");
        fill_keys(&sim, &plan, &target, &recorder).await;
        let sessions = start_load(&sim, &plan, &target, &recorder);
        let node = sim.node_id(6).await;
        let mut moving_by_epoch = BTreeMap::new();
        run_operation(
            &sim,
            json!({ "id": "j", "kind": "join", "node": node }),
            &mut moving_by_epoch,
        )
        .await;
        let after = document(&sim, 0).await;
        let owned = |center: &str| {
            let entries = after["table"].as_array().expect("a table").iter();
            let slots = entries.flat_map(|e| e["slots"][center].as_array().expect("slots"));
            slots.filter(|slot| slot["owner"] == node.to_string().as_str()).count()
        };
        let share = after["table"].as_array().expect("a table").len() * 3 / 4;
        assert!((share..=share + 1).contains(&owned("dc1")) && owned("dc2") == 0);
        run_operation(
            &sim,
            json!({ "id": "l", "kind": "leave", "node": node }),
            &mut moving_by_epoch,
        )
        .await;
        join_sessions(sessions).await;
        let (first, last) = (
            *moving_by_epoch.keys().next().expect("one"),
            *moving_by_epoch.keys().last().expect("one"),
        );
        let moving = moving_by_epoch.values().filter(|moving| **moving).count();
        println!(
            "{} of epochs {first} to {last} were looked at, {moving} while something moved",
            moving_by_epoch.len()
        );
        assert!(
            moving_by_epoch.len() as u64 == last - first + 1 && moving > 3,
            "epochs were missed: {moving_by_epoch:?}"
        );
        let records = wait_until_converged(&sim, 6, plan.keys, 6).await;
        read_final_state(&plan, &target, &sim.client(Duration::from_secs(6)), &recorder).await;
        let history = recorder.history();
        let min_activity = MinimumActivity { operations: 500, ok_percent: 99, settled_keys: 40 };
        let evidence = Evidence {
            strict: true,
            min_acks: 4,
            final_records: &records,
            ..Evidence::new(&history, min_activity)
        };
        let report = evaluate(&evidence);
        println!("join and leave: ok/fail/unknown {:?}", report.outcomes);
        report.assert_no_violations();
    });
}
