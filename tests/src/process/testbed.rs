//! Five real nodes to inject faults into, each with its own network namespace and file system.

use std::fs::File;
use std::path::PathBuf;
use std::rc::Rc;

use hyper::Method;
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

use super::netns::Network;
use super::watch::WatchTarget;
use super::{Cluster, NodeSpec};
use crate::load::http::HttpRequest;
use crate::power::{MissingPrerequisite, Volume};

pub const NODES: usize = 5;
const REPLICATION_FACTOR: usize = 3;
const VOLUME_MB: u64 = 256;
/// Small memtables and caches, so that every fault overlaps flushes, compactions and disk reads.
const SMALL_BUFFERS: [&str; 6] = [
    "storage.memtable_bytes=128KiB",
    "storage.flush_age=1s",
    "storage.log_segment_bytes=256KiB",
    "storage.cache_bytes=64KiB",
    "repair.interval=2s",
    "workers.count=2",
];
/// The admin token, required because the admin ports do not listen on loopback.
const TOKEN: &str = "token-of-the-tests";

pub struct Testbed {
    /// Declared first, so that the nodes are killed before their volumes are dropped.
    pub cluster: Cluster,
    pub network: Rc<Network>,
    /// For each node, a key in the bucket `probe` that the node owns.
    probe_keys: Vec<String>,
    volumes: Vec<Volume>,
}

impl Testbed {
    /// Starts fresh nodes and forms a cluster. Fails if the file systems cannot be created.
    pub async fn new(network: Rc<Network>) -> Result<Self, MissingPrerequisite> {
        let volumes = (0..NODES).map(|_| Volume::new(VOLUME_MB)).collect::<Result<Vec<_>, _>>()?;
        let make_spec = |(node, volume): (usize, &Volume)| {
            let address = |port: u16| format!("{}:{port}", Network::address(node));
            let data = Some(volume.dir("data"));
            NodeSpec {
                http: address(8098),
                peer: address(8099),
                admin: address(9098),
                data,
                datacenter: None,
            }
        };
        let specs = volumes.iter().enumerate().map(make_spec).collect();
        let mut cluster = Cluster::from_specs(specs, Some(TOKEN), &SMALL_BUFFERS);
        for (node, member) in cluster.nodes.iter_mut().enumerate() {
            member.command_prefix = Network::nsenter_prefix(node);
        }
        cluster.set("access.unauthenticated=true");
        cluster.start_all().await;
        cluster.form(NODES, REPLICATION_FACTOR).await;
        let mut testbed = Self { cluster, network, probe_keys: Vec::new(), volumes };
        for node in 0..NODES {
            let key = testbed.write_owned_key(node).await;
            testbed.probe_keys.push(key);
        }
        Ok(testbed)
    }

    /// Finds a key that `node` owns, writes a value to it and returns the key.
    async fn write_owned_key(&self, node: usize) -> String {
        for number in 0..1_000 {
            let key = format!("probe-{number}");
            if self.cluster.replica(node, "probe", key.as_bytes()).await["owner"] == true {
                let mut put = HttpRequest::new(Method::PUT, format!("/v1/kv/probe/{key}"));
                put.body = "probe".into();
                let response = self.cluster.request(node, put).await.expect("a response");
                assert_eq!(response.status, 204, "{}", response.text());
                return key;
            }
        }
        panic!("node {node} owns none of a thousand keys");
    }

    pub fn watch_target(&self, node: usize) -> WatchTarget {
        let member = &self.cluster.nodes[node];
        let (http, admin) = (member.http.clone(), member.admin.clone());
        WatchTarget { node, http, admin, key: self.probe_keys[node].clone() }
    }

    pub fn probe_key(&self, node: usize) -> &str {
        &self.probe_keys[node]
    }

    /// Returns the mount point of a node's file system.
    pub fn volume(&self, node: usize) -> PathBuf {
        self.volumes[node].path()
    }

    fn ballast(&self, node: usize) -> PathBuf {
        self.volumes[node].dir("ballast")
    }

    /// Fills a node's file system, leaving `bytes` free.
    pub fn fill_disk_leaving(&self, node: usize, bytes: u64) -> Result<(), MissingPrerequisite> {
        self.fill_disk(node)?;
        let path = self.ballast(node);
        let failed =
            |error: std::io::Error| MissingPrerequisite(format!("{}: {error}", path.display()));
        let ballast = File::options().write(true).open(&path).map_err(failed)?;
        let allocated = ballast.metadata().map_err(failed)?.len();
        ballast.set_len(allocated.saturating_sub(bytes)).map_err(failed)
    }

    /// Fills a node's file system with a ballast file.
    pub fn fill_disk(&self, node: usize) -> Result<(), MissingPrerequisite> {
        let path = self.ballast(node);
        let ballast = File::create(&path).map_err(|e| MissingPrerequisite(e.to_string()))?;
        let (mut allocated, mut chunk) = (0, 16 << 20);
        while chunk >= 4 << 10 {
            match fallocate(&ballast, FallocateFlags::empty(), allocated, chunk) {
                Ok(()) => allocated += chunk,
                Err(Errno::NOSPC) => chunk /= 2,
                Err(error) => {
                    return Err(MissingPrerequisite(format!("{}: {error}", path.display())));
                }
            }
        }
        Ok(())
    }

    /// Removes the ballast file.
    pub fn free_disk(&self, node: usize) {
        // The file may not exist.
        let _ = std::fs::remove_file(self.ballast(node));
    }
}
