//! Faults of a node that receives replicas: it is slow, it is killed during the transfer, or its
//! move is cancelled at each step. Also checks the cost of doubling the partitions.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use hyper::Method;
use kvasir_core::ring::{Document, Partition, Slot, SlotState};
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::check::{
    Evidence, History, MinimumActivity, OpKind, Operation, Outcome, evaluate,
};
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::load::run::LoadTarget;
use kvasir_tests::load::{Clock, Plan, Recorder, drive_while, fill, read_final_state};
use kvasir_tests::sim::{NetworkConditions, Sim, run};
use serde_json::json;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

/// Maximum virtual time to wait for background work.
const TIMEOUT: Duration = Duration::from_secs(120);

struct Load {
    plan: Plan,
    recorder: Recorder,
    running: Rc<Cell<bool>>,
    sessions: Vec<JoinHandle<()>>,
}

fn load_target(sim: &Sim) -> LoadTarget {
    LoadTarget {
        servers: sim.servers()[..3].to_vec(),
        level: "quorum".to_string(),
        query: "timeout=4s&sloppy=false".to_string(),
        think_ms: 100,
    }
}

impl Load {
    async fn start(sim: &Sim, seed: u64, delete_percent: u32) -> Self {
        let plan = Plan {
            seed,
            clients: 6,
            operations: u32::MAX,
            keys: 120,
            read_percent: 40,
            delete_percent,
            token_percent: 60,
            padding: 200,
        };
        Self::with_plan(sim, plan).await
    }

    async fn with_plan(sim: &Sim, plan: Plan) -> Self {
        let (recorder, running) = (Recorder::new(Clock::start()), Rc::new(Cell::new(true)));
        fill(&plan, 0, &load_target(sim), &sim.client(Duration::from_secs(5)), &recorder).await;
        let session = |client| {
            let (plan, target, session_recorder) =
                (plan.clone(), load_target(sim), recorder.clone());
            let (http, running) = (sim.client(Duration::from_secs(6)), running.clone());
            tokio::task::spawn_local(async move {
                drive_while(&plan, client, &target, &http, &session_recorder, &|| running.get())
                    .await;
            })
        };
        let sessions = (0..plan.clients).map(session).collect();
        Self { plan, recorder, running, sessions }
    }

