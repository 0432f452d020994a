//! Cluster bootstrap (`POST /v1/cluster/init`): builds the first cluster document from what the
//! listed nodes gossip.
//!
//! The request is refused before any vote if a node is undiscovered or this node sees an existing
//! cluster. A later failure leaves votes behind, and repeating the request completes them.

use std::collections::{BTreeMap, BTreeSet};

use kvasir_core::admin_api::problem::code;
use kvasir_core::admin_api::{Answered, DocumentAnswer, InitRequest, Problem};
use kvasir_core::consensus::FormingOutcome;
use kvasir_core::gossip::MemberView;
use kvasir_core::id::{ClusterId, NodeId};
use kvasir_core::ring::check::MAX_MEMBERS;
use kvasir_core::ring::check::{MAX_DATACENTERS, MAX_REPLICATION};
use kvasir_core::ring::first::NewCluster;
use kvasir_core::ring::{Atomic, Document, Member, Restores, Sealed, TokenSecret, layout, restore};
use rand::Rng;

use super::{ANSWER_WITHIN, Changes, json, member, problem};
use crate::cluster::ballots;

/// What to do about a node that is not blank.
const WRONG_VOLUME: &str = "start those nodes with empty data directories, or let this node join \
                            their cluster instead of forming one";

/// 503 `nodes_not_ready`, naming the nodes.
fn not_ready<T>(detail: String, nodes: Vec<String>, hint: &str) -> Answered<T> {
    let problem = Problem::new(code::NODES_NOT_READY, detail).hint(hint);
    Err(Box::new(problem.fact("nodes", nodes)))
}

impl Changes {
    /// Forms the cluster of the nodes that are named.
    ///
    /// # Errors
    /// Nothing was formed, or what an earlier request had begun.
    pub async fn form(&self, request: InitRequest) -> Answered<DocumentAnswer> {
        if let Some(newest) = self.0.newest() {
            let newest = DocumentAnswer::of(&newest, false);
            let problem =
                Problem::new(code::ALREADY_FORMED, "this node is already part of a cluster");
            return Err(Box::new(problem.fact("newest", json(&newest))));
        }
        if self.0.acceptor.lock().await.state().init.is_none() {
            self.nobody_belongs_elsewhere()?;
        }
        let cluster = self.first(&request)?;
        let (mut document, warnings) = Document::first(cluster).map_err(unplannable)?;
        if request.await_restore {
            document.restores = Restores::initial();
        }
        for warning in warnings {
            tracing::warn!(%warning, "placement warning for the initial layout");
        }
        let (control, first) = (self.0.clone(), Sealed::new(document));
        let asked = first.clone();
        let attempt = tokio::task::spawn_local(async move { ballots::form(&control, first).await });
        let outcome = match tokio::time::timeout(ANSWER_WITHIN, attempt).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) | Err(_) => Err(ballots::FormError::Silent(Vec::new())),
        };
        match outcome {
            // Also when it was an earlier attempt at the same that was finished.
            Ok(formed) if same_wish(&asked, &formed) => Ok(DocumentAnswer::of(&formed, true)),
            Ok(formed) => {
                let detail = "the cluster was formed by an earlier init request";
                let newest = DocumentAnswer::of(&formed, false);
                let problem = Problem::new(code::ALREADY_FORMED, detail);
                Err(Box::new(problem.fact("newest", json(&newest))))
            }
            Err(ballots::FormError::Outcome(FormingOutcome::Conflict { node, holds })) => {
                let detail = format!(
                    "node {node} belongs to another cluster, {}; no cluster was formed",
                    holds.cluster_id
                );
                not_ready(detail, vec![node.to_string()], WRONG_VOLUME)
            }
            Err(ballots::FormError::Outcome(FormingOutcome::Refused { node, detail, .. })) => {
                problem(code::BAD_REQUEST, format!("node {node}: {detail}"))
            }
            Err(ballots::FormError::Outcome(_)) => {
                problem(code::INTERNAL, "the attempt to form the cluster ended without a result")
            }
            Err(ballots::FormError::Silent(nodes)) => {
                let nodes = nodes.iter().map(ToString::to_string).collect();
                let hint =
                    "check that every listed node is running, then send the same request again";
                not_ready("not all listed nodes responded".to_string(), nodes, hint)
            }
        }
    }

    fn first(&self, request: &InitRequest) -> Answered<NewCluster> {
        let members = self.named(request)?;
        copies_where_members_are(&members, &request.replication)?;
        let mut defaults = request.defaults.clone().unwrap_or_default().settings();
        let known = self.0.gossip.borrow().members(self.0.now_ms());
        if known
            .iter()
            .any(|node| members.contains_key(&node.id) && !restore::is_supported_by(&node.version))
        {
            // That node could not read the setting.
            defaults.atomic = Atomic::Off;
        }
        let copies = request.replication.values().sum();
        let bits =
            request.partition_bits.unwrap_or_else(|| layout::suggest_bits(members.len(), copies));
        let mut rng = self.0.rng.borrow_mut();
        let mut secret = [0; 32];
        rng.fill_bytes(&mut secret);
        Ok(NewCluster {
            cluster_id: ClusterId::from_random(&mut *rng),
            cluster_name: request.cluster_name.clone(),
            seed: rng.next_u64(),
            token_secret: TokenSecret(secret),
            partition_bits: bits,
            members,
            replication: request.replication.clone(),
            defaults,
        })
    }

    /// The nodes that an init names, by peer address or node id, as gossip knows them.
    fn named(&self, request: &InitRequest) -> Answered<BTreeMap<NodeId, Member>> {
        if request.nodes.len() > MAX_MEMBERS {
            return problem(
                code::BAD_REQUEST,
                format!("`nodes` lists more than {MAX_MEMBERS} nodes"),
            );
        }
        let now = self.0.now_ms();
        let known = self.0.gossip.borrow().members(now);
        let (mut members, mut unheard) = (BTreeMap::new(), Vec::new());
        for name in &request.nodes {
            let found =
                known.iter().find(|m| m.addresses.peer == *name || m.id.to_string() == *name);
            match found {
                Some(view) => members.insert(view.id, member(view)),
                None => {
                    unheard.push(name.clone());
                    None
                }
            };
        }
        if unheard.is_empty() {
            return Ok(members);
        }
        let hint = "check that the nodes are running and list each other as seeds, then try again";
        not_ready("gossip has not discovered every listed node yet".to_string(), unheard, hint)
    }

    /// A blank node must not form a second cluster beside one that it hears of: a volume of another
    /// cluster would block it for ever, and a node that lost its volume would split its own.
    fn nobody_belongs_elsewhere(&self) -> Answered<()> {
        let known = self.0.gossip.borrow().members(self.0.now_ms());
        let belongs = |m: &&MemberView| !m.cluster.is_nil() || m.document.is_some();
        let formed: Vec<&MemberView> =
            known.iter().filter(|m| !m.me && m.status.is_up()).filter(belongs).collect();
        if formed.is_empty() {
            return Ok(());
        }
        let nodes = formed.iter().map(|m| m.id.to_string()).collect();
        let clusters: BTreeSet<String> =
            formed.iter().filter(|m| !m.cluster.is_nil()).map(|m| m.cluster.to_string()).collect();
        let clusters = clusters.into_iter().collect::<Vec<_>>().join(", ");
        let detail = format!("some discovered nodes already belong to a cluster: {clusters}");
        not_ready(detail, nodes, WRONG_VOLUME)
    }
}

