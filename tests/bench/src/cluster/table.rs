//! Formats the results of all runs: first the ratios to the best competing system (the peer), then
//! each system's costs.
//!
//! Ratios are computed within each run. The table shows their median, minimum and maximum.

use super::rows::{BEFORE, Outcome};
use crate::report::{Entry, format_number, median};
use std::fmt::Write;

/// The system that the others are compared with.
const OURS: &str = "kvasir";
/// Kvasir with TLS. It is compared with plain Kvasir, and never counts as a peer.
const ENCRYPTED: &str = "kvasir-tls";

/// Returns the row names in order of first appearance.
fn rows(entries: &[Entry<Outcome>]) -> Vec<&str> {
    let mut rows: Vec<&str> = Vec::new();
    for entry in entries {
        if !rows.contains(&entry.outcome.row.as_str()) {
            rows.push(&entry.outcome.row);
        }
    }
    rows
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Better {
    Higher,
    Lower,
}

/// Returns for each run how many times better Kvasir was than the best system that `is_peer`
/// accepts. Runs that lack either are skipped.
fn ratios(
    entries: &[Entry<Outcome>],
    (row, is_peer): (&str, fn(&str) -> bool),
    better: Better,
    metric: fn(&Outcome) -> f64,
) -> Vec<f64> {
    let last_run = entries.iter().map(|e| e.run).max().unwrap_or(0);
    let ratio_in_run = |run: u32| {
        let run_entries = || entries.iter().filter(move |e| e.run == run && e.outcome.row == row);
        let ours = run_entries().find(|e| e.engine == OURS).map(|e| metric(&e.outcome))?;
        let peers = run_entries()
            .filter(|e| e.engine != OURS && is_peer(&e.engine))
            .map(|e| metric(&e.outcome));
        let (high, low) = match better {
            Better::Higher => (ours, peers.max_by(f64::total_cmp)?),
            Better::Lower => (peers.min_by(f64::total_cmp)?, ours),
        };
        (high > 0.0 && low > 0.0).then_some(high / low)
    };
    (0..=last_run).filter_map(ratio_in_run).collect()
}

/// Formats the ratios as `median (min to max)`.
fn format_range(ratios: Vec<f64>) -> String {
    let min = ratios.iter().copied().min_by(f64::total_cmp);
    let max = ratios.iter().copied().max_by(f64::total_cmp);
    match (median(ratios), min, max) {
        (Some(middle), Some(min), Some(max)) => {
            format!("{middle:.2} ({min:.2} to {max:.2})")
        }
        _ => "-".into(),
    }
}

pub fn markdown(entries: &[Entry<Outcome>], systems: &[&str]) -> String {
    let is_other: fn(&str) -> bool = |name| ![OURS, ENCRYPTED, BEFORE.name].contains(&name);
    let is_before: fn(&str) -> bool = |name| name == BEFORE.name;
    // If no other store was measured, the `--before` binary is the peer.
    let has_others = systems.iter().copied().any(is_other);
    let is_peer = if has_others { is_other } else { is_before };
    let mut out = String::new();
    let headers: Vec<String> = systems.iter().map(|name| format!("{name}, op/s")).collect();
    let _ = writeln!(
        out,
        "| row | {} | op/s: times the better peer | p99: times lower | CPU: times less |",
        headers.join(" | ")
    );
    let _ = writeln!(out, "|---|{}---|---|---|", "---:|".repeat(systems.len()));
    for row in rows(entries) {
        let rate = |name: &&str| {
            median(samples(entries, row, name, |o| o.rate)).map_or("-".into(), format_number)
        };
        let rates: Vec<String> = systems.iter().map(rate).collect();
        let of = |better, of| format_range(ratios(entries, (row, is_peer), better, of));
        let _ = writeln!(
            out,
            "| {row} | {} | {} | {} | {} |",
            rates.join(" | "),
            of(Better::Higher, |o| o.rate),
            of(Better::Lower, |o| o.micros[1]),
            of(Better::Lower, |o| o.cpu),
        );
    }
    write_costs(entries, systems, &mut out);
    if has_others && systems.contains(&BEFORE.name) {
        write_cpu_ratios(entries, "CPU before: times that of now", is_before, &mut out);
    }
    if systems.contains(&ENCRYPTED) {
        write_cpu_ratios(
            entries,
            "CPU with TLS: times that without",
            |name| name == ENCRYPTED,
            &mut out,
        );
    }
    out
}

/// Writes the CPU time of another Kvasir variant as a multiple of `kvasir`'s.
fn write_cpu_ratios(
    entries: &[Entry<Outcome>],
    title: &str,
    other: fn(&str) -> bool,
    out: &mut String,
) {
    let _ = writeln!(out, "\n| row | {title} |\n|---|---|");
    for row in rows(entries) {
        let cpu_ratios = ratios(entries, (row, other), Better::Lower, |o| o.cpu);
        let _ = writeln!(out, "| {row} | {} |", format_range(cpu_ratios));
    }
}

fn samples(
    entries: &[Entry<Outcome>],
    row: &str,
    system: &str,
    metric: fn(&Outcome) -> f64,
) -> Vec<f64> {
    let is_match = |e: &&Entry<Outcome>| e.outcome.row == row && e.engine == system;
    entries.iter().filter(is_match).map(|e| metric(&e.outcome)).collect()
}

/// A metric, and the number of decimals to show.
type Column = (fn(&Outcome) -> f64, usize);

fn write_costs(entries: &[Entry<Outcome>], systems: &[&str], out: &mut String) {
    let _ = writeln!(
        out,
        "\n| row | system | p50 ms | p99 ms | p99.9 ms | CPU s/100,000 | RSS MB | written B/op | waits/op | \
         calls/op | syncs/op | allocations/op | failed | unsent | s with failed | s with slow | stolen % |"
    );
    let _ = writeln!(out, "|---|---|{}", "---:|".repeat(15));
    let columns: [Column; 15] = [
        (|o| o.micros[0] / 1e3, 2),
        (|o| o.micros[1] / 1e3, 2),
        (|o| o.micros[2] / 1e3, 2),
        (|o| o.cpu, 2),
        (|o| o.resident / 1e6, 0),
        (|o| o.written, 0),
        (|o| o.context_switches, 1),
        (|o| o.syscalls, 1),
        (|o| o.syncs, 2),
        (|o| o.allocations, 0),
        (|o| o.failed, 0),
        (|o| o.unsent, 0),
        (|o| o.failed_seconds, 1),
        (|o| o.slow_seconds, 1),
        (|o| o.steal_percent, 1),
    ];
    for row in rows(entries) {
        for system in systems {
            let cell = |(metric, digits): &Column| {
                median(samples(entries, row, system, *metric)).map(|value| match value.is_nan() {
                    true => "-".to_owned(),
                    false => format!("{value:.digits$}"),
                })
            };
            let Some(cells) = columns.iter().map(cell).collect::<Option<Vec<_>>>() else {
                continue;
            };
            let _ = writeln!(out, "| {row} | {system} | {} |", cells.join(" | "));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::JournalLine;

    fn entry(run: u32, engine: &str, rate: f64, p99: f64) -> Entry<Outcome> {
        let line = format!(
            "s: puts\t{rate}\t1000\t{p99}\t9000\t2\t5000000\t250\t3\tNaN\t0.25\t17\t0\t0\t0\t0.5\t7.5"
        );
        Entry { run, engine: engine.into(), outcome: Outcome::parse(&line).unwrap() }
    }

    #[test]
    fn ratios_are_to_the_better_peer_of_the_same_run() {
        let mut entries = Vec::new();
        for (run, ours) in [(0, 400.0), (1, 600.0), (2, 500.0)] {
            entries.push(entry(run, "kvasir", ours, 2_000.0));
            entries.push(entry(run, "etcd", 100.0, 4_000.0));
            entries.push(entry(run, "etcd-leader", 200.0, 8_000.0));
        }
        let text = markdown(&entries, &["kvasir", "etcd", "etcd-leader"]);
        let first = "| s: puts | 500 | 100 | 200 | 2.50 (2.00 to 3.00) | 2.00 (2.00 to 2.00) | 1.00 (1.00 to 1.00) |";
        assert!(text.contains(first), "{text}");
        let second = "| s: puts | etcd | 1.00 | 4.00 | 9.00 | 2.00 | 5 | 250 | 3.0 | - | 0.25 | 17 | 0 | 0 | 0.0 | 0.5 | 7.5 |";
        assert!(text.contains(second), "{text}");
    }

    #[test]
    fn kvasir_variants_get_cpu_ratio_and_are_not_peers() {
        for other in ["kvasir-tls", "before"] {
            let mut entries = [("kvasir", 400.0), (other, 350.0), ("etcd", 100.0)]
                .map(|(name, rate)| entry(0, name, rate, 1.0));
            entries[1].outcome.cpu *= 1.25;
            let text = markdown(&entries, &["kvasir", other, "etcd"]);
            assert!(text.contains("| s: puts | 400 | 350 | 100 | 4.00 "), "{text}");
            assert!(text.ends_with("| s: puts | 1.25 (1.25 to 1.25) |\n"), "{text}");
        }
    }

    #[test]
    fn older_binary_is_peer_when_no_other_store_runs() {
        let entries = [entry(0, "kvasir", 400.0, 1.0), entry(0, "before", 200.0, 1.0)];
        let text = markdown(&entries, &["kvasir", "before"]);
        assert!(text.contains("| s: puts | 400 | 200 | 2.00 "), "{text}");
    }

    #[test]
    fn ratio_is_omitted_without_a_peer() {
        let text = markdown(&[entry(0, "kvasir", 1_234.0, 1.0)], &["kvasir", "etcd"]);
        assert!(text.contains("| s: puts | 1,234 | - | - | - | - |"), "{text}");
    }
}
