//! What an export tells while it runs and at the end.

use std::time::Duration;

use serde::Serialize;

use crate::output;
use crate::pages::Listed;

/// How an export went.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Report {
    /// Keys written in this run.
    pub exported: u64,
    /// Keys that an earlier run had written.
    pub resumed: u64,
    /// Keys of this run with several concurrent values.
    pub with_siblings: u64,
    /// Bytes of values written in this run.
    pub value_bytes: u64,
    /// Bytes of lines written in this run.
    pub line_bytes: u64,
    /// How long this run took, in seconds.
    pub seconds: f64,
    /// Keys per second in this run.
    pub per_second: f64,
    /// Whether the list came to its end, and no partition was skipped.
    pub complete: bool,
    /// Whether partitions were skipped because none of their owners responded.
    pub skipped_partitions: bool,
}

impl Report {
    /// Counts a key.
    pub fn note(&mut self, listed: &Listed, line_bytes: usize) {
        self.exported += 1;
        self.with_siblings += u64::from(listed.siblings > 1);
        self.value_bytes += listed.bytes;
        self.line_bytes += line_bytes as u64;
    }

    /// The report after this time.
    pub fn at(&self, elapsed: Duration) -> Self {
        let seconds = elapsed.as_secs_f64();
        let per_second = if seconds > 0.0 { self.exported as f64 / seconds } else { 0.0 };
        Self { seconds, per_second, ..self.clone() }
    }

    /// The report in one line.
    pub fn sentence(&self) -> String {
        let resumed = match self.resumed {
            0 => String::new(),
            count => format!(" after {} in earlier runs", output::grouped(count)),
        };
        let siblings = match self.with_siblings {
            0 => String::new(),
            count => format!(", {} with siblings", output::grouped(count)),
        };
        format!(
            "exported {} keys{resumed} in {:.1} s ({}/s), {} of values{siblings}",
            output::grouped(self.exported),
            self.seconds,
            output::grouped(self.per_second as u64),
            output::bytes(self.value_bytes),
        )
    }

    /// What is shown beside a bar.
    pub fn so_far(&self) -> String {
        let (keys, speed) = (self.exported + self.resumed, self.per_second as u64);
        format!("{} keys, {}/s", output::grouped(keys), output::grouped(speed))
    }
}
