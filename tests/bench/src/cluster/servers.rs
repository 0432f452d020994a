//! Three nodes of a store as processes on loopback. They run in a temporary directory and can be
//! killed and restarted. Dropping the cluster stops them and deletes their data.

use super::protocol::Protocol;
use super::simple_http::{http_request, json_field};
use super::stream::tls_client_config;
use super::{grpc::Grpc, http1::Http1};
use rustls::ClientConfig;
use std::fs::File;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

pub const NODES: usize = 3;
/// The longest wait for a cluster to form or a node to return.
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Store {
    /// Kvasir's defaults: three replicas, quorums of two, and a sync before each acknowledgement.
    /// Buckets are last-write-wins, because etcd also keeps one value per key.
    Kvasir,
    KvasirTls,
    /// etcd's defaults, with a quota large enough for the load. History compaction is off, so
    /// etcd's results do not include its cost.
    Etcd,
}

#[derive(Debug, Clone)]
pub struct Programs {
    pub kvasir: PathBuf,
    pub etcd: PathBuf,
}

struct Node {
    client: SocketAddr,
    peer: SocketAddr,
    admin: SocketAddr,
    child: Option<Child>,
}

pub struct Servers {
    store: Store,
    programs: Programs,
    dir: PathBuf,
    nodes: Vec<Node>,
}

/// Finds free loopback ports below the ephemeral range.
fn ports(count: usize) -> Result<Vec<u16>, String> {
    let first = 20_000 + (std::process::id() % 100) as u16 * 100;
    let free = |port: &u16| TcpListener::bind(("127.0.0.1", *port)).is_ok();
    let found: Vec<u16> = (first..first + 2_000).filter(free).take(count).collect();
    if found.len() < count { Err("no free ports on loopback".into()) } else { Ok(found) }
}

impl Servers {
    /// Starts the nodes and waits until they form a cluster that serves. Creates `dir`, which is
    /// removed on drop.
    pub fn start(store: Store, programs: &Programs, dir: &Path) -> Result<Self, String> {
        let ports = ports(3 * NODES)?;
        let local = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
        let node = |node_ports: &[u16]| Node {
            client: local(node_ports[0]),
            peer: local(node_ports[1]),
            admin: local(node_ports[2]),
            child: None,
        };
        let nodes = ports.chunks(3).map(node).collect();
        std::fs::create_dir_all(dir).map_err(|e| format!("{}: {e}", dir.display()))?;
        let mut servers = Self { store, programs: programs.clone(), dir: dir.into(), nodes };
        if store == Store::KvasirTls {
            servers.create_certificates()?;
        }
        for node in 0..NODES {
            servers.spawn(node)?;
        }
        if store != Store::Etcd {
            servers.form()?;
        }
        servers.wait_until_healthy()?;
        Ok(servers)
    }

    fn spawn(&mut self, node: usize) -> Result<(), String> {
        let mut command = match self.store {
            Store::Kvasir | Store::KvasirTls => self.kvasir(node),
            Store::Etcd => self.etcd(node),
        };
        let log = self.dir.join(format!("log-{node}"));
        let describe = |e: std::io::Error| format!("{}: {e}", log.display());
        let out = File::options().create(true).append(true).open(&log).map_err(describe)?;
        let err = out.try_clone().map_err(describe)?;
        let child = command.stdin(Stdio::null()).stdout(out).stderr(err).spawn();
        let child =
            child.map_err(|e| format!("{:?} cannot be started: {e}", command.get_program()))?;
        self.nodes[node].child = Some(child);
        Ok(())
    }

    fn kvasir(&self, node: usize) -> Command {
        let Node { client, peer, admin, .. } = &self.nodes[node];
        let seeds: Vec<String> = self.nodes.iter().map(|n| format!("\"{}\"", n.peer)).collect();
        let mut command = Command::new(&self.programs.kvasir);
        command.arg("serve");
        for setting in [
            format!("node.data_dir={}", self.dir.join(format!("data-{node}")).display()),
            format!("node.seeds=[{}]", seeds.join(",")),
            format!("node.machine=machine-{node}"),
            "node.datacenter=dc1".to_string(),
            format!("http.listen={client}"),
            format!("peer.listen={peer}"),
            format!("admin.listen={admin}"),
        ] {
            command.arg("--set").arg(setting);
        }
        if self.store == Store::KvasirTls {
            // The admin port also accepts plaintext, for this program's own requests.
            let dir = format!("tls.dir={}", self.dir.join("tls").display());
            for setting in [&dir, "tls.peers=require", "tls.http=require"] {
                command.arg("--set").arg(setting);
            }
        }
        command
    }

    /// Creates a CA and one certificate for all nodes, with `kvasir cert`.
    fn create_certificates(&self) -> Result<(), String> {
        let (ca, node) = (self.dir.join("ca"), self.dir.join("tls"));
        let (ca, node) = (ca.to_string_lossy(), node.to_string_lossy());
        for args in [
            &["ca", "--out", &ca][..],
            &["node", "--ca-dir", &ca, "--out", &node, "--name", "127.0.0.1"],
        ] {
            let output = Command::new(&self.programs.kvasir).arg("cert").args(args).output();
            let output = output.map_err(|error| format!("kvasir cert: {error}"))?;
            if !output.status.success() {
                return Err(format!("kvasir cert: {}", String::from_utf8_lossy(&output.stderr)));
            }
        }
        Ok(())
    }

