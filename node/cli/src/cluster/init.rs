//! `kvasir init`: forms a cluster from the nodes that have found each other by gossip.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use hyper::Method;
use kvasir_admin_api::problem::code;
use kvasir_admin_api::{BucketDefaults, ClusterStatus, InitRequest, NodeStatus, Status, routes};
use kvasir_core::quorum::ConsistencyLevel;
use kvasir_core::ring::document::check::MAX_REPLICATION;
use tokio::time::{Instant, sleep};

use super::{get_json, render};
use crate::client::{ApiRequest, Client};
use crate::failure::{Exit, Failure};
use crate::output::{self, Format};
use crate::{AdminTarget, duration};

const DEFAULT_REPLICAS: u32 = 3;
/// Without `--nodes`, the node count must be stable for this long, so that gossip can find all
/// nodes.
const SETTLE_TIME: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Arguments of `kvasir init`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  kvasir init
  kvasir init --name prod --nodes 5 --admin node1.example.org
  kvasir init --replicas dc1=3 --replicas dc2=2
  kvasir init --nodes 7 --witness dc3 -r local_quorum -w local_quorum

Start the nodes first, each with some of the others in node.seeds. All nodes that are up become
members. The name cannot be changed later. The command is idempotent.
With an access file it requires `cluster: operate`.")]
pub struct Init {
    /// Name of the cluster [default: kvasir]
    #[arg(long)]
    pub name: Option<String>,
    /// Replication factor of every data center, or of the named one; may be repeated [default: 3]
    #[arg(long, value_name = "[DC=]N", value_delimiter = ',', value_parser = replicas)]
    pub replicas: Vec<(Option<String>, u32)>,
    /// Data center whose nodes vote on cluster changes but hold no data; may be repeated
    #[arg(long, value_name = "DC", value_delimiter = ',')]
    pub witness: Vec<String>,
    /// Default read consistency level, which `kvasir bucket defaults` can change [default: quorum]
    #[arg(short, value_name = "LEVEL")]
    pub r: Option<ConsistencyLevel>,
    /// Default write consistency level [default: quorum]
    #[arg(short, value_name = "LEVEL")]
    pub w: Option<ConsistencyLevel>,
    /// Wait until this many nodes are up
    #[arg(long, value_name = "N")]
    pub nodes: Option<usize>,
    /// Refuse clients and backups until `kvasir backup restore` has finished
    #[arg(long)]
    pub await_restore: bool,
    /// How long to wait for the nodes
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration)]
    pub wait: Duration,
    /// Connection and output options
    #[command(flatten)]
    pub admin: AdminTarget,
}

fn replicas(text: &str) -> Result<(Option<String>, u32), String> {
    let (datacenter, count) =
        text.rsplit_once('=').map_or((None, text), |(name, count)| (Some(name.to_owned()), count));
    let count = count.parse().ok().filter(|count| (1..=MAX_REPLICATION).contains(count));
    Ok((datacenter, count.ok_or(format!("expected 1 to {MAX_REPLICATION}, as in 3 or dc1=3"))?))
}

/// Forms the cluster and waits until all its nodes serve.
pub async fn init(arguments: &Init) -> Result<Exit, Failure> {
    let (client, started) = (arguments.admin.client()?, Instant::now());
    let mut bootstrap =
        Bootstrap { arguments, client, up_count_since: (0, started), sent: Sent::Nothing };
    let mut last_message = String::new();
    let status = loop {
        match bootstrap.step().await {
            Err(failure)
                if failure.exit == Exit::Unavailable && started.elapsed() < arguments.wait =>
            {
                if started.elapsed() > 2 * SETTLE_TIME && last_message != failure.message {
                    eprintln!("waiting: {}", crate::sanitize::escaped(&failure.message));
                    last_message = failure.message;
                }
                sleep(POLL_INTERVAL).await;
            }
            outcome => break outcome?,
        }
    };
    let headline = if bootstrap.sent != Sent::Nothing {
        "the cluster is formed"
    } else {
        "the cluster was already formed; nothing changed"
    };
    match arguments.admin.target.output {
        Format::Json => output::print_json(&status)?,
        Format::Table => output::print_line(&format!(
            "{headline}\n{}",
            render::status(&status, crate::now_ms() / 1000, false)
        ))?,
    }
    Ok(Exit::Ok)
}

