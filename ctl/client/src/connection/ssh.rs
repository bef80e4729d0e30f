//! Connections to the daemon of another machine, through the user's `ssh` program.
//!
//! `ssh` runs `swarmctl system dial-stdio` there, which connects its standard input and output to
//! the daemon's socket.

use std::process::Stdio;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use crate::connection::context;
use crate::connection::daemon_address::SshHost;
use crate::error::Error;

/// Sent by `dial-stdio` once it is connected. A login script may print something before it.
const CONNECTED_MARKER: &[u8] = b"\0swarmctl connected\0";
/// Maximum size of the output of login scripts, in bytes.
const GREETING_BYTES_MAX: usize = 64 << 10;
/// Exit code of `ssh` if the connection fails.
const SSH_FAILED: i32 = 255;
/// Exit code of a shell that does not find a program.
const COMMAND_NOT_FOUND: i32 = 127;

/// The standard output and input of `ssh`, which carry the connection to a remote daemon.
pub type SshStream = tokio::io::Join<ChildStdout, ChildStdin>;

impl SshHost {
    /// The `ssh` command for this machine with further options, up to the remote command.
    fn ssh(&self, options: &[&str]) -> std::process::Command {
        let mut ssh = std::process::Command::new("ssh");
        // `-T` prevents a remote terminal, which would alter the binary data.
        ssh.args(["-T", "-o", "ConnectTimeout=30"]).args(options);
        if let Some(user) = &self.user {
            ssh.args(["-l", user]);
        }
        if let Some(port) = self.port {
            ssh.args(["-p", &port.to_string()]);
        }
        ssh.args(["--", &self.host]);
        ssh
    }

    /// The remote command `swarmctl`, with the flag that selects the daemon of that machine.
    pub fn swarmctl(&self) -> String {
        match &self.socket {
            Some(socket) => format!("swarmctl -H unix://{socket}"),
            // The current context of the remote user must not redirect the command.
            None => format!("swarmctl --context {}", context::DEFAULT),
        }
    }

    /// The `ssh` command that runs `swarmctl` with these arguments on the other machine.
    fn command(&self, arguments: &[&str]) -> Command {
        let mut ssh = Command::from(self.ssh(&[]));
        ssh.args(self.swarmctl().split(' ')).args(arguments);
        ssh
    }

    /// Runs `swarmctl` with these arguments on the other machine, with our standard streams.
    pub async fn run(&self, arguments: &[&str]) -> Result<(), Error> {
        let status = self.command(arguments).status().await.map_err(cannot_run_ssh)?;
        match status.code() {
            Some(0) => Ok(()),
            // The remote `swarmctl` has printed its error, and exits with 1, or 2 for its usage.
            // An empty list makes this command fail without another message.
            Some(1 | 2) => Err(Error::Several(vec![])),
            code => Err(self.exit_error(code)),
        }
    }

    /// Connects to the daemon. `ssh` can prompt for a password, and prints its own errors.
    pub(crate) async fn connect(&self) -> Result<SshStream, Error> {
        let mut command = self.command(&["system", "dial-stdio"]);
        let ssh = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        self.await_daemon(ssh.map_err(cannot_run_ssh)?).await
    }

    /// Waits until the `dial-stdio` that `ssh` runs is connected to the daemon.
    pub async fn await_daemon(&self, mut ssh: Child) -> Result<SshStream, Error> {
        let (Some(stdin), Some(mut stdout)) = (ssh.stdin.take(), ssh.stdout.take()) else {
            return Err(Error::Connect("ssh has no standard output".to_owned()));
        };
        let mut greeting = vec![];
        while !greeting.ends_with(CONNECTED_MARKER) {
            match stdout.read_u8().await {
                Ok(byte) if greeting.len() < GREETING_BYTES_MAX => greeting.push(byte),
                // The output is too long for a greeting, or `ssh` has ended before the marker.
                Ok(_) | Err(_) => {
                    // Closing its pipes makes `ssh` exit.
                    drop((stdin, stdout));
                    let status = ssh.wait().await.map_err(cannot_run_ssh)?;
                    return Err(self.exit_error(status.code()));
                }
            }
        }
        // The child needs no owner: `ssh` exits when dropping the stream closes its standard input.
        Ok(tokio::io::join(stdout, stdin))
    }

