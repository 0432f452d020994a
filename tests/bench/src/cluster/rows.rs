//! The cluster benchmark's workloads, each one row of the result table. The cluster starts empty
//! and is filled first. Every later row reads or overwrites random existing keys, after an
//! unmeasured warm-up on the same connections.

use super::calls;
use super::client::{Client, Measurement, Mix, Pace, Target};
use super::servers::{Programs, Servers, Store};
use super::usage;
use crate::journal::JournalLine;
use std::path::Path;
use std::time::Duration;

/// The size and duration of a benchmark.
#[derive(Debug, Clone, Copy)]
pub struct Scale {
    /// The name of the data set, which prefixes each row's name.
    pub name: &'static str,
    pub keys: u64,
    pub value_bytes: usize,
    /// The duration of a row.
    pub seconds: u64,
    /// Seconds of unmeasured warm-up before each row.
    pub warm_up: u64,
    /// The duration of a row in which a node dies. The node is killed a quarter of the way in.
    pub loss_seconds: u64,
}

/// Requests per second in the open-loop rows.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Rates {
    pub puts: u32,
    pub gets: u32,
    /// Half puts, half gets. Also used while a node dies.
    pub both: u32,
}

/// A store, and how clients connect to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct System {
    pub name: &'static str,
    pub store: Store,
    /// Whether connections are spread over all nodes, instead of all going to the leader.
    pub spread: bool,
    pub connections: usize,
    /// Concurrent requests per connection.
    pub depth: usize,
}

/// The systems that can be compared. Each has about the same number of requests in flight.
pub const SYSTEMS: [System; 5] = [
    System { name: "kvasir", store: Store::Kvasir, spread: true, connections: 64, depth: 1 },
    System { name: "etcd", store: Store::Etcd, spread: true, connections: 64, depth: 1 },
    System { name: "etcd-leader", store: Store::Etcd, spread: false, connections: 64, depth: 1 },
    System { name: "etcd-streams", store: Store::Etcd, spread: true, connections: 6, depth: 11 },
    System { name: "kvasir-tls", store: Store::KvasirTls, spread: true, connections: 64, depth: 1 },
];

/// The Kvasir binary given by `--before`, under the same load as `kvasir`.
pub const BEFORE: System = System { name: "before", ..SYSTEMS[0] };

#[derive(Debug, Clone, PartialEq)]
pub struct Outcome {
    pub row: String,
    /// Successful requests per second.
    pub rate: f64,
    /// Latencies in microseconds at 50, 99 and 99.9 %.
    pub micros: [f64; 3],
    /// CPU seconds of all nodes per 100,000 requests.
    pub cpu: f64,
    /// Resident bytes of all nodes at the end.
    pub resident: f64,
    /// Bytes written to storage by all nodes per request.
    pub written: f64,
    /// Voluntary context switches per request.
    pub context_switches: f64,
    /// System calls of all nodes per request, or NaN if not counted.
    pub syscalls: f64,
    /// File syncs of all nodes per request, or NaN if not counted.
    pub syncs: f64,
    /// Allocations of all nodes per request, or NaN if not counted.
    pub allocations: f64,
    pub failed: f64,
    /// Requests that were due but never got a free connection.
    pub unsent: f64,
    /// Seconds in which requests failed.
    pub failed_seconds: f64,
    /// Seconds in which requests took more than 0.1 s.
    pub slow_seconds: f64,
    /// CPU steal time of a virtual machine, in per cent.
    pub steal_percent: f64,
}

impl JournalLine for Outcome {
    fn line(&self) -> String {
        let [a, b, c] = self.micros;
        let numbers = [
            self.rate,
            a,
            b,
            c,
            self.cpu,
            self.resident,
            self.written,
            self.context_switches,
            self.syscalls,
            self.syncs,
            self.allocations,
            self.failed,
            self.unsent,
            self.failed_seconds,
            self.slow_seconds,
            self.steal_percent,
        ];
        numbers.iter().fold(self.row.clone(), |line, number| format!("{line}\t{number}"))
    }

    fn parse(line: &str) -> Option<Self> {
        let mut fields = line.split('\t');
        let row = fields.next()?.to_string();
        let numbers: Vec<f64> = fields.map(|field| field.parse().ok()).collect::<Option<_>>()?;
        let [
            rate,
            a,
            b,
            c,
            cpu,
            resident,
            written,
            waits,
            calls,
            syncs,
            allocations,
            failed,
            unsent,
            f,
            s,
            stolen,
        ] = <[f64; 16]>::try_from(numbers).ok()?;
        Some(Self {
            row,
            rate,
            micros: [a, b, c],
            cpu,
            resident,
            written,
            context_switches: waits,
            syscalls: calls,
            syncs,
            allocations,
            failed,
            unsent,
            failed_seconds: f,
            slow_seconds: s,
            steal_percent: stolen,
        })
    }

