//! Starts, forms and stops the node processes of a local cluster.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use hyper::Method;
use kvasir_admin_api::problem::code;
use kvasir_admin_api::{DocumentResponse, Problem, Status, routes};
use kvasir_core::id::NodeId;
use tokio::time::Instant;

use super::admin_token::AdminToken;
use super::child::{NodeProcess, ProcessState};
use super::links::Links;
use super::plan::{NodePlan, Topology, join_urls};
use crate::client::{ApiRequest, Client, RequestLimits, RetryPolicy};
use crate::credentials::Credentials;
use crate::failure::{Exit, Failure};
use crate::{output, servers};

const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a node may take to shut down before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for a node to be ready before checking whether it has left the cluster.
const LEFT_CHECK_INTERVAL: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

const TOPOLOGY_FILE: &str = "kvasir-dev.json";

pub struct DevCluster {
    /// The nodes, indexed by number. Nodes that have left keep their index and never run again.
    pub nodes: Vec<NodeProcess>,
    pub topology: Topology,
    plans: Vec<NodePlan>,
    base_port: u16,
    folder: PathBuf,
    settings: Vec<String>,
    /// Node IDs by number. An ID is nil until the node has reported it.
    ids: Vec<NodeId>,
    links: Links,
    token: AdminToken,
}

impl DevCluster {
    /// Creates a cluster without starting any node.
    pub fn new(
        topology: Topology,
        base_port: u16,
        folder: &Path,
        mut settings: Vec<String>,
    ) -> Result<Self, Failure> {
        let plans = topology.plan(base_port, folder)?;
        if !topology.formed {
            plans.iter().try_for_each(check_folder)?;
        }
        let nodes = plans.iter().cloned().map(NodeProcess::new).collect();
        let (folder, ids) = (folder.to_path_buf(), vec![NodeId::nil(); plans.len()]);
        let (links, token) = (Links::default(), AdminToken::for_settings(&mut settings)?);
        Ok(Self { nodes, topology, plans, base_port, folder, settings, ids, links, token })
    }

    pub fn load_topology(folder: &Path) -> Result<Option<Topology>, Failure> {
        let path = folder.join(TOPOLOGY_FILE);
        let Ok(text) = std::fs::read(&path) else { return Ok(None) };
        serde_json::from_slice(&text).map(Some).map_err(|error| {
            Failure::error(
                format!("{} cannot be read: {error}", path.display()),
                "choose another directory with --keep DIR",
            )
        })
    }

    pub fn save(&self) -> Result<(), Failure> {
        let path = self.folder.join(TOPOLOGY_FILE);
        let text = serde_json::to_string_pretty(&self.topology).unwrap_or_default();
        std::fs::write(&path, text).map_err(|error| {
            Failure::error(
                format!("{} cannot be written: {error}", path.display()),
                "choose a writable directory with --keep DIR",
            )
        })
    }

    /// Returns the numbers of all nodes that have not left, running or not.
    pub fn numbers(&self) -> BTreeSet<usize> {
        let is_removed = |number: &usize| self.topology.removed.contains(&(*number as u16));
        (0..self.nodes.len()).filter(|number| !is_removed(number)).collect()
    }

    /// Returns the plans of all nodes that have not left.
    pub fn plans(&self) -> Vec<NodePlan> {
        self.numbers().into_iter().map(|number| self.plans[number].clone()).collect()
    }

    /// Starts all nodes, forms the cluster if necessary, and waits until all are ready.
    pub async fn bring_up(&mut self) -> Result<(), Failure> {
        let deadline = Instant::now() + START_TIMEOUT;
        let numbers = self.numbers();
        for number in &numbers {
            self.start(*number).await?;
        }
        let nodes = if numbers.len() == 1 { "node" } else { "nodes" };
        eprintln!("starting {} {nodes} ...", numbers.len());
        for number in &numbers {
            self.wait(*number, deadline, routes::STATUS).await?;
            self.ids[*number] = self.fetch_id(*number).await?;
        }
        if !self.topology.formed {
            eprintln!("forming the cluster ...");
            self.form(deadline).await?;
            self.topology.formed = true;
            self.save()?;
        }
        for number in &numbers {
            self.wait_ready_or_left(*number, deadline).await?;
        }
        self.wait_for_gossip(deadline).await
    }

