//! Shows the progress of a build: redrawn on a terminal, lines elsewhere.

use std::collections::{BTreeMap, VecDeque};
use std::io::IsTerminal as _;
use std::time::Instant;

use clap::ValueEnum;
use ctl_client::error::Error;
use ctl_client::output::{self, Stream};
use dockerfile::{Lines, decode, excerpt};
use proto::builds as wire;
use proto::builds::step_state::State;
use types::{Timestamp, escape};

use super::context::BuildFiles;
use super::raw_json;

/// Number of lines of each running step on a terminal.
const SHOWN_LINES: usize = 6;
/// Maximum size of the output that is kept of a running step, to show it if the step fails.
const KEPT_BYTES_MAX: usize = 64 << 20;
/// Longer lines are divided.
const LINE_BYTES_MAX: usize = 64 << 10;
const DEFAULT_COLUMNS: usize = 80;

/// Form of the progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ProgressMode {
    /// `tty` on a terminal, otherwise `plain`
    Auto,
    /// One line per event
    Plain,
    /// Only the running steps, which are redrawn
    Tty,
    /// One JSON object per event, as in BuildKit
    Rawjson,
    /// Nothing
    Quiet,
}

pub(super) struct Progress {
    mode: ProgressMode,
    only_checks: bool,
    dockerfile_name: String,
    dockerfile: String,
    /// The running steps, by their number on the node.
    running: BTreeMap<u32, ShownStep>,
    step_count: usize,
    warnings: Vec<wire::Warning>,
    /// Number of lines on the terminal that the next redraw overwrites.
    drawn_lines: usize,
}

struct ShownStep {
    /// The number that the user sees. It follows the order of starts, unlike the node's number.
    shown_number: usize,
    title: String,
    started: Instant,
    /// The same time as `started` on the wall clock, for JSON.
    wall_start: Timestamp,
    partial_line: Vec<u8>,
    lines: VecDeque<String>,
    kept_bytes: usize,
}

impl ShownStep {
    fn seconds(&self) -> f32 {
        self.started.elapsed().as_secs_f32()
    }

    fn end_line(&mut self, mode: ProgressMode) {
        let raw = String::from_utf8_lossy(&std::mem::take(&mut self.partial_line)).into_owned();
        // Programs redraw their own progress with carriage returns.
        let line = raw.trim_end_matches(['\n', '\r']).rsplit('\r').next().unwrap_or_default();
        if mode == ProgressMode::Plain {
            output::note(format!("#{} {:.3} {line}", self.shown_number, self.seconds()));
            return;
        }
        self.kept_bytes += kept_size(line);
        self.lines.push_back(line.to_owned());
        while self.kept_bytes > KEPT_BYTES_MAX {
            self.kept_bytes -= kept_size(&self.lines.pop_front().unwrap_or_default());
        }
    }
}

/// The memory that a kept line needs, also an empty one.
fn kept_size(line: &str) -> usize {
    line.len() + size_of::<String>()
}

impl Progress {
    pub(super) fn new(mode: ProgressMode, files: &BuildFiles, only_checks: bool) -> Self {
        Self {
            mode: match mode {
                ProgressMode::Auto if std::io::stderr().is_terminal() => ProgressMode::Tty,
                ProgressMode::Auto => ProgressMode::Plain,
                mode => mode,
            },
            only_checks,
            dockerfile_name: files.dockerfile_name.clone(),
            dockerfile: shown_text(&files.dockerfile),
            running: BTreeMap::new(),
            step_count: 0,
            warnings: Vec::new(),
            drawn_lines: 0,
        }
    }

    pub(super) fn set_dockerfile(&mut self, bytes: &[u8]) {
        self.dockerfile = shown_text(bytes);
    }

    pub(super) fn show_step(&mut self, state: &wire::StepState) {
        let mut step = self.running.remove(&state.number).unwrap_or_else(|| {
            self.step_count += 1;
            ShownStep {
                shown_number: self.step_count,
                title: state.title.clone(),
                started: Instant::now(),
                wall_start: Timestamp::now(),
                partial_line: Vec::new(),
                lines: VecDeque::new(),
                kept_bytes: 0,
            }
        });
        if !step.partial_line.is_empty() {
            step.end_line(self.mode);
        }
        let number = step.shown_number;
        let title = &state.title;
        let time = format!("{:.1}s", step.seconds());
        let (result_label, plain_lines) = match state.state() {
            State::Started => (None, vec![title.clone()]),
            State::Completed => (Some(&*time), vec![format!("DONE {time}")]),
            State::Cached => (Some("CACHED"), vec![title.clone(), "CACHED".to_owned()]),
            State::Failed => (Some("ERROR"), vec![format!("ERROR: {}", state.error)]),
        };
        match self.mode {
            ProgressMode::Plain => {
                plain_lines.iter().for_each(|line| output::note(format!("#{number} {line}")))
            }
            ProgressMode::Rawjson => output::note(raw_json::vertex(number, step.wall_start, state)),
            ProgressMode::Tty => self.draw(result_label.map(|label| row(title, label, columns()))),
            // `new` has replaced `Auto` by another mode.
            ProgressMode::Auto | ProgressMode::Quiet => {}
        }
        if state.state() == State::Failed && !step.lines.is_empty() {
            self.erase_running_steps();
            output::note_text("------");
            output::note(format!(" > {title}:"));
            step.lines.iter().for_each(output::note);
            output::note_text("------");
        } else if state.state() == State::Started {
            self.running.insert(state.number, step);
        }
    }

