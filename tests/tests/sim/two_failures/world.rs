//! A cluster with data, and the faults that strike it.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use hyper::Method;
use kvasir::planted::Planted;
use kvasir_admin_api::Status;
use kvasir_storage::disk::memory::Crash;
use kvasir_storage::{Disk, MemoryDisk, Space};
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::sim::Sim;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use serde_json::{Map, Value, json};
use tokio::time::sleep;

/// Small SSTables whose corruption is found at once.
const SETTINGS: &[&str] = &[
    "storage.memtable_bytes=64KiB",
    "storage.log_segment_bytes=64KiB",
    "storage.scrub_interval=4s",
    "repair.tree_bits=16",
];
pub const VALUE_BYTES: usize = 2_000;

/// The nodes and the replicas of each data center. One without replicas has witnesses.
pub type Layout = &'static [(usize, u32)];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The last host begins to join the first data center.
    Move,
    Crash,
    LostVolume,
    Rollback,
    Corruption,
    FullDisk,
    LostSite,
}

pub struct World {
    pub sim: Sim,
    /// The data center of each host. The last host is no member at first.
    pub sites: Vec<usize>,
    /// The number of keys that were written, with or without success.
    pub keys: u64,
    /// The keys that must be readable in the end.
    pub expected: BTreeSet<u64>,
    /// Hosts whose volume is gone, and that have not been started again.
    pub lost: BTreeSet<usize>,
    snapshots: Vec<MemoryDisk>,
}

fn value(key: u64) -> Vec<u8> {
    let mut value = vec![0; VALUE_BYTES];
    SmallRng::seed_from_u64(key).fill_bytes(&mut value);
    value
}

impl World {
    pub async fn new(seed: u64, layout: Layout, settings: &[&str]) -> Self {
        Self::with(Planted::default(), seed, layout, settings).await
    }

    pub async fn with(planted: Planted, seed: u64, layout: Layout, settings: &[&str]) -> Self {
        let sites = layout.iter().enumerate().flat_map(|(site, (nodes, _))| vec![site; *nodes]);
        let sites = Vec::from_iter(sites.chain([0]));
        let mut sim = Sim::new(seed, sites.len(), &[SETTINGS, settings].concat());
        sim.planted = planted;
        sim.redis = settings.iter().any(|setting| setting.starts_with("redis."));
        for (host, site) in sites.iter().enumerate() {
            sim.set_datacenter(host, &format!("dc{site}"));
        }
        let members = 0..sites.len() - 1;
        members.clone().for_each(|host| sim.start(host));
        sleep(Duration::from_secs(4)).await;
        let named = layout.iter().enumerate().map(|(site, (_, n))| (format!("dc{site}"), json!(n)));
        let (witnesses, replication): (Map<_, _>, Map<_, _>) = named.partition(|(_, n)| n == 0);
        let level = if witnesses.is_empty() { "quorum" } else { "local_quorum" };
        let init = json!({
            "clusterName": "sim", "replication": replication, "partitionBits": 4,
            "witnesses": Vec::from_iter(witnesses.keys()), "defaults": {"r": level, "w": level},
            "nodes": Vec::from_iter(members.clone().map(|host| format!("n{host}:8099"))),
        });
        let formed = sim.admin(0, Method::POST, "/v1/cluster/init", Some(init)).await;
        assert!(formed.as_ref().is_some_and(|formed| formed.status == 200), "{formed:?}");
        for host in members {
            sim.wait_until_ready(host).await;
        }
        let snapshots =
            (0..sites.len()).map(|host| sim.disk(host).image(Crash::KeepAll, 0)).collect();
        sleep(Duration::from_secs(5)).await;
        Self { sim, sites, keys: 0, expected: BTreeSet::new(), lost: BTreeSet::new(), snapshots }
    }

    /// Writes new keys, and expects those that are acknowledged.
    pub async fn write(&mut self, host: usize, count: u64, query: &str) {
        let client = self.sim.client(Duration::from_secs(5));
        for key in self.keys..self.keys + count {
            let put = HttpRequest::new(Method::PUT, format!("/v1/kv/b/{key}?{query}"));
            let put = HttpRequest { body: value(key).into(), ..put };
            let response = client.send(&self.sim.servers()[host], put).await;
            self.expected.extend(response.is_ok_and(|done| done.status == 204).then_some(key));
        }
        self.keys += count;
    }

