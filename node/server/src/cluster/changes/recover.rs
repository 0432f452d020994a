//! `POST /v1/cluster/recover`: asks all survivors, checks the request against what they report,
//! and has them vote for the document of a new era (`kvasir_core::consensus::era`).

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use kvasir_admin_api::advice::FINISH_UPGRADE;
use kvasir_admin_api::problem::code;
use kvasir_admin_api::text::nodes;
use kvasir_admin_api::{ApiResult, Problem, RecoverRequest, RecoveryPlan};
use kvasir_core::consensus::{ConsensusMessage, EraBase, EraVote, RollbackMarks, VolumeTrust};
use kvasir_core::id::NodeId;
use kvasir_core::ring::FeatureLevel;
use kvasir_core::ring::document::handover::split_partition;
use kvasir_core::ring::operation::OperationRefused;
use kvasir_core::ring::operation::recover::Casualties;
use kvasir_core::ring::{IllegalChange, SealedDocument};
use rand::Rng;

use super::{Changes, problem};
use crate::cluster::ballots;
use crate::cluster::survivor::{self, SurvivorReport, SurvivorRequest};

const ATTEMPTS_MAX: u32 = 5;
/// Marks keep rising during a recovery, and lost nodes may remember higher ones.
const MARK_MARGIN: u64 = 1 << 30;

type Reports = BTreeMap<NodeId, SurvivorReport>;

fn refuse<T>(rule: &str, detail: String, hint: &str) -> ApiResult<T> {
    Err(Box::new(Problem::new(code::RECOVERY_REFUSED, detail).fact("rule", rule).hint(hint)))
}

impl Changes {
    pub async fn recover(&self, request: RecoverRequest, dry_run: bool) -> ApiResult<RecoveryPlan> {
        // In a task of its own, so that a client that disconnects cannot stop it halfway.
        let changes = Self(self.0.clone());
        let run =
            tokio::task::spawn_local(async move { changes.run_recovery(&request, dry_run).await });
        run.await.unwrap_or_else(|_| problem(code::UNAVAILABLE, "the node is stopping"))
    }

    async fn run_recovery(
        &self,
        request: &RecoverRequest,
        dry_run: bool,
    ) -> ApiResult<RecoveryPlan> {
        // A member that only seems lost may run 0.8, which a recovery cannot stop.
        if self.newest()?.feature_level < FeatureLevel::OLDEST {
            let refusal =
                Problem::new(code::FEATURE_LEVEL_TOO_LOW, "a recovery needs feature level 9");
            return Err(Box::new(refusal.hint(FINISH_UPGRADE)));
        }
        self.check_not_refused(&*self.newest()?, |node| request.lost.contains(&node))?;
        for _ in 0..ATTEMPTS_MAX {
            let (base, reports) = self.ask_survivors(&request.lost).await?;
            check_not_copies(&reports)?;
            let Some(casualties) = find_casualties(request, &base, &reports)? else {
                return Ok(RecoveryPlan::unneeded(&base.document));
            };
            let id = self.0.rng.borrow_mut().next_u32();
            let ids = Vec::from_iter(base.superseded.iter().copied().chain([id]));
            let next =
                casualties.recover(&base.document, base.epoch, &ids).map_err(Problem::from)?;
            let next = SealedDocument::new(next);
            next.validate().map_err(|invalid| Problem::from(IllegalChange::from(invalid)))?;
            let plan = RecoveryPlan::new(&base.document, &next, &casualties);
            if dry_run {
                return Ok(plan);
            }
            if plan.loses_writes && !request.accept_loss {
                let detail =
                    format!("acknowledged writes may exist only on {}", nodes(&plan.loss.nodes));
                return refuse("loses_writes", detail, "bring them back, or add --accept-loss");
            }
            if self.collect_votes(&reports, (id, base.epoch), request.trust_volumes).await {
                self.announce(next).await;
                return Ok(plan);
            }
        }
        let problem =
            Problem::new(code::NODES_NOT_READY, "not every survivor voted for the recovery");
        Err(Box::new(problem.hint("repeat it: those that did vote on nothing else until then")))
    }