    pub(super) fn show_output(&mut self, printed: &wire::Output) {
        let Some(step) = self.running.get_mut(&printed.step) else { return };
        if self.mode == ProgressMode::Rawjson {
            output::note(raw_json::log(step.shown_number, printed));
            return;
        }
        for part in printed.data.split_inclusive(|byte| *byte == b'\n') {
            step.partial_line.extend_from_slice(part);
            if part.ends_with(b"\n") || step.partial_line.len() > LINE_BYTES_MAX {
                step.end_line(self.mode);
            }
        }
    }

    /// Redraws the running steps. `completed_row` is printed above them, and is not redrawn later.
    pub(super) fn draw(&mut self, completed_row: Option<String>) {
        if self.mode != ProgressMode::Tty {
            return;
        }
        let mut lines: Vec<String> = completed_row.into_iter().collect();
        let completed_count = lines.len();
        let width = columns();
        for step in self.running.values() {
            lines.push(row(&step.title, &format!("{:.1}s", step.seconds()), width));
            let skipped = step.lines.len().saturating_sub(SHOWN_LINES);
            lines.extend(step.lines.range(skipped..).map(|line| format!("=> => {line}")));
        }
        if self.drawn_lines > 0 || !lines.is_empty() {
            output::redraw(Stream::Stderr, self.drawn_lines, &lines, width);
        }
        self.drawn_lines = lines.len() - completed_count;
    }

    /// Removes the running steps from the terminal: a step has failed, or a shell starts.
    pub(super) fn erase_running_steps(&mut self) {
        if self.mode == ProgressMode::Tty {
            self.running.clear();
            self.draw(None);
        }
    }

    pub(super) fn add_warning(&mut self, warning: wire::Warning) {
        if self.mode == ProgressMode::Rawjson {
            output::note(raw_json::lint_warning(&warning));
        }
        // The build of each platform repeats the same warnings.
        if !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
    }

    fn show_warnings(&mut self) {
        self.erase_running_steps();
        if matches!(self.mode, ProgressMode::Plain | ProgressMode::Tty) {
            for wire::Warning { rule, message, first_line, .. } in &self.warnings {
                output::note(format!("warning: {rule}: {message} (line {first_line})"));
            }
        }
    }

    /// Ends a successful build. For `--check`, warnings are errors.
    pub(super) fn finish(&mut self) -> Result<(), Error> {
        if !self.only_checks {
            self.show_warnings();
            return Ok(());
        }
        for warning in &self.warnings {
            output::line(format!("WARNING: {} - {}", warning.rule, warning.url))?;
            output::line(&warning.message)?;
            output::text(self.excerpt(warning.first_line, warning.last_line))?;
        }
        match self.warnings.len() {
            0 => Ok(output::line("Check complete, no warnings found.")?),
            1 => Err(Error::Failed("1 warning was found".to_owned())),
            count => Err(Error::Failed(format!("{count} warnings were found"))),
        }
    }

    /// Shows the lines of the Dockerfile that have failed, and returns the error of the command.
    pub(super) fn show_failure(&mut self, failure: &wire::Failure) -> Error {
        self.show_warnings();
        if self.mode != ProgressMode::Rawjson {
            // Unlike `note`, `prompt` keeps the line breaks of the excerpt, and adds none.
            output::prompt(self.excerpt(failure.first_line, failure.last_line));
        }
        Error::Failed(format!("failed to build: {}", failure.message))
    }

    fn excerpt(&self, first: u32, last: u32) -> String {
        let lines = Lines { first: first as usize, last: last as usize };
        excerpt(&self.dockerfile_name, &self.dockerfile, lines)
    }
}

fn columns() -> usize {
    let size = terminal_size::terminal_size_of(std::io::stderr());
    size.map_or(DEFAULT_COLUMNS, |(width, _)| usize::from(width.0))
}

/// A step on a terminal. A long title is cut, so that its time or result is visible.
fn row(title: &str, time_or_result: &str, width: usize) -> String {
    let title = escape::value(title);
    // The last column stays free.
    let room = width.saturating_sub("=> ".len() + "  ".len() + time_or_result.len() + 1);
    let title: String = title.chars().take(room).collect();
    format!("=> {title}  {time_or_result}")
}

/// Decodes a Dockerfile as the parser does, for excerpts. An undecodable file yields an empty text,
/// because its error refers to no lines.
fn shown_text(bytes: &[u8]) -> String {
    decode(bytes).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::{row, shown_text};

    #[test]
    fn excerpts_of_utf16_files_are_readable() {
        assert_eq!(shown_text(b"\xff\xfeA\0\r\0\n\0"), "A\n");
    }

    #[test]
    fn long_titles_leave_room_for_the_result() {
        assert_eq!(row("RUN make", "1.0s", 80), "=> RUN make  1.0s");
        // Control characters grow when they are escaped. The last of 40 columns must stay free.
        let long = row(&"\u{1b}x".repeat(50), "CACHED", 40);
        assert!(long.ends_with("  CACHED") && long.chars().count() == 39, "{long}");
    }
}
