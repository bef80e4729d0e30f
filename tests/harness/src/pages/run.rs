//! Runs the steps of a page in a playground, each on a terminal.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use test_machine::TIMEOUT;

use super::output::{OMISSION, QUESTION, hides_question, matches, render};
use super::{Page, Step};
use crate::playground::Playground;

/// The pause between two looks at a running command.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The pause before a command is repeated.
const REPEAT_INTERVAL: Duration = Duration::from_millis(250);
/// In [`Mode::Write`], the time after which the shown output counts as outdated.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// The last shown line of a command that runs until the user presses Ctrl-C.
const INTERRUPT: &str = "^C";
/// A command with one of these words only reads, so it is repeated until it has the shown output.
const READING_WORDS: &str = "ls ps logs inspect overview doctor status info history services events \
                             stats top df cat curl wget nslookup";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Fails at the first command whose output differs from the page.
    Check,
    /// Writes such output to the page.
    Write,
    /// Acts like a reader who pastes the commands, and only waits where the page says so. Other
    /// commands that only read run once, with any result.
    Paste,
}

pub fn run_page(playground: &mut Playground, path: &Path, mode: Mode) -> Result<()> {
    run_sections(playground, path, mode, |_heading| ())
}

/// Like [`run_page`], and passes the heading of each command's section to `announce` before it runs.
pub fn run_sections(
    playground: &mut Playground,
    path: &Path,
    mode: Mode,
    mut announce: impl FnMut(&str),
) -> Result<()> {
    let page = Page::read(path)?;
    let mut changes = Vec::new();
    let mut token = String::new();
    let mut follows_reader = false;
    let result = page.steps.iter().try_for_each(|step| {
        // A hidden condition may wait for a hidden command, but not for one of the reader.
        if mode == Mode::Paste && follows_reader && step.is_hidden && !step.output.is_empty() {
            return Ok(());
        }
        follows_reader = !step.is_hidden;
        let mut above = page.lines[..step.output.start].iter().rev();
        if let Some(heading) = above.find_map(|line| line.strip_prefix("## ")) {
            announce(heading);
        }
        let place = || format!("{}:{}: {}", path.display(), step.output.start, step.command);
        let output = run_step(playground, &page, step, mode, &mut token).with_context(place)?;
        changes.extend(output.map(|lines| (step.output.clone(), lines)));
        Ok(())
    });
    if !changes.is_empty() {
        let mut lines = page.lines;
        for (range, output) in changes.into_iter().rev() {
            lines.splice(range, output);
        }
        fs::write(path, lines.join("\n") + "\n")?;
    }
    result
}