    /// Returns the keys that a host's own replica can read.
    pub async fn held_by(&self, host: usize) -> BTreeSet<u64> {
        let mut held = BTreeSet::new();
        for key in 0..self.keys {
            let read = self.sim.replica(host, "b", &key.to_string()).await;
            held.extend(read.is_some_and(|read| read.found).then_some(key));
        }
        held
    }

    pub async fn assert_readable(&self, host: usize, level: &str) {
        let client = self.sim.client(Duration::from_secs(5));
        for key in &self.expected {
            let get =
                HttpRequest::new(Method::GET, format!("/v1/kv/b/{key}?r={level}&sloppy=false"));
            let read = client.send(&self.sim.servers()[host], get).await;
            let read = read.expect("a ready node does not answer");
            assert!(read.body == value(*key), "key {key} at {level}: status {}", read.status);
        }
    }

    /// Returns what `kvasir status` gets from a host, if that is a member.
    pub async fn status(&self, host: usize) -> Option<Status> {
        self.sim.is_running(host).then_some(())?;
        let response = self.sim.admin(host, Method::GET, "/v1/status?usage=true", None).await?;
        let status: Status = serde_json::from_slice(&response.body).expect("a status");
        status.cluster.is_some().then_some(status)
    }

    pub async fn recover(&self, host: usize, request: Value) -> (u16, Value) {
        let response = self
            .sim
            .admin(host, Method::POST, "/v1/cluster/recover", Some(request))
            .await
            .expect("a response");
        (response.status, serde_json::from_slice(&response.body).expect("JSON"))
    }

    /// Returns the hosts whose data a fault destroys.
    pub fn destroyed_by(&self, (fault, host): (Fault, usize)) -> Vec<usize> {
        let is_neighbour =
            |other: &usize| self.sites[*other] == self.sites[host] && self.sim.is_running(*other);
        match fault {
            Fault::LostVolume | Fault::Rollback => vec![host],
            Fault::LostSite => (0..self.sites.len()).filter(is_neighbour).collect(),
            _ => Vec::new(),
        }
    }

    pub async fn inject(&mut self, (fault, host): (Fault, usize)) {
        match fault {
            Fault::Move => self.begin_join().await,
            Fault::Crash => self.sim.crash(host, Crash::DropAll).await,
            Fault::LostVolume | Fault::LostSite => {
                for host in self.destroyed_by((fault, host)) {
                    self.sim.crash(host, Crash::DropAll).await;
                    self.sim.replace_disk(host, MemoryDisk::new());
                    self.lost.insert(host);
                }
            }
            Fault::Rollback => {
                self.sim.crash(host, Crash::DropAll).await;
                self.sim.replace_disk(host, self.snapshots[host].clone());
                self.sim.start(host);
            }
            Fault::Corruption => {
                self.sim.crash(host, Crash::KeepAll).await;
                corrupt(self.sim.disk(host), host);
                self.sim.start(host);
            }
            Fault::FullDisk => {
                let Space { free, total } =
                    self.sim.disk(host).space(Path::new("")).expect("a disk");
                self.sim.disk(host).set_capacity(Some((total - free) * 21 / 20));
            }
        }
    }

    async fn begin_join(&mut self) {
        let spare = self.sites.len() - 1;
        self.sim.start(spare);
        sleep(Duration::from_secs(4)).await;
        let join = json!({"id": "join", "kind": "join", "node": self.sim.node_id(spare).await});
        assert_eq!(self.sim.submit_operation(0, join).await.0, 200);
        while self.status(0).await.expect("a member").partitions.moving == 0 {
            sleep(Duration::from_millis(50)).await;
        }
    }
}

/// Flips a bit in every SSTable, at nearly the same place on all hosts.
fn corrupt(disk: &MemoryDisk, host: usize) {
    let mut tables = disk.paths();
    tables.retain(|path| path.starts_with("data/store/tables"));
    assert!(!tables.is_empty(), "host {host} has no SSTable");
    for path in tables {
        let size = disk.content(&path).expect("a file").len();
        disk.flip_bit(&path, (size * (40 + 3 * host) / 100) as u64, 3);
    }
}
