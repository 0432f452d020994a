//! What users, Kubernetes and hardware do to the cluster during a search.

use serde_json::{Value, json};

use super::{Finding, MISSING_IMAGE, OWN_IMAGE, Search, checks};
use crate::api::process::{CrashPoint, CrashTiming};
use crate::api::verbs::is_condition_true;
use crate::operator::NAME;
use crate::world::is_terminating;

#[derive(Clone, Copy, Debug)]
pub enum Action {
    /// Possibly beyond the number of Kubernetes nodes.
    Scale,
    /// Its nodes move to a new rack, which takes a spare Kubernetes node.
    RenameRack,
    Restart,
    ChangeImage,
    MissingImage,
    MisspeltSetting,
    /// A spec that the operator refuses as a whole.
    ReservedSetting,
    Pause,
    Hibernate,
    Retention,
    GrowVolumes,
    StopPod,
    Revert,
    Evict,
    /// An eviction after which the pod's disk is gone, as when its Kubernetes node is replaced.
    ReplaceWorker,
    /// A deletion that ignores the budget.
    Preempt,
    LoseVolume,
    /// Cuts the power of a Kubernetes node, or restores it.
    SwitchPower,
    /// Deletes the PVC of one running pod, or of all.
    DeleteClaims,
    /// Allows no more pods than there are, or lifts that limit.
    Quota,
    /// Rolls the spec back to one with a single copy.
    RollBack,
    /// Deletes the resource, applies a wrong manifest, does as it is told, and corrects that.
    Recreate,
    /// Sets an annotation that was printed for an earlier state.
    Annotate,
    FillDisk,
    StallMoves,
    CrashOperator,
    Wait,
}

use Action::*;

pub const ALWAYS: [Action; 3] = [Evict, Revert, Wait];
pub const ALL: [Action; 24] = [
    Scale,
    RenameRack,
    SwitchPower,
    Restart,
    ChangeImage,
    MissingImage,
    MisspeltSetting,
    ReservedSetting,
    Pause,
    Hibernate,
    Retention,
    GrowVolumes,
    StopPod,
    ReplaceWorker,
    Preempt,
    LoseVolume,
    FillDisk,
    StallMoves,
    CrashOperator,
    DeleteClaims,
    Quota,
    RollBack,
    Recreate,
    Annotate,
];

impl Search {
    pub(super) fn spec(&self) -> Value {
        self.bench.object("kvclusters", NAME).expect("it exists")["spec"].clone()
    }

    /// Sets a field of the spec to `on`, or to `off` if it has that value already.
    pub(super) fn toggle(&mut self, pointer: &str, on: Value, off: Value) {
        let value = if self.spec().pointer(pointer) == Some(&on) { off } else { on };
        self.set(pointer, value);
    }

    pub(super) fn set(&mut self, pointer: &str, value: Value) {
        self.log.push(format!("{pointer} = {value}"));
        self.specs.push(self.spec());
        let fields = pointer.split('/').skip(1);
        self.bench.edit(|spec| *fields.fold(spec, |parent, name| &mut parent[name]) = value);
    }

    pub(super) async fn act(&mut self, action: Action) -> Result<(), Finding> {
        let pods = self.bench.names("pods");
        let pod = (!pods.is_empty()).then(|| pods[self.below(pods.len())].clone());
        let number = self.below(self.workers);
        match (action, pod) {
            (Scale, _) => self.set("/nodes", json!(3 + number)),
            (RenameRack, _) => {
                let mut racks = self.racks.as_array().cloned().unwrap_or_default();
                racks.splice(..racks.len().min(1), [json!({"name": "new"})]);
                self.toggle("/topology/racks", json!(racks), self.racks.clone());
            }
            (SwitchPower, _) => {
                let dead = &mut self.bench.world.faults().dead_kube_nodes;
                let is_restored = dead.pop_first().is_some();
                dead.extend((!is_restored).then(|| format!("w{number}")));
                self.log.push(format!("without power: {dead:?}"));
            }
            (Restart, _) => self.set("/restartRevision", json!(self.specs.len() + 1)),
            (ChangeImage, _) => self.toggle("/image", json!("kvasir:2.0.0"), json!(OWN_IMAGE)),
            (MissingImage, _) => self.toggle("/image", json!(MISSING_IMAGE), json!(OWN_IMAGE)),
            (MisspeltSetting, _) => {
                self.toggle("/config", json!({"log": {"filtre": "debug"}}), json!({}));
            }
            (ReservedSetting, _) => {
                self.toggle("/config", json!({"node": {"rack": "mine"}}), json!({}));
            }
            (Pause, _) => self.toggle("/paused", json!(true), json!(false)),
            (Hibernate, _) => self.toggle("/hibernated", json!(true), json!(false)),
            (Retention, _) => {
                self.toggle("/storage/retention/whenDeleted", json!("Retain"), json!("Delete"));
            }
            (GrowVolumes, _) => {
                self.set("/storage/size", json!(format!("{}Gi", self.specs.len() + 2)))
            }
            (StopPod, Some(pod)) if self.spec()["stoppedPod"].is_null() => {
                self.set("/stoppedPod", json!(pod));
            }
            (StopPod, _) => self.set("/stoppedPod", Value::Null),
            (Revert, _) => self.revert(),
            (DeleteClaims | Quota | RollBack | Recreate | Annotate, _) => self.err(action).await?,
            (StallMoves, _) => {
                self.bench.world.nodes().moves_stalled ^= true;
                self.log.push(format!("moves stall: {}", self.bench.world.nodes().moves_stalled));
            }
            (CrashOperator, _) => {
                let timing = [CrashTiming::Before, CrashTiming::After][self.below(2)];
                let write = 1 + self.below(5);
                self.run = self.bench.new_run(Some(CrashPoint { write, timing }));
            }
            (Wait, _) => {
                self.log.push("wait".to_owned());
                self.settle().await?;
            }
            (_, Some(pod)) => self.disrupt(action, &pod).await?,
            (_, None) => {}
        }
        if matches!(action, SwitchPower) {
            self.bench.world.turn();
        }
        Ok(())
    }

