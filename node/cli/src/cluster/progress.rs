//! Shows an operation's progress on standard error, as a bar on a terminal or else as lines.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use kvasir_admin_api::{OperationState, OperationStatus};
use tokio::time::Instant;

use super::operations::{describe_request, has_ended};
use crate::output::{self, age, bytes, grouped};
use crate::sanitize::escaped;

/// Interval between progress lines when standard error is not a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(5);

pub struct OperationProgress {
    bar: Option<ProgressBar>,
    started: Instant,
    last_line: Option<Instant>,
    /// The moves and bytes completed at the first poll.
    baseline: Option<(u32, u64)>,
}

impl OperationProgress {
    pub fn new() -> Self {
        let bar = output::is_stderr_interactive().then(|| {
            let bar = ProgressBar::with_draw_target(Some(1), ProgressDrawTarget::stderr());
            let style = ProgressStyle::with_template("[{bar:30}] {percent:>3} %  {msg}");
            bar.set_style(
                style.unwrap_or_else(|_| ProgressStyle::default_bar()).progress_chars("#>."),
            );
            bar
        });
        Self { bar, started: Instant::now(), last_line: None, baseline: None }
    }

    pub fn show(&mut self, status: &OperationStatus) {
        let baseline = *self.baseline.get_or_insert((status.moves_done, status.moved_bytes));
        let line = line(status, baseline, self.started.elapsed());
        if let Some(bar) = &self.bar {
            bar.set_length(u64::from(status.moves_total).max(1));
            let done = if status.moves_total == 0 { 1 } else { u64::from(status.moves_done) };
            bar.set_position(done);
            bar.set_message(line);
            if has_ended(status.state) {
                bar.finish_and_clear();
            }
            return;
        }
        if has_ended(status.state)
            || self.last_line.is_some_and(|last| last.elapsed() < LINE_INTERVAL)
        {
            return;
        }
        self.last_line = Some(Instant::now());
        eprintln!("{}: {line}", escaped(&status.request.id));
    }
}

/// Formats a line like `12 of 40 replicas moved, 1.2 GiB, 35.0 MiB/s, about 1 m left`. `baseline`
/// is the moves and bytes completed when `elapsed` was zero.
fn line(status: &OperationStatus, baseline: (u32, u64), elapsed: Duration) -> String {
    let mut line = format!(
        "{} of {} replicas moved, {}",
        grouped(status.moves_done.into()),
        grouped(status.moves_total.into()),
        bytes(status.moved_bytes)
    );
    let seconds = elapsed.as_secs_f64();
    let moved = status.moved_bytes.saturating_sub(baseline.1);
    if seconds >= 1.0 && moved > 0 {
        line += &format!(", {}/s", bytes((moved as f64 / seconds) as u64));
    }
    let done = status.moves_done.saturating_sub(baseline.0);
    let left = status.moves_total.saturating_sub(status.moves_done);
    if seconds >= 1.0 && done > 0 && left > 0 {
        let time = seconds * f64::from(left) / f64::from(done);
        line += &format!(", about {} left", age(Duration::from_secs_f64(time)));
    }
    if let Some(reason) = &status.message {
        line += &format!("; {}", escaped(reason));
    }
    line
}

/// Returns a one-line summary of the operation's outcome.
pub fn summary(status: &OperationStatus) -> String {
    let state = match status.state {
        OperationState::Done => "done",
        OperationState::Cancelled => "cancelled",
        OperationState::Failed => "failed",
        OperationState::Planned | OperationState::Running => "running",
    };
    let moved = match status.moves_total {
        0 => "no data moved".to_owned(),
        total => format!(
            "{} of {} replicas moved, {}",
            grouped(status.moves_done.into()),
            grouped(total.into()),
            bytes(status.moved_bytes)
        ),
    };
    let reason = status.message.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
    let (description, id) = (describe_request(&status.request), &status.request.id);
    format!("{description} is {state}{reason}; {moved} (operation {id})")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn status(state: &str, done: u32) -> OperationStatus {
        serde_json::from_value(json!({
            "request": {"id": "j", "kind": "join", "node": "0b0b0b0b-0b0b-0b0b-0b0b-0b0b0b0b0b0b"},
            "state": state, "postedEpoch": 4, "movesTotal": 40, "movesDone": done,
            "movedBytes": u64::from(done) << 20,
        }))
        .unwrap()
    }

    #[test]
    fn progress_line_shows_rate_and_time_left() {
        let now = status("running", 10);
        assert_eq!(line(&now, (10, 10 << 20), Duration::ZERO), "10 of 40 replicas moved, 10.0 MiB");
        assert_eq!(
            line(&now, (0, 0), Duration::from_secs(5)),
            "10 of 40 replicas moved, 10.0 MiB, 2.0 MiB/s, about 15 s left"
        );
    }

    #[test]
    fn summary_shows_final_state_and_totals() {
        assert_eq!(
            summary(&status("done", 40)),
            "join 0b0b0b0b is done; 40 of 40 replicas moved, 40.0 MiB (operation j)"
        );
        assert!(summary(&status("cancelled", 2)).contains("cancelled; 2 of 40"));
    }
}
