//! A line of progress on a terminal.

use std::cell::Cell;
use std::io::IsTerminal as _;
use std::time::Duration;

use tokio::time::Instant;

use crate::output::{self, Stream, human};

/// Minimum time before each line that counts bytes, so that a short transfer shows none.
const REDRAW_INTERVAL: Duration = Duration::from_millis(200);
const WIDTH_UNLIMITED: usize = usize::MAX;

/// A progress line, shown only if standard error is a terminal. Dropping it erases the line.
pub struct Progress {
    is_terminal: bool,
    drawn_lines: Cell<usize>,
    bytes: Cell<u64>,
    next_draw_at: Cell<Instant>,
}

impl Default for Progress {
    fn default() -> Self {
        Self {
            is_terminal: std::io::stderr().is_terminal(),
            drawn_lines: Cell::new(0),
            bytes: Cell::new(0),
            next_draw_at: Cell::new(Instant::now() + REDRAW_INTERVAL),
        }
    }
}

impl Progress {
    /// Adds transferred bytes, and shows their sum after `activity`.
    pub fn count(&self, activity: &str, bytes: usize) {
        self.bytes.set(self.bytes.get() + bytes as u64);
        if self.next_draw_at.get() <= Instant::now() {
            self.next_draw_at.set(Instant::now() + REDRAW_INTERVAL);
            self.show(format!("{activity}: {}", human::size(self.bytes.get())));
        }
    }

    pub fn show(&self, line: String) {
        if self.is_terminal {
            let size = terminal_size::terminal_size_of(std::io::stderr());
            let width = size.map_or(WIDTH_UNLIMITED, |(width, _)| width.0.into());
            output::redraw(Stream::Stderr, self.drawn_lines.get(), &[line], width);
            self.drawn_lines.set(1);
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.drawn_lines.get() > 0 {
            output::redraw(Stream::Stderr, self.drawn_lines.get(), &[], WIDTH_UNLIMITED);
        }
    }
}
