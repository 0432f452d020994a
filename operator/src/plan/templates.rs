//! Chooses the template from which a StatefulSet creates pods, so that a bad change reaches only
//! one.
//!
//! A StatefulSet recreates any lost pod from its current template. It therefore keeps the last
//! template that worked until the new one has worked too, and has the new one only for as long as
//! it takes to recreate the pod of a *trial*. `status.rollout` remembers both. A rack with such a
//! fallback is *pinned*.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::SignedDuration;
use serde_json::Value;

use super::pod_health::{START_GRACE, is_failing, is_unheard, serving_for};
use super::racks::{RackPlan, ordinal, rack_of};
use super::step::Step;
use super::view::ClusterView;
use super::{hibernate, settings, unschedulable, volumes};
use crate::crd::{RolloutStatus, Trial, TrialRefusal, UpdateType, WorkingTemplate};
use crate::planted::{Bug, is_planted};
use crate::render::{self, names};
use crate::snapshot::{ObservedPod, Snapshot};

/// A refusal counts once the pod has been missing for this long, since its event may be an old one.
const REFUSAL_GRACE: SignedDuration = SignedDuration::from_secs(15);
/// Every attempt with a refused template restarts a healthy pod.
const RETRY_REFUSED_AFTER: SignedDuration = SignedDuration::from_mins(10);

pub struct Templates<'a> {
    snapshot: &'a Snapshot,
    view: &'a ClusterView<'a>,
    /// The hash of the spec fields behind each rack's new template. Retired racks have none.
    wanted: BTreeMap<String, String>,
    /// The fallback of each pinned rack.
    working: BTreeMap<String, WorkingTemplate>,
    /// The last trial, if its template is still the wanted one.
    trial: Option<&'a Trial>,
    /// Whether the spec's template may be used at all.
    is_usable: bool,
}

impl<'a> Templates<'a> {
    pub fn new(snapshot: &'a Snapshot, view: &'a ClusterView<'a>) -> Self {
        let spec = &snapshot.cluster.spec;
        let racks = render::racks::from_spec(spec).into_iter();
        let wanted: BTreeMap<_, _> =
            racks.map(|rack| (rack.name.clone(), render::inputs(spec, &rack))).collect();
        let saved = snapshot.cluster.status.as_ref().and_then(|status| status.rollout.as_ref());
        let trial = saved.and_then(|saved| saved.trial.as_ref()).filter(|trial| {
            rack_of(snapshot, &trial.pod).and_then(|rack| wanted.get(&rack)) == Some(&trial.inputs)
        });
        let is_usable =
            render::check::check(spec).is_empty() && settings::blocker(snapshot).is_none();
        let mut templates =
            Self { snapshot, view, wanted, working: BTreeMap::new(), trial, is_usable };
        // Before the cluster is formed, no template has worked and there is nothing to protect.
        if (view.cluster_id.is_some() || !is_usable) && !is_planted(Bug::TrustNewTemplates) {
            templates.working = templates.find_working();
        }
        if templates.is_complete() {
            let is_done = |rack: &String, working: &WorkingTemplate| {
                templates.wanted.get(rack).is_some_and(|wanted| *wanted != working.inputs)
            };
            templates.working.retain(|rack, working| !is_done(rack, working));
        }
        templates
    }

    fn saved(&self) -> impl Iterator<Item = &'a WorkingTemplate> + use<'a> {
        let rollout =
            self.snapshot.cluster.status.iter().filter_map(|status| status.rollout.as_ref());
        rollout.flat_map(|rollout| &rollout.working)
    }

    fn live(&self, rack: &str) -> Option<WorkingTemplate> {
        Some(WorkingTemplate {
            rack: rack.to_owned(),
            inputs: self.snapshot.stateful_sets.get(rack)?.inputs_hash.clone(),
            feature_level: self.view.feature_level(self.snapshot),
            template: render::live_template(self.snapshot.live_stateful_set(rack)?).to_string(),
        })
    }

