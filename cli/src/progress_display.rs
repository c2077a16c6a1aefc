//! Progress output on standard error: a progress bar on a terminal, and periodic lines otherwise.
//!
//! Drop the display before printing a result, which clears the bar.

use std::cell::Cell;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};
use ledger_types::printable;

use crate::stdio;

/// Template for work of known length.
const WITH_END: &str = "[{bar:24}] {percent:>3}%, {eta} left: {wide_msg}";
/// Template for work of unknown length.
const WITHOUT_END: &str = "{spinner} {elapsed}: {wide_msg}";
/// Redraw interval when there is no progress.
const TICK_INTERVAL: Duration = Duration::from_millis(200);
/// Minimum interval between progress lines without a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(5);

/// Progress display of one task.
pub(crate) struct ProgressDisplay {
    bar: ProgressBar,
    last_line: Cell<Instant>,
}

impl ProgressDisplay {
    /// Creates a bar with `steps` steps, and `doing` as its initial message.
    pub(crate) fn with_end(steps: u64, doing: &str) -> ProgressDisplay {
        ProgressDisplay::new(ProgressBar::new(steps), WITH_END, doing)
    }

    /// Creates a spinner for work of unknown length.
    pub(crate) fn without_end(doing: &str) -> ProgressDisplay {
        ProgressDisplay::new(ProgressBar::new_spinner(), WITHOUT_END, doing)
    }

    /// Creates a line-only display, for work whose output may go to the same terminal.
    pub(crate) fn lines() -> ProgressDisplay {
        ProgressDisplay { bar: ProgressBar::hidden(), last_line: Cell::new(Instant::now()) }
    }

    fn new(bar: ProgressBar, template: &str, doing: &str) -> ProgressDisplay {
        bar.set_style(style(template));
        if !bar.is_hidden() {
            bar.set_message(doing.to_owned());
            bar.tick();
            bar.enable_steady_tick(TICK_INTERVAL);
        }
        ProgressDisplay { bar, last_line: Cell::new(Instant::now()) }
    }

    /// Sets the total number of steps once it is known.
    pub(crate) fn set_end(&self, steps: u64) {
        if !self.bar.is_hidden() && self.bar.length() != Some(steps) {
            self.bar.set_length(steps);
            self.bar.set_style(style(WITH_END));
        }
    }

    /// Updates the progress. Without a terminal, prints at most one line every few seconds.
    pub(crate) fn reach(&self, steps: u64, text: impl FnOnce() -> String) {
        if !self.bar.is_hidden() || self.last_line.get().elapsed() >= LINE_INTERVAL {
            self.tell(steps, &text());
        }
    }

    /// Updates the progress. Without a terminal, always prints a line.
    pub(crate) fn tell(&self, steps: u64, text: &str) {
        if self.bar.is_hidden() {
            stdio::complain(text);
            self.last_line.set(Instant::now());
            return;
        }
        self.bar.set_position(steps);
        self.bar.set_message(printable(text).into_owned());
    }

    /// Prints a persistent line above the bar.
    pub(crate) fn complain(&self, text: &str) {
        self.bar.suspend(|| stdio::complain(text));
    }
}

fn style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template).expect("a constant template is valid")
}

impl Drop for ProgressDisplay {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}
