//! Formats the results of all runs: first the ratios, then each engine's costs.
//!
//! A ratio is Kvasir's rate divided by the rate of the best other engine (the peer) in the same
//! run. The table shows the median, minimum and maximum, so that a single lucky run stands out.

use crate::rows::{DURABLE, Outcome};
use std::collections::BTreeMap;
use std::fmt::Write;

#[derive(Debug, Clone)]
pub struct Entry<O = Outcome> {
    pub run: u32,
    pub engine: String,
    pub outcome: O,
}

#[derive(Debug, Default)]
pub struct Report {
    entries: Vec<Entry>,
}

/// The engine that the others are compared with.
const OURS: &str = "kvasir";

/// Returns the median: the middle value, or the mean of the middle two.
pub fn median(mut samples: Vec<f64>) -> Option<f64> {
    samples.sort_by(f64::total_cmp);
    let middle = samples.len().checked_sub(1)? / 2;
    let (low, high) = (samples[middle], samples[samples.len() / 2]);
    Some((low + high) / 2.0)
}

/// Formats `1234567.8` as `1,234,568`. Values below 100 keep two decimals.
pub fn format_number(value: f64) -> String {
    if value < 100.0 {
        return format!("{value:.2}");
    }
    let digits = format!("{value:.0}");
    let mut out = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

/// Returns the group of rows over which write amplification is computed. Normally this is the whole
/// data set, because a large compaction may fall into one row or the next. A row of durable puts is
/// its own group, because each sync costs a page and a faster engine syncs more often.
fn group_of(row: &str) -> &str {
    match row.split_once(": ") {
        Some((set, name)) if !name.starts_with(DURABLE) => set,
        _ => row,
    }
}

impl Report {
    pub fn add(&mut self, entry: Entry) {
        self.entries.push(entry);
    }

    /// Returns the row names in order of first appearance.
    fn rows(&self) -> Vec<&str> {
        let mut rows: Vec<&str> = Vec::new();
        for entry in &self.entries {
            if !rows.contains(&entry.outcome.row.as_str()) {
                rows.push(&entry.outcome.row);
            }
        }
        rows
    }

    fn samples(&self, row: &str, engine: &str, metric: impl Fn(&Outcome) -> f64) -> Vec<f64> {
        let is_match = |e: &&Entry| e.outcome.row == row && e.engine == engine;
        self.entries.iter().filter(is_match).map(|e| metric(&e.outcome)).collect()
    }

    /// Returns a row's ratio for each run in which both Kvasir and a peer were measured.
    fn ratios(&self, row: &str) -> Vec<f64> {
        let last_run = self.entries.iter().map(|e| e.run).max().unwrap_or(0);
        let ratio_in_run = |run: u32| {
            let run_entries =
                || self.entries.iter().filter(move |e| e.run == run && e.outcome.row == row);
            let ours = run_entries().find(|e| e.engine == OURS)?.outcome.rate;
            let peers = run_entries().filter(|e| e.engine != OURS).map(|e| e.outcome.rate);
            Some(ours / peers.max_by(f64::total_cmp)?)
        };
        (0..=last_run).filter_map(ratio_in_run).collect()
    }

    pub fn markdown(&self, engines: &[String]) -> String {
        let mut out = String::new();
        self.write_rates(engines, &mut out);
        self.write_amplification(engines, &mut out);
        self.write_costs(engines, &mut out);
        out
    }

    fn write_rates(&self, engines: &[String], out: &mut String) {
        let headers: Vec<String> = engines.iter().map(|e| format!("{e}, op/s")).collect();
        let _ = writeln!(out, "| row | {} | ratio to the better peer |", headers.join(" | "));
        let _ = writeln!(out, "|---|{}---|", "---:|".repeat(engines.len()));
        for row in self.rows() {
            let rate = |engine: &String| {
                median(self.samples(row, engine, |o| o.rate)).map_or("-".into(), format_number)
            };
            let rates: Vec<String> = engines.iter().map(rate).collect();
            let ratios = self.ratios(row);
            let min = ratios.iter().copied().min_by(f64::total_cmp);
            let max = ratios.iter().copied().max_by(f64::total_cmp);
            let ratio = match (median(ratios), min, max) {
                (Some(middle), Some(min), Some(max)) => {
                    format!("{middle:.2} ({min:.2} to {max:.2})")
                }
                _ => "-".into(),
            };
            let _ = writeln!(out, "| {row} | {} | {ratio} |", rates.join(" | "));
        }
    }

    /// Returns the bytes written to disk per byte put, over all rows of a group, for each run.
    fn to_disk(&self, group: &str, engine: &str) -> Vec<f64> {
        let mut runs = BTreeMap::<u32, (f64, f64)>::new();
        for Entry { run, outcome, .. } in self.entries.iter().filter(|e| e.engine == engine) {
            if outcome.puts > 0 && group_of(&outcome.row) == group {
                let (written, puts) = runs.entry(*run).or_default();
                *written += outcome.amplification[1] * outcome.puts as f64;
                *puts += outcome.puts as f64;
            }
        }
        runs.into_values().map(|(written, puts)| written / puts).collect()
    }

    fn write_amplification(&self, engines: &[String], out: &mut String) {
        let mut groups: Vec<&str> = Vec::new();
        for entry in self.entries.iter().filter(|entry| entry.outcome.puts > 0) {
            if !groups.contains(&group_of(&entry.outcome.row)) {
                groups.push(group_of(&entry.outcome.row));
            }
        }
        if groups.is_empty() {
            return;
        }
        let _ = writeln!(out, "\n| bytes to disk for a byte put | {} |", engines.join(" | "));
        let _ = writeln!(out, "|---|{}", "---:|".repeat(engines.len()));
        for group in groups {
            let cell = |engine: &String| {
                median(self.to_disk(group, engine)).map_or("-".into(), format_number)
            };
            let cells: Vec<String> = engines.iter().map(cell).collect();
            let _ = writeln!(out, "| {group} | {} |", cells.join(" | "));
        }
    }

    fn write_costs(&self, engines: &[String], out: &mut String) {
        let _ = writeln!(
            out,
            "\n| row | engine | p50 µs | p99 µs | p99.9 µs | CPU µs/op | RSS MB | disk MB | written/put | to disk/put |"
        );
        let _ = writeln!(out, "|---|---|---:|---:|---:|---:|---:|---:|---:|---:|");
        for row in self.rows() {
            for engine in engines {
                let median_of =
                    |metric: fn(&Outcome) -> f64| median(self.samples(row, engine, metric));
                let Some(resident) = median_of(|o| o.resident as f64 / 1e6) else { continue };
                let cell = |metric: fn(&Outcome) -> f64| median_of(metric).unwrap_or(0.0);
                let (p50, p99) = (cell(|o| o.micros[0]), cell(|o| o.micros[1]));
                let (p999, cpu) = (cell(|o| o.micros[2]), cell(|o| o.cpu));
                let disk = cell(|o| o.disk as f64 / 1e6);
                let written = [cell(|o| o.amplification[0]), cell(|o| o.amplification[1])];
                let [written, to_disk] = written.map(|value| match value {
                    0.0 => "-".to_string(),
                    value => format!("{value:.2}"),
                });
                let _ = writeln!(
                    out,
                    "| {row} | {engine} | {p50:.1} | {p99:.1} | {p999:.1} | {cpu:.2} | {resident:.0} | {disk:.0} | {written} | {to_disk} |"
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(run: u32, engine: &str, rate: f64) -> Entry {
        let outcome = Outcome {
            row: "s: get".into(),
            rate,
            micros: [1.0, 2.0, 3.0],
            resident: 5_000_000,
            disk: 7_000_000,
            amplification: [0.0; 2],
            puts: 0,
            cpu: 0.5,
        };
        Entry { run, engine: engine.into(), outcome }
    }

    #[test]
    fn ratio_uses_best_peer_of_same_run() {
        let mut report = Report::default();
        for (run, rates) in [[100.0, 50.0, 200.0], [300.0, 100.0, 20.0], [120.0, 100.0, 80.0]]
            .into_iter()
            .enumerate()
        {
            for (engine, rate) in ["kvasir", "rocksdb", "fjall"].into_iter().zip(rates) {
                report.add(entry(run as u32, engine, rate));
            }
        }
        assert_eq!(report.ratios("s: get"), [0.5, 3.0, 1.2]);
        let engines = ["kvasir", "rocksdb", "fjall"].map(String::from);
        let text = report.markdown(&engines);
        assert!(text.contains("| s: get | 120 | 100 | 80.00 | 1.20 (0.50 to 3.00) |"), "{text}");
        assert!(
            text.contains("| s: get | fjall | 1.0 | 2.0 | 3.0 | 0.50 | 5 | 7 | - | - |"),
            "{text}"
        );
    }

    #[test]
    fn ratio_is_omitted_without_a_peer() {
        let mut report = Report::default();
        report.add(entry(0, "kvasir", 1_234_567.0));
        let text = report.markdown(&["kvasir".to_string()]);
        assert!(text.contains("| s: get | 1,234,567 | - |"), "{text}");
        assert_eq!((median(vec![]), median(vec![4.0, 1.0])), (None, Some(2.5)));
    }

    #[test]
    fn write_amplification_is_weighted_by_puts() {
        let mut report = Report::default();
        let rows = [("s: load", 300, 2.0), ("s: get", 0, 0.0), ("s: mix", 100, 10.0)];
        for (row, puts, to_disk) in rows.into_iter().chain([("s: durable put, 1 writer", 50, 20.0)])
        {
            let mut entry = entry(0, "kvasir", 1.0);
            entry.outcome =
                Outcome { row: row.into(), puts, amplification: [1.0, to_disk], ..entry.outcome };
            report.add(entry);
        }
        let text = report.markdown(&["kvasir", "fjall"].map(String::from));
        assert!(
            text.contains("| s | 4.00 | - |\n| s: durable put, 1 writer | 20.00 | - |\n"),
            "{text}"
        );
    }
}
