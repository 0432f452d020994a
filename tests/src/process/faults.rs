//! Faults: how each is injected, detected and healed, and how the node's process must react.
//!
//! Faults are real where the kernel supports them: signals, dropped packets, a full file system, a
//! throttled device and a memory limit. `strace` makes system calls fail, and `libfaketime` changes
//! the clock. If the machine lacks a facility, this is reported and the fault does not count as
//! tested.

use std::fmt;
use std::os::unix::process::ExitStatusExt;
use std::time::{Duration, Instant};

use hyper::Method;

use super::cgroup::Cgroup;
use super::netns::Network;
use super::strace::Strace;
use super::testbed::{NODES, Testbed};
use super::{Cluster, TIMEOUT, clock};
use crate::load::http::HttpRequest;
use crate::power::MissingPrerequisite;

const ACCEPT: &str = "accept4";

/// How a node's process must react to a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpectedOutcome {
    KeepsRunning,
    /// It exits with the disk failure code.
    ExitsWithDiskError,
    /// It either keeps running or exits with the disk failure code.
    MayExitWithDiskError,
    /// It either keeps running or is killed by the kernel.
    MayBeKilled,
    KilledByFault,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Repeated SIGKILLs, with a restart in between.
    Kills {
        node: usize,
        times: u32,
    },
    /// SIGSTOP, followed by SIGCONT when healed.
    Pause {
        node: usize,
    },
    /// One-way links that drop all packets.
    CutLinks {
        /// The name shown in reports.
        name: &'static str,
        /// `(from, to)` pairs of nodes.
        links: Vec<(usize, usize)>,
    },
    /// Drops a percentage of the packets between nodes.
    PacketLoss {
        percent: u32,
    },
    /// Limits a node's outgoing bandwidth.
    BandwidthLimit {
        node: usize,
        /// Kilobits per second.
        kbit: u32,
    },
    FullDisk {
        node: usize,
    },
    /// Kills a node and restarts it on a full disk.
    StartOnFullDisk {
        node: usize,
    },
    /// Throttles writes to a node's disk.
    SlowDisk {
        node: usize,
    },
    /// Makes system calls fail or delays them.
    Syscalls {
        node: usize,
        /// The name shown in reports.
        name: &'static str,
        /// Comma-separated system call names.
        calls: &'static str,
        /// The effect, in the syntax of `strace -e inject`.
        injection: &'static str,
        expected_outcome: ExpectedOutcome,
    },
    /// Limits a node's memory while it receives large writes.
    MemoryLimit {
        node: usize,
        mib: u64,
    },
    /// A wall clock that jumps ten minutes ahead, then an hour back. The cluster time stays.
    ClockJump {
        node: usize,
    },
}

#[derive(Debug, Default)]
pub struct ActiveFault {
    /// `(node, pid)` for each process that must keep running.
    pids: Vec<(usize, u32)>,
    strace: Option<Strace>,
    group: Option<Cgroup>,
}

/// Returns the links, in both directions, between all nodes of different groups.
fn links_between(groups: &[&[usize]]) -> Vec<(usize, usize)> {
    let mut links = Vec::new();
    for (i, group) in groups.iter().enumerate() {
        for other in &groups[i + 1..] {
            for (a, b) in group.iter().flat_map(|a| other.iter().map(|b| (*a, *b))) {
                links.extend([(a, b), (b, a)]);
            }
        }
    }
    links
}

impl Fault {
    /// Partitions `first` and the next node from the other three.
    pub fn split(first: usize) -> Self {
        let all: Vec<usize> = (0..NODES).map(|i| (first + i) % NODES).collect();
        Self::CutLinks { name: "split 2 | 3", links: links_between(&[&all[..2], &all[2..]]) }
    }

    pub fn isolate(node: usize) -> Self {
        let others: Vec<usize> = (0..NODES).filter(|other| *other != node).collect();
        Self::CutLinks { name: "one node alone", links: links_between(&[&[node], &others]) }
    }

    /// Drops the packets that `node` sends to its peers, but not those that it receives.
    pub fn drop_outgoing(node: usize) -> Self {
        let links = (0..NODES).filter(|to| *to != node).map(|to| (node, to)).collect();
        Self::CutLinks { name: "one way: unheard", links }
    }

