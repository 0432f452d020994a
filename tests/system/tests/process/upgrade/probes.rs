//! Requests that must all succeed, sent through every running node. Each key is written once, so no
//! later write can hide a loss. The pipelines are long enough to be sent to peers in batches.

use bytes::Bytes;
use hyper::Method;
use kvasir_tests::check::replicas::{KeyRecord, diverged_keys};
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::load::resp::Reply;
use kvasir_tests::process::Cluster;

use super::clients::redis_client;
use super::eventually;

/// Keys of each type in a probe.
const KEYS: usize = 6;

/// A consistency level. Each level has its own bucket, named after it, and its own Redis database.
#[derive(Clone, Copy, Debug)]
pub enum Level {
    Quorum,
    /// Detects a single replica that rejects another version's frames, which a quorum would hide.
    All,
    /// With N = 3 and an owner down, this level forces a write to a fallback replica. A quorum
    /// write would only leave a hint. Redis databases use no fallback replicas, and so get no probes.
    Three,
}

impl Level {
    pub fn name(self) -> &'static str {
        match self {
            Self::Quorum => "quorum",
            Self::All => "all",
            Self::Three => "3",
        }
    }

    pub fn database(self) -> u8 {
        self as u8
    }
}

/// The keys that one node wrote in one state of the cluster.
#[derive(Clone, Copy, Debug)]
pub struct Probe {
    id: usize,
    level: Level,
    writer: usize,
}

#[derive(Default)]
pub struct Probes(Vec<Probe>);

impl Probes {
    pub async fn write(&mut self, cluster: &Cluster, level: Level) -> Vec<Probe> {
        let first = self.0.len();
        for writer in cluster.running() {
            let probe = Probe { id: self.0.len(), level, writer };
            probe.write(cluster).await;
            self.0.push(probe);
        }
        self.0[first..].to_vec()
    }

    /// Writes a probe through each node and reads it through the next node.
    pub async fn write_and_read(&mut self, cluster: &Cluster, level: Level) {
        let readers = cluster.running().into_iter().cycle().skip(1);
        for (probe, reader) in self.write(cluster, level).await.into_iter().zip(readers) {
            probe.read(cluster, reader).await;
        }
    }

    pub async fn read_all(&self, cluster: &Cluster) {
        for (probe, reader) in self.0.iter().zip(cluster.running().into_iter().cycle()) {
            probe.read(cluster, reader).await;
        }
    }
}

impl Probe {
    /// Returns the numbers that this probe uses in its keys and as their values.
    fn numbers(self) -> std::ops::Range<usize> {
        self.id * KEYS + 1..(self.id + 1) * KEYS + 1
    }

    fn request(self, method: Method, n: usize) -> HttpRequest {
        HttpRequest::new(method, format!("/v1/kv/{}/string-{n}", self.level.name()))
    }

    async fn write(self, cluster: &Cluster) {
        let mut commands = Vec::new();
        for n in self.numbers() {
            let mut put = self.request(Method::PUT, n);
            put.body = n.to_string().into();
            let response = cluster.request(self.writer, put).await.expect("a response");
            assert_eq!(response.status, 204, "{self:?}: {}", response.text());
            commands.extend([
                (format!("SET string-{n} {n}"), Reply::Simple("OK".into())),
                (format!("INCRBY counter-{n} {n}"), Reply::Number(n as i64)),
                (format!("HSET hash-{n} field {n}"), Reply::Number(1)),
            ]);
        }
        self.pipeline(cluster, self.writer, commands).await;
    }

    async fn read(self, cluster: &Cluster, node: usize) {
        let mut commands = Vec::new();
        for n in self.numbers() {
            let response =
                cluster.request(node, self.request(Method::GET, n)).await.expect("a response");
            assert_eq!(response.text(), n.to_string(), "{self:?} at node {node}");
            let reads = [
                format!("GET string-{n}"),
                format!("GET counter-{n}"),
                format!("HGET hash-{n} field"),
            ];
            commands.extend(reads.map(|read| (read, Reply::Bytes(n.to_string().into()))));
        }
        self.pipeline(cluster, node, commands).await;
    }

    /// Sends commands in one pipeline and compares their replies.
    async fn pipeline(self, cluster: &Cluster, node: usize, mut commands: Vec<(String, Reply)>) {
        if matches!(self.level, Level::Three) {
            return;
        }
        commands
            .insert(0, (format!("SELECT {}", self.level.database()), Reply::Simple("OK".into())));
        let words =
            |line: &str| line.split(' ').map(|word| Bytes::from(word.to_string())).collect();
        let sent: Vec<Vec<Bytes>> = commands.iter().map(|(line, _)| words(line)).collect();
        let replies = redis_client().send(&cluster.redis_servers()[node], &sent).await;
        for ((line, expected), reply) in commands.iter().zip(replies.expect("replies")) {
            assert_eq!(&reply, expected, "{self:?}: {line} at node {node}");
        }
    }

    /// Waits until all owners store the same strings. Reading replicas directly avoids read repair.
    pub async fn wait_until_replicated(self, cluster: &Cluster) {
        for bucket in [self.level.name(), &format!("redis-{}", self.level.database())] {
            eventually(async || {
                let mut records = Vec::new();
                for key in self.numbers().map(|n| format!("string-{n}")) {
                    for node in cluster.running() {
                        let read = cluster.replica(node, bucket, key.as_bytes()).await;
                        let read = serde_json::from_value(read).expect("a replica read");
                        records.push(KeyRecord { key: key.clone(), read });
                    }
                }
                let differing = diverged_keys(&records);
                differing
                    .is_empty()
                    .then_some(())
                    .ok_or(format!("{self:?} in {bucket}: {differing:?}"))
            })
            .await;
        }
    }
}