    /// Waits until a node is ready, or retires it if it has left the cluster. That happens if an
    /// earlier `kvasir dev` exited before it could record the departure.
    async fn wait_ready_or_left(
        &mut self,
        number: usize,
        deadline: Instant,
    ) -> Result<(), Failure> {
        loop {
            let next_check = deadline.min(Instant::now() + LEFT_CHECK_INTERVAL);
            match self.wait(number, next_check, routes::READYZ).await {
                Err(_) if self.has_left(number).await => {
                    eprintln!("node {number} has left the cluster and will not be started again");
                    return self.retire(number).await.map(drop);
                }
                Err(_)
                    if next_check < deadline
                        && self.nodes[number].state() == ProcessState::Running => {}
                other => return other,
            }
        }
    }

    /// Returns whether another node's cluster document no longer lists this node as a member.
    async fn has_left(&self, number: usize) -> bool {
        let check = async {
            let client = self.admin_client_excluding(number, Duration::from_secs(5)).ok()?;
            let reply = client.send(&ApiRequest::get(routes::DOCUMENT)).await.ok()?;
            let response = serde_json::from_slice::<DocumentResponse>(&reply.body).ok()?;
            let members = response.document["members"].as_object()?.clone();
            Some(!members.contains_key(&self.ids[number].to_string()))
        };
        check.await.unwrap_or(false)
    }

    /// Permanently stops a node that has left. Returns false if it had to be killed.
    pub async fn retire(&mut self, number: usize) -> Result<bool, Failure> {
        self.topology.removed.insert(number as u16);
        self.save()?;
        Ok(self.nodes[number].stop(STOP_TIMEOUT).await)
    }

    /// Adds a node without starting it, and returns its number.
    pub fn add_node(&mut self) -> Result<usize, Failure> {
        let topology = Topology { nodes: self.topology.nodes + 1, ..self.topology.clone() };
        topology.check()?;
        let plans = topology.plan(self.base_port, &self.folder)?;
        let number = self.nodes.len();
        check_folder(&plans[number])?;
        self.nodes.push(NodeProcess::new(plans[number].clone()));
        (self.plans, self.topology) = (plans, topology);
        self.ids.push(NodeId::nil());
        Ok(number)
    }

    /// Undoes `add_node` for a node that has not joined the cluster.
    pub async fn remove_last_node(&mut self) {
        if let Some(mut node) = self.nodes.pop() {
            node.kill().await;
            self.topology.nodes -= 1;
            self.plans.pop();
            self.ids.pop();
        }
    }

    /// Starts one node with the current network faults.
    pub async fn start(&mut self, number: usize) -> Result<(), Failure> {
        self.nodes[number].start(&self.plans, &self.settings)?;
        let rules = self.links.fault_rules(number, &self.ids);
        self.nodes[number].send_fault_rules(&rules).await;
        Ok(())
    }

    /// Fetches and stores the ID of a node whose admin port is up.
    pub async fn discover_id(&mut self, number: usize) -> Result<NodeId, Failure> {
        self.ids[number] = self.fetch_id(number).await?;
        Ok(self.ids[number])
    }

    async fn fetch_id(&self, number: usize) -> Result<NodeId, Failure> {
        let client = self.admin_client(&self.plans[number..=number], Duration::from_secs(5))?;
        let reply = client.send(&ApiRequest::get(routes::STATUS)).await?;
        let status = serde_json::from_slice::<Status>(&reply.body).map_err(|error| {
            let message = format!("the status of node {number} cannot be read: {error}");
            Failure::error(message, "report this as a bug")
        })?;
        Ok(status.answered_by)
    }

    pub fn id_of(&self, number: usize) -> NodeId {
        self.ids[number]
    }

    pub fn number_of(&self, id: &str) -> Option<usize> {
        self.ids.iter().position(|known| known.to_string() == id)
    }

    pub fn links(&self) -> &Links {
        &self.links
    }

    /// Applies these network faults to every running node.
    pub async fn set_links(&mut self, links: Links) {
        self.links = links;
        for number in 0..self.nodes.len() {
            let rules = self.links.fault_rules(number, &self.ids);
            self.nodes[number].send_fault_rules(&rules).await;
        }
    }

