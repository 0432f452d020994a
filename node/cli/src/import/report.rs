//! What an import tells while it runs and at the end.

use std::time::Duration;

use serde::Serialize;

use crate::output;

/// How an import went.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Report {
    /// Pairs acknowledged in this run.
    pub stored: u64,
    /// Pairs that an earlier run had acknowledged.
    pub resumed: u64,
    /// Values that were skipped because they have expired.
    pub expired: u64,
    /// Pairs that were skipped because their key comes again further down.
    pub repeated: u64,
    /// Pairs that were refused or not acknowledged in time.
    pub failed: u64,
    /// Tries beyond the first, over all pairs.
    pub retries: u64,
    /// Bytes of values acknowledged in this run.
    pub value_bytes: u64,
    /// How long this run took, in seconds.
    pub seconds: f64,
    /// Pairs acknowledged per second in this run.
    pub per_second: f64,
    /// Whether every line of the file is acknowledged.
    pub complete: bool,
}

impl Report {
    /// The report after this time.
    pub fn at(&self, elapsed: Duration) -> Self {
        let seconds = elapsed.as_secs_f64();
        let per_second = if seconds > 0.0 { self.stored as f64 / seconds } else { 0.0 };
        Self { seconds, per_second, ..self.clone() }
    }

    /// The report in one line; `noun` is what was counted.
    pub fn sentence(&self, noun: &str) -> String {
        let resumed = match self.resumed {
            0 => String::new(),
            count => format!(" after {} in earlier runs", output::grouped(count)),
        };
        let expired = match self.expired {
            0 => String::new(),
            count => format!(", {} expired", output::grouped(count)),
        };
        let repeated = match self.repeated {
            0 => String::new(),
            count => {
                format!(", {} duplicates skipped (the later line wins)", output::grouped(count))
            }
        };
        format!(
            "imported {} {noun}{resumed} in {:.1} s ({}/s), {} of values, {} retries, {} failed{expired}{repeated}",
            output::grouped(self.stored),
            self.seconds,
            output::grouped(self.per_second as u64),
            output::bytes(self.value_bytes),
            output::grouped(self.retries),
            output::grouped(self.failed),
        )
    }

    /// What is shown beside a bar.
    pub fn so_far(&self, noun: &str) -> String {
        let (pairs, speed) = (self.stored + self.resumed, self.per_second as u64);
        let retries = output::grouped(self.retries);
        format!(
            "{} {noun}, {}/s, {retries} retries",
            output::grouped(pairs),
            output::grouped(speed)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_in_one_line() {
        let report = Report { stored: 12_345, retries: 3, value_bytes: 2048, ..Report::default() };
        assert_eq!(
            report.at(Duration::from_secs(10)).sentence("pairs"),
            "imported 12,345 pairs in 10.0 s (1,234/s), 2.0 KiB of values, 3 retries, 0 failed"
        );
        let resumed = Report { resumed: 1_000, ..report };
        assert!(
            resumed
                .sentence("pairs")
                .starts_with("imported 12,345 pairs after 1,000 in earlier runs")
        );
    }
}