    /// Asks the members that are not lost, including those that only another's document lists.
    async fn ask_survivors(&self, lost: &BTreeSet<NodeId>) -> ApiResult<(EraBase, Reports)> {
        let (mut document, mut reports, mut silent) =
            (self.newest()?, Reports::new(), BTreeSet::new());
        let me = self.0.identity.node;
        loop {
            if lost.contains(&me) || !document.members.contains_key(&me) {
                let detail = format!("{} got the request, but is no survivor", nodes([&me]));
                return refuse(
                    "not_a_survivor",
                    detail,
                    "send it to a member that is not named as lost",
                );
            }
            let members = BTreeSet::from_iter(document.members.keys().copied());
            let ask = async |&node| {
                (
                    node,
                    survivor::call(&self.0, node, SurvivorRequest::Report(&members & lost)).await,
                )
            };
            let unasked = members.difference(lost).filter(|node| !reports.contains_key(node));
            for (node, report) in join_all(unasked.map(ask)).await {
                match report {
                    Some(report) => _ = reports.insert(node, report),
                    None => _ = silent.insert(node),
                }
            }
            if !reports.contains_key(&me) {
                return problem(
                    code::NODES_NOT_READY,
                    "this node cannot vote: its disk is full or stalled",
                );
            }
            let Some(base) =
                EraBase::new(&Vec::from_iter(reports.values().map(|report| &report.standing)))
            else {
                let detail = "the survivors have been recovered separately".to_owned();
                return refuse(
                    "rival_recoveries",
                    detail,
                    "stop one side, and name its nodes as lost",
                );
            };
            if base.document != document {
                document = base.document;
                continue;
            }
            silent.retain(|node| members.contains(node) && !reports.contains_key(node));
            reports.retain(|node, _| members.contains(node));
            if silent.is_empty() {
                return Ok((base, reports));
            }
            let detail =
                format!("a recovery needs all survivors, but {} did not respond", nodes(&silent));
            let ids = Vec::from_iter(silent.iter().map(NodeId::to_string));
            let hint = format!("start them, or add them to --lost: {}", ids.join(","));
            return Err(Box::new(
                Problem::new(code::NODES_NOT_READY, detail).fact("nodes", ids).hint(hint),
            ));
        }
    }

    /// Returns whether all survivors have voted for the era with this ID and first epoch.
    async fn collect_votes(
        &self,
        reports: &Reports,
        (id, epoch): (u32, u64),
        trusts: bool,
    ) -> bool {
        let trust = trusts.then(|| VolumeTrust {
            mark: reports.values().map(|report| report.mark).fold(0, u64::max) + MARK_MARGIN,
            generation: reports.values().map(|report| report.generation).fold(1, u64::max),
        });
        let votes = reports.iter().map(|(node, report)| {
            let vote = EraVote { id, epoch, trust, corrupted: report.corrupted.clone() };
            survivor::call(&self.0, *node, SurvivorRequest::Vote(report.standing.id(), vote))
        });
        join_all(votes).await.into_iter().all(|voted| voted == Some(true))
    }

    /// Tells the survivors. Gossip reaches one that misses this.
    async fn announce(&self, document: SealedDocument) {
        let chosen =
            ConsensusMessage::Chosen { document: document.clone(), marks: RollbackMarks::new() };
        let send = document.members.keys().map(|node| (*node, chosen.clone())).collect();
        let mut replies = ballots::exchange(&self.0, send);
        while replies.recv().await.is_some() {}
    }
}

/// The recovery of a copy would give up its original, or the writes that only the original has.
fn check_not_copies(reports: &Reports) -> ApiResult<()> {
    if let Some((node, [one, other])) = reports.values().flat_map(|to| &to.running_twice).next() {
        let detail = format!("{} runs twice, at {one} and at {other}", nodes([node]));
        let hint = "stop the process on the copy or on the older directory, and restart the other";
        return refuse("runs_twice", detail, hint);
    }
    for (node, report) in reports {
        if let Some((relocation, remedy)) = &report.relocation {
            let detail = format!(
                "{} {relocation}. Its cluster has not accepted it there, so it may run on a copy",
                nodes([node])
            );
            return refuse("may_be_a_copy", detail, remedy);
        }
    }
    Ok(())
}

/// Returns `None` if there is nothing to recover from, as when the request is repeated.
fn find_casualties(
    request: &RecoverRequest,
    base: &EraBase,
    reports: &Reports,
) -> ApiResult<Option<Casualties>> {
    let document = &base.document;
    let lost = &request.lost - &document.recoveries.given_up;
    if let Some(node) = lost.iter().find(|node| !document.members.contains_key(node)) {
        return Err(Box::new(OperationRefused::NotAMember(*node).into()));
    }
    let responding = reports.values().flat_map(|report| report.responding.intersection(&lost));
    let responding = BTreeSet::from_iter(responding);
    if !responding.is_empty() {
        let detail = format!("{} responded, although named as lost", nodes(responding));
        return refuse("node_responds", detail, "leave it out of --lost, or stop it first");
    }
    let rolled_back = reports.iter().filter(|(_, report)| report.is_rolled_back);
    let rolled_back = Vec::from_iter(rolled_back.map(|(node, _)| node));
    if !rolled_back.is_empty() && !request.trust_volumes {
        let detail =
            format!("the data of {} was rolled back to an older state", nodes(rolled_back));
        let hint = "add --trust-volumes to use it, or stop these nodes and name them as lost";
        return refuse("rolled_back", detail, hint);
    }
    let corrupted = reports
        .iter()
        .flat_map(|(node, report)| report.corrupted.iter().map(|partition| (*node, *partition)));
    let corrupted = BTreeSet::from_iter(corrupted);
    let is_needed = !(lost.is_empty()
        && rolled_back.is_empty()
        && corrupted.is_empty()
        && base.superseded.is_empty());
    let restored = reports.iter().flat_map(|(node, report)| {
        let split =
            report.restored.iter().flat_map(|held| split_partition(*held, document.partition_bits));
        split.map(|partition| (*node, partition))
    });
    Ok(is_needed.then_some(Casualties {
        lost,
        corrupted,
        restored: restored.collect(),
        trusts_volumes: request.trust_volumes,
    }))
}