    /// Stops the load, reads every key once more, and checks the history for strict quorums.
    async fn finish_and_check(self, sim: &Sim, name: &str) -> History {
        self.running.set(false);
        for session in self.sessions {
            session.await.expect("a session ends");
        }
        sim.network_faults.set(NetworkConditions::default());
        read_final_state(
            &self.plan,
            &load_target(sim),
            &sim.client(Duration::from_secs(5)),
            &self.recorder,
        )
        .await;
        let history = self.recorder.history();
        let min_activity = MinimumActivity { operations: 500, ok_percent: 99, settled_keys: 100 };
        let report = evaluate(&Evidence {
            strict: true,
            min_acks: 2,
            ..Evidence::new(&history, min_activity)
        });
        println!("{name}: ok/fail/unknown {:?}", report.outcomes);
        report.assert_no_violations();
        history
    }
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn slow_joiner_fails_and_delays_no_write() {
    run(async {
        let sim = Sim::formed_with_spares(1, (4, 3), None, &[]).await;
        sim.network_faults.set(NetworkConditions { delay_ms: 8, ..NetworkConditions::default() });
        let load = Load::start(&sim, 1, 5).await;
        let started = load.recorder.now_ms();
        sleep(Duration::from_secs(30)).await;
        // 400 ms is a hundred times the average network delay of 4 ms.
        sim.set_poll_delay(3, Duration::from_millis(400));
        let node = sim.node_id(3).await;
        let body = json!({ "id": "j", "kind": "join", "node": node });
        assert_eq!(sim.submit_operation(0, body).await.0, 200);
        let slow = load.recorder.now_ms();
        // A move may be abandoned and restarted meanwhile, so a single sample is not enough.
        let mut seconds_waiting = 0;
        for _ in 0..60 {
            sleep(Duration::from_secs(1)).await;
            seconds_waiting += u32::from(sim.move_metrics(3).expect("it runs").slots.0 > 0);
        }
        println!("replicas were being transferred to it in {seconds_waiting} of 60 seconds");
        assert!(seconds_waiting > 20, "too few moves were pending for the test to be meaningful");
        let fast = load.recorder.now_ms();
        sim.set_poll_delay(3, Duration::ZERO);
        assert_eq!(sim.wait_for_operation(0, "j").await["state"], "done");
        let ended = load.recorder.now_ms();
        let history = load.finish_and_check(&sim, "slow joiner").await;
        let failed = history.operations.iter().filter(|op| op.outcome != Outcome::Ok);
        let failed: Vec<String> = failed.map(Operation::describe_failure).collect();
        println!("slow from {slow} to {fast}, ended {ended}");
        assert!(failed.is_empty(), "operations that did not succeed: {failed:#?}");
        let [baseline, slow, moving] =
            [started..slow, slow..fast, fast..ended].map(|span| history.p99_ms(span));
        println!(
            "operations and p99 in ms: baseline {baseline:?}, slow joiner {slow:?}, then {moving:?}"
        );
        assert!(slow.0 > 300 && slow.1 <= baseline.1 * 2, "clients wait for the slow joiner");
        assert!(moving.1 <= baseline.1 * 2, "clients wait for the transfers");
    });
}

/// A delete without a context reads first, so its key may change owners between the read and the
/// write.
#[test]
#[ignore = "long simulation: tests/run slow"]
fn blind_delete_follows_its_key_during_move() {
    run(async {
        let sim = Sim::formed_with_spares(6, (4, 3), None, &[]).await;
        sim.network_faults.set(NetworkConditions { delay_ms: 150, ..NetworkConditions::default() });
        let plan = Plan {
            seed: 6,
            clients: 40,
            operations: u32::MAX,
            keys: 120,
            read_percent: 10,
            delete_percent: 80,
            token_percent: 0,
            padding: 10,
        };
        let load = Load::with_plan(&sim, plan).await;
        let node = sim.node_id(3).await;
        for kind in ["join", "leave"] {
            sim.run_operation(0, json!({ "id": kind, "kind": kind, "node": node })).await;
        }
        let history = load.finish_and_check(&sim, "deletes").await;
        let deletes = history.operations.iter().filter(|op| op.op == OpKind::Delete);
        assert!(deletes.count() > 1_000);
        let failed = history.operations.iter().filter(|op| op.outcome != Outcome::Ok);
        let failed: Vec<String> = failed.map(Operation::describe_failure).collect();
        assert!(failed.is_empty(), "{} did not succeed: {:#?}", failed.len(), failed.first());
    });
}

async fn put_all(sim: &Sim, keys: usize, bytes: usize) {
    let (http, servers) = (sim.client(Duration::from_secs(10)), sim.servers());
    for key in 0..keys {
        let mut request = HttpRequest::new(Method::PUT, format!("/v1/kv/b/k{key}?w=all"));
        request.body = vec![b'v'; bytes].into();
        let response = http.send(&servers[key % 3], request).await.expect("a response");
        assert_eq!(response.status, 204, "{}", response.text());
    }
}

/// Returns the bytes of keys and records that a host stores in the partitions that it owns.
async fn owned_bytes(sim: &Sim, host: usize) -> u64 {
    let (document, node) = (sim.document(host).expect("it runs"), sim.node_id(host).await);
    let mut bytes = 0;
    for (partition, entry) in Partition::all(document.partition_bits).zip(&document.table) {
        if entry.contains_node(node) {
            bytes += sim.partition_stats(host, partition).await.bytes;
        }
    }
    bytes
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn killed_joiner_resumes_its_transfer() {
    run(async {
        let mut sim = Sim::formed_with_spares(2, (4, 3), Some(2), &["moves.rate=64KiB"]).await;
        put_all(&sim, 400, 4_000).await;
        let node = sim.node_id(3).await;
        let started = Instant::now();
        let body = json!({ "id": "j", "kind": "join", "node": node });
        assert_eq!(sim.submit_operation(0, body).await.0, 200);
        let mut received = 0;
        // Kill the joiner each time it has received another 300 KB.
        for _ in 0..2 {
            let deadline = Instant::now() + TIMEOUT;
            while sim.move_metrics(3).is_none_or(|moves| moves.received.0 < 300_000) {
                assert!(Instant::now() < deadline, "no data arrives");
                sleep(Duration::from_millis(50)).await;
            }
            let metrics = sim.move_metrics(3).expect("it runs");
            assert_eq!(metrics.copied, 0, "the kill must interrupt the first partition");
            received += metrics.received.0;
            sim.crash(3, Crash::DropAll).await;
            sleep(Duration::from_secs(3)).await;
            sim.start(3);
        }
        let end = sim.wait_for_operation(0, "j").await;
        assert_eq!(end["state"], "done", "{end}");
        received += sim.move_metrics(3).expect("it runs").received.0;
        let (moved, optimum) = (end["movedBytes"].as_u64().unwrap(), owned_bytes(&sim, 3).await);
        let seconds = started.elapsed().as_secs_f64();
        println!(
            "{moved} B moved for {optimum} B, {received} B on the wire in {seconds:.0} s of which 6 dead"
        );
        assert!(moved * 100 <= optimum * 105 && moved >= optimum, "more than 1.05 of the optimum");
        // Each of the two crashes repeats only the data received since the last checkpoint.
        assert!(received <= moved + 2 * 100_000, "the transfer restarted from scratch");
        // The rate is 64 KiB/s, with a margin for the burst after each start.
        assert!(seconds >= moved as f64 / 65_536.0 * 0.8, "the transfer exceeded its rate limit");
    });
}

/// Returns all replica slots, keyed by partition index and slot index.
fn slots(document: &Document) -> BTreeMap<(usize, usize), Slot> {
    let entries = document.table.iter().enumerate();
    let slots = entries.flat_map(|(index, entry)| {
        let slots = entry.slots.values().flatten().cloned().enumerate();
        slots.map(move |(number, slot)| ((index, number), slot))
    });
    slots.collect()
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum MoveStep {
    Waiting,
    Copying,
    Switched,
    /// Some replica slots already belong to the new owner.
    Moved,
}

/// Posts a join and cancels it when one of its replica slots reaches `step`. A slot that was still
/// copying must keep its `owner` and `since`. A slot that had switched must end with the new owner.
async fn cancel_join_at(sim: &Sim, id: &str, step: MoveStep) {
    let (node, before) = (sim.node_id(3).await, slots(&sim.document(0).expect("it runs")));
    let body = json!({ "id": id, "kind": "join", "node": node });
    let (status, response) = sim.submit_operation(0, body).await;
    assert_eq!(status, 200, "{response}");
    let deadline = Instant::now() + TIMEOUT;
    let is_at_step = |slot: &Slot| match step {
        MoveStep::Waiting => true,
        MoveStep::Copying => matches!(slot.state, SlotState::Copying(_)),
        MoveStep::Switched => matches!(slot.state, SlotState::Switched(_)),
        MoveStep::Moved => slot.owner == node && !before.values().any(|old| old == slot),
    };
    while !slots(&sim.document(0).expect("it runs")).values().any(is_at_step) {
        assert!(Instant::now() < deadline, "no slot is {step:?}");
        sleep(Duration::from_millis(10)).await;
    }
    let (status, response) = sim.cancel_operation(0, id).await;
    assert_eq!(status, 200, "{response}");
    // Once the operation is cancelled, no further slot switches to the new owner.
    let at_cancel = slots(&sim.document(0).expect("it runs"));
    let end = sim.wait_for_operation(0, id).await;
    assert_eq!(end["state"], "cancelled", "{end}");
    let after = slots(&sim.document(0).expect("it runs"));
    let (mut returned, mut completed) = (0, 0);
    for (position, slot_at_cancel) in &at_cancel {
        let final_slot = &after[position];
        match slot_at_cancel.state {
            SlotState::Copying(_) => {
                assert_eq!(
                    (final_slot.owner, final_slot.since),
                    (slot_at_cancel.owner, slot_at_cancel.since),
                    "{position:?}"
                );
                returned += 1;
            }
            SlotState::Switched(next) => {
                assert_eq!(
                    (final_slot.owner, final_slot.since),
                    (next.node, next.since),
                    "{position:?}"
                );
                completed += 1;
            }
            _ => assert_eq!(final_slot, slot_at_cancel, "{position:?}"),
        }
        assert_eq!(final_slot.state, SlotState::Stable, "{position:?}");
    }
    println!("cancelled {step:?}: {returned} slots returned, {completed} went on, {end}");
    if step == MoveStep::Waiting {
        assert_eq!(after, before, "nothing had begun");
    }
    let (status, refused) = sim.cancel_operation(0, id).await;
    assert_eq!((status, &refused["code"]), (409, &json!("not_cancellable")), "{refused}");
    let detail = refused["detail"].as_str().expect("a reason");
    assert!(detail.contains(id) && detail.contains("is not running"), "{detail}");
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn join_cancel_reverts_slots_that_have_not_switched() {
    run(async {
        let sim = Sim::formed_with_spares(3, (4, 3), None, &[]).await;
        let load = Load::start(&sim, 3, 5).await;
        for (number, step) in
            [MoveStep::Waiting, MoveStep::Copying, MoveStep::Switched, MoveStep::Moved]
                .into_iter()
                .enumerate()
        {
            cancel_join_at(&sim, &format!("j{number}"), step).await;
        }
        let node = sim.node_id(3).await;
        sim.run_operation(0, json!({ "id": "j", "kind": "join", "node": node })).await;
        load.finish_and_check(&sim, "cancelled").await;
    });
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn doubling_moves_no_data() {
    run(async {
        let sim = Sim::formed_with_spares(4, (4, 4), None, &[]).await;
        let load = Load::start(&sim, 4, 5).await;
        let partitions = sim.document(0).expect("it runs").table.len();
        for id in ["d1", "d2"] {
            sleep(Duration::from_secs(5)).await;
            sim.run_operation(0, json!({ "id": id, "kind": "double" })).await;
        }
        sleep(Duration::from_secs(5)).await;
        assert_eq!(sim.document(0).expect("it runs").table.len(), partitions * 4);
        for host in 0..4 {
            let moves = sim.move_metrics(host).expect("it runs");
            assert_eq!((moves.received, moves.sent, moves.removed), ((0, 0), (0, 0), 0));
        }
        let history = load.finish_and_check(&sim, "doubled").await;
        let writes = history.operations.iter().filter(|op| op.op != OpKind::Get);
        assert!(writes.clone().count() > 100);
        assert!(writes.clone().all(|op| op.outcome == Outcome::Ok), "a write did not succeed");
    });
}

#[test]
fn blocked_move_names_the_unresponsive_node() {
    run(async {
        let mut sim = Sim::formed_with_spares(5, (4, 3), Some(3), &["moves.rate=64KiB"]).await;
        put_all(&sim, 200, 4_000).await;
        let node = sim.node_id(3).await;
        let body = json!({ "id": "j", "kind": "join", "node": node });
        assert_eq!(sim.submit_operation(0, body).await.0, 200);
        sleep(Duration::from_secs(3)).await;
        assert!(sim.operation_status(0, "j").await["message"].is_null(), "it goes on");
        sim.crash(3, Crash::Process).await;
        sleep(Duration::from_secs(20)).await;
        let operation = sim.operation_status(0, "j").await;
        let message = operation["message"].as_str().expect("a reason");
        println!("{message}");
        assert!(message.contains(&node.to_string()) && message.contains("is not responding"));
        sim.start(3);
        assert_eq!(sim.wait_for_operation(0, "j").await["state"], "done");
        assert!(sim.operation_status(0, "j").await["message"].is_null(), "it is over");
    });
}

/// The host that is receiving replicas when a node is lost.
const RECEIVER: usize = 4;

async fn wait_until_received(sim: &Sim, host: usize, bytes: u64) {
    let deadline = Instant::now() + TIMEOUT;
    while sim.move_metrics(host).is_none_or(|moves| moves.received.0 < bytes) {
        assert!(Instant::now() < deadline, "no data arrives");
        sleep(Duration::from_millis(50)).await;
    }
}

/// Posts an operation, kills the host `lost` permanently once [`RECEIVER`] has received some data,
/// and replaces it. Both operations must finish, and the lost node must not remain a member.
async fn lose_node_during_move(
    sim: &mut Sim,
    posted: serde_json::Value,
    lost: usize,
    replacement: usize,
) {
    let id = posted["id"].as_str().expect("an id").to_string();
    let (status, response) = sim.submit_operation(0, posted).await;
    assert_eq!(status, 200, "{response}");
    wait_until_received(sim, RECEIVER, 100_000).await;
    let lost_id = sim.node_id(lost).await;
    sim.crash(lost, Crash::DropAll).await;
    sleep(Duration::from_secs(20)).await;
    let operation = sim.operation_status(0, &id).await;
    assert_eq!(operation["state"], "running", "{operation}");
    assert!(
        operation["message"].as_str().is_some_and(|message| message.contains(&lost_id.to_string())),
        "{operation}"
    );
    let new = sim.node_id(replacement).await;
    let replace = json!({ "id": "second", "kind": "replace", "node": new, "replaces": lost_id });
    let end = sim.run_operation(0, replace).await;
    println!("{id}, then host {lost} is lost: {end}");
    let first = sim.wait_for_operation(0, &id).await;
    assert_eq!(first["state"], "done", "{first}");
    let now = sim.document(0).expect("it runs");
    assert!(!now.members.contains_key(&lost_id) && now.members.contains_key(&new));
    assert!(slots(&now).values().all(|slot| slot.state == SlotState::Stable));
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn replace_completes_after_successor_is_lost() {
    run(async {
        let settings = &["moves.rate=64KiB"][..];
        let mut sim = Sim::formed_with_spares(6, (6, 4), Some(4), settings).await;
        put_all(&sim, 300, 4_000).await;
        let load = Load::start(&sim, 6, 5).await;
        let (dead, new) = (sim.node_id(3).await, sim.node_id(4).await);
        sim.crash(3, Crash::DropAll).await;
        sleep(Duration::from_secs(20)).await;
        let replace = json!({ "id": "first", "kind": "replace", "node": new, "replaces": dead });
        lose_node_during_move(&mut sim, replace, RECEIVER, 5).await;
        assert!(!sim.document(0).expect("it runs").members.contains_key(&dead));
        load.finish_and_check(&sim, "a successor is lost").await;
    });
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn join_completes_after_lost_source_is_replaced() {
    run(async {
        let settings = &["moves.rate=64KiB"][..];
        let mut sim = Sim::formed_with_spares(7, (6, 4), Some(4), settings).await;
        put_all(&sim, 300, 4_000).await;
        let load = Load::start(&sim, 7, 5).await;
        let join = json!({ "id": "first", "kind": "join", "node": sim.node_id(4).await });
        lose_node_during_move(&mut sim, join, 3, 5).await;
        load.finish_and_check(&sim, "a source is lost").await;
    });
}
