//! Applies a scenario's fault script to its cluster. Injects and heals faults on schedule, restarts
//! nodes that exit as an orchestrator would, and reads the replicas after recovery.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use kvasir_storage::MemoryDisk;
use kvasir_storage::disk::memory::Crash;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::cluster::Sim;
use super::faults::NodeExit;
use super::network_faults::NetworkConditions;
use super::scenario::Scenario;
use super::script::{Fault, LATE_MS, UnsyncedData};
use crate::check::replicas::KeyRecord;
use crate::check::{ResourceSample, Violation, WorkCounters};
use crate::load::run::LoadTarget;
use crate::load::{Client, Plan, Recorder, read_and_write_all, read_final_state};

/// How long a client waits for a response.
pub(super) const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the cluster may take to recover after all faults are healed.
const RECOVERY_TIME: Duration = Duration::from_secs(30);
/// How long anti-entropy may take to find and repair differences.
const ANTI_ENTROPY_TIME: Duration = Duration::from_secs(20);
/// How long cluster operations may take after all faults are healed.
const MOVES_TIMEOUT: Duration = Duration::from_secs(300);
/// How often the active faults are updated.
const STEP: Duration = Duration::from_millis(500);
/// A node that exited on its own is restarted after this many steps.
const RESTART_STEPS: u32 = 4;

/// The contents of each replica before and after the final reads.
pub(super) struct ReplicaSnapshots {
    pub before: Vec<KeyRecord>,
    pub after: Vec<KeyRecord>,
}

/// A simulated cluster and the state of its fault script.
pub(super) struct FaultRunner<'a> {
    pub scenario: &'a Scenario,
    pub sim: Sim,
    /// The script indexes of the active faults.
    active: BTreeSet<usize>,
    /// Disk images taken at the start of a rollback fault, by script index.
    images: BTreeMap<usize, MemoryDisk>,
    /// Hosts whose volume was wiped. They run new nodes that belong to no cluster.
    wiped: BTreeSet<usize>,
    /// For each host whose node exited on its own, the steps since then.
    steps_since_exit: BTreeMap<usize, u32>,
    pub fault_counts: BTreeMap<&'static str, u32>,
    pub violations: Vec<Violation>,
    /// Work counters accumulated over the nodes' past boots.
    pub work: WorkCounters,
    pub resource_samples: Vec<ResourceSample>,
    pub fault_free_from_ms: u64,
}

impl<'a> FaultRunner<'a> {
    pub async fn new(scenario: &'a Scenario) -> Self {
        let base_settings = [
            "storage.memtable_bytes=64KiB",
            "storage.log_segment_bytes=64KiB",
            "repair.interval=5s",
            "repair.tree_bits=16",
        ];
        let mut sim =
            Sim::new(scenario.seed, scenario.hosts, &[&base_settings, scenario.settings].concat());
        sim.planted = scenario.planted;
        sim.redis = scenario.redis;
        if scenario.redis {
            // The Redis port creates its bucket with the mode that it needs. It is strict unless
            // it has local levels.
            if !scenario.strict {
                sim.defaults = serde_json::json!({ "r": "local_quorum", "w": "local_quorum" });
            }
        } else if scenario.last_write_wins {
            sim.defaults = serde_json::json!({ "mode": "lastWriteWins" });
        }
        sim.network_faults.set(NetworkConditions {
            delay_ms: scenario.conditions.delay_ms,
            ..NetworkConditions::default()
        });
        for host in 0..scenario.hosts {
            sim.set_datacenter(host, &format!("dc{}", host % scenario.datacenters + 1));
        }
        if scenario.reshapes() {
            sim.form_first(scenario.members, scenario.replication_factor).await;
        } else if scenario.moves {
            sim.form_with_spares(scenario.members.min(scenario.hosts), None).await;
        } else {
            sim.form(scenario.replication_factor).await;
        }
        let mut runner = Self {
            scenario,
            sim,
            active: BTreeSet::new(),
            images: BTreeMap::new(),
            wiped: BTreeSet::new(),
            steps_since_exit: BTreeMap::new(),
            fault_counts: BTreeMap::new(),
            violations: Vec::new(),
            work: WorkCounters::default(),
            resource_samples: Vec::new(),
            fault_free_from_ms: 0,
        };
        runner.apply_active_faults(0);
        runner
    }

