//! The progress and final statistics of an export.

use std::time::Duration;

use serde::Serialize;

use crate::output;
use crate::pages::ListedKey;

#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Report {
    /// Keys written by this command. All other counts but `resumed` also cover only this command.
    pub exported: u64,
    /// Keys written before the export was resumed.
    pub resumed: u64,
    pub with_siblings: u64,
    pub value_bytes: u64,
    pub line_bytes: u64,
    pub seconds: f64,
    pub per_second: f64,
    /// Whether the listing reached its end without skipping a partition.
    pub complete: bool,
    /// Whether keys may be missing because too few owners of some partitions responded.
    pub skipped_partitions: bool,
}

impl Report {
    pub fn record(&mut self, listed: &ListedKey, line_bytes: usize) {
        self.exported += 1;
        self.with_siblings += u64::from(listed.siblings > 1);
        self.value_bytes += listed.bytes;
        self.line_bytes += line_bytes as u64;
    }

    /// Returns a copy with the duration and rate filled in.
    pub fn with_elapsed(&self, elapsed: Duration) -> Self {
        let seconds = elapsed.as_secs_f64();
        let per_second = if seconds > 0.0 { self.exported as f64 / seconds } else { 0.0 };
        Self { seconds, per_second, ..self.clone() }
    }

    pub fn summary(&self) -> String {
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

    /// Returns the text next to the progress bar.
    pub fn progress_text(&self) -> String {
        let (keys, speed) = (self.exported + self.resumed, self.per_second as u64);
        format!("{} keys, {}/s", output::grouped(keys), output::grouped(speed))
    }
}
