//! On how many workers the busy connections of a node are served.
//!
//! Each worker makes batches of its own and is woken for them. So where half a core would do, two workers take a
//! fifth more processor time than one. A node therefore measures what all workers need while each serves its own
//! connections, and then packs those on as few workers, its *hosts*, as have room for that.
//!
//! Packing must never be what limits a node. It ends as soon as a host is nearly full or late, and then stays away for
//! longer each time. It also ends now and then for no reason: a host that gets only half of a core from its machine
//! looks neither full nor late, and only a new measurement shows that there is more to do.

use super::Backlog;

/// For how long the need of all workers is measured.
const MEASURE_US: u64 = 1_000_000;
/// For how long a measurement holds.
const PACKED_US: u64 = 30_000_000;
/// Of a core, in thousandths: what a host is planned for, and above what it is full.
const PLANNED: u64 = 667;
const FULL: u64 = 850;
/// Over what time a host is judged.
const JUDGE_US: u64 = 100_000;
/// A host at which everything waits longer than this is late.
const LATE_US: u64 = 10_000;
/// From a host that was full or late to the next measurement: at first, and at most.
const PAUSE_MIN_US: u64 = 4_000_000;
const PAUSE_MAX_US: u64 = 256_000_000;

/// What a worker tells, some twenty times a second while it has work. Times are microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Report {
    /// Its number, from 0.
    pub worker: usize,
    /// By a steady clock that all workers share.
    pub now_us: u64,
    /// Processor time of its thread since it began.
    pub processor_us: u64,
    /// By how much something came late that was due.
    pub late_us: u64,
}

#[derive(Debug, Clone)]
struct Worker {
    processor_us: u64,
    /// When it was judged last, and its processor time then.
    judged: (u64, u64),
    backlog: Backlog,
}

#[derive(Debug, Clone, Copy)]
enum Phase {
    Paused { until_us: u64 },
    Measuring { since_us: u64, processor_us: u64 },
    Packed { hosts: usize, until_us: u64 },
}

/// See the head of this file.
#[derive(Debug, Clone)]
pub struct Packing {
    workers: Vec<Worker>,
    phase: Phase,
    pause_us: u64,
}

impl Packing {
    /// So many workers, each with its own connections.
    pub fn new(workers: usize) -> Self {
        let worker = Worker { processor_us: 0, judged: (0, 0), backlog: Backlog::new(LATE_US) };
        let phase = Phase::Paused { until_us: 0 };
        Self { workers: vec![worker; workers], phase, pause_us: PAUSE_MIN_US }
    }

    /// How many workers serve busy connections: those with the lowest numbers.
    pub fn hosts(&self) -> usize {
        match self.phase {
            Phase::Packed { hosts, .. } => hosts,
            _ => self.workers.len(),
        }
    }

