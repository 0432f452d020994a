//! Progress and final statistics of an import.

use std::time::Duration;

use serde::Serialize;

use crate::output;

#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct ImportReport {
    /// Records acknowledged. This and the other counts exclude work done before a resume.
    pub stored: u64,
    /// Records acknowledged before the import was resumed.
    pub resumed: u64,
    /// Values that were skipped because they have expired.
    pub expired: u64,
    /// Records that were skipped because their key recurs later in the file.
    pub repeated: u64,
    /// Records that were rejected or not acknowledged in time.
    pub failed: u64,
    pub retries: u64,
    pub value_bytes: u64,
    pub seconds: f64,
    pub per_second: f64,
    /// Whether every line of the file is acknowledged.
    pub complete: bool,
}

impl ImportReport {
    /// Returns a copy with the duration and rate computed from `elapsed`.
    pub fn with_elapsed(&self, elapsed: Duration) -> Self {
        let seconds = elapsed.as_secs_f64();
        let per_second = if seconds > 0.0 { self.stored as f64 / seconds } else { 0.0 };
        Self { seconds, per_second, ..self.clone() }
    }

    /// Formats the report as one line. `noun` names the counted unit.
    pub fn summary_line(&self, noun: &str) -> String {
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

    /// Returns the text shown beside the progress bar.
    pub fn progress_line(&self, noun: &str) -> String {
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
    fn report_formats_as_one_line() {
        let report = ImportReport {
            stored: 12_345,
            retries: 3,
            value_bytes: 2048,
            ..ImportReport::default()
        };
        assert_eq!(
            report.with_elapsed(Duration::from_secs(10)).summary_line("pairs"),
            "imported 12,345 pairs in 10.0 s (1,234/s), 2.0 KiB of values, 3 retries, 0 failed"
        );
        let resumed = ImportReport { resumed: 1_000, ..report };
        assert!(
            resumed
                .summary_line("pairs")
                .starts_with("imported 12,345 pairs after 1,000 in earlier runs")
        );
    }
}