struct Bootstrap<'a> {
    arguments: &'a Init,
    client: Client,
    /// The number of nodes that are up, and when that number last changed.
    up_count_since: (usize, Instant),
    sent: Sent,
}

/// What became of this command's latest init request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sent {
    Nothing,
    /// It was refused or got no response, and may yet take effect.
    Unconfirmed,
    Accepted,
    /// Another request formed the cluster.
    Overtaken,
}

impl Bootstrap<'_> {
    /// Makes one attempt, and returns the status once the cluster is formed. A failure with
    /// [`Exit::Unavailable`] means that the caller should wait and try again.
    async fn step(&mut self) -> Result<Status, Failure> {
        let status: Status = get_json(&self.client, routes::STATUS).await?;
        let starting = || {
            Failure::new(
                Exit::Unavailable,
                "the cluster is formed, but not all nodes are serving yet",
                "kvasir status",
            )
        };
        if let Some(cluster) = &status.cluster {
            if self.sent == Sent::Overtaken {
                self.arguments.check_defaults_too(cluster, &status)?;
            } else {
                self.arguments.check_formed(cluster, &status)?;
            }
            // A cluster that was formed earlier may be degraded, or only a moment old.
            let is_done = match self.sent {
                Sent::Accepted => status.has_started(),
                _ => !status.has_starting_member(),
            };
            return if is_done { Ok(status) } else { Err(starting()) };
        }
        // Behind a load balancer, the status may come from a node that has not heard yet.
        if matches!(self.sent, Sent::Accepted | Sent::Overtaken) {
            return Err(starting());
        }
        let up: Vec<_> = status.nodes.iter().filter(|node| node.liveness.is_up()).collect();
        if up.len() != self.up_count_since.0 {
            self.up_count_since = (up.len(), Instant::now());
        }
        let request = self.arguments.request(&up)?;
        if self.arguments.nodes.is_none() && self.up_count_since.1.elapsed() < SETTLE_TIME {
            return Err(Failure::new(
                Exit::Unavailable,
                "more nodes may appear",
                "set the expected number of nodes with --nodes",
            ));
        }
        let body = serde_json::to_vec(&request).expect("plain data always has a JSON form").into();
        let headers = vec![("content-type", "application/json".to_owned())];
        self.sent = Sent::Unconfirmed;
        let reply = self
            .client
            .send(&ApiRequest {
                method: Method::POST,
                headers,
                body,
                ..ApiRequest::get(routes::INIT)
            })
            .await?;
        self.sent = match reply.status {
            200 => Sent::Accepted,
            _ if reply.is_problem(code::ALREADY_FORMED) => Sent::Overtaken,
            _ => return Err(Failure::from(&reply)),
        };
        Err(starting())
    }
}