    /// Waits until a GET of `path` on the node's admin port returns 200.
    pub async fn wait(
        &mut self,
        number: usize,
        deadline: Instant,
        path: &str,
    ) -> Result<(), Failure> {
        let client = self.admin_client(&self.plans[number..=number], Duration::from_secs(2))?;
        let mut last_error = String::from("no response");
        while Instant::now() < deadline {
            if let Some(status) = self.nodes[number].poll_exit() {
                return Err(self.startup_failure(number, &format!("exited with {status}")));
            }
            match client.send(&ApiRequest::get(path)).await {
                Ok(reply) if reply.status == 200 => return Ok(()),
                Ok(reply) => last_error = String::from_utf8_lossy(&reply.body).trim().to_owned(),
                Err(failure) => last_error = failure.message,
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(self.startup_failure(
            number,
            &format!("is not ready after {}: {last_error}", output::age(START_TIMEOUT)),
        ))
    }

    fn startup_failure(&self, number: usize, message: &str) -> Failure {
        let node = &self.nodes[number];
        // Print the log separately, because a failure's message would escape its line breaks.
        eprint!("the log of node {number} ends with:\n{}", node.log_tail());
        Failure::error(
            format!("node {number} {message}"),
            format!("`kvasir dev --keep DIR` keeps the whole log in DIR/node-{number}/log"),
        )
    }

    async fn form(&self, deadline: Instant) -> Result<(), Failure> {
        let client = self.admin_client(&self.plans[..1], Duration::from_secs(15))?;
        let body =
            serde_json::to_vec(&self.topology.init_request(&self.plans)).map_err(|error| {
                Failure::error(
                    format!("the init request cannot be encoded as JSON: {error}"),
                    "report this as a bug",
                )
            })?;
        let request = ApiRequest {
            method: Method::POST,
            target: routes::INIT.to_owned(),
            headers: vec![("content-type", "application/json".to_owned())],
            body: Bytes::from(body),
            retry: RetryPolicy::Always,
        };
        loop {
            let failure = match client.send(&request).await {
                Ok(reply) if reply.status == 200 => return Ok(()),
                Ok(reply) => {
                    let problem = serde_json::from_slice::<Problem>(&reply.body).ok();
                    if problem.is_some_and(|problem| problem.code == code::ALREADY_FORMED) {
                        return Ok(());
                    }
                    Failure::from(&reply)
                }
                Err(failure) => failure,
            };
            // The other nodes may not be listening yet, or may not have discovered each other.
            if failure.exit != Exit::Unavailable || Instant::now() + POLL_INTERVAL >= deadline {
                return Err(failure);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until every running node sees all reachable running nodes as up. A new node reports
    /// ready before gossip has discovered the others, and would fail to reach a quorum.
    pub async fn wait_for_gossip(&self, deadline: Instant) -> Result<(), Failure> {
        let running = self.nodes.iter().filter(|node| node.state() == ProcessState::Running);
        let running: Vec<&NodePlan> = running.map(|node| &node.plan).collect();
        loop {
            let mut complete = true;
            for plan in &running {
                let linked = |other: &&&NodePlan| {
                    self.links.is_connected(usize::from(plan.number), usize::from(other.number))
                };
                let expected = running.iter().filter(linked).count();
                complete &= self.nodes_up(plan).await?.is_some_and(|up| up >= expected);
            }
            if complete {
                return Ok(());
            }
            if Instant::now() + POLL_INTERVAL >= deadline {
                return Err(Failure::new(
                    Exit::Unavailable,
                    "the nodes are running but have not discovered each other through gossip",
                    "run `kvasir dev --keep DIR` and read DIR/node-0/log",
                ));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns how many nodes a node considers up, or `None` if it does not respond.
    pub async fn nodes_up(&self, plan: &NodePlan) -> Result<Option<usize>, Failure> {
        let client = self.admin_client(std::slice::from_ref(plan), Duration::from_secs(2))?;
        let reply = client.send(&ApiRequest::get(routes::STATUS)).await.ok();
        let status = reply.and_then(|r| serde_json::from_slice::<Status>(&r.body).ok());
        Ok(status.map(|status| status.nodes.iter().filter(|node| node.liveness.is_up()).count()))
    }

    /// Returns the number and exit status of each node that has exited since the last call.
    pub fn poll_exits(&mut self) -> Vec<(usize, String)> {
        let mut exits = Vec::new();
        for (number, node) in self.nodes.iter_mut().enumerate() {
            if let Some(status) = node.poll_exit() {
                exits.push((number, status.to_string()));
            }
        }
        exits
    }

    /// Stops all nodes, killing those that do not exit in time. Returns how many were killed.
    pub async fn stop(&mut self) -> usize {
        let stopping = self.nodes.iter_mut().map(|node| node.stop(STOP_TIMEOUT));
        join_all(stopping).await.into_iter().filter(|stopped| !stopped).count()
    }

    /// Returns the comma-separated admin URLs of the running nodes.
    pub fn admin_urls(&self) -> String {
        let running = self.nodes.iter().filter(|node| node.state() == ProcessState::Running);
        let plans: Vec<NodePlan> = running.map(|node| node.plan.clone()).collect();
        join_urls(&plans, NodePlan::admin_url)
    }

    /// Returns an admin client for all running nodes but `number`, with request timeout `total`.
    pub fn admin_client_excluding(
        &self,
        number: usize,
        total: Duration,
    ) -> Result<Client, Failure> {
        let others = self.nodes.iter().filter(|node| {
            node.state() == ProcessState::Running && usize::from(node.plan.number) != number
        });
        let plans: Vec<NodePlan> = others.map(|node| node.plan.clone()).collect();
        let servers = servers::parse("--admin", &join_urls(&plans, NodePlan::admin_url), 0)?;
        let tries = servers.len() as u32;
        let limits = RequestLimits { total, attempt: total / 3, tries };
        self.with_credentials(Client::new("--admin", servers, limits))
    }

    fn admin_client(&self, plans: &[NodePlan], total: Duration) -> Result<Client, Failure> {
        let servers = servers::parse("--admin", &join_urls(plans, NodePlan::admin_url), 0)?;
        self.with_credentials(Client::new(
            "--admin",
            servers,
            RequestLimits { total, attempt: total, tries: 1 },
        ))
    }

    /// Returns the nodes' CA and admin token.
    pub fn credentials(&self) -> Credentials {
        Credentials {
            token_file: self.token.path().map(Path::to_owned),
            ..self.plans[0].credentials()
        }
    }

    /// Returns the nodes' admin token, if any. Ignores the environment, whose token would be for
    /// another cluster.
    pub fn token(&self) -> Result<Option<String>, Failure> {
        self.token.path().map_or(Ok(None), |_| self.credentials().token())
    }

    pub fn with_credentials(&self, client: Client) -> Result<Client, Failure> {
        Ok(client.with_tls(self.credentials().tls()?)?.with_bearer(self.token()?))
    }

    pub fn table(&self) -> String {
        let numbers = self.numbers();
        let rows = numbers.iter().map(|number| {
            let node = &self.nodes[*number];
            let plan = &node.plan;
            let state = match node.state() {
                ProcessState::Running => "running",
                ProcessState::Paused => "paused",
                ProcessState::Stopped => "gone",
            };
            let tls = if plan.tls.is_some() { " --tls" } else { "" };
            let zone = if plan.zone.is_empty() { "-" } else { &plan.zone };
            vec![
                plan.number.to_string(),
                state.to_owned(),
                plan.http_url(),
                plan.admin_url(),
                plan.peer_address(),
                plan.redis.map_or("-".into(), |port| format!("redis-cli{tls} -p {port}")),
                zone.to_owned(),
                plan.datacenter.clone(),
                node.pid().map_or("-".into(), |pid| pid.to_string()),
                plan.log().display().to_string(),
            ]
        });
        let titles =
            ["NODE", "STATE", "HTTP", "ADMIN", "PEERS", "REDIS", "ZONE", "DC", "PID", "LOG"];
        let mut text = output::table(&titles, &[0, 8], rows.collect());
        for line in self.links.describe() {
            text.push('\n');
            text.push_str(&line);
        }
        text
    }
}

/// Fails if the node's directory contains files that were not written for this node.
fn check_folder(plan: &NodePlan) -> Result<(), Failure> {
    let is_empty = std::fs::read_dir(&plan.folder).map_or(true, |mut files| files.next().is_none());
    let config = std::fs::read_to_string(plan.config()).unwrap_or_default();
    if is_empty || config.contains(&format!("machine: dev-{}\n", plan.number)) {
        return Ok(());
    }
    Err(Failure::usage(
        format!("{} contains files that `kvasir dev` did not write", plan.folder.display()),
        "choose another directory with --keep DIR",
    ))
}