    /// Partitions the other nodes into two pairs, both of which can still reach `node`.
    pub fn bridge(node: usize) -> Self {
        let at = |i: usize| (node + i) % NODES;
        Self::CutLinks {
            name: "bridge 2 - 1 - 2",
            links: links_between(&[&[at(1), at(2)], &[at(3), at(4)]]),
        }
    }

    /// Every disk sync fails. The node must exit.
    pub fn sync_fails(node: usize) -> Self {
        let (name, calls, injection) = ("fdatasync: EIO", "fdatasync,fsync", "error=EIO");
        Self::Syscalls {
            node,
            name,
            calls,
            injection,
            expected_outcome: ExpectedOutcome::ExitsWithDiskError,
        }
    }

    /// File writes fail. The node must exit.
    pub fn writes_fail(node: usize) -> Self {
        let (name, calls, injection) = ("pwrite: EIO", "pwrite64", "error=EIO");
        Self::Syscalls {
            node,
            name,
            calls,
            injection,
            expected_outcome: ExpectedOutcome::ExitsWithDiskError,
        }
    }

    /// File reads fail. The node may keep running, since other replicas have the data, or exit if
    /// it cannot read back a file that it has just flushed.
    pub fn reads_fail(node: usize) -> Self {
        let (name, calls, injection) = ("pread: EIO", "pread64,preadv2", "error=EIO");
        Self::Syscalls {
            node,
            name,
            calls,
            injection,
            expected_outcome: ExpectedOutcome::MayExitWithDiskError,
        }
    }

    /// Every `fdatasync` is delayed.
    pub fn slow_sync(node: usize) -> Self {
        let (name, calls, injection) = ("fdatasync: 400 ms", "fdatasync", "delay_enter=400000");
        Self::Syscalls {
            node,
            name,
            calls,
            injection,
            expected_outcome: ExpectedOutcome::KeepsRunning,
        }
    }

    /// Makes `accept` fail intermittently, as if the process were out of file descriptors.
    pub fn no_descriptors(node: usize) -> Self {
        let (name, calls, injection) = ("accept: EMFILE", ACCEPT, "error=EMFILE:when=2+3");
        Self::Syscalls {
            node,
            name,
            calls,
            injection,
            expected_outcome: ExpectedOutcome::KeepsRunning,
        }
    }

    pub fn nodes(&self) -> Vec<usize> {
        match self {
            Self::CutLinks { .. } | Self::PacketLoss { .. } => (0..NODES).collect(),
            Self::Kills { node, .. }
            | Self::Pause { node }
            | Self::BandwidthLimit { node, .. }
            | Self::FullDisk { node }
            | Self::StartOnFullDisk { node }
            | Self::SlowDisk { node }
            | Self::Syscalls { node, .. }
            | Self::MemoryLimit { node, .. }
            | Self::ClockJump { node } => vec![*node],
        }
    }

    fn expected_outcome(&self) -> ExpectedOutcome {
        match self {
            Self::Kills { .. } => ExpectedOutcome::KilledByFault,
            Self::StartOnFullDisk { .. } => ExpectedOutcome::MayExitWithDiskError,
            Self::MemoryLimit { .. } => ExpectedOutcome::MayBeKilled,
            Self::Syscalls { expected_outcome, .. } => *expected_outcome,
            _ => ExpectedOutcome::KeepsRunning,
        }
    }

