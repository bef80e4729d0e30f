//! Connections to the daemon of another machine, through the user's `ssh` program.
//!
//! `ssh` runs `swarmctl system dial-stdio` there, which connects its standard input and output to
//! the daemon's socket.

use std::process::Stdio;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::process::{ChildStdin, ChildStdout, Command};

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
pub(crate) type SshStream = tokio::io::Join<ChildStdout, ChildStdin>;

impl SshHost {
    /// The `ssh` command that runs `swarmctl` with these arguments on the other machine.
    fn command(&self, arguments: &[&str]) -> Command {
        let mut ssh = Command::new("ssh");
        // `-T` prevents a remote terminal, which would alter the binary data.
        ssh.args(["-T", "-o", "ConnectTimeout=30"]);
        if let Some(user) = &self.user {
            ssh.args(["-l", user]);
        }
        if let Some(port) = self.port {
            ssh.args(["-p", &port.to_string()]);
        }
        ssh.args(["--", &self.host, "swarmctl"]);
        match &self.socket {
            Some(socket) => ssh.args(["-H", &format!("unix://{socket}")]),
            // The current context of the remote user must not redirect the command.
            None => ssh.args(["--context", context::DEFAULT]),
        };
        ssh.args(arguments);
        ssh
    }

    /// Runs `swarmctl` with these arguments on the other machine, with our standard streams.
    pub(crate) async fn run(&self, arguments: &[&str]) -> Result<(), Error> {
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
        let mut ssh = self
            .command(&["system", "dial-stdio"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(cannot_run_ssh)?;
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

fn cannot_run_ssh(error: impl std::fmt::Display) -> Error {
    Error::Connect(format!("cannot run ssh: {error}: install OpenSSH"))
}

/// Connects standard input and output to the daemon's socket until one side closes.
pub(crate) async fn serve_stdio(mut daemon: UnixStream) -> Result<(), Error> {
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
