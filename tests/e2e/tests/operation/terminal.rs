//! `swarmctl` in a pseudo-terminal, in which tests type.

use std::io::{Read as _, Write as _};
use std::process::{Child, Command, Stdio};

use harness::{Node, TIMEOUT, has_package, wait_until};

/// Whether this machine can run programs in a terminal. Prints the reason if not.
pub(super) fn has_terminals() -> bool {
    has_package("script", "bsdutils")
}

/// The initial size of a terminal.
pub(super) const ROWS: u16 = 33;
pub(super) const COLUMNS: u16 = 44;

/// The program and arguments of a command, which must contain no spaces, as a line of the shell.
pub(super) fn shell_line(command: &Command) -> String {
    let words = [command.get_program()].into_iter().chain(command.get_args());
    words.map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ")
}

pub(super) struct Terminal {
    /// The program `script` under `timeout`. It provides the terminal, and relays input and output.
    script: Child,
    /// The path of the pseudo-terminal, such as `/dev/pts/3`.
    device: String,
}

impl Terminal {
    /// Runs `swarmctl` with arguments that contain no spaces.
    pub(super) fn open(node: &Node, args: &[&str]) -> Self {
        let ctl = shell_line(&node.ctl_command(args));
        // `tty` prints the device as the first line.
        let command = format!("stty rows {ROWS} cols {COLUMNS}; tty; exec {ctl}");
        // `timeout` ends `script`, so that a read of missing output fails instead of hanging.
        let script = Command::new("timeout")
            .arg(TIMEOUT.as_secs().to_string())
            .args(["script", "--quiet", "--return", "--command", &command, "/dev/null"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut terminal = Self { script, device: String::new() };
        terminal.device = terminal.read_until("\n").trim().to_owned();
        terminal
    }

    /// Reads the output up to a text, and returns it.
    pub(super) fn read_until(&mut self, text: &str) -> String {
        let output = self.script.stdout.as_mut().unwrap();
        let mut read = String::new();
        let mut byte = [0];
        while !read.ends_with(text) {
            assert_eq!(output.read(&mut byte).unwrap(), 1, "no {text:?} in {read:?}");
            read.push(char::from(byte[0]));
        }
        read
    }

    pub(super) fn press(&mut self, keys: &str) {
        let input = self.script.stdin.as_mut().unwrap();
        input.write_all(keys.as_bytes()).unwrap();
    }

    /// Changes the size, and waits until the shell at the other end has it.
    pub(super) fn resize(&mut self, rows: u16, columns: u16) {
        let stty = format!("-F {} rows {rows} cols {columns}", self.device);
        harness::run(Command::new("stty").args(harness::words(&stty))).unwrap();
        wait_until("the new size", || {
            // The quotes around `!` keep `>!` out of the echoed line, so only its output matches.
            self.press("echo \"<$(busybox stty size)>\"'!'\n");
            Ok(self.read_until(">!").ends_with(&format!("<{rows} {columns}>!")))
        });
    }

    /// Waits for the end of `swarmctl`.
    pub(super) fn exit_code(mut self) -> Option<i32> {
        // `wait` would close the input, which `script` passes on as Ctrl-D, so keep it open.
        let _input = self.script.stdin.take();
        self.script.wait().unwrap().code()
    }
}
