//! Runs clients of Docker's API against one node of a lab.
//!
//! They run in the network namespace of the node, with an empty environment and their own home
//! directory, so they reach neither a Docker on this host nor its settings.

pub mod http;

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};
use serde_json::Value;

use crate::Node;
use crate::clients::Client;

const COMPATIBILITY_PAGE: &str = "docs/reference/compatibility.md";

/// The socket of a node for Docker's clients, as processes outside of the node reach it.
///
/// # Panics
/// If the node is powered off.
#[must_use]
pub fn socket(node: &Node) -> PathBuf {
    let pid = node.pid().expect("the node is powered on");
    format!("/proc/{pid}/root/run/swarm/docker.sock").into()
}

/// The docker CLI for one node, until the node is powered off. When it is dropped, the test fails
/// if the node has received a call that it does not support and that the compatibility page does
/// not list.
pub struct Docker {
    cli: PathBuf,
    socket: PathBuf,
    namespace: String,
    home: PathBuf,
    daemon_log: PathBuf,
}

impl Docker {
    /// Uses the newest CLI. Returns `None`, and prints why, if it cannot be installed.
    #[must_use]
    pub fn new(node: &Node) -> Option<Self> {
        Self::with(node, Client::Cli29, &[])
    }

    /// Like [`Self::new`], with this CLI and these plugins.
    ///
    /// # Panics
    /// If the directory of the node is not writable.
    #[must_use]
    pub fn with(node: &Node, cli: Client, plugins: &[Client]) -> Option<Self> {
        // Each combination has its own home directory, because a CLI loads all plugins in it.
        let suffix: Vec<String> = plugins.iter().map(|plugin| format!("-{plugin:?}")).collect();
        let home = node.dir().join(format!("{cli:?}{}", suffix.concat()));
        let links = home.join(".docker/cli-plugins");
        fs::create_dir_all(&links).expect("the directory of the node is writable");
        for plugin in plugins {
            let program = plugin.install()?;
            let link = links.join(program.file_name().expect("a program has a name"));
            if !link.exists() {
                std::os::unix::fs::symlink(program, link).expect("the directory is writable");
            }
        }
        Some(Self {
            cli: cli.install()?,
            socket: socket(node),
            namespace: node.namespace().to_owned(),
            home,
            daemon_log: node.dir().join("swarmd.log"),
        })
    }

    /// The value of `DOCKER_HOST`.
    #[must_use]
    pub fn host(&self) -> String {
        format!("unix://{}", self.socket.display())
    }

    /// The working directory of commands, for the files of a test.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.home
    }

    /// A command of any program, which finds the node in `DOCKER_HOST` and this CLI in `PATH`.
    #[must_use]
    pub fn program(&self, program: impl AsRef<OsStr>) -> Command {
        let inherited = std::env::var_os("PATH").unwrap_or_default();
        let cli_dir = self.cli.parent().map(Path::to_owned);
        let dirs = cli_dir.into_iter().chain(std::env::split_paths(&inherited));
        let path = std::env::join_paths(dirs);
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net=/run/netns/{}", self.namespace))
            .arg("--")
            .arg(program)
            .current_dir(&self.home)
            .stdin(Stdio::null())
            .env_clear()
            .env("PATH", path.unwrap_or(inherited))
            .env("HOME", &self.home)
            .env("DOCKER_CLI_HINTS", "false")
            .env("DOCKER_HOST", self.host());
        command
    }

    #[must_use]
    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = self.program(&self.cli);
        command.args(args);
        command
    }

    /// Runs `docker` and returns its output. Fails with the error output unless the exit code is 0.
    pub fn run(&self, args: &[&str]) -> Result<String> {
        self.output(self.command(args), &args.join(" "))
    }

    /// Like [`Self::run`], for a line of the shell, such as `echo a | docker secret create a -`.
    pub fn sh(&self, line: &str) -> Result<String> {
        let mut command = self.program("sh");
        command.args(["-ec", line]);
        self.output(command, line)
    }

    /// Runs a line of the shell that must fail. Returns its exit code and its error output.
    pub fn fails(&self, line: &str) -> Result<(i32, String)> {
        let output = self.program("sh").args(["-ec", line]).output()?;
        match output.status.code() {
            Some(0) | None => bail!("{line}: {output:?}"),
            Some(code) => Ok((code, String::from_utf8_lossy(&output.stderr).into_owned())),
        }
    }

    /// Like [`Self::sh`], for output that consists of JSON documents.
    pub fn json(&self, line: &str) -> Result<Vec<Value>> {
        let text = self.sh(line)?;
        let documents: Result<_, _> =
            serde_json::Deserializer::from_str(&text).into_iter().collect();
        documents.with_context(|| format!("{line} printed {text:?}"))
    }

    fn output(&self, mut command: Command, what: &str) -> Result<String> {
        let output = command.output().with_context(|| what.to_owned())?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        if !output.status.success() {
            let stdout = text(&output.stdout);
            let stderr = text(&output.stderr);
            bail!("{what} on {}: {}\n{stdout}{stderr}", self.namespace, output.status);
        }
        Ok(text(&output.stdout))
    }
}

impl Drop for Docker {
    fn drop(&mut self) {
        // If the lab was dropped first, the log no longer exists and nothing is checked.
        let log = fs::read_to_string(&self.daemon_log).unwrap_or_default();
        let unlisted = unlisted_calls(&log);
        assert!(
            unlisted.is_empty() || std::thread::panicking(),
            "{COMPATIBILITY_PAGE} does not list these calls, which were answered with 404 or 501: {unlisted:?}"
        );
    }
}

/// The unsupported calls in the log of a daemon for which the compatibility page gives no reason.
#[must_use]
pub fn unlisted_calls(log: &str) -> Vec<&str> {
    let page_path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(COMPATIBILITY_PAGE);
    // If the page cannot be read, it gives no reasons, and all calls are reported.
    let page = fs::read_to_string(page_path).unwrap_or_default();
    // The row of a supported call ends with "yes". Any other row explains what is missing.
    let has_reason = |call: &&str| {
        let row = format!("| `{call}` |");
        page.lines().any(|line| line.starts_with(&row) && !line.ends_with("| yes |"))
    };
    // In the log line, the call is the first text in quotes after the message.
    let calls = log
        .lines()
        .filter_map(|line| line.split_once("unsupported call of a Docker client"))
        .map(|(_, fields)| fields.split('"').nth(1).unwrap_or(fields));
    calls.filter(|call| !has_reason(call)).collect()
}
