//! Decides how many workers serve a node's busy connections.
//!
//! Each worker builds its own batches and is woken separately, so for a load of half a core, two
//! workers use a fifth more CPU time than one. A node therefore measures the total CPU use while
//! each worker serves its own connections, and then packs the connections onto as few workers, the
//! *hosts*, as can carry that load.
//!
//! Packing must never limit throughput. It ends as soon as a host is nearly saturated or lagging,
//! and then backs off exponentially. It also ends periodically, because a host that gets only half
//! a core from its machine appears neither saturated nor lagging, and only a new measurement
//! reveals the unmet demand.

use super::LagDetector;

const MEASURE_US: u64 = 1_000_000;
/// How long connections stay packed before the load is measured again.
const PACKED_US: u64 = 30_000_000;
/// A host's target and maximum CPU use, in thousandths of a core.
const TARGET_CPU_PERMILLE: u64 = 667;
const MAX_CPU_PERMILLE: u64 = 850;
/// The window over which a host's CPU use is checked.
const CHECK_INTERVAL_US: u64 = 100_000;
/// A host is lagging if its lag stays above this.
const MAX_LAG_US: u64 = 10_000;
/// The initial and maximum backoff between an overloaded host and the next measurement.
const PAUSE_MIN_US: u64 = 4_000_000;
const PAUSE_MAX_US: u64 = 256_000_000;

/// A worker's load sample, sent about twenty times a second while it has work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LoadReport {
    pub worker: usize,
    /// Read from a monotonic clock that all workers share.
    pub now_us: u64,
    /// Cumulative CPU time of the worker's thread.
    pub cpu_us: u64,
    /// Event loop lag.
    pub lag_us: u64,
}

#[derive(Debug, Clone)]
struct WorkerLoad {
    cpu_us: u64,
    /// The time of the last check, and the CPU time at that point.
    last_check: (u64, u64),
    lag_detector: LagDetector,
}

#[derive(Debug, Clone, Copy)]
enum Phase {
    Paused { until_us: u64 },
    Measuring { since_us: u64, cpu_us: u64 },
    Packed { hosts: usize, until_us: u64 },
}

#[derive(Debug, Clone)]
pub struct WorkerPacking {
    workers: Vec<WorkerLoad>,
    phase: Phase,
    pause_us: u64,
}

impl WorkerPacking {
    pub fn new(workers: usize) -> Self {
        let worker = WorkerLoad {
            cpu_us: 0,
            last_check: (0, 0),
            lag_detector: LagDetector::new(MAX_LAG_US),
        };
        let phase = Phase::Paused { until_us: 0 };
        Self { workers: vec![worker; workers], phase, pause_us: PAUSE_MIN_US }
    }

    /// Returns how many workers, counted from index 0, serve busy connections.
    pub fn hosts(&self) -> usize {
        match self.phase {
            Phase::Packed { hosts, .. } => hosts,
            _ => self.workers.len(),
        }
    }

    pub fn record(&mut self, report: LoadReport) {
        let (now_us, overloaded) =
            (report.now_us, self.workers[report.worker].check_overload(report));
        let total_cpu_us: u64 = self.workers.iter().map(|worker| worker.cpu_us).sum();
        let measure = Phase::Measuring { since_us: now_us, cpu_us: total_cpu_us };
        self.phase = match self.phase {
            Phase::Paused { until_us } if now_us >= until_us => measure,
            Phase::Measuring { since_us, cpu_us } if now_us >= since_us + MEASURE_US => {
                let elapsed_us = now_us - since_us;
                let permille = total_cpu_us.saturating_sub(cpu_us) * 1_000 / elapsed_us;
                let hosts = permille.div_ceil(TARGET_CPU_PERMILLE).max(1) as usize;
                // A measurement that spans an idle period does not reflect the new load.
                let is_representative = elapsed_us < 2 * MEASURE_US;
                match is_representative && hosts < self.workers.len() {
                    true => Phase::Packed { hosts, until_us: now_us + PACKED_US },
                    false => measure,
                }
            }
            Phase::Packed { hosts, .. } if overloaded && report.worker < hosts => {
                let until_us = now_us + self.pause_us;
                self.pause_us = (2 * self.pause_us).min(PAUSE_MAX_US);
                Phase::Paused { until_us }
            }
            Phase::Packed { until_us, .. } if now_us >= until_us => {
                self.pause_us = PAUSE_MIN_US;
                measure
            }
            phase => phase,
        };
    }
}