    pub fn client(&self) -> Rc<dyn Client> {
        match self.scenario.redis {
            true => Rc::new(self.sim.redis_client(CLIENT_TIMEOUT)),
            false => Rc::new(self.sim.client(CLIENT_TIMEOUT)),
        }
    }

    /// Returns the addresses of `hosts` for the scenario's protocol.
    pub fn servers(&self, hosts: impl Iterator<Item = usize>) -> Vec<String> {
        let port = if self.scenario.redis { 6379 } else { 8098 };
        hosts.map(|host| format!("n{host}:{port}")).collect()
    }

    pub async fn run_script(&mut self) {
        let start = Instant::now();
        let mut started = BTreeSet::new();
        loop {
            let now = start.elapsed().as_millis() as u64;
            for (index, timed) in self.scenario.script.0.iter().enumerate() {
                let over = now >= timed.at + timed.lasts;
                if now >= timed.at && !over && started.insert(index) {
                    self.inject(index, &timed.fault).await;
                }
                if over && self.active.contains(&index) {
                    self.heal(index, &timed.fault).await;
                }
            }
            self.restart_exited().await;
            self.record_exceeded_limits();
            self.apply_active_faults(now);
            if now >= self.scenario.chaos_ms {
                return;
            }
            sleep(STEP).await;
        }
    }

    /// Heals all faults, restarts stopped nodes and waits for the cluster to recover.
    pub async fn clear_faults(&mut self) {
        let scenario = self.scenario;
        for index in self.active.clone() {
            self.heal(index, &scenario.script.0[index].fault).await;
        }
        self.apply_active_faults(scenario.chaos_ms);
        self.sim
            .network_faults
            .set(NetworkConditions { delay_ms: 2, ..NetworkConditions::default() });
        for _ in 0..RECOVERY_TIME.as_millis() / STEP.as_millis() {
            self.restart_exited().await;
            sleep(STEP).await;
        }
    }

    /// Waits for the operator's cluster operations to finish, and records a violation on timeout.
    pub async fn wait_for_moves(&mut self, operator: &JoinHandle<()>) {
        for _ in 0..MOVES_TIMEOUT.as_millis() / STEP.as_millis() {
            if operator.is_finished() {
                return;
            }
            self.restart_exited().await;
            sleep(STEP).await;
        }
        operator.abort();
        let operations = self.sim.document(0).map(|document| format!("{:?}", document.operations));
        self.violations.push(Violation::Unfinished(operations.unwrap_or_default()));
    }

    /// Runs the script. While the cluster changes its shape, runs it again, up to ten times.
    pub async fn run_faults(&mut self, operator: Option<&JoinHandle<()>>) {
        for _ in 0..10 {
            self.run_script().await;
            if !self.scenario.reshapes() || operator.is_none_or(JoinHandle::is_finished) {
                return;
            }
        }
    }

    async fn inject(&mut self, index: usize, fault: &Fault) {
        self.active.insert(index);
        let hosts = match fault {
            Fault::Crash(host, unsynced) => match self.crash(*host, *unsynced).await {
                true => vec![],
                false => return,
            },
            Fault::Wipe(host) => {
                self.wiped.insert(*host);
                vec![*host]
            }
            Fault::Empty(host) => vec![*host],
            Fault::Swap(first, second) => vec![*first, *second],
            Fault::Rewind(host) => {
                let image = self.sim.disk(*host).image(Crash::KeepAll, 0);
                self.images.insert(index, image);
                vec![]
            }
            _ => vec![],
        };
        for host in hosts {
            self.crash(host, UnsyncedData::Kept).await;
        }
        if let Fault::Wipe(host) = fault {
            self.sim.replace_disk(*host, MemoryDisk::new());
        }
        if let Fault::Empty(host) = fault {
            self.sim.empty_store(*host);
        }
        *self.fault_counts.entry(fault.kind()).or_default() += 1;
    }