    fn revert(&mut self) {
        let Some(earlier) = self.specs.pop() else { return };
        self.log.push("revert".to_owned());
        // The API server does not let volumes shrink.
        let size = self.spec()["storage"]["size"].clone();
        self.bench.edit(|spec| *spec = earlier);
        self.bench.edit(|spec| spec["storage"]["size"] = size);
    }

    async fn disrupt(&mut self, action: Action, pod: &str) -> Result<(), Finding> {
        let bench = &self.bench;
        // A second fault that the operator cannot prevent would take a quorum by itself.
        let is_first_fault = checks::is_fully_redundant(bench);
        let has_volume = bench.object("persistentvolumeclaims", &format!("data-{pod}")).is_some();
        match action {
            Evict | ReplaceWorker => {
                let loses_quorum = checks::would_lose_quorum(bench, pod);
                // Evicting a pod that is unready or terminating says nothing about the others.
                let object = bench.object("pods", pod).expect("just listed");
                let was_ready = is_condition_true(&object, "Ready") && !is_terminating(&object);
                if !bench.evict(pod) {
                    return Ok(());
                }
                self.log.push(format!("{action:?} {pod}"));
                if loses_quorum {
                    return Err(format!("the allowed eviction of {pod} takes a quorum away"));
                }
                if matches!(action, ReplaceWorker) && was_ready && has_volume {
                    bench.delete("persistentvolumeclaims", &format!("data-{pod}"));
                }
            }
            // Nothing can keep the volume of a deleted claim from going with its pod.
            Preempt if checks::deleted_claims(bench) == 0 => {
                self.log.push(format!("{action:?} {pod}"));
                bench.delete("pods", pod);
            }
            LoseVolume if is_first_fault && has_volume => {
                self.log.push(format!("{action:?} {pod}"));
                bench.lose_volume(pod);
            }
            FillDisk if is_first_fault => {
                self.log.push(format!("{action:?} {pod}"));
                let id = bench.world.nodes().id_in(pod);
                bench.world.nodes().full_disks.extend(id);
                // Kubernetes cannot see this fault, so the budget closes only with the next pass.
                self.run = bench.new_run(None);
                self.pass().await?;
            }
            FillDisk => {
                self.log.push("disks have room".to_owned());
                bench.world.nodes().full_disks.clear();
            }
            _ => {}
        }
        Ok(())
    }

    /// Ends all faults, makes the spec valid, and does what the conditions ask for.
    pub(super) async fn heal(&mut self) -> Result<(), Finding> {
        self.log.push("heal".to_owned());
        self.bench.world.nodes().full_disks.clear();
        self.bench.world.nodes().moves_stalled = false;
        self.bench.world.faults().dead_kube_nodes.clear();
        // A move between racks needs a spare Kubernetes node, and so does undoing one.
        let has_moved = self.log.iter().any(|line| line.starts_with("/topology/racks"));
        if has_moved {
            self.bench.world.add_kube_node("spare");
        }
        if has_moved || self.racks != json!([]) {
            self.bench.world.faults().pod_quota = None;
        }
        let workers =
            self.workers.min(self.bench.world.faults().pod_quota.unwrap_or(usize::MAX)) as u64;
        self.bench.edit(|spec| {
            spec["nodes"] = json!(spec["nodes"].as_u64().expect("a number").min(workers));
            (spec["paused"], spec["hibernated"]) = (json!(false), json!(false));
            spec["replication"]["factors"][0]["factor"] = json!(3);
            (spec["config"], spec["stoppedPod"]) = (json!({}), Value::Null);
            if spec["image"] == MISSING_IMAGE {
                spec["image"] = json!(OWN_IMAGE);
            }
        });
        for _ in 0..12 {
            self.settle().await?;
            if self.bench.condition("Ready").0 == "True" {
                return Ok(());
            }
            let advice = self.bench.message("Degraded") + " " + &self.bench.message("Progressing");
            let Some((_, rest)) = advice.split_once("kubectl delete -n default pvc/data-") else {
                break;
            };
            let pod = rest.split(' ').next().unwrap_or_default();
            self.log.push(format!("as advised, delete {pod} and its volume"));
            if checks::member_on_volume(&self.bench, pod).is_some() {
                return Err(format!("a condition advises deleting the member in {pod}"));
            }
            self.bench.lose_volume(pod);
        }
        Err("the cluster does not become ready".to_owned())
    }
}
