//! Shows a long command's progress on standard error, as a bar on a terminal or else as lines.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use crate::output;

/// The interval between progress lines when no bar is shown.
const LINE_INTERVAL: Duration = Duration::from_secs(5);
const BAR_STEPS: u64 = 10_000;

pub struct Progress {
    bar: Option<ProgressBar>,
    last_line: Duration,
}

impl Progress {
    pub fn new() -> Self {
        let bar = output::is_stderr_interactive().then(|| {
            let bar = ProgressBar::with_draw_target(Some(BAR_STEPS), ProgressDrawTarget::stderr());
            let style = ProgressStyle::with_template("[{bar:30}] {percent:>3} %  {msg}");
            bar.set_style(
                style.unwrap_or_else(|_| ProgressStyle::default_bar()).progress_chars("=> "),
            );
            bar
        });
        Self { bar, last_line: Duration::ZERO }
    }

    /// Shows `fraction`, from 0 to 1, with `text` beside it. `elapsed` counts from the start.
    pub fn show(&mut self, fraction: f64, elapsed: Duration, text: impl FnOnce() -> String) {
        match &self.bar {
            Some(bar) => {
                bar.set_position((fraction * BAR_STEPS as f64) as u64);
                bar.set_message(text());
            }
            None if elapsed >= self.last_line + LINE_INTERVAL => {
                self.last_line = elapsed;
                eprintln!("{} %: {}", (fraction * 100.0) as u64, text());
            }
            None => {}
        }
    }

    /// Removes the bar.
    pub fn end(&self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}