impl Init {
    /// Returns the replication factors for `datacenters` and for those named in `--replicas`.
    fn replication<'a>(
        &self,
        datacenters: impl Iterator<Item = &'a String>,
    ) -> BTreeMap<String, u32> {
        let default_count = self
            .replicas
            .iter()
            .rfind(|(name, _)| name.is_none())
            .map_or(DEFAULT_REPLICAS, |(_, count)| *count);
        let named = self.replicas.iter().filter_map(|(name, count)| Some((name.clone()?, *count)));
        let datacenters = datacenters.filter(|name| !self.witness.contains(name));
        datacenters.map(|name| (name.clone(), default_count)).chain(named).collect()
    }

    fn request(&self, up: &[&NodeStatus]) -> Result<InitRequest, Failure> {
        const SEEDS: &str = "start more nodes, each with the peer address of another in node.seeds";
        if let Some(expected) = self.nodes.filter(|expected| up.len() < *expected) {
            return Err(Failure::new(
                Exit::Unavailable,
                format!("{} of {expected} nodes are up", up.len()),
                SEEDS,
            ));
        }
        let is_absent = |name: &&String| !up.iter().any(|node| node.datacenter == **name);
        if let Some(name) = self.witness.iter().find(is_absent) {
            let message = format!("no node is up in data center {name}");
            return Err(Failure::new(
                Exit::Unavailable,
                message,
                "--witness takes the witness's node.datacenter",
            ));
        }
        let replication = self.replication(up.iter().map(|node| &node.datacenter));
        for (datacenter, replicas) in &replication {
            let nodes = up.iter().filter(|node| node.datacenter == *datacenter).count();
            if nodes < *replicas as usize {
                let message = format!(
                    "{replicas} replicas need {replicas} nodes, and data center {datacenter} has {nodes}"
                );
                return Err(Failure::new(
                    Exit::Unavailable,
                    message,
                    format!("{SEEDS}; or lower the replication factor with --replicas N"),
                ));
            }
        }
        Ok(InitRequest {
            cluster_name: self.name.as_deref().unwrap_or(InitRequest::DEFAULT_NAME).to_owned(),
            replication,
            partition_bits: None,
            nodes: up.iter().map(|node| node.id.to_string()).collect(),
            witnesses: self.witness.clone(),
            defaults: self.r.or(self.w).map(|_| BucketDefaults {
                r: self.r,
                w: self.w,
                ..Default::default()
            }),
            await_restore: self.await_restore,
        })
    }

    /// Like [`Self::check_formed`], but also for the settings that the arguments leave out.
    fn check_defaults_too(&self, cluster: &ClusterStatus, status: &Status) -> Result<(), Failure> {
        let mut explicit = self.clone();
        explicit.name.get_or_insert_with(|| InitRequest::DEFAULT_NAME.to_owned());
        explicit.replicas.insert(0, (None, DEFAULT_REPLICAS));
        explicit.r.get_or_insert(ConsistencyLevel::Quorum);
        explicit.w.get_or_insert(ConsistencyLevel::Quorum);
        explicit.check_formed(cluster, status)?;
        if !self.await_restore && !cluster.restores.is_empty() {
            let hint = "run `kvasir backup restore`; a new cluster needs empty data directories";
            return Err(Failure::error("the cluster is already formed and awaits a restore", hint));
        }
        Ok(())
    }

    /// Fails if the existing cluster does not match the arguments.
    fn check_formed(&self, cluster: &ClusterStatus, status: &Status) -> Result<(), Failure> {
        let (r, w) = (cluster.defaults.r, cluster.defaults.w);
        if (self.r.unwrap_or(r), self.w.unwrap_or(w)) != (r, w) {
            let message = format!("the cluster is already formed with r={r} and w={w}");
            return Err(Failure::error(message, "change them with `kvasir bucket defaults`"));
        }
        let is_witness = |name: &String| {
            status.datacenters.iter().any(|site| site.name == *name && site.replicas == 0)
        };
        let difference = if self.name.as_ref().is_some_and(|name| *name != cluster.cluster_name) {
            format!("is named {}", cluster.cluster_name)
        } else if !self.replicas.is_empty()
            && self.replication(cluster.replication.keys()) != cluster.replication
        {
            format!("has replication factors {:?}", cluster.replication)
        } else if self.nodes.is_some_and(|nodes| nodes > cluster.members as usize) {
            format!("has {} members", cluster.members)
        } else if let Some(name) = self.witness.iter().find(|name| !is_witness(name)) {
            format!("has no witness in data center {name}")
        } else if self.await_restore && cluster.restores.is_empty() {
            "is not waiting for a restore".to_owned()
        } else {
            return Ok(());
        };
        let hint =
            "`kvasir ring apply join` adds nodes; a new cluster needs empty data directories";
        Err(Failure::error(format!("the cluster is already formed and {difference}"), hint))
    }
}