    /// Injects the fault. Fails if this machine does not support it, in which case [`Fault::heal`]
    /// undoes any partial effects.
    pub async fn inject(&self, testbed: &mut Testbed) -> Result<ActiveFault, MissingPrerequisite> {
        let mut active = ActiveFault::default();
        match self {
            Self::Kills { node, times } => {
                for _ in 1..*times {
                    testbed.cluster.kill(*node);
                    testbed.cluster.restart_until_live(*node).await;
                }
                testbed.cluster.kill(*node);
            }
            Self::Pause { node } => testbed.cluster.signal(*node, "STOP"),
            Self::CutLinks { links, .. } => {
                links.iter().try_for_each(|(from, to)| testbed.network.cut(*from, *to))?;
            }
            Self::PacketLoss { percent } => {
                (0..NODES).try_for_each(|to| testbed.network.add_packet_loss(to, *percent))?;
            }
            Self::BandwidthLimit { node, kbit } => testbed.network.limit_bandwidth(*node, *kbit)?,
            Self::FullDisk { node } => testbed.fill_disk(*node)?,
            Self::StartOnFullDisk { node } => {
                testbed.cluster.kill(*node);
                // Fill the disk after the kill, because the kill frees the space of open files.
                testbed.fill_disk(*node)?;
                testbed.cluster.spawn(*node);
            }
            Self::SlowDisk { node } => {
                let group = Cgroup::slow_disk("disk", &testbed.volume(*node), 128 << 10, 15)?;
                group.add(testbed.cluster.pid(*node))?;
                active.group = Some(group);
            }
            Self::Syscalls { node, calls, injection, .. } => {
                let (pid, dir) = (testbed.cluster.pid(*node), testbed.cluster.dir().to_path_buf());
                active.strace = Some(Strace::attach(pid, calls, injection, &dir).await?);
            }
            Self::MemoryLimit { node, mib } => {
                let group = Cgroup::memory("memory", mib << 20)?;
                apply_memory_pressure(testbed, *node, &group).await;
                active.group = Some(group);
            }
            Self::ClockJump { node } => clock::jump(testbed, *node).await?,
        }
        if self.expected_outcome() == ExpectedOutcome::KeepsRunning {
            let pid = |node: usize| (node, testbed.cluster.pid(node));
            active.pids = self.nodes().into_iter().map(pid).collect();
        }
        Ok(active)
    }

    /// Returns evidence that the fault has taken effect, or `None` if there is none yet.
    pub async fn evidence(&self, testbed: &mut Testbed, active: &ActiveFault) -> Option<String> {
        match self {
            Self::Kills { times, .. } => Some(format!("{times} kills")),
            Self::Pause { node } => {
                let path = format!("/proc/{}/stat", testbed.cluster.pid(*node));
                let stopped = std::fs::read_to_string(path).is_ok_and(|s| s.contains(") T "));
                stopped.then(|| "stopped".to_string())
            }
            Self::CutLinks { .. } | Self::PacketLoss { .. } => {
                nonzero_evidence(testbed.network.dropped_packets(), "packets dropped")
            }
            Self::BandwidthLimit { node, .. } => {
                nonzero_evidence(testbed.network.throttled_packets(*node), "packets held up")
            }
            Self::FullDisk { node } => full_disk_evidence(testbed, *node).await,
            Self::StartOnFullDisk { .. } => Some("started without room".to_string()),
            Self::SlowDisk { node } => {
                nonzero_evidence(active.group.as_ref()?.bytes_written(), "bytes throttled")?;
                slow_put_evidence(testbed, *node).await
            }
            Self::Syscalls { node, calls, .. } => {
                if *calls == ACCEPT {
                    open_connections(testbed, *node).await;
                }
                nonzero_evidence(active.strace.as_ref()?.injected() as u64, "calls")
            }
            Self::MemoryLimit { .. } => {
                nonzero_evidence(active.group.as_ref()?.memory_limit_hits(), "times at the limit")
            }
            Self::ClockJump { node } => clock::evidence_of_jump_back(&testbed.cluster, *node).await,
        }
    }

