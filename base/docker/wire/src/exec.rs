//! The requests that describe and start a program in a container.

use serde::Deserialize;

use crate::container::Words;

/// The body of `POST /containers/{id}/exec`.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NewExec {
    pub user: String,
    pub privileged: bool,
    pub tty: bool,
    /// Rows and columns.
    pub console_size: Option<[u16; 2]>,
    pub attach_stdin: bool,
    pub attach_stdout: bool,
    pub attach_stderr: bool,
    pub detach_keys: String,
    pub env: Vec<String>,
    pub working_dir: String,
    pub cmd: Option<Words>,
}

/// The body of `POST /exec/{id}/start`.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ExecStart {
    pub detach: bool,
    pub tty: bool,
    /// Rows and columns.
    pub console_size: Option<[u16; 2]>,
}
