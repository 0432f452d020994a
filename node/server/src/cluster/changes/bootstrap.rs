//! Cluster bootstrap (`POST /v1/cluster/init`): builds the first cluster document from the gossip
//! of the listed nodes.
//!
//! The request is rejected before any vote if a node is undiscovered or silent, or this node sees
//! an existing cluster. If it fails later, the votes stay, and repeating the request completes the
//! attempt.

use std::collections::{BTreeMap, BTreeSet};

use kvasir_admin_api::problem::code;
use kvasir_admin_api::text::{named, short_id};
use kvasir_admin_api::{ApiResult, DocumentResponse, InitRequest, Problem};
use kvasir_core::consensus::BootstrapOutcome;
use kvasir_core::gossip::MemberView;
use kvasir_core::id::{ClusterId, NodeId};
use kvasir_core::ring::document::check::MAX_MEMBERS;
use kvasir_core::ring::document::check::{MAX_DATACENTERS, MAX_REPLICATION};
use kvasir_core::ring::planner::first::NewCluster;
use kvasir_core::ring::planner::layout;
use kvasir_core::ring::{Document, Member, RestoreLocks, SealedDocument, TokenSecret};
use rand::Rng;

use super::{Changes, RESPONSE_TIMEOUT, member, problem, to_json};
use crate::cluster::{ballots, feature_level};

const JOIN_INSTEAD: &str = "add this node to that cluster with `kvasir ring apply join`; a separate \
                            cluster needs its own nodes and node.seeds";
const UPGRADE_FIRST: &str = "upgrade that cluster, then add this node with `kvasir ring apply join`; \
                             a separate cluster needs its own nodes and node.seeds";
const UNFINISHED: &str = "start every node of the unfinished request and send it again; if one is \
                          lost, empty the data directories of the nodes that report NOT FORMED";

fn not_ready<T>(detail: String, nodes: Vec<String>, hint: &str) -> ApiResult<T> {
    let problem = Problem::new(code::NODES_NOT_READY, detail).hint(hint);
    Err(Box::new(problem.fact("nodes", nodes)))
}

fn no_response<T>(nodes: &[NodeId], hint: &str) -> ApiResult<T> {
    let detail = match nodes {
        [] => "not all listed nodes responded".to_string(),
        _ => format!("{} did not respond", named("node", nodes.iter().copied().map(short_id))),
    };
    not_ready(detail, nodes.iter().map(ToString::to_string).collect(), hint)
}