    fn exit_error(&self, code: Option<i32>) -> Error {
        let host = &self.host;
        Error::Connect(match code {
            Some(SSH_FAILED) => format!("cannot connect to {host} with ssh: try `ssh {host}`"),
            Some(COMMAND_NOT_FOUND) => format!("swarmctl is not installed on {host}"),
            _ => format!(
                "cannot connect to the daemon on {host}: log in as root or as a member of the \
                 group in `swarmd --group`"
            ),
        })
    }
}

/// One SSH connection for many commands. The user logs in once, and firewalls that limit the rate of
/// logins see only one. It is opened again after an interruption, and closed on drop.
pub struct SharedSsh {
    pub host: SshHost,
    /// Contains the control socket of `ssh`.
    dir: tempfile::TempDir,
}

impl SharedSsh {
    pub fn new(host: SshHost) -> Result<Self, Error> {
        // The path of a socket has about 100 bytes at most, for which `TMPDIR` can be too long.
        let dir = tempfile::Builder::new().prefix("swarmctl-").tempdir_in("/tmp");
        Ok(Self { host, dir: dir.map_err(|source| Error::File { path: "/tmp".into(), source })? })
    }

    fn ssh(&self, options: &[&str]) -> std::process::Command {
        let control_path = format!("ControlPath={}/ssh", self.dir.path().display());
        let settings =
            [&control_path, "ControlMaster=auto", "ControlPersist=120", "ServerAliveInterval=5"];
        let shared = settings.into_iter().flat_map(|setting| ["-o", setting]);
        self.host.ssh(&shared.chain(options.iter().copied()).collect::<Vec<_>>())
    }

    /// Starts a command in the remote user's shell, with pipes for its three standard streams.
    pub fn spawn(&self, command: &str) -> Result<Child, Error> {
        let mut ssh = Command::from(self.ssh(&[]));
        ssh.arg(command).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        ssh.spawn().map_err(cannot_run_ssh)
    }

    /// The name or address to which `ssh` connects, after the aliases of the user's configuration.
    pub async fn real_host(&self) -> Option<String> {
        let output = Command::from(self.ssh(&["-G"])).output().await.ok()?;
        let settings = String::from_utf8(output.stdout).ok()?;
        settings.lines().find_map(|line| line.strip_prefix("hostname ")).map(str::to_owned)
    }
}

impl Drop for SharedSsh {
    fn drop(&mut self) {
        // If this fails, the connection ends by itself two minutes after its last command.
        drop(self.ssh(&["-O", "exit"]).stdin(Stdio::null()).output());
    }
}

/// Quotes an argument for the shell of another machine.
pub fn shell_quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

fn cannot_run_ssh(error: impl std::fmt::Display) -> Error {
    Error::Connect(format!("cannot run ssh: {error}: install OpenSSH"))
}

/// Connects standard input and output to the daemon's socket until one side closes.
pub async fn serve_stdio(mut daemon: UnixStream) -> Result<(), Error> {
    let mut stdout = tokio::io::stdout();
    stdout.write_all(CONNECTED_MARKER).await?;
    stdout.flush().await?;
    let (mut from_daemon, mut to_daemon) = daemon.split();
    let mut stdin = tokio::io::stdin();
    // As soon as one side closes, the copy in the other direction is canceled.
    tokio::select! {
        copied = tokio::io::copy(&mut stdin, &mut to_daemon) => copied?,
        copied = tokio::io::copy(&mut from_daemon, &mut stdout) => copied?,
    };
    Ok(())
}