    /// Reports the processes that did not react as expected. Waits for a node that must exit.
    pub async fn check_processes(
        &self,
        testbed: &mut Testbed,
        active: &ActiveFault,
    ) -> Vec<String> {
        let mut violations = Vec::new();
        for (node, pid) in &active.pids {
            if let Some(status) = testbed.cluster.try_wait(*node) {
                violations.push(format!(
                    "ended: node {node}: {status}{}",
                    last_log_warning(testbed, *node)
                ));
            } else if testbed.cluster.pid(*node) != *pid {
                violations.push(format!("ended: node {node} is another process"));
            }
        }
        let (expected_outcome, node) = (self.expected_outcome(), self.nodes()[0]);
        if expected_outcome == ExpectedOutcome::ExitsWithDiskError {
            let deadline = Instant::now() + TIMEOUT;
            let status = loop {
                match testbed.cluster.try_wait(node) {
                    None if Instant::now() < deadline => {}
                    ended => break ended,
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            };
            let code = status.and_then(|status| status.code());
            if code != Some(i32::from(kvasir::serve::EXIT_DISK)) {
                let warning = last_log_warning(testbed, node);
                violations.push(format!(
                    "ended: node {node} should say that its disk failed: {status:?}{warning}"
                ));
            }
        }
        if expected_outcome == ExpectedOutcome::MayExitWithDiskError
            && let Some(status) = testbed.cluster.try_wait(node)
            && status.code() != Some(i32::from(kvasir::serve::EXIT_DISK))
        {
            let warning = last_log_warning(testbed, node);
            violations.push(format!("ended: node {node} does not say why: {status}{warning}"));
        }
        if expected_outcome == ExpectedOutcome::MayBeKilled
            && let Some(status) = testbed.cluster.try_wait(node)
            && status.signal() != Some(9)
        {
            let warning = last_log_warning(testbed, node);
            violations.push(format!("ended: node {node} was not killed: {status}{warning}"));
        }
        violations
    }

    /// Undoes the fault and restarts the node if it is not running.
    pub async fn heal(
        &self,
        testbed: &mut Testbed,
        active: ActiveFault,
    ) -> Result<(), MissingPrerequisite> {
        drop(active);
        let node = self.nodes()[0];
        match self {
            Self::CutLinks { .. } | Self::PacketLoss { .. } | Self::BandwidthLimit { .. } => {
                testbed.network.clear_faults()?
            }
            Self::Pause { node } => testbed.cluster.signal(*node, "CONT"),
            Self::FullDisk { node } | Self::StartOnFullDisk { node } => testbed.free_disk(*node),
            Self::ClockJump { .. } => testbed.cluster.kill(node),
            _ => {}
        }
        testbed.cluster.nodes[node].command_prefix = Network::nsenter_prefix(node);
        testbed.cluster.nodes[node].env_vars.clear();
        // Reap the process if it exited on its own.
        let _ = testbed.cluster.try_wait(node);
        if !testbed.cluster.running().contains(&node) {
            testbed.cluster.restart_until_live(node).await;
        }
        Ok(())
    }

    /// Restarts a node that exits after the fault was healed, and returns a violation if its exit
    /// code is wrong. A node whose disk failed during the fault may take a moment to exit.
    pub async fn restart_after_late_exit(&self, testbed: &mut Testbed) -> Option<String> {
        let node = self.nodes()[0];
        if self.expected_outcome() != ExpectedOutcome::MayExitWithDiskError {
            return None;
        }
        let deadline = Instant::now() + TIMEOUT;
        let status = loop {
            if let Some(status) = testbed.cluster.try_wait(node) {
                break status;
            }
            let ready = testbed.cluster.admin(node, Method::GET, "/readyz", None).await;
            if ready.is_ok_and(|response| response.status == 200) || Instant::now() > deadline {
                return None;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        };
        let warning = last_log_warning(testbed, node);
        testbed.cluster.restart(node).await;
        let is_disk_error = status.code() == Some(i32::from(kvasir::serve::EXIT_DISK));
        (!is_disk_error).then(|| format!("ended: node {node} does not say why: {status}{warning}"))
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Kills { times, .. } => write!(f, "kill -9, {times} times"),
            Self::Pause { .. } => f.write_str("SIGSTOP"),
            Self::CutLinks { name, .. } | Self::Syscalls { name, .. } => f.write_str(name),
            Self::PacketLoss { percent } => write!(f, "{percent} % of packets lost"),
            Self::BandwidthLimit { kbit, .. } => write!(f, "{kbit} kbit/s"),
            Self::FullDisk { .. } => f.write_str("full disk"),
            Self::StartOnFullDisk { .. } => f.write_str("start on a full disk"),
            Self::SlowDisk { .. } => f.write_str("slow disk"),
            Self::MemoryLimit { mib, .. } => write!(f, "{mib} MiB of memory"),
            Self::ClockJump { .. } => f.write_str("clock +10 min, -1 h"),
        }
    }
}

fn nonzero_evidence(count: u64, unit: &str) -> Option<String> {
    (count > 0).then(|| format!("{count} {unit}"))
}

/// Formats the last warning or error in a node's log as a suffix for a violation message.
fn last_log_warning(testbed: &Testbed, node: usize) -> String {
    let log = testbed.cluster.log(node);
    let is_warning = |line: &&str| {
        line.contains("ERROR") || line.contains("WARN") || line.contains("kvasir serve:")
    };
    log.lines().rev().find(is_warning).map(|line| format!("; it said: {line}")).unwrap_or_default()
}

/// Opens several new connections to a node, because the clients reuse their existing ones.
async fn open_connections(testbed: &Testbed, node: usize) {
    for _ in 0..6 {
        let request = HttpRequest::new(
            Method::GET,
            format!("/v1/kv/probe/{}?r=one", testbed.probe_key(node)),
        );
        let (client, server) = (Cluster::new_client(), &testbed.cluster.nodes[node].http);
        // Use a timeout, because a connection that is not accepted waits in the kernel's backlog.
        let _ =
            tokio::time::timeout(Duration::from_millis(500), client.send(server, request)).await;
    }
}

/// Returns evidence if the node reports that its disk is full.
async fn full_disk_evidence(testbed: &Testbed, node: usize) -> Option<String> {
    let free = testbed.cluster.metric(node, "kvasir_disk_free_bytes").await;
    (free < 64_000.0).then(|| format!("{free} bytes free"))
}

/// Times a write that needs this node's replica, and returns evidence if it was slow.
async fn slow_put_evidence(testbed: &Testbed, node: usize) -> Option<String> {
    /// An unthrottled write takes a few milliseconds.
    const SLOW_THRESHOLD: Duration = Duration::from_millis(100);
    let path = format!("/v1/kv/probe/{}?w=all&timeout=10s", testbed.probe_key(node));
    let mut put = HttpRequest::new(Method::PUT, path);
    put.body = "slow".into();
    let start = Instant::now();
    let response = testbed.cluster.request(node, put).await.ok()?;
    let elapsed = start.elapsed();
    (response.status == 204 && elapsed >= SLOW_THRESHOLD)
        .then(|| format!("a put took {} ms", elapsed.as_millis()))
}

/// Restarts a node inside a memory-limited cgroup and sends it many large values concurrently.
async fn apply_memory_pressure(testbed: &mut Testbed, node: usize, group: &Cgroup) {
    const VALUES: usize = 32;
    const VALUE_BYTES: usize = 600_000;
    testbed.cluster.kill(node);
    let enter = format!("echo $$ > {} && exec \"$@\"", group.procs_file().display());
    let wrapper = ["sh".to_string(), "-c".to_string(), enter, "sh".to_string()];
    testbed.cluster.nodes[node].command_prefix.extend(wrapper);
    testbed.cluster.spawn(node);
    let deadline = Instant::now() + TIMEOUT;
    while testbed.cluster.try_wait(node).is_none() && Instant::now() < deadline {
        let ready = testbed.cluster.admin(node, Method::GET, "/readyz", None).await;
        if ready.is_ok_and(|response| response.status == 200) {
            break;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let puts = (0..VALUES).map(|number| {
        let (client, server) = (Cluster::new_client(), testbed.cluster.nodes[node].http.clone());
        tokio::task::spawn_local(async move {
            let mut put =
                HttpRequest::new(Method::PUT, format!("/v1/kv/large/value-{number}?timeout=3s"));
            put.body = vec![b'x'; VALUE_BYTES].into();
            // The result is irrelevant because these writes are not part of the checked history.
            let _ = client.send(&server, put).await;
        })
    });
    for put in puts.collect::<Vec<_>>() {
        put.await.expect("a write ends");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partition_faults_cut_the_expected_links() {
        let links = |fault: Fault| match fault {
            Fault::CutLinks { links, .. } => links,
            other => panic!("no cut: {other}"),
        };
        assert_eq!(links(Fault::split(4)).len(), 2 * 6);
        assert!(!links(Fault::split(4)).contains(&(4, 0)), "nodes 4 and 0 are on the same side");
        assert_eq!(links(Fault::isolate(2)).len(), 8);
        assert_eq!(links(Fault::drop_outgoing(2)), [(2, 0), (2, 1), (2, 3), (2, 4)]);
        let bridge = links(Fault::bridge(0));
        assert_eq!(bridge.len(), 8);
        assert!(
            bridge.iter().all(|(a, b)| *a != 0 && *b != 0),
            "the bridge node reaches all others"
        );
    }
}
