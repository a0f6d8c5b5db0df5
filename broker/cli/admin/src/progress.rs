//! Shows the progress of long work on standard error: a bar on a terminal, and plain lines elsewhere.

use crate::output::{escape, note};
use indicatif::{ProgressBar, ProgressStyle};
use std::io::IsTerminal as _;
use std::time::Duration;
use tokio::time::Instant;

/// The interval between requests for the state of work that runs in the cluster.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The bar is removed when this is dropped.
pub(crate) struct Progress {
    bar: Option<ProgressBar>,
    /// The least time before each plain line.
    interval: Duration,
    last: (Instant, String),
}

impl Progress {
    /// For a state that is polled. Every change is printed.
    pub(crate) fn polled() -> Self {
        Self::new(Duration::ZERO)
    }

    /// For a counter that changes all the time. Short work prints no plain line.
    pub(crate) fn counting() -> Self {
        Self::new(Duration::from_secs(2))
    }

    fn new(interval: Duration) -> Self {
        let bar = std::io::stderr().is_terminal().then(ProgressBar::no_length);
        Self { bar, interval, last: (Instant::now(), String::new()) }
    }

    /// Without a `total`, a terminal shows a spinner.
    pub(crate) fn update(&mut self, done: u64, total: Option<u64>, line: String) {
        let Some(bar) = &self.bar else {
            if line != self.last.1 && self.last.0.elapsed() >= self.interval {
                note(&line);
                self.last = (Instant::now(), line);
            }
            return;
        };
        if bar.message().is_empty() {
            let template =
                if total.is_some() { "{bar:24} {percent:>3}% {wide_msg}" } else { "{spinner} {wide_msg}" };
            bar.set_style(
                ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar()),
            );
        }
        bar.update(|state| {
            state.set_len(total.unwrap_or(0).max(1));
            state.set_pos(done);
        });
        bar.set_message(escape(&line).into_owned());
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.iter().for_each(ProgressBar::finish_and_clear);
    }
}