impl Changes {
    /// Forms a cluster of the listed nodes. Fails if a different request has already formed it.
    pub async fn form(&self, request: InitRequest) -> ApiResult<DocumentResponse> {
        if let Some(newest) = self.0.newest() {
            let newest = DocumentResponse::new(&newest, false);
            let problem =
                Problem::new(code::ALREADY_FORMED, "this node is already part of a cluster");
            return Err(Box::new(problem.fact("newest", to_json(&newest))));
        }
        if self.0.acceptor.lock().await.state().init.is_none() {
            self.check_no_existing_cluster()?;
        }
        let cluster = self.new_cluster(&request)?;
        let (mut document, warnings) = Document::first(cluster).map_err(plan_problem)?;
        // A vote binds its node, so none is cast for a node that may never return.
        document.feature_level = match feature_level::initial_level(&self.0, &document).await {
            Ok(level) => level,
            Err(silent) => {
                let hint = "check that every listed node is running, then send the request again";
                return no_response(&silent, hint);
            }
        };
        if request.await_restore {
            document.restores = RestoreLocks::initial();
        }
        for warning in warnings {
            tracing::warn!(%warning, "placement warning for the initial layout");
        }
        let (control, first) = (self.0.clone(), SealedDocument::new(document));
        let requested = first.clone();
        let attempt = tokio::task::spawn_local(async move { ballots::form(&control, first).await });
        let outcome = match tokio::time::timeout(RESPONSE_TIMEOUT, attempt).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) | Err(_) => Err(ballots::FormError::NoResponse(Vec::new())),
        };
        match outcome {
            // This includes finishing an earlier attempt of the same request.
            Ok(formed) if is_same_request(&requested, &formed) => {
                Ok(DocumentResponse::new(&formed, true))
            }
            Ok(formed) => {
                let detail = "the cluster was formed by an earlier init request";
                let newest = DocumentResponse::new(&formed, false);
                let problem = Problem::new(code::ALREADY_FORMED, detail);
                Err(Box::new(problem.fact("newest", to_json(&newest))))
            }
            Err(ballots::FormError::Outcome(BootstrapOutcome::Conflict {
                node,
                chosen: false,
                ..
            })) => {
                let detail = format!("node {node} has accepted another, unfinished init request");
                not_ready(detail, vec![node.to_string()], UNFINISHED)
            }
            Err(ballots::FormError::Outcome(BootstrapOutcome::Conflict {
                node, holds, ..
            })) => {
                let detail = format!(
                    "node {node} belongs to another cluster, {}; no cluster was formed",
                    holds.cluster_id
                );
                not_ready(detail, vec![node.to_string()], JOIN_INSTEAD)
            }
            Err(ballots::FormError::Outcome(BootstrapOutcome::Refused {
                node, detail, ..
            })) => problem(code::BAD_REQUEST, format!("node {node}: {detail}")),
            Err(ballots::FormError::Outcome(_)) => {
                problem(code::INTERNAL, "the attempt to form the cluster ended without a result")
            }
            Err(ballots::FormError::NoResponse(nodes)) => no_response(&nodes, UNFINISHED),
        }
    }

    fn new_cluster(&self, request: &InitRequest) -> ApiResult<NewCluster> {
        let members = self.resolve_members(request)?;
        check_replication(&members, request)?;
        let defaults = request.defaults.clone().unwrap_or_default().settings();
        let replicas = request.replication.values().sum();
        let bits =
            request.partition_bits.unwrap_or_else(|| layout::suggest_bits(members.len(), replicas));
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

    /// Looks up the listed nodes in gossip, by peer address or node id.
    fn resolve_members(&self, request: &InitRequest) -> ApiResult<BTreeMap<NodeId, Member>> {
        if request.nodes.len() > MAX_MEMBERS {
            return problem(
                code::BAD_REQUEST,
                format!("`nodes` lists more than {MAX_MEMBERS} nodes"),
            );
        }
        let now = self.0.now_ms();
        let discovered = self.0.gossip.borrow().members(now);
        let (mut members, mut undiscovered) = (BTreeMap::new(), Vec::new());
        for name in &request.nodes {
            let found =
                discovered.iter().find(|m| m.addresses.peer == *name || m.id.to_string() == *name);
            match found {
                Some(view) => members.insert(view.id, member(view)),
                None => {
                    undiscovered.push(name.clone());
                    None
                }
            };
        }
        if undiscovered.is_empty() {
            return Ok(members);
        }
        let hint = "check that the nodes are running and list each other as seeds, then try again";
        not_ready("gossip has not discovered every listed node yet".to_string(), undiscovered, hint)
    }

    /// Checks that no live, discovered node belongs to a cluster. A blank node must not form a
    /// second cluster beside an existing one. A node from another cluster would block the attempt
    /// forever, and a member that merely lost its volume would split its own cluster.
    fn check_no_existing_cluster(&self) -> ApiResult<()> {
        let discovered = self.0.gossip.borrow().members(self.0.now_ms());
        let belongs = |m: &&MemberView| !m.cluster.is_nil() || m.document.is_some();
        let formed: Vec<&MemberView> =
            discovered.iter().filter(|m| !m.is_local && m.status.is_up()).filter(belongs).collect();
        if formed.is_empty() {
            return self.check_no_older_peer();
        }
        let nodes = formed.iter().map(|m| m.id.to_string()).collect();
        let names = named("node", formed.iter().map(|m| short_id(m.id)));
        let clusters: BTreeSet<String> =
            formed.iter().filter(|m| !m.cluster.is_nil()).map(|m| m.cluster.to_string()).collect();
        let clusters = clusters.into_iter().collect::<Vec<_>>().join(", ");
        let detail =
            format!("some discovered nodes already belong to a cluster: {clusters} ({names})");
        not_ready(detail, nodes, JOIN_INSTEAD)
    }

    /// Gossip cannot discover the cluster of a peer whose version is too old to talk to. One that
    /// has stopped still counts, since it is probably being upgraded.
    fn check_no_older_peer(&self) -> ApiResult<()> {
        let seeds = self.0.seeds.borrow();
        let older_seeds = seeds.iter().filter(|seed| self.0.peers.is_too_old(seed)).cloned();
        let inbound = self.0.me.refused_as_too_old().into_iter().map(|node| node.to_string());
        let older = Vec::from_iter(older_seeds.chain(inbound));
        let Some(first) = older.first() else { return Ok(()) };
        let detail = format!("the peer {first} runs a version before 0.9, and may have a cluster");
        // Not `nodes_not_ready`, on which the command line waits: no wait makes this request right.
        let problem = Problem::new(code::FEATURE_LEVEL_TOO_LOW, detail).hint(UPGRADE_FIRST);
        Err(Box::new(problem.fact("nodes", older)))
    }
}