/// Returns the output if it is to replace the shown one. `token` is the last printed join token.
fn run_step(
    playground: &mut Playground,
    page: &Page,
    step: &Step,
    mode: Mode,
    token: &mut String,
) -> Result<Option<Vec<String>>> {
    let mut shown = page.lines[step.output.clone()].to_vec();
    let is_interrupted = shown.pop_if(|line| line == INTERRUPT).is_some();
    let is_condition = step.is_hidden && !shown.is_empty();
    if step.is_hidden {
        shown.push(OMISSION.to_owned());
    }
    let (command, comment) = step.command.rsplit_once("  # ").unwrap_or((&step.command, ""));
    let is_reading =
        command.split(' ').any(|word| READING_WORDS.split(' ').any(|known| word == known))
            && !command.contains("POST");
    let is_glance =
        mode == Mode::Paste && is_reading && !step.is_hidden && !comment.contains("repeat until");
    let expected_code = comment.split_once("exits with ").map(|(_, rest)| rest);
    let is_shown = |output: &[String]| matches(&shown, output, comment.contains("numbers vary"));
    let line = step.command.replace("SWMTKN-1-...", token);
    let may_write = mode == Mode::Write && !step.is_hidden;
    let start = Instant::now();
    let is_late = || start.elapsed() > if may_write { WRITE_TIMEOUT } else { TIMEOUT };
    loop {
        let must_stop = |output: &[String]| is_interrupted && (is_shown(output) || is_late());
        let (code, mut output) = run_command(playground, step.machine, &line, must_stop)?;
        let mut words = output.iter().flat_map(|line| line.split(' '));
        if let Some(printed) = words.find(|word| word.starts_with("SWMTKN-1-")) {
            printed.clone_into(token);
        }
        let has_code = is_interrupted
            || expected_code.map_or(code == "0", |text| text.split(' ').any(|word| word == code));
        let is_surprise = !step.is_hidden && hides_question(&shown, &output);
        if is_surprise && !may_write {
            bail!("asks a question that the page does not show:\n{}", output.join("\n"));
        }
        let is_done = is_glance || has_code && is_shown(&output) && !is_surprise;
        let is_new = may_write && has_code && shown.is_empty();
        if !is_done && !is_new && (is_reading || is_condition) && !is_late() {
            std::thread::sleep(REPEAT_INTERVAL);
            continue;
        }
        let note = if is_done { "" } else { "    (differs)" };
        println!("[{:.1} s] {}{note}", start.elapsed().as_secs_f64(), step.command);
        if is_done {
            return Ok(None);
        }
        if !has_code || !may_write {
            bail!("exited with {code} and printed:\n{}", output.join("\n"));
        }
        output.extend(is_interrupted.then(|| INTERRUPT.to_owned()));
        return Ok(Some(output));
    }
}

/// Answers the command's questions, and presses Ctrl-C once `must_stop` accepts its output.
/// Returns the exit code and the output.
fn run_command(
    playground: &mut Playground,
    machine: usize,
    command: &str,
    must_stop: impl Fn(&[String]) -> bool,
) -> Result<(String, Vec<String>)> {
    let script = playground.lab().dir().join("step.sh");
    let log = script.with_extension("log");
    // The file `.session` keeps the variables and the directory for the machine's next command.
    let save = "{ export -p; echo \"cd '$PWD'\"; } > ~/.session";
    // Programs in the background ignore SIGHUP, so that they outlive the command's terminal.
    let prelude =
        "stty cols 100 rows 50; trap '' HUP; set -a; cd; [ ! -e .session ] || . ./.session";
    fs::write(&script, format!("{prelude}\nsave() {save}\ntrap save EXIT\n{command}\n"))?;
    // A test that runs in the background inherits an ignored SIGINT, with which Ctrl-C does nothing.
    let shell = format!("exec env --default-signal=INT bash {}", script.display());
    let mut child = playground
        .command(machine, "script")?
        .args(["-qefc", &shell, "/dev/null"])
        .stdin(Stdio::piped())
        .stdout(File::create(&log)?)
        .spawn()?;
    // The input stays open until the command ends, because `script` passes on its end as Ctrl-D.
    let mut input = child.stdin.take().context("the input is a pipe")?;
    let start = Instant::now();
    let mut answered_length = 0;
    let mut interrupted_output = None;
    loop {
        let status = child.try_wait()?;
        let text = String::from_utf8_lossy(&fs::read(&log)?).into_owned();
        let output = render(&text);
        if let Some(status) = status {
            let code = status.code().map_or_else(|| status.to_string(), |code| code.to_string());
            return Ok((code, interrupted_output.unwrap_or(output)));
        }
        if start.elapsed() > 2 * TIMEOUT {
            bail!("still runs, and has printed:\n{}", output.join("\n"));
        } else if text.trim_end().ends_with(QUESTION) && text.len() > answered_length {
            answered_length = text.len();
            input.write_all(if command.contains("  # answer no") { b"n\n" } else { b"y\n" })?;
        } else if interrupted_output.is_none() && must_stop(&output) {
            interrupted_output = Some(output);
            input.write_all(b"\x03")?;
        }
        playground.serve()?;
        std::thread::sleep(POLL_INTERVAL);
    }
}
