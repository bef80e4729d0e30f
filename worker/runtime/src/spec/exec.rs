//! Specification of a program that is executed in a running container.

use std::os::fd::AsFd;

use rustix::termios::{Winsize, tcsetwinsize};
use serde::{Deserialize, Serialize};

use super::{CapabilityChanges, RuntimeSpec};

/// A program for a running container. It runs like the container's own program, except for these
/// changes. Absent texts are empty, because running shims fix this format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ExecSpec {
    /// Program and arguments. A name without `/` is searched in `PATH`.
    pub args: Vec<String>,
    /// Additional `NAME=value` pairs. A name alone removes the variable.
    pub env: Vec<String>,
    /// Existing working directory. Empty means that of the container.
    pub cwd: String,
    /// As in [`RuntimeSpec::user`], but empty means that of the container.
    pub user: String,
    /// Whether the program has all capabilities, and can use the system calls that need them.
    pub privileged: bool,
    /// Initial size of the program's terminal, if it has one.
    pub terminal: Option<TerminalSize>,
    /// Whether the program's standard input is connected, instead of being the null device.
    pub has_input: bool,
}

impl ExecSpec {
    /// Applies the changes to the specification of a container.
    pub(crate) fn apply_to(&self, container: &RuntimeSpec) -> RuntimeSpec {
        let mut spec = container.clone();
        spec.args.clone_from(&self.args);
        spec.env.extend_from_slice(&self.env);
        if !self.cwd.is_empty() {
            spec.cwd.clone_from(&self.cwd);
        }
        if !self.user.is_empty() {
            spec.user.clone_from(&self.user);
        }
        if self.privileged {
            spec.capabilities = CapabilityChanges { add: vec!["ALL".to_owned()], drop: Vec::new() };
        }
        spec.tty = self.terminal.is_some();
        spec
    }
}

/// Size of a terminal in characters.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TerminalSize {
    pub rows: u16,
    pub columns: u16,
}

impl TerminalSize {
    /// Resizes a terminal. Its programs receive SIGWINCH.
    pub(crate) fn apply_to(self, terminal: impl AsFd) -> rustix::io::Result<()> {
        let size = Winsize { ws_row: self.rows, ws_col: self.columns, ws_xpixel: 0, ws_ypixel: 0 };
        tcsetwinsize(terminal, size)
    }
}
