//! A resource fails during each kind of operation. The operation advances or says why it cannot,
//! clients are served meanwhile, and the status's advice leads back to `SAFE`.

use std::path::Path;
use std::time::Duration;

use hyper::Method;
use kvasir::planted::{Bug, Planted};
use kvasir_admin_api::{OperationState, Status};
use kvasir_storage::Disk;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::sim::{run, seeds};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::administrator::follow_advice;
use super::world::{Fault, Layout, VALUE_BYTES, World};
use super::{DETECTION, TWO_SITES};

/// Moves take some seconds, and only they read the SSTables.
const SETTINGS: &[&str] = &["moves.rate=64KiB", "storage.scrub_interval=1000h"];
/// The reserve of the smallest volume that is supported.
const USUAL_RESERVE: &str = "storage.reserve=3MiB";
/// A reserve, and so a margin, that is well below the size of the data.
const SMALL_RESERVE: (&str, u64) = ("storage.reserve=128KiB", 128 << 10);
const VOLUME_BYTES: u64 = 24 << 20;
const KEYS: u64 = 300;
/// An operation that has not advanced for this many seconds must say why.
const SILENCE_MAX: usize = 12;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Join,
    Leave,
    Replace,
    Replicas,
    Update,
    /// A change of the factors that is cancelled.
    Cancel,
    Recover,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shortage {
    /// Once the plan has been accepted, a target has room for only part of its data.
    SmallVolume,
    /// Another file takes the last byte of a target's volume.
    FullDisk,
    /// A source has flipped bits that nothing has read yet.
    Corruption,
}

use Kind::{Cancel, Join, Leave, Recover, Replace, Replicas, Update};
use Shortage::{Corruption, FullDisk, SmallVolume};

impl Kind {
    /// Returns the cluster, a host that sends data, and one that receives some.
    fn setting(self, shortage: Shortage) -> (Layout, usize, usize) {
        match (self, shortage) {
            (Join, _) => (&[(4, 3)], 1, 4),
            (Leave, _) => (&[(4, 3)], 3, 2),
            (Replace, _) => (&[(4, 3)], 1, 3),
            (Update, _) => (&[(5, 3)], 1, 2),
            (Replicas | Cancel, Corruption) => (&[(2, 2)], 1, 2),
            // With one replica, every write to a growing partition needs the new one.
            (Replicas | Cancel, _) => (&[(1, 1)], 0, 1),
            (Recover, Corruption) => (TWO_SITES, 1, 2),
            (Recover, _) => (&[(5, 3)], 0, 1),
        }
    }
}

impl World {
    /// Brings about what the operation needs, and returns its request.
    async fn prepare(&mut self, kind: Kind, target: usize) -> Value {
        let members = self.sites.len() - 1;
        match kind {
            Join | Replicas | Cancel => {
                self.sim.start(target);
                sleep(Duration::from_secs(4)).await;
                let node = self.sim.node_id(target).await;
                if kind == Join {
                    return json!({"kind": "join", "node": node});
                }
                let join = json!({"id": "join", "kind": "join", "node": node, "rebalance": false});
                self.sim.run_operation(0, join).await;
                self.sim.wait_until_ready(target).await;
                json!({"kind": "replicas", "replication": {"dc0": members + 1}})
            }
            Leave => json!({"kind": "leave", "node": self.sim.node_id(3).await}),
            Replace => {
                let lost = self.sim.node_id(target).await;
                self.inject((Fault::LostVolume, target)).await;
                self.lost.remove(&target);
                self.sim.start(target);
                sleep(DETECTION).await;
                json!({"kind": "replace", "replaces": lost, "node": self.sim.node_id(target).await})
            }
            Update => {
                self.sim.crash(target, Crash::KeepAll).await;
                self.sim.set("node.weight=300");
                self.sim.start(target);
                sleep(DETECTION).await;
                json!({"kind": "update"})
            }
            Recover => {
                let (survivors, mut lost) = (0..members - 3, Vec::new());
                for host in survivors.end..members {
                    lost.push(self.sim.node_id(host).await);
                    self.inject((Fault::LostVolume, host)).await;
                }
                let mut held = Vec::new();
                for host in survivors.take(2) {
                    held.extend(self.held_by(host).await);
                }
                self.expected = held.into_iter().collect();
                sleep(DETECTION).await;
                json!({"lost": lost, "acceptLoss": members < 6})
            }
        }
    }

    async fn begin(&self, kind: Kind, mut request: Value) -> (u16, Value) {
        if kind == Recover {
            return self.recover(0, request).await;
        }
        request["id"] = json!("change");
        self.sim.submit_operation(0, request).await
    }

    /// Makes a volume small, and lets another file take all but `free` bytes of it.
    fn fill_volume(&self, host: usize, free: u64) {
        let (disk, other) = (self.sim.disk(host), Path::new("data/other"));
        disk.set_capacity(Some(VOLUME_BYTES));
        let space = disk.space(Path::new("")).expect("a disk");
        disk.plant(other, &vec![0; (space.free - free) as usize]);
    }

