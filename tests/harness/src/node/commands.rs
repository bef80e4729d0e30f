//! Runs commands for tests, mostly those of `swarmctl` as a user types them.

use std::io::Write as _;
use std::process::{Command, Stdio};

use anyhow::{Result, ensure};

use super::Node;
use crate::wait_ok;

/// The arguments in a line. None of them can contain a space.
pub fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

/// The exit code and the output of a command.
#[derive(Debug, PartialEq, Eq)]
pub struct Finished {
    pub code: i32,
    /// The standard output.
    pub output: String,
    /// The standard error.
    pub errors: String,
}

impl Finished {
    /// Runs a command with this input.
    ///
    /// # Panics
    /// If it does not start, ignores its input, prints invalid UTF-8, or is killed by a signal.
    #[track_caller]
    pub fn run(command: &mut Command, input: &str) -> Self {
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the command starts");
        let mut stdin = child.stdin.take().expect("the input is a pipe");
        // A thread writes the input, because the command may block on a full output pipe before it
        // has read all input.
        let (written, ended) = std::thread::scope(|scope| {
            let writer = scope.spawn(move || stdin.write_all(input.as_bytes()));
            let output = child.wait_with_output().expect("the command is a child");
            (writer.join().expect("the writer does not panic"), output)
        });
        let decode = |bytes| String::from_utf8(bytes).expect("the output is text");
        let status = ended.status;
        let errors = decode(ended.stderr);
        assert!(written.is_ok(), "{command:?}: writing the input failed: {written:?}: {errors}");
        let Some(code) = status.code() else {
            panic!("{command:?}: {status}: {errors}");
        };
        Self { code, output: decode(ended.stdout), errors }
    }

    /// The output, and then the errors.
    pub fn text(&self) -> String {
        format!("{}{}", self.output, self.errors)
    }
}

impl Node {
    /// Runs `swarmctl` with the [`words`] of a line, and returns its output.
    ///
    /// # Panics
    /// If it fails.
    #[track_caller]
    pub fn run(&self, line: &str) -> String {
        self.try_run(line).expect("the command succeeds")
    }

    /// Like [`Node::run`], for commands that may fail.
    pub fn try_run(&self, line: &str) -> Result<String> {
        self.ctl(&words(line))
    }

    /// Runs `swarmctl` to its end with this standard input. Accepts any exit code.
    #[track_caller]
    pub fn finish(&self, line: &str, input: &str) -> Finished {
        Finished::run(&mut self.ctl_command(&words(line)), input)
    }

    /// Repeats a command until it succeeds with this text in its output. Returns the output.
    #[track_caller]
    pub fn wait_output(&self, line: &str, expected: &str) -> String {
        wait_ok(&format!("{expected:?} from `{line}`"), || {
            let output = self.try_run(line)?;
            ensure!(output.contains(expected), output);
            Ok(output)
        })
    }

    /// Like [`Node::wait_output`], but also searches the errors, and accepts any exit code.
    #[track_caller]
    pub fn wait_printed(&self, line: &str, expected: &str) {
        wait_ok(&format!("{expected:?} from `{line}`"), || {
            let text = self.finish(line, "").text();
            ensure!(text.contains(expected), text);
            Ok(())
        });
    }

    /// Runs a command, and asserts that it fails with this text in its errors.
    ///
    /// # Panics
    /// If it succeeds, or fails for another reason.
    #[track_caller]
    pub fn refuses(&self, line: &str, expected: &str) -> Finished {
        let finished = self.finish(line, "");
        let is_refused = finished.code != 0 && finished.errors.contains(expected);
        assert!(is_refused, "{line}: expected {expected:?}: {finished:#?}");
        finished
    }
}