/// Rejects invalid replication factors, and a member in a data center that is not listed. Such a
/// member would own nothing, most likely because of a mistake in its configuration.
fn check_replication(
    members: &BTreeMap<NodeId, Member>,
    InitRequest { replication, witnesses, .. }: &InitRequest,
) -> ApiResult<()> {
    if let Some(name) = witnesses.iter().find(|name| replication.contains_key(*name)) {
        let detail = format!("data center {name} cannot both hold replicas and be a witness");
        return Err(Box::new(Problem::new(code::BAD_REQUEST, detail).hint("name it only once")));
    }
    if !(1..=MAX_DATACENTERS).contains(&replication.len()) {
        let detail = format!("`replication` names {} data centers", replication.len());
        let hint =
            format!("list 1 to {MAX_DATACENTERS} data centers, each with its replication factor");
        return Err(Box::new(Problem::new(code::BAD_REQUEST, detail).hint(hint)));
    }
    let invalid =
        replication.iter().find(|(_, replicas)| !(1..=MAX_REPLICATION).contains(replicas));
    if let Some((datacenter, replicas)) = invalid {
        let detail =
            format!("`replication` requests {replicas} replicas in data center {datacenter}");
        let hint =
            format!("the replication factor of a data center must be 1 to {MAX_REPLICATION}");
        return Err(Box::new(Problem::new(code::BAD_REQUEST, detail).hint(hint)));
    }
    let is_listed = |name| replication.contains_key(name) || witnesses.contains(name);
    let elsewhere = members.iter().find(|(_, member)| !is_listed(&member.datacenter));
    let Some((node, member)) = elsewhere else { return Ok(()) };
    let named = replication.keys().cloned().collect::<Vec<_>>().join(", ");
    let detail = format!(
        "node {node} is in data center {}, but `replication` lists only {named}",
        member.datacenter
    );
    let hint =
        "add its data center to `replication` or `witnesses`, or correct its node.datacenter";
    Err(Box::new(Problem::new(code::BAD_REQUEST, detail).hint(hint)))
}

fn plan_problem(error: layout::PlanError) -> Box<Problem> {
    let hint = "start more nodes or lower the replication factor; to try several nodes on one host, \
         give each its own node.machine";
    Box::new(match error {
        layout::PlanError::TooFewMachines { .. } => Problem::from(error).hint(hint),
        layout::PlanError::TooManyBits(_) => error.into(),
    })
}

/// Whether two first documents were made from the same request.
fn is_same_request(requested: &Document, formed: &Document) -> bool {
    requested.cluster_name == formed.cluster_name
        && requested.replication == formed.replication
        && requested.partition_bits == formed.partition_bits
        && requested.defaults == formed.defaults
        && requested.restores == formed.restores
        && requested.members.keys().eq(formed.members.keys())
}