    fn row(&self) -> &str {
        &self.row
    }
}

/// One run of all rows against one cluster.
pub struct ClusterBenchmark<'a> {
    pub system: System,
    pub scale: Scale,
    pub rates: Rates,
    /// Only rows whose names contain this text are run. The cluster is always filled.
    pub row_filter: &'a str,
    /// The seed for keys, values and arrival times.
    pub seed: u64,
}

/// The longest wait for a cluster to become idle after the fill or a node's restart.
pub const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The name of the first row, which fills the cluster.
pub const FILL: &str = "puts of new keys, closed loop";

impl ClusterBenchmark<'_> {
    /// Runs the rows against a cluster in `dir`, which is created and removed.
    pub fn run(&self, programs: &Programs, dir: &Path) -> Result<Vec<Outcome>, String> {
        let mut servers = Servers::start(self.system.store, programs, dir)?;
        let mut outcomes = vec![self.fill(&servers)?];
        for (row, mix, pace) in self.steady_rows() {
            outcomes.push(self.row(&servers, &row, mix, pace)?);
        }
        let loss_rows =
            [("a node dies (of etcd the leader)", 0), ("a node dies (of etcd a follower)", 1)];
        for (label, leader_offset) in loss_rows {
            let row = format!("puts and gets, {}/s, {label}", self.rates.both);
            self.run_node_loss(&mut servers, &row, leader_offset, &mut outcomes)?;
        }
        Ok(outcomes)
    }

    /// Returns the selected rows in which no node dies.
    pub fn steady_rows(&self) -> Vec<(String, Mix, Pace)> {
        let Rates { puts, gets, both } = self.rates;
        let mixes = [
            ("puts", Mix::Puts, puts),
            ("gets", Mix::Gets, gets),
            ("puts and gets", Mix::Both, both),
        ];
        let closed =
            mixes.map(|(name, mix, _)| (format!("{name}, closed loop"), mix, Pace::Closed));
        let open = mixes
            .map(|(name, mix, rate)| (format!("{name}, {rate}/s"), mix, Pace::Open(rate.into())));
        let swaps =
            [("compare-and-set", Mix::Cas), ("compare-and-set of one key", Mix::SingleKeyCas)]
                .map(|(name, mix)| (format!("{name}, closed loop"), mix, Pace::Closed));
        closed
            .into_iter()
            .chain(swaps)
            .chain(open)
            .filter(|(row, ..)| self.is_selected(row))
            .collect()
    }

    fn is_selected(&self, row: &str) -> bool {
        self.name(row).contains(self.row_filter)
    }

    fn name(&self, row: &str) -> String {
        format!("{}: {row}", self.scale.name)
    }

    pub fn client(&self, servers: &Servers, row: &str) -> Result<Client, String> {
        let target = Target {
            servers: servers.client_addresses(if self.system.spread {
                0
            } else {
                servers.leader()
            }),
            spread: self.system.spread,
            connections: self.system.connections,
            depth: self.system.depth,
            keys: self.scale.keys,
            value_bytes: self.scale.value_bytes,
            tls_config: servers.tls_config()?,
            new_protocol: servers.protocol_factory(),
        };
        // Seed by row name, so that rows use different key sequences but all systems use the same.
        let salt =
            row.bytes().fold(self.seed, |salt, byte| salt.wrapping_mul(31) + u64::from(byte));
        Client::connect(target, salt)
    }

    fn fill(&self, servers: &Servers) -> Result<Outcome, String> {
        let mut client = self.client(servers, FILL)?;
        let (before, hour) = (usage::measure(&servers.pids()), Duration::from_secs(3_600));
        let measured = client.run(Mix::Fill, Pace::Closed, hour, &mut |_| ());
        self.check_filled(&measured)?;
        let outcome = self.outcome(FILL, servers, &before, &measured);
        usage::wait_until_idle(&servers.pids(), SETTLE_TIMEOUT);
        Ok(outcome)
    }

    pub fn check_filled(&self, measured: &Measurement) -> Result<(), String> {
        if measured.failed > 0 || measured.done < self.scale.keys {
            return Err(format!("{} of {} keys were put", measured.done, self.scale.keys));
        }
        Ok(())
    }

    fn row(&self, servers: &Servers, row: &str, mix: Mix, pace: Pace) -> Result<Outcome, String> {
        let mut client = self.client(servers, row)?;
        client.run(mix, pace, Duration::from_secs(self.scale.warm_up), &mut |_| ());
        let before = usage::measure(&servers.pids());
        let time = Duration::from_secs(self.scale.seconds);
        let measured = client.run(mix, pace, time, &mut |_| ());
        let mut outcome = self.outcome(row, servers, &before, &measured);
        let mut rerun = || {
            let rerun =
                client.run(mix, pace, calls::SAMPLE_TIME + calls::SAMPLE_TIME / 4, &mut |_| ());
            rerun.done as f64 / rerun.elapsed.as_secs_f64()
        };
        let mut rate = f64::NAN;
        if let Some([all, syncs]) = calls::syscall_rates(&servers.pids(), || rate = rerun()) {
            (outcome.syscalls, outcome.syncs) = (all / rate, syncs / rate);
        }
        if let Some(allocations) = calls::allocation_rate(&servers.pids(), || rate = rerun()) {
            outcome.allocations = allocations / rate;
        }
        Ok(outcome)
    }

    /// Kills a node under load, and restarts it before the next row. The victim's index is the
    /// leader's plus `leader_offset`.
    fn run_node_loss(
        &self,
        servers: &mut Servers,
        row: &str,
        leader_offset: usize,
        outcomes: &mut Vec<Outcome>,
    ) -> Result<(), String> {
        if !self.is_selected(row) {
            return Ok(());
        }
        let (mut client, pace) =
            (self.client(servers, row)?, Pace::Open(f64::from(self.rates.both)));
        client.run(Mix::Both, pace, Duration::from_secs(self.scale.warm_up), &mut |_| ());
        let victim = (servers.leader() + leader_offset) % super::servers::NODES;
        let time = Duration::from_secs(self.scale.loss_seconds);
        let (kill_at, mut killed) = (time / 4, false);
        let mut on_tick = |since: Duration| {
            if since >= kill_at && !killed {
                killed = true;
                servers.kill(victim);
            }
        };
        // Measure no process, because CPU time and memory would cover only two nodes for part of
        // the row. The baseline is needed only for the machine's steal time.
        let baseline = usage::measure(&[]);
        let measured = client.run(Mix::Both, pace, time, &mut on_tick);
        let mut outcome = self.outcome(row, servers, &baseline, &measured);
        (outcome.cpu, outcome.resident, outcome.written) = (0.0, 0.0, 0.0);
        outcome.context_switches = 0.0;
        outcomes.push(outcome);
        drop(client);
        servers.restart(victim)?;
        usage::wait_until_idle(&servers.pids(), SETTLE_TIMEOUT);
        Ok(())
    }

    pub fn outcome(
        &self,
        row: &str,
        servers: &Servers,
        before: &usage::Usage,
        measured: &Measurement,
    ) -> Outcome {
        let used = usage::measure(&servers.pids()).since(before);
        let (at, done) = (|quantile| measured.latencies.at(quantile), measured.done.max(1) as f64);
        let (failed_seconds, slow_seconds) = measured.bad_seconds();
        Outcome {
            row: self.name(row),
            rate: measured.done as f64 / measured.elapsed.as_secs_f64(),
            micros: [at(0.5), at(0.99), at(0.999)],
            cpu: used.cpu.as_secs_f64() * 100_000.0 / done,
            resident: used.resident as f64,
            written: used.written as f64 / done,
            context_switches: used.context_switches as f64 / done,
            syscalls: f64::NAN,
            syncs: f64::NAN,
            allocations: f64::NAN,
            failed: measured.failed as f64,
            unsent: measured.unsent as f64,
            failed_seconds,
            slow_seconds,
            steal_percent: used.machine.percent_stolen(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outcome_line_round_trips_and_rejects_truncation() {
        let outcome = Outcome {
            row: "s: puts, 10/s".into(),
            rate: 1.5,
            micros: [2.0, 3.0, 4.0],
            cpu: 5.0,
            resident: 6.0,
            written: 7.0,
            context_switches: 9.0,
            syscalls: 9.25,
            syncs: 9.5,
            allocations: 9.75,
            failed: 10.0,
            unsent: 11.0,
            failed_seconds: 12.0,
            slow_seconds: 13.5,
            steal_percent: 14.0,
        };
        let line = outcome.line();
        assert_eq!(Outcome::parse(&line), Some(outcome));
        let cut = line.rfind('\t').unwrap();
        assert_eq!(Outcome::parse(&line[..cut]), None);
    }
}