    async fn heal(&mut self, index: usize, fault: &Fault) {
        self.active.remove(&index);
        match fault {
            Fault::Swap(first, second) => {
                self.sim.swap_disks(*first, *second);
                let was_wiped = (self.wiped.contains(first), self.wiped.contains(second));
                for (host, is_wiped) in [(*second, was_wiped.0), (*first, was_wiped.1)] {
                    self.wiped.remove(&host);
                    if is_wiped {
                        self.wiped.insert(host);
                    }
                }
                self.start(*first);
                self.start(*second);
            }
            Fault::Rewind(host) => {
                self.crash(*host, UnsyncedData::Kept).await;
                if let Some(image) = self.images.remove(&index) {
                    self.sim.replace_disk(*host, image);
                }
                self.start(*host);
            }
            Fault::Crash(host, _) | Fault::Wipe(host) | Fault::Empty(host) => self.start(*host),
            _ => {}
        }
    }

    /// Records a node's work counters since its start, and its resource usage.
    pub fn record_stats(&mut self, host: usize) {
        if let Some((work, measured)) = self.sim.inspect(host) {
            self.work.add(&work);
            self.resource_samples.extend(measured);
        }
    }

    /// Crashes a host. Returns whether it was running.
    async fn crash(&mut self, host: usize, unsynced: UnsyncedData) -> bool {
        self.steps_since_exit.remove(&host);
        if !self.sim.is_running(host) {
            return false;
        }
        self.record_stats(host);
        let crash = match unsynced {
            UnsyncedData::Kept => Crash::Process,
            UnsyncedData::Dropped => Crash::DropAll,
            UnsyncedData::Sectors => Crash::Subset(512),
            UnsyncedData::Torn => Crash::Torn(512),
        };
        self.sim.crash(host, crash).await;
        true
    }

    /// Starts a host unless it is running or a fault keeps it down.
    fn start(&mut self, host: usize) {
        let kept_down =
            self.active.iter().any(|p| self.scenario.script.0[*p].fault.keeps_down(host));
        if !kept_down && !self.sim.is_running(host) {
            self.sim.disk(host).skip_sync(self.scenario.skip_sync);
            self.sim.start(host);
        }
    }

    fn record_exceeded_limits(&mut self) {
        for host in 0..self.scenario.hosts {
            let measured = self.sim.inspect(host).into_iter().flat_map(|(_, measured)| measured);
            self.resource_samples
                .extend(measured.filter(|measurement| measurement.used > measurement.cap));
        }
    }

    /// Detects nodes that exited on their own and restarts them after a delay.
    async fn restart_exited(&mut self) {
        for host in 0..self.scenario.hosts {
            match self.sim.take_exit(host).await {
                Some(NodeExit::Panicked(description)) => {
                    self.violations.push(Violation::Panicked { host, description });
                    self.steps_since_exit.insert(host, 0);
                }
                Some(NodeExit::Stopped(_)) => {
                    *self.fault_counts.entry("stopped by itself").or_default() += 1;
                    self.steps_since_exit.insert(host, 0);
                }
                None => {}
            }
            let Some(steps) = self.steps_since_exit.get_mut(&host) else { continue };
            *steps += 1;
            if *steps > RESTART_STEPS {
                self.steps_since_exit.remove(&host);
                self.start(host);
            }
        }
    }