    fn find_working(&self) -> BTreeMap<String, WorkingTemplate> {
        let level = self.view.feature_level(self.snapshot);
        // An image may not run above the level at which it worked. A cluster that is too old has
        // not left its first level.
        let is_too_old = self.view.is_too_old(self.snapshot);
        let saved = self.saved().filter(|old| is_too_old || old.feature_level >= level);
        let mut working = BTreeMap::from_iter(saved.map(|old| (old.rack.clone(), old.clone())));
        for (rack, set) in &self.snapshot.stateful_sets {
            let inputs = &set.inputs_hash;
            let is_better = working.get(rack).is_none_or(|saved| {
                let mut pods = self.pods_with(rack, inputs);
                saved.inputs != *inputs
                    && self.has_worked(rack, inputs)
                    && !pods.any(|pod| self.is_failing(pod))
            });
            if is_better && self.wanted.get(rack) != Some(inputs) {
                working.extend(self.live(rack).map(|live| (rack.clone(), live)));
            }
        }
        working.retain(|rack, working| match self.wanted.get(rack) {
            // After a revert, the StatefulSet may still have the template that did not work.
            Some(wanted) => {
                let set = self.snapshot.stateful_sets.get(rack);
                *wanted != working.inputs || set.is_some_and(|set| set.inputs_hash != *wanted)
            }
            None => self.snapshot.stateful_sets.contains_key(rack) || self.is_orphaned(rack),
        });
        working
    }

    fn pods(&self) -> impl Iterator<Item = &'a ObservedPod> + use<'a> {
        self.snapshot.pods.values()
    }