    /// Leaves room for this many values, beyond the three margins that new replicas leave free.
    fn limit_volume(&self, host: usize, values: u64) {
        self.fill_volume(host, 3 * SMALL_RESERVE.1 + values * VALUE_BYTES as u64);
    }

    /// Flips bits in some of the blocks of every partition.
    fn corrupt_throughout(&self, host: usize) {
        let disk = self.sim.disk(host);
        for path in disk.paths().iter().filter(|path| path.starts_with("data/store/tables")) {
            let size = disk.content(path).expect("a file").len() as u64;
            (1_000..size * 9 / 10)
                .step_by(15_000)
                .for_each(|at| assert!(disk.flip_bit(path, at, 3)));
        }
    }

    async fn await_first_move(&self) {
        while self.sim.operation_status(0, "change").await["movesDone"] == 0 {
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Watches the operations, and returns the status once they have ended or stand still.
    async fn watch(&self) -> Status {
        let (mut last, mut silent) = (Vec::new(), 0);
        for _ in 0..300 {
            sleep(Duration::from_secs(1)).await;
            let status = self.status(0).await.expect("a member");
            let running = status.operations.iter().filter(|op| op.state == OperationState::Running);
            let progress = Vec::from_iter(running.map(|op| (op.request.id.clone(), op.moves_done)));
            silent = if progress == last { silent + 1 } else { 0 };
            last = progress;
            if last.is_empty() || silent == SILENCE_MAX {
                for operation in &status.operations {
                    println!("  {}: {:?}", operation.request.id, operation.message);
                    assert!(operation.message.is_some(), "stuck without a reason: {operation:?}");
                }
                return status;
            }
        }
        panic!("the operations neither end nor stand still: {last:?}");
    }

    async fn assert_served(&mut self, full: usize, takes_writes: bool) {
        let ready = self.sim.admin(full, Method::GET, "/readyz", None).await.expect("a response");
        if ready.status == 200 {
            self.assert_readable(full, "quorum").await;
        }
        let before = self.expected.len();
        self.write(0, 16, "w=quorum&timeout=2s").await;
        assert!(!takes_writes || self.expected.len() == before + 16, "writes fail");
    }

    /// Cancels the change of factors, which must end without more space.
    async fn cancel(&mut self, shortage: Shortage, (source, target): (usize, usize)) {
        if shortage == Corruption {
            self.await_first_move().await;
            self.corrupt_throughout(source);
        } else {
            let advice = self.watch().await.next.and_then(|advice| advice.command);
            assert_eq!(advice.as_deref(), Some("kvasir ring cancel change"));
        }
        let (code, cancelled) = self.sim.cancel_operation(0, "change").await;
        assert!(code == 200 && cancelled["movesDone"] != 0, "{cancelled}");
        let (status, node) = (self.watch().await, self.sim.node_id(target).await);
        let owns = self.sim.document(0).expect("a member").owns_anything(node);
        assert!(status.operations.is_empty() && !owns, "the way back moves data: {status:?}");
        sleep(Duration::from_secs(2)).await;
        assert_eq!(self.held_by(target).await.len(), 0, "what was added is dropped");
    }
}

async fn overcome(seed: u64, (kind, shortage): (Kind, Shortage), planted: Planted) {
    println!("seed {seed}: {shortage:?} during {kind:?}");
    let (layout, source, target) = kind.setting(shortage);
    let reserve = if shortage == SmallVolume { SMALL_RESERVE.0 } else { USUAL_RESERVE };
    let mut world = World::with(planted, seed, layout, &[SETTINGS, &[reserve]].concat()).await;
    world.write(0, KEYS, "w=all").await;
    assert_eq!(world.expected.len() as u64, KEYS);
    let request = world.prepare(kind, target).await;
    if shortage == Corruption && kind != Cancel {
        world.corrupt_throughout(source);
    }
    let (code, response) = world.begin(kind, request).await;
    assert_eq!(code, 200, "{response}");
    match shortage {
        SmallVolume => {
            if matches!(kind, Replicas | Cancel) {
                world.await_first_move().await;
            }
            world.limit_volume(target, KEYS / 30);
        }
        FullDisk => {
            match kind {
                Replicas | Cancel => world.await_first_move().await,
                _ => sleep(Duration::from_secs(1)).await,
            }
            world.fill_volume(target, 0);
        }
        Corruption => {}
    }
    if kind == Cancel {
        world.cancel(shortage, (source, target)).await;
    }
    let status = world.watch().await;
    if shortage == Corruption {
        let paths = world.sim.disk(source).paths();
        let was_found = paths.iter().any(|path| path.starts_with("data/store/quarantine"));
        assert!(was_found, "the operation has not read the corrupted blocks");
    } else {
        // With two replicas, a write needs both.
        let needs_target = shortage == FullDisk && matches!(kind, Replicas | Recover);
        world.assert_served(target, !needs_target).await;
        assert!(kind == Cancel || !status.operations.is_empty(), "the data has fit after all");
    }
    let commands = follow_advice(&mut world).await.concat();
    // A lost and a corrupted replica leave one of three, which may lack a quorum's write.
    let may_lose = (kind, shortage) == (Replace, Corruption);
    assert!(!commands.contains("recover"), "{commands}");
    assert!(may_lose || !commands.contains("--accept-loss"), "{commands}");
    world.assert_readable(0, "all").await;
}

fn overcome_during_each_operation(shortage: Shortage) {
    for seed in seeds(1..2) {
        for kind in [Join, Leave, Replace, Replicas, Update, Cancel, Recover] {
            run(overcome(seed, (kind, shortage), Planted::default()));
        }
    }
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn each_operation_overcomes_a_small_volume() {
    overcome_during_each_operation(SmallVolume);
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn each_operation_overcomes_a_full_disk() {
    overcome_during_each_operation(FullDisk);
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn each_operation_overcomes_unread_corruption() {
    overcome_during_each_operation(Corruption);
}

#[test]
fn plan_whose_data_does_not_fit_is_refused() {
    run(async {
        let mut world = World::new(1, &[(1, 1)], &[SMALL_RESERVE.0]).await;
        world.write(0, KEYS, "w=all").await;
        let request = world.prepare(Replicas, 1).await;
        world.limit_volume(1, KEYS / 2);
        sleep(Duration::from_secs(2)).await;
        let mut planned = request.clone();
        planned["id"] = json!("planned");
        let plan = world.sim.admin(0, Method::POST, "/v1/operations?dryRun=true", Some(planned));
        assert_eq!(plan.await.expect("a response").status, 409);
        let (code, refusal) = world.begin(Replicas, request.clone()).await;
        assert_eq!((code, &refusal["rule"]), (409, &json!("no_room")), "{refusal}");
        world.sim.disk(1).set_capacity(None);
        sleep(Duration::from_secs(2)).await;
        assert_eq!(world.begin(Replicas, request).await.0, 200);
    });
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn corrupted_survivor_with_writes_of_its_own_is_not_dropped_unasked() {
    run(async {
        let settings = [SETTINGS, &["handoff.hints_max_age=1s"]].concat();
        let mut world = World::new(1, TWO_SITES, &settings).await;
        world.write(0, KEYS, "w=all").await;
        let request = json!({"lost": world.ids(3..6).await});
        for host in 0..3 {
            let pause = Some(json!({"action": "pause"}));
            let paused = world.sim.admin(host, Method::POST, "/v1/repair", pause).await;
            assert_eq!(paused.expect("a response").status, 202);
        }
        // These writes reach a single survivor.
        world.split_at(2);
        sleep(DETECTION).await;
        world.write(3, 100, "sloppy=false").await;
        assert_eq!(world.expected.len() as u64, KEYS + 100);
        world.inject((Fault::LostSite, 3)).await;
        sleep(DETECTION).await;
        world.sim.heal();
        sleep(DETECTION).await;
        world.corrupt_throughout(2);
        let (code, plan) = world.recover(0, request).await;
        assert_eq!(code, 200, "{plan}");
        let status = world.watch().await;
        let advice = status.next.expect("advice").to_string();
        assert!(
            advice.starts_with("corruption on") && advice.ends_with("--accept-loss"),
            "{advice}"
        );
        world.expected.retain(|key| *key < KEYS);
        follow_advice(&mut world).await;
        world.assert_readable(0, "all").await;
    });
}

/// Asserts that the simulation fails with one of the `symptoms` once the bug is planted.
fn assert_found(bug: Bug, case: (Kind, Shortage), symptoms: &[&str]) {
    let outcome = std::panic::catch_unwind(|| run(overcome(1, case, Planted::bug(bug))));
    let panic = outcome.expect_err("the bug is not found");
    let literal = panic.downcast_ref::<&str>().copied();
    let message = panic.downcast_ref::<String>().map(String::as_str).or(literal).expect("text");
    assert!(symptoms.iter().any(|symptom| message.contains(symptom)), "{bug:?}: {message}");
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn planted_bugs_are_found() {
    assert_found(
        Bug::MergeAwaitsCorrupted,
        (Recover, Corruption),
        &["leads nowhere", "ring recover"],
    );
    assert_found(Bug::DocumentNeedsFreeSpace, (Leave, FullDisk), &["a ready node does not answer"]);
    assert_found(Bug::FillTarget, (Replicas, SmallVolume), &["writes fail", "without a reason"]);
    assert_found(Bug::UndoRebalances, (Cancel, SmallVolume), &["the way back moves data"]);
}