    /// Sets the state of links, frames, hosts, clocks and disks from the active faults.
    fn apply_active_faults(&mut self, now: u64) {
        let (scenario, hosts) = (self.scenario, self.scenario.hosts);
        let active: Vec<_> = self.active.iter().map(|p| &scenario.script.0[*p]).collect();
        let mut conditions = scenario.conditions;
        let mut links = BTreeSet::new();
        for timed in &active {
            conditions = conditions.worst_of(timed.fault.conditions());
            let progress_percent = now.saturating_sub(timed.at) * 100 / timed.lasts.max(1);
            links.extend(timed.fault.cut_links(hosts, progress_percent.min(99)));
        }
        self.sim.cut_only(links);
        self.sim.network_faults.set(conditions);
        for host in 0..hosts {
            let (mut paused, mut poll_delay_ms, mut disk_latency_ms, mut full, mut skew_ms) =
                (false, 0, 1, false, 0);
            for timed in &active {
                match &timed.fault {
                    Fault::Pause(h) if *h == host => paused = true,
                    Fault::Slow(h, ms) if *h == host => poll_delay_ms = poll_delay_ms.max(*ms),
                    Fault::Disk(h, ms) if *h == host => disk_latency_ms = disk_latency_ms.max(*ms),
                    Fault::Full(h) if *h == host => full = true,
                    Fault::Clock(h, ms) if *h == host => skew_ms += *ms,
                    _ => {}
                }
            }
            self.sim.pause(host, paused);
            self.sim.set_poll_delay(host, Duration::from_millis(poll_delay_ms));
            self.sim.set_clock_skew(host, skew_ms);
            self.sim.set_disk_latency(host, disk_latency_ms);
            self.sim.disk(host).set_capacity(full.then_some(0));
            self.sim.disk(host).skip_sync(scenario.skip_sync);
        }
    }

    /// Runs the phase after the faults: every member must serve, and every key is written and read.
    pub async fn run_fault_free_phase(
        &mut self,
        plan: &Plan,
        mut target: LoadTarget,
        recorder: &Recorder,
    ) -> ReplicaSnapshots {
        let mut serving = Vec::new();
        for host in 0..self.scenario.hosts {
            if self.wiped.contains(&host) && self.sim.is_serving(host) {
                self.violations.push(Violation::ServesLostVolume { host });
            }
            if self.sim.is_serving(host) {
                serving.push(host);
            } else if !self.wiped.contains(&host) && self.sim.is_member(host) {
                let start_error = self.sim.hosts[host].start_error.borrow().clone();
                self.violations.push(Violation::NotServing { host, reason: start_error });
            }
        }
        target.servers = self.servers(serving.iter().copied());
        self.fault_free_from_ms = recorder.now_ms();
        read_and_write_all(plan, &target, &*self.client(), recorder).await;
        // Wait for frames that were delayed during the faults.
        sleep(Duration::from_millis(LATE_MS.max(self.scenario.conditions.late_ms))).await;
        let before = self.read_replicas(plan, &serving).await;
        read_final_state(plan, &target, &*self.client(), recorder).await;
        sleep(ANTI_ENTROPY_TIME).await;
        let after = self.read_replicas(plan, &serving).await;
        if self.scenario.redis {
            let client = self.sim.redis_client(CLIENT_TIMEOUT);
            client.expire_all(plan, &target, recorder).await;
            read_final_state(plan, &target, &client, recorder).await;
        }
        ReplicaSnapshots { before, after }
    }

    /// Reads every key from the local replica of each serving host.
    async fn read_replicas(&self, plan: &Plan, serving: &[usize]) -> Vec<KeyRecord> {
        let bucket = if self.scenario.redis { "redis-0" } else { "check" };
        let mut snapshots = Vec::new();
        for number in 0..plan.keys {
            let key = format!("key-{number}");
            for host in serving {
                if let Some(read) = self.sim.replica(*host, bucket, &key).await {
                    snapshots.push(KeyRecord { key: key.clone(), read });
                }
            }
        }
        snapshots
    }
}