    /// Hears from a worker.
    pub fn hear(&mut self, report: Report) {
        let (now_us, strained) = (report.now_us, self.workers[report.worker].is_strained(report));
        let all_us: u64 = self.workers.iter().map(|worker| worker.processor_us).sum();
        let measure = Phase::Measuring { since_us: now_us, processor_us: all_us };
        self.phase = match self.phase {
            Phase::Paused { until_us } if now_us >= until_us => measure,
            Phase::Measuring { since_us, processor_us } if now_us >= since_us + MEASURE_US => {
                let took_us = now_us - since_us;
                let thousandths = all_us.saturating_sub(processor_us) * 1_000 / took_us;
                let hosts = thousandths.div_ceil(PLANNED).max(1) as usize;
                // A time without work says nothing of the work that begins now.
                let is_telling = took_us < 2 * MEASURE_US;
                match is_telling && hosts < self.workers.len() {
                    true => Phase::Packed { hosts, until_us: now_us + PACKED_US },
                    false => measure,
                }
            }
            Phase::Packed { hosts, .. } if strained && report.worker < hosts => {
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

impl Worker {
    /// Takes its report. Whether it is full or late.
    fn is_strained(&mut self, report: Report) -> bool {
        self.processor_us = report.processor_us;
        self.backlog.feel(report.now_us, report.late_us);
        let took_us = report.now_us.saturating_sub(self.judged.0);
        let used_us = report.processor_us.saturating_sub(self.judged.1);
        if took_us >= JUDGE_US {
            self.judged = (report.now_us, report.processor_us);
        }
        self.backlog.is_behind() || (took_us >= JUDGE_US && used_us * 1_000 > took_us * FULL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PULSE_US: u64 = 50_000;

    struct Node {
        packing: Packing,
        now_us: u64,
        processor_us: Vec<u64>,
        /// Of a core, in thousandths, what the machine gives a thread.
        granted: u64,
        late_us: u64,
    }

    impl Node {
        fn of(workers: usize) -> Self {
            let (packing, processor_us) = (Packing::new(workers), vec![0; workers]);
            Self { packing, now_us: 0, processor_us, granted: 1_000, late_us: 0 }
        }

        /// Has clients want so many thousandths of a core. How many hosts there were after each pulse.
        fn serve(&mut self, wanted: u64, ms: u64) -> Vec<usize> {
            let pulse = |_| {
                self.now_us += PULSE_US;
                let hosts = self.packing.hosts();
                let each = (wanted / hosts as u64).min(self.granted) * PULSE_US / 1_000;
                for (worker, used) in self.processor_us.iter_mut().enumerate().take(hosts) {
                    *used += each;
                    let (now_us, late_us) = (self.now_us, self.late_us);
                    self.packing.hear(Report { worker, now_us, processor_us: *used, late_us });
                }
                self.packing.hosts()
            };
            (0..ms * 1_000 / PULSE_US).map(pulse).collect()
        }
    }

    #[test]
    fn there_are_as_many_hosts_as_the_load_needs() {
        for (wanted, hosts) in [(0, 1), (600, 1), (700, 2), (2_500, 4), (5_000, 8), (8_000, 8)] {
            let seen = Node::of(8).serve(wanted, 10_000);
            assert!(seen[..20].iter().all(|hosts| *hosts == 8), "{wanted}: {seen:?}");
            assert!(seen[21..].iter().all(|seen| *seen == hosts), "{wanted}: {seen:?}");
        }
    }

    #[test]
    fn a_host_that_fills_up_ends_packing_within_a_fifth_of_a_second() {
        for before_ms in [2_000, 2_050] {
            let mut node = Node::of(8);
            node.serve(300, before_ms);
            assert_eq!(node.serve(800, 1_000), [1; 20], "there is still room");
            assert_eq!(node.serve(4_000, 200).last(), Some(&8));
            assert_eq!(node.serve(4_000, 6_000).last(), Some(&6));
        }
    }

    #[test]
    fn a_host_that_stays_late_ends_packing_and_one_pause_does_not() {
        let mut node = Node::of(2);
        node.serve(300, 2_000);
        for (late_us, ms, hosts) in [(500_000, 50, 1), (0, 50, 1), (11_000, 150, 2)] {
            node.late_us = late_us;
            assert_eq!(node.serve(300, ms).last(), Some(&hosts));
        }
    }

    #[test]
    fn packing_that_fails_again_and_again_is_tried_ever_more_rarely() {
        let mut node = Node::of(2);
        let mut tries = Vec::new();
        while node.now_us < 1_000_000_000 {
            let was_packed = node.packing.hosts() == 1;
            node.late_us = if was_packed { 20_000 } else { 0 };
            if node.serve(300, 50) == [1] && !was_packed {
                tries.push(node.now_us / 1_000_000);
            }
        }
        assert_eq!(tries, [1, 6, 15, 32, 65, 130, 259, 517, 774]);
    }

    #[test]
    fn a_host_that_is_starved_of_its_core_does_not_hide_more_load_for_long() {
        let mut node = Node::of(8);
        node.granted = 500;
        assert_eq!(node.serve(300, 2_000).last(), Some(&1));
        assert_eq!(node.serve(8_000, 32_000).last(), Some(&6));
    }

    #[test]
    fn a_long_silence_is_no_measurement() {
        let mut node = Node::of(8);
        node.serve(100, 100);
        node.now_us += 60_000_000;
        assert!(node.serve(8_000, 3_000).iter().all(|hosts| *hosts == 8));
    }
}