impl WorkerLoad {
    /// Records the report and returns whether the worker is saturated or lagging.
    fn check_overload(&mut self, report: LoadReport) -> bool {
        self.cpu_us = report.cpu_us;
        self.lag_detector.record_lag(report.now_us, report.lag_us);
        let elapsed_us = report.now_us.saturating_sub(self.last_check.0);
        let used_us = report.cpu_us.saturating_sub(self.last_check.1);
        if elapsed_us >= CHECK_INTERVAL_US {
            self.last_check = (report.now_us, report.cpu_us);
        }
        self.lag_detector.is_lagging()
            || (elapsed_us >= CHECK_INTERVAL_US && used_us * 1_000 > elapsed_us * MAX_CPU_PERMILLE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE_INTERVAL_US: u64 = 50_000;

    struct Node {
        packing: WorkerPacking,
        now_us: u64,
        cpu_us: Vec<u64>,
        /// The CPU that the machine grants a thread, in thousandths of a core.
        cpu_limit: u64,
        lag_us: u64,
    }

    impl Node {
        fn new(workers: usize) -> Self {
            let (packing, cpu_us) = (WorkerPacking::new(workers), vec![0; workers]);
            Self { packing, now_us: 0, cpu_us, cpu_limit: 1_000, lag_us: 0 }
        }

        /// Simulates `demand` thousandths of a core. Returns the host count after each sample.
        fn serve(&mut self, demand: u64, ms: u64) -> Vec<usize> {
            let sample = |_| {
                self.now_us += SAMPLE_INTERVAL_US;
                let hosts = self.packing.hosts();
                let cpu_per_host_us =
                    (demand / hosts as u64).min(self.cpu_limit) * SAMPLE_INTERVAL_US / 1_000;
                for (worker, used) in self.cpu_us.iter_mut().enumerate().take(hosts) {
                    *used += cpu_per_host_us;
                    let (now_us, lag_us) = (self.now_us, self.lag_us);
                    self.packing.record(LoadReport { worker, now_us, cpu_us: *used, lag_us });
                }
                self.packing.hosts()
            };
            (0..ms * 1_000 / SAMPLE_INTERVAL_US).map(sample).collect()
        }
    }

    #[test]
    fn packing_sizes_hosts_to_load() {
        for (demand, hosts) in [(0, 1), (600, 1), (700, 2), (2_500, 4), (5_000, 8), (8_000, 8)] {
            let seen = Node::new(8).serve(demand, 10_000);
            assert!(seen[..20].iter().all(|hosts| *hosts == 8), "{demand}: {seen:?}");
            assert!(seen[21..].iter().all(|seen| *seen == hosts), "{demand}: {seen:?}");
        }
    }

    #[test]
    fn packing_ends_within_200_ms_of_saturation() {
        for before_ms in [2_000, 2_050] {
            let mut node = Node::new(8);
            node.serve(300, before_ms);
            assert_eq!(node.serve(800, 1_000), [1; 20], "there is still room");
            assert_eq!(node.serve(4_000, 200).last(), Some(&8));
            assert_eq!(node.serve(4_000, 6_000).last(), Some(&6));
        }
    }

    #[test]
    fn packing_ends_on_sustained_lag_only() {
        let mut node = Node::new(2);
        node.serve(300, 2_000);
        for (lag_us, ms, hosts) in [(500_000, 50, 1), (0, 50, 1), (11_000, 150, 2)] {
            node.lag_us = lag_us;
            assert_eq!(node.serve(300, ms).last(), Some(&hosts));
        }
    }

    #[test]
    fn packing_backs_off_after_repeated_failures() {
        let mut node = Node::new(2);
        let mut packed_at_s = Vec::new();
        while node.now_us < 1_000_000_000 {
            let was_packed = node.packing.hosts() == 1;
            node.lag_us = if was_packed { 20_000 } else { 0 };
            if node.serve(300, 50) == [1] && !was_packed {
                packed_at_s.push(node.now_us / 1_000_000);
            }
        }
        assert_eq!(packed_at_s, [1, 6, 15, 32, 65, 130, 259, 517, 774]);
    }

    #[test]
    fn packing_remeasures_load_of_cpu_starved_host() {
        let mut node = Node::new(8);
        node.cpu_limit = 500;
        assert_eq!(node.serve(300, 2_000).last(), Some(&1));
        assert_eq!(node.serve(8_000, 32_000).last(), Some(&6));
    }

    #[test]
    fn packing_discards_measurement_spanning_idle_period() {
        let mut node = Node::new(8);
        node.serve(100, 100);
        node.now_us += 60_000_000;
        assert!(node.serve(8_000, 3_000).iter().all(|hosts| *hosts == 8));
    }
}
