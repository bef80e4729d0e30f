//! `swarmctl` in a pseudo-terminal, in which tests type.

use std::io::{Read as _, Write as _};
use std::process::{Child, Command, Stdio};

use harness::{Node, TIMEOUT, has_program, missing, wait_until};

/// Whether this machine can run programs in a terminal. Prints the reason if not.
pub(super) fn has_terminals() -> bool {
    let has_script = has_program("script");
    if !has_script {
        missing("needs `script` of the Debian package bsdutils");
    }
    has_script
}

/// A terminal with 33 rows and 44 columns.
pub(super) struct Terminal {
    /// The program `script`, which provides the terminal and relays its input and output.
    script: Child,
    /// The path of the pseudo-terminal, such as `/dev/pts/3`.
    device: String,
}

impl Terminal {
    /// Runs `swarmctl` with arguments that contain no spaces.
    pub(super) fn open(node: &Node, args: &[&str]) -> Self {
        let ctl = node.ctl_command(args);
        let words: Vec<_> = [ctl.get_program()]
            .into_iter()
            .chain(ctl.get_args())
            .map(|word| word.to_string_lossy())
            .collect();
        let command = format!("stty rows 33 cols 44; tty; exec {}", words.join(" "));
        // `timeout` ends `script`, so that a read of missing output fails instead of hanging.
        let script = Command::new("timeout")
            .arg(TIMEOUT.as_secs().to_string())
            .args(["script", "-qec", &command, "/dev/null"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn();
        let mut terminal = Self { script: script.unwrap(), device: String::new() };
        terminal.device = terminal.until("\n").trim().to_owned();
        terminal
    }

    /// Reads the output up to a text, and returns it.
    pub(super) fn until(&mut self, text: &str) -> String {
        let output = self.script.stdout.as_mut().unwrap();
        let mut read = String::new();
        let mut byte = [0];
        while !read.ends_with(text) {
            assert_eq!(output.read(&mut byte).unwrap(), 1, "{text:?} in {read:?}");
            read.push(char::from(byte[0]));
        }
        read
    }

    pub(super) fn press(&mut self, keys: &str) {
        let input = self.script.stdin.as_mut().unwrap();
        input.write_all(keys.as_bytes()).unwrap();
    }

    /// Changes the size, and waits until the shell at the other end has it.
    pub(super) fn resize(&mut self, rows: &str, columns: &str) {
        let stty = ["-F", &self.device, "rows", rows, "cols", columns];
        harness::run(Command::new("stty").args(stty)).unwrap();
        wait_until("the new size", || {
            // The quotes keep `>!` out of the echo of the typed line, so only its output matches.
            self.press("echo \"<$(busybox stty size)>\"'!'\n");
            Ok(self.until(">!").ends_with(&format!("<{rows} {columns}>!")))
        });
    }

    /// Waits for the end of `swarmctl`.
    pub(super) fn exit_code(mut self) -> Option<i32> {
        // `wait` would close the input, which `script` passes on as Ctrl-D, so keep it open.
        let _input = self.script.stdin.take();
        self.script.wait().unwrap().code()
    }
}
