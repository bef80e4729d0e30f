//! A line of progress on a terminal.

use std::cell::Cell;
use std::io::IsTerminal as _;
use std::time::Duration;

use tokio::time::Instant;

use crate::output::{self, Stream, human};

/// Minimum time between two lines that count bytes.
const REDRAW_INTERVAL: Duration = Duration::from_millis(200);
const WIDTH_UNLIMITED: usize = usize::MAX;

/// A progress line, shown only if standard error is a terminal. Dropping it erases the line.
pub(super) struct Progress {
    is_terminal: bool,
    is_drawn: Cell<bool>,
    bytes: Cell<u64>,
    next_draw_at: Cell<Instant>,
}

impl Progress {
    pub(super) fn new() -> Self {
        Self {
            is_terminal: std::io::stderr().is_terminal(),
            is_drawn: Cell::new(false),
            bytes: Cell::new(0),
            next_draw_at: Cell::new(Instant::now() + REDRAW_INTERVAL),
        }
    }

    /// Adds transferred bytes, and shows their sum behind `activity`.
    pub(super) fn count(&self, activity: &str, bytes: usize) {
        self.bytes.set(self.bytes.get() + bytes as u64);
        if self.next_draw_at.get() <= Instant::now() {
            self.next_draw_at.set(Instant::now() + REDRAW_INTERVAL);
            self.show(format!("{activity}: {}", human::size(self.bytes.get())));
        }
    }

    /// Replaces the line.
    pub(super) fn show(&self, line: String) {
        if self.is_terminal {
            let size = terminal_size::terminal_size_of(std::io::stderr());
            let width = size.map_or(WIDTH_UNLIMITED, |(width, _)| width.0.into());
            let drawn = usize::from(self.is_drawn.replace(true));
            output::redraw(Stream::Stderr, drawn, &[line], width);
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.is_drawn.get() {
            let drawn_lines = 1;
            output::redraw(Stream::Stderr, drawn_lines, &[], WIDTH_UNLIMITED);
        }
    }
}