/// Refuses copies that no document may ask for, and a member in a data center without any: it would own
/// nothing, most likely by a slip in its settings.
fn copies_where_members_are(
    members: &BTreeMap<NodeId, Member>,
    replication: &BTreeMap<String, u32>,
) -> Answered<()> {
    if !(1..=MAX_DATACENTERS).contains(&replication.len()) {
        let detail = format!("`replication` names {} data centers", replication.len());
        let hint =
            format!("list 1 to {MAX_DATACENTERS} data centers, each with its replication factor");
        return Err(Box::new(Problem::new(code::BAD_REQUEST, detail).hint(hint)));
    }
    let wrong = replication.iter().find(|(_, copies)| !(1..=MAX_REPLICATION).contains(copies));
    if let Some((datacenter, copies)) = wrong {
        let detail =
            format!("`replication` requests {copies} replicas in data center {datacenter}");
        let hint =
            format!("the replication factor of a data center must be 1 to {MAX_REPLICATION}");
        return Err(Box::new(Problem::new(code::BAD_REQUEST, detail).hint(hint)));
    }
    let elsewhere = members.iter().find(|(_, m)| !replication.contains_key(&m.datacenter));
    let Some((node, member)) = elsewhere else { return Ok(()) };
    let named = replication.keys().cloned().collect::<Vec<_>>().join(", ");
    let detail = format!(
        "node {node} is in data center {}, but `replication` lists only {named}",
        member.datacenter
    );
    let hint = "add its data center to `replication`, or correct node.datacenter on that node";
    Err(Box::new(Problem::new(code::BAD_REQUEST, detail).hint(hint)))
}

fn unplannable(error: layout::PlanError) -> Box<Problem> {
    let hint = "start more nodes or lower the replication factor; to try several nodes on one host, \
         give each its own node.machine";
    Box::new(match error {
        layout::PlanError::TooFewMachines { .. } => Problem::from(error).hint(hint),
        layout::PlanError::TooManyBits(_) => error.into(),
    })
}

/// Whether two first documents were made from the same request.
fn same_wish(asked: &Document, formed: &Document) -> bool {
    asked.cluster_name == formed.cluster_name
        && asked.replication == formed.replication
        && asked.partition_bits == formed.partition_bits
        && asked.defaults == formed.defaults
        && asked.restores == formed.restores
        && asked.members.keys().eq(formed.members.keys())
}