    /// Returns the clients' TLS configuration, or `None` for plaintext.
    pub fn tls_config(&self) -> Result<Option<Arc<ClientConfig>>, String> {
        let encrypted = self.store == Store::KvasirTls;
        encrypted.then(|| tls_client_config(&self.dir.join("tls/ca.crt"))).transpose()
    }

    fn etcd(&self, node: usize) -> Command {
        let Node { client, peer, .. } = &self.nodes[node];
        let (client, peer) = (format!("http://{client}"), format!("http://{peer}"));
        let members = self.nodes.iter().enumerate();
        let members: Vec<String> =
            members.map(|(i, n)| format!("n{i}=http://{}", n.peer)).collect();
        let mut command = Command::new(&self.programs.etcd);
        command
            .args(["--name", &format!("n{node}"), "--data-dir"])
            .arg(self.dir.join(format!("data-{node}")))
            .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
            .args(["--initial-cluster", &members.join(","), "--initial-cluster-state", "new"])
            .args(["--initial-cluster-token", "kvasir-bench"])
            .args(["--quota-backend-bytes", "8589934592"]);
        command
    }

    fn form(&self) -> Result<(), String> {
        let peers: Vec<String> = self.nodes.iter().map(|n| format!("\"{}\"", n.peer)).collect();
        let body = format!(
            r#"{{"clusterName":"bench","replication":{{"dc1":{NODES}}},"nodes":[{}],"defaults":{{"mode":"lastWriteWins"}}}}"#,
            peers.join(",")
        );
        let admin = self.nodes[0].admin;
        self.wait_until("the cluster does not form", &|| {
            let (status, response) = http_request(&admin, "POST", "/v1/cluster/init", &body)?;
            if status < 300 { Ok(()) } else { Err(format!("{status} {response}")) }
        })
    }

    /// Waits until every node serves and sees all others.
    pub fn wait_until_healthy(&self) -> Result<(), String> {
        for node in &self.nodes {
            self.wait_until("a node does not serve", &|| match self.store {
                Store::Kvasir | Store::KvasirTls => {
                    let (ready, _) = http_request(&node.admin, "GET", "/readyz", "")?;
                    let (_, status) = http_request(&node.admin, "GET", "/v1/status", "")?;
                    let up = json_field(&status, "membersUp").unwrap_or_default();
                    let healthy = ready == 200 && up == NODES.to_string();
                    if healthy { Ok(()) } else { Err(format!("{ready}, {up} members are up")) }
                }
                Store::Etcd => self.etcd_status(node).map(|_| ()),
            })?;
        }
        Ok(())
    }

    fn wait_until(
        &self,
        context: &str,
        check: &dyn Fn() -> Result<(), String>,
    ) -> Result<(), String> {
        let end = Instant::now() + TIMEOUT;
        while let Err(error) = check() {
            if Instant::now() > end {
                return Err(format!("{context}: {error}; {}", self.log_tails()));
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        Ok(())
    }

    fn log_tails(&self) -> String {
        let last = |node| {
            let text =
                std::fs::read_to_string(self.dir.join(format!("log-{node}"))).unwrap_or_default();
            let from = text.lines().count().saturating_sub(3);
            text.lines().skip(from).collect::<Vec<_>>().join("\n")
        };
        (0..NODES).map(|node| format!("\nnode {node}: {}", last(node))).collect()
    }

    /// Returns the member IDs of the leader and of this etcd node.
    fn etcd_status(&self, node: &Node) -> Result<(String, String), String> {
        let (status, response) =
            http_request(&node.client, "POST", "/v3/maintenance/status", "{}")?;
        let (leader, own) = (json_field(&response, "leader"), json_field(&response, "member_id"));
        match (status, leader, own) {
            (200, Some(leader), Some(own)) if leader != "0" => Ok((leader, own)),
            _ => Err(format!("{status} {response}")),
        }
    }

    /// Returns the index of the etcd leader, or 0 for Kvasir, which has no leader.
    pub fn leader(&self) -> usize {
        if self.store != Store::Etcd {
            return 0;
        }
        let is_leader =
            |node: &Node| self.etcd_status(node).is_ok_and(|(leader, own)| leader == own);
        self.nodes.iter().position(is_leader).unwrap_or(0)
    }

    /// Returns the client addresses, starting with node `first`.
    pub fn client_addresses(&self, first: usize) -> Vec<SocketAddr> {
        (0..NODES).map(|i| self.nodes[(first + i) % NODES].client).collect()
    }

    pub fn protocol_factory(&self) -> fn(usize) -> Box<dyn Protocol> {
        match self.store {
            Store::Kvasir | Store::KvasirTls => |value_bytes| Box::new(Http1::new(value_bytes)),
            Store::Etcd => |value_bytes| Box::new(Grpc::new(value_bytes)),
        }
    }

    pub fn pids(&self) -> Vec<u32> {
        self.nodes.iter().filter_map(|node| node.child.as_ref()).map(Child::id).collect()
    }

    /// Kills a node as `kill -9` does.
    pub fn kill(&mut self, node: usize) {
        if let Some(mut child) = self.nodes[node].child.take() {
            // An error means that the process has already exited.
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Restarts a killed node, and waits until all nodes are healthy.
    pub fn restart(&mut self, node: usize) -> Result<(), String> {
        self.spawn(node)?;
        self.wait_until_healthy()
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        (0..NODES).for_each(|node| self.kill(node));
        if let Err(error) = std::fs::remove_dir_all(&self.dir) {
            eprintln!("{}: {error}", self.dir.display());
        }
    }
}
