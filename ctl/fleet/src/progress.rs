//! One line of progress for each machine. A terminal shows the current step, a log all of them.

use std::cell::{Cell, RefCell};
use std::fmt::Display;

use ctl_client::output;

pub struct Progress {
    /// The name of each machine, and its current step.
    steps: RefCell<Vec<(String, String)>>,
    drawn_lines: Cell<usize>,
}

impl Progress {
    pub fn new(names: impl IntoIterator<Item = String>) -> Self {
        let steps = names.into_iter().map(|name| (name, "waiting".to_owned()));
        Self { steps: RefCell::new(steps.collect()), drawn_lines: Cell::new(0) }
    }

    /// The line of the machine at this position.
    pub fn line(&self, position: usize) -> Line<'_> {
        Line { progress: self, position }
    }
}

#[derive(Clone, Copy)]
pub struct Line<'a> {
    progress: &'a Progress,
    position: usize,
}

impl Line<'_> {
    pub fn show(self, step: impl Display) {
        let step = step.to_string();
        let mut steps = self.progress.steps.borrow_mut();
        if steps[self.position].1 == step {
            return;
        }
        steps[self.position].1 = step;
        let format = |(name, step): &(String, String)| format!("{name}: {step}");
        match terminal_size::terminal_size_of(std::io::stderr()) {
            // The cursor cannot return to lines that have left the screen.
            Some((width, height)) if steps.len() < usize::from(height.0) => {
                let lines: Vec<String> = steps.iter().map(format).collect();
                let drawn = self.progress.drawn_lines.replace(lines.len());
                output::redraw(output::Stream::Stderr, drawn, &lines, width.0.into());
            }
            Some(_) | None => output::note(format(&steps[self.position])),
        }
    }
}