    fn pods_with(&self, rack: &str, inputs: &str) -> impl Iterator<Item = &'a ObservedPod> {
        self.pods().filter(move |pod| pod.rack == rack && pod.inputs_hash == inputs)
    }

    /// Whether the pod was created from the spec's template.
    fn is_new(&self, pod: &ObservedPod) -> bool {
        self.wanted.get(&pod.rack) == Some(&pod.inputs_hash)
    }

    fn is_old(&self, pod: &ObservedPod) -> bool {
        self.wanted.get(&pod.rack).is_some_and(|wanted| *wanted != pod.inputs_hash)
    }

    fn is_failing(&self, pod: &ObservedPod) -> bool {
        is_failing(self.snapshot, self.view, pod)
    }

    fn serves(&self, pod: &ObservedPod) -> bool {
        serving_for(self.view, pod).is_some()
    }

    /// Whether the rack should have pods, but has no StatefulSet to recreate them.
    fn is_orphaned(&self, rack: &str) -> bool {
        self.snapshot.stateful_sets.get(rack).is_none_or(|set| set.deleting)
            && (self.snapshot.member_rows().any(|row| row.rack == rack)
                || self.pods().any(|pod| pod.rack == rack))
    }

    pub fn is_pinned(&self, rack: &str) -> bool {
        self.working.contains_key(rack)
    }

    /// Whether a pod with this template has served for long enough. While no pod is ready, as
    /// after an outage, it is enough that its node responds and is itself the part that is unready.
    fn has_worked(&self, rack: &str, inputs: &str) -> bool {
        let min_ready = self.snapshot.min_ready();
        self.pods_with(rack, inputs).any(|pod| match serving_for(self.view, pod) {
            Some(time) => time >= min_ready,
            None => {
                pod.status().is_some()
                    && pod.sidecar_failure.is_none()
                    && !pod.node_ready
                    && self.pods().all(|other| other.ready_for.is_none())
            }
        })
    }

    /// Returns the pods of pinned racks that have the new template, but do not serve.
    fn unproven(&self) -> impl Iterator<Item = &'a ObservedPod> {
        self.pods().filter(|pod| {
            self.is_pinned(&pod.rack)
                && self.is_new(pod)
                && !self.serves(pod)
                && !pod.deleting
                && !pod.is_stopped()
        })
    }

    /// Whether this is the pod of the last trial, and was ready before it.
    fn was_ready(&self, pod: &str) -> bool {
        self.trial.is_some_and(|trial| trial.pod == pod && trial.was_ready)
    }

    /// Whether the fallback would do better for a pod that fails with the new template: it did so
    /// before, or it does for another pod and nothing speaks against it.
    fn is_better_off_before(&self, pod: &ObservedPod) -> bool {
        let was_failing =
            self.trial.is_some_and(|trial| trial.pod == pod.name && trial.was_failing);
        let old_works = self.pods().any(|other| self.is_old(other) && other.status().is_some());
        self.was_ready(&pod.name) || (old_works && !was_failing)
    }

    /// Whether the user replaces pods, so that there are no trials.
    fn is_manual(&self) -> bool {
        self.snapshot.cluster.spec.update_strategy.kind == UpdateType::OnDelete
    }

    /// Returns a pod that shows the new template to be bad, preferably that of the trial. One that
    /// cannot be scheduled shows nothing, unless it could be before, or no trial can tell.
    pub fn failed_pod(&self) -> Option<&'a ObservedPod> {
        let failed = self.unproven().filter(|pod| {
            let crashes = pod.last_error.is_some() && pod.status().is_none();
            (self.is_failing(pod) || crashes || pod.sidecar_failure.is_some())
                && (!pod.kube_node.is_empty() || self.was_ready(&pod.name) || self.is_manual())
        });
        failed.min_by_key(|pod| self.trial.is_none_or(|trial| trial.pod != pod.name))
    }

    /// Whether a pod with the new template has failed, or has yet to start.
    fn is_in_doubt(&self) -> bool {
        let is_starting = |pod: &ObservedPod| {
            !pod.kube_node.is_empty() && (pod.status().is_none() || is_unheard(self.view, pod))
        };
        self.failed_pod().is_some() || self.unproven().any(is_starting)
    }

    /// Whether every pod has the new template, and that has worked in each rack that runs a pod.
    fn is_complete(&self) -> bool {
        let is_running = |rack: &str| self.pods().any(|pod| pod.rack == rack && pod.running);
        let pinned = self.wanted.iter().filter(|(rack, _)| self.is_pinned(rack));
        let mut running = pinned.filter(|(rack, _)| is_running(rack));
        self.is_usable
            && !self.pods().any(|pod| self.is_old(pod))
            && self.pods().any(|pod| pod.running && !pod.deleting)
            && self.missing_pods().next().is_none()
            && !self.is_in_doubt()
            && running.all(|(rack, inputs)| self.has_worked(rack, inputs))
    }

    /// Returns the rack and name of each pod that a StatefulSet has yet to create.
    fn missing_pods(&self) -> impl Iterator<Item = (&'a str, String)> {
        let all = self.snapshot.stateful_sets.iter().flat_map(|(rack, set)| {
            (0..set.replicas).map(move |ordinal| (&**rack, format!("{}-{ordinal}", set.name)))
        });
        all.filter(|(_, name)| !self.snapshot.pods.contains_key(name))
    }

    /// Whether a pod of this rack may be given the new template.
    pub fn may_try(&self, rack: &str) -> bool {
        self.is_usable && !(self.is_pinned(rack) && self.is_in_doubt())
    }

    /// Returns the failed pod, if the template is to blame. One that only keeps a pod from its
    /// local disk, as in a move to other Kubernetes nodes, may work with a new volume.
    fn harmed_pod(&self) -> Option<&'a ObservedPod> {
        self.failed_pod()
            .filter(|pod| self.is_better_off_before(pod) && !unschedulable::is_held_by_volume(pod))
    }

    /// Whether the last trial made a sound pod fail, and no pod has done better since.
    fn has_failed(&self) -> bool {
        let Some(trial) = self.trial else { return false };
        let pod = self.snapshot.pods.get(&trial.pod);
        let has_recovered = pod.is_some_and(|pod| self.is_new(pod) && self.serves(pod));
        self.harmed_pod().is_some() || self.is_refused() || (trial.has_failed && !has_recovered)
    }

    /// Returns why the pod of the trial, which was ready, was not created from the new template.
    fn refusal(&self) -> Option<TrialRefusal> {
        let trial = self.trial.filter(|trial| trial.was_ready)?;
        match self.snapshot.pods.get(&trial.pod) {
            Some(pod) => trial.refusal.clone().filter(|_| self.is_old(pod)),
            None => trial.refusal.clone().or_else(|| {
                let reason = self.snapshot.pod_refusal.as_ref()?;
                let message = reason.chars().take(1_000).collect();
                Some(TrialRefusal { since: Time(self.snapshot.now), message })
            }),
        }
    }

    fn age(&self, refusal: &TrialRefusal) -> SignedDuration {
        self.snapshot.now.duration_since(refusal.since.0)
    }

    fn is_refused(&self) -> bool {
        self.refusal().is_some_and(|refusal| self.age(&refusal) >= REFUSAL_GRACE)
    }

    /// Returns the reason why the new template is not tried again yet, if Kubernetes refused it.
    pub fn recent_refusal(&self) -> Option<String> {
        let refusal = self.refusal().filter(|refusal| self.age(refusal) < RETRY_REFUSED_AFTER)?;
        let minutes = RETRY_REFUSED_AFTER.as_mins();
        Some(format!("{}; the new template is tried every {minutes} minutes", refusal.message))
    }

    /// Whether a pod that fails may be given the new template, however unhealthy the ring is. It
    /// might recover by itself, so the template must not be known to be bad.
    pub fn may_try_at_once(&self, pod: &ObservedPod) -> bool {
        let is_risky = self.has_failed() || self.has_starting_pod(pod);
        self.may_try(&pod.rack) && !(self.is_pinned(&pod.rack) && is_risky)
    }

    /// Whether a pod other than `except` is starting, and so may soon count for a quorum again.
    fn has_starting_pod(&self, except: &ObservedPod) -> bool {
        self.pods().any(|pod| {
            let is_starting = pod.age < START_GRACE && pod.status().is_none();
            pod.uid != except.uid && is_starting && !self.is_failing(pod)
        })
    }

    /// Whether a member other than the one in `pod` does not run.
    fn is_another_down(&self, pod: &str) -> bool {
        self.snapshot.member_rows().filter(|row| row.pod != pod).any(|row| {
            let running = row.node_id.parse().ok().and_then(|id| self.view.pod_of(id));
            running.is_none_or(|running| running.deleting)
        })
    }

    pub fn trial_on(&self, pod: &ObservedPod) -> Option<Trial> {
        Some(Trial {
            pod: pod.name.clone(),
            pod_uid: pod.uid.clone(),
            inputs: self.wanted.get(&pod.rack).filter(|_| self.is_pinned(&pod.rack))?.clone(),
            was_ready: self.serves(pod),
            was_failing: !pod.kube_node.is_empty() && self.is_failing(pod),
            ..Trial::default()
        })
    }

    /// Returns a trial for a pod that cannot be created from the old template, as under a quota.
    fn trial_on_refused_pod(&self) -> Option<Trial> {
        let is_due = self.snapshot.pod_refusal.is_some() && self.trial.is_none();
        let mut missing = self.missing_pods();
        let (rack, pod) =
            missing.find(|(rack, _)| is_due && self.is_pinned(rack) && self.may_try(rack))?;
        Some(Trial { pod, inputs: self.wanted.get(rack)?.clone(), ..Trial::default() })
    }

    /// Records a pod that the user has replaced, and that fails, as a trial. The failure is then
    /// remembered after the pod has returned to the fallback.
    fn failed_manual_trial(&self) -> Option<Trial> {
        let is_due = self.is_manual() && self.trial.is_none_or(|trial| !trial.has_failed);
        let pod = self.harmed_pod().filter(|_| is_due)?;
        Some(Trial { was_failing: false, has_failed: true, ..self.trial_on(pod)? })
    }

    /// Returns the pod because of which the user's deletions no longer bring the new template.
    pub fn withdrawn_for(&self) -> Option<&'a str> {
        self.trial.filter(|_| self.is_manual() && self.has_failed()).map(|trial| &*trial.pod)
    }

    /// Whether the trial's pod is about to be recreated. If another pod would be recreated too,
    /// that one comes first, and the trial is repeated later.
    fn awaits_pod(&self, trial: &Trial) -> bool {
        let is_coming = match self.snapshot.pods.get(&trial.pod) {
            Some(pod) => pod.uid == trial.pod_uid && pod.deleting,
            None => self.missing_pods().any(|(_, name)| name == trial.pod),
        };
        let is_another_missing = self.missing_pods().any(|(_, name)| name != trial.pod);
        let gives_way = (is_another_missing && !trial.pod_uid.is_empty())
            || (trial.was_ready && self.is_another_down(&trial.pod));
        is_coming && !gives_way && !self.is_refused() && self.withdrawn_for().is_none()
    }

    /// Whether any pod of a pinned rack may be created from the new template.
    fn is_trusted(&self, rack: &str) -> bool {
        let Some(wanted) = self.wanted.get(rack).filter(|_| self.is_usable) else { return false };
        let spec = &self.snapshot.cluster.spec;
        // Versions that cannot share a cluster are changed during hibernation, all at once.
        let has_new_image = || {
            let template = self.working.get(rack).map(template_of).unwrap_or_default();
            let mut containers = template["spec"]["containers"].as_array().into_iter().flatten();
            containers.any(|old| old["name"] == names::CONTAINER && old["image"] != spec.image)
        };
        let is_stopped = self.snapshot.stateful_sets.values().all(|set| set.replicas == 0);
        let has_only_new = match self.pods().next() {
            Some(_) => !self.pods().any(|pod| self.is_old(pod)) && !self.is_trial_missing(),
            None => (is_stopped || self.trial.is_none()) && has_new_image() && !self.has_failed(),
        };
        let is_proven = self.has_worked(rack, wanted) && !self.is_in_doubt();
        self.failed_pod().is_none()
            && !self.is_refused()
            && ((self.is_manual() && !self.has_failed())
                || has_only_new
                || is_proven
                || self.only_allows_sharing(rack))
    }

    /// Whether the new template only lifts the anti-affinity. That cannot fail, and cannot be tried
    /// on a pending member either, which the older pods keep out.
    fn only_allows_sharing(&self, rack: &str) -> bool {
        let mut before = self.snapshot.cluster.spec.clone();
        let shares = std::mem::take(&mut before.topology.allow_multiple_nodes_per_worker);
        let found = render::racks::from_spec(&before).into_iter().find(|known| known.name == rack);
        let both = found.zip(self.working.get(rack)).filter(|_| shares);
        both.is_some_and(|(rack, working)| render::inputs(&before, &rack) == working.inputs)
    }

    fn is_trial_missing(&self) -> bool {
        self.trial.is_some_and(|trial| self.missing_pods().any(|(_, name)| name == trial.pod))
    }

    /// Returns the templates that replace the spec's, by rack, and the new `status.rollout`.
    /// `starting` is the trial that is to begin or go on.
    pub fn choose(
        &self,
        starting: Option<Trial>,
    ) -> (BTreeMap<String, Value>, Option<RolloutStatus>) {
        let starting = starting.or_else(|| self.trial_on_refused_pod());
        let waiting = self.trial.filter(|trial| self.is_usable && self.awaits_pod(trial));
        let open =
            starting.as_ref().or(waiting).and_then(|trial| rack_of(self.snapshot, &trial.pod));
        let pinned = self.working.iter();
        let pinned =
            pinned.filter(|(rack, _)| open.as_ref() != Some(rack) && !self.is_trusted(rack));
        let templates =
            pinned.map(|(rack, working)| (rack.clone(), template_of(working))).collect();
        // A retired rack is remembered only until its StatefulSet and pods have the fallback.
        let is_needed = |working: &&WorkingTemplate| {
            let set = self.snapshot.stateful_sets.get(&working.rack);
            // A hibernated rack has no replicas, but will start its members again.
            let will_have_pods = set.is_some_and(|set| set.replicas > 0)
                || self.snapshot.member_rows().any(|row| row.rack == working.rack);
            self.wanted.contains_key(&working.rack)
                || self.is_orphaned(&working.rack)
                || set.is_some_and(|set| will_have_pods && set.inputs_hash != working.inputs)
        };
        let mut working = Vec::from_iter(self.working.values().filter(is_needed).cloned());
        // The template of a StatefulSet that is being recreated must outlast it.
        let racks = self.wanted.keys().filter(|rack| !self.is_pinned(rack));
        working.extend(racks.filter_map(|rack| match self.is_orphaned(rack) {
            true => self.saved().find(|saved| saved.rack == *rack).cloned(),
            false => self.live(rack).filter(|_| volumes::has_old_claim(self.snapshot, rack)),
        }));
        let (has_failed, refusal) = (self.has_failed(), self.refusal());
        let trial = starting.or_else(|| self.failed_manual_trial());
        let trial = trial.or_else(|| Some(Trial { has_failed, refusal, ..self.trial?.clone() }));
        (templates, (!working.is_empty()).then_some(RolloutStatus { working, trial }))
    }

    /// Returns the steps that take an unproven template out of the StatefulSets, for a cluster
    /// that is paused or has an invalid spec, and so is not rendered.
    pub fn revert_steps(&self) -> Vec<Step> {
        let reverted = self.working.iter().filter_map(|(rack, working)| {
            let set = self.snapshot.stateful_sets.get(rack).filter(|set| set.owned)?;
            let is_hibernated = hibernate::should_hibernate(self.snapshot);
            let is_reverted = self.wanted.get(rack) == Some(&working.inputs);
            let is_exposed =
                set.inputs_hash != working.inputs && (is_reverted || !self.is_trusted(rack));
            (is_exposed && !is_hibernated && !set.deleting).then_some(())?;
            let live = self.snapshot.live_stateful_set(rack)?;
            let object = render::unchanged_but_for(live, set.replicas, template_of(working));
            Some(Step::RevertTemplate {
                object: Box::new(object),
                uid: set.uid.clone(),
                resource_version: set.resource_version.clone(),
            })
        });
        reverted.collect()
    }

    /// Returns the steps that finish recreating StatefulSets, for a cluster that is not rendered.
    pub fn recreate_steps(&self, racks: &[RackPlan]) -> Vec<Step> {
        let missing = racks.iter().filter(|RackPlan { rack, .. }| {
            self.is_orphaned(&rack.name) && !self.snapshot.stateful_sets.contains_key(&rack.name)
        });
        let steps = missing.filter_map(|RackPlan { rack, nodes, .. }| {
            let template = template_of(self.saved().find(|saved| saved.rack == rack.name)?);
            let set = render::bare_stateful_set(&self.snapshot.cluster, rack, *nodes, template);
            Some(Step::AdoptPods(Box::new(set)))
        });
        steps.collect()
    }

    /// Returns a failing pod to recreate from the fallback: any but the first that a bad template
    /// has reached, and that one too once another member is down.
    pub fn pod_to_restore(&self) -> Option<&'a ObservedPod> {
        let failed = self.failed_pod();
        self.pods().find(|pod| {
            let Some(working) = self.working.get(&pod.rack) else { return false };
            let set = self.snapshot.stateful_sets.get(&pod.rack);
            let would_return = pod.inputs_hash != working.inputs
                && set.is_some_and(|set| {
                    set.inputs_hash == working.inputs && Some(set.replicas) > ordinal(&pod.name)
                });
            let is_due = match failed {
                _ if !self.is_usable || !self.wanted.contains_key(&pod.rack) => true,
                Some(failed) if failed.uid != pod.uid => true,
                Some(_) => self.is_better_off_before(pod) && self.is_another_down(&pod.name),
                None => false,
            };
            would_return && is_due && self.is_failing(pod)
        })
    }
}

fn template_of(working: &WorkingTemplate) -> Value {
    serde_json::from_str(&working.template).unwrap_or_default()
}
