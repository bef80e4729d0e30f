//! The program under the name `docker`. It translates Docker's global options and the few commands
//! that differ, and continues as `swarmctl`.

use std::ffi::{OsStr, OsString};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Parser;
use ctl_client::connection::connect::open_socket;
use ctl_client::connection::context::DEFAULT as DEFAULT_CONTEXT;
use ctl_client::connection::daemon_address::{DaemonAddress, HOST_DEFAULT};
use ctl_client::error::Error;
use ctl_client::output;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::UnixStream;

use crate::commands::version::docker_version;

/// The socket on which every daemon serves Docker's API, unless it has another `--run-dir`.
const DOCKER_HOST_DEFAULT: &str = "unix:///run/swarm/docker.sock";
/// Name of the socket for `swarmctl`, which is in the directory of the socket with Docker's API.
const SWARMCTL_SOCKET: &str = "swarmd.sock";
const PING_TIMEOUT: Duration = Duration::from_secs(2);

/// The command line of Docker's client.
#[derive(Debug, Parser)]
#[command(name = "docker", disable_help_flag = true, args_override_self = true)]
struct Docker {
    #[arg(long)]
    config: Option<PathBuf>,
    #[arg(short, long)]
    context: Option<String>,
    #[arg(short = 'H', long, conflicts_with = "context")]
    host: Option<String>,
    // `swarmctl` writes no log, so the next two have no effect.
    #[arg(short = 'D', long = "debug")]
    _debug: bool,
    #[arg(short = 'l', long = "log-level", value_name = "LEVEL")]
    _log_level: Option<String>,
    #[arg(short, long)]
    version: bool,
    #[arg(short, long)]
    help: bool,
    #[arg(trailing_var_arg = true)]
    command: Vec<OsString>,
}

/// Whether this program was started through a link or copy with the name `docker`.
pub(crate) fn is_called_as_docker() -> bool {
    let program = std::env::args_os().next().unwrap_or_default();
    Path::new(&program).file_name() == Some(OsStr::new("docker"))
}

/// Runs the command line of this process. Most commands replace the process.
pub(crate) async fn run() -> Result<(), Error> {
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let mut docker = Docker::parse();
    if docker.version {
        return Ok(output::line(docker_version())?);
    }
    docker.select_target(variable("DOCKER_HOST"), variable("DOCKER_CONTEXT"));
    // Docker's client runs this command on the remote machine to reach an `ssh://` host.
    if docker.command == ["system", "dial-stdio"] {
        let daemon = open_socket(&docker.docker_socket()?).await?;
        return Ok(relay(daemon, tokio::io::stdin(), tokio::io::stdout()).await?);
    }
    if let Some(host) = docker.host.take() {
        let swarm_host = variable("SWARM_HOST").unwrap_or_else(|| HOST_DEFAULT.to_owned());
        docker.host = Some(translate_host(host, &swarm_host).await?);
    }
    let failed = |error: std::io::Error| Error::Failed(format!("cannot run swarmctl: {error}"));
    let mut swarmctl = std::process::Command::new(std::env::current_exe().map_err(failed)?);
    swarmctl.arg0("swarmctl").args(docker.arguments());
    // Credential helpers also read this variable.
    if let Some(dir) = &docker.config {
        swarmctl.env("DOCKER_CONFIG", dir);
    }
    Err(failed(swarmctl.exec()))
}

/// The host for `swarmctl`. An SSH host, or a socket that is already swarmctl's, stays as it is.
async fn translate_host(host: String, swarm_host: &str) -> Result<String, Error> {
    let socket = swarmctl_socket(&host, swarm_host).await;
    if socket.is_none() && serves_http1(&host).await {
        return Err(Error::Connect(format!(
            "{host} serves Docker's API, but this program needs the --socket of swarmd: set \
             SWARM_HOST to it, or use Docker's client for another engine"
        )));
    }
    Ok(socket.unwrap_or(host))
}

impl Docker {
    /// Applies `DOCKER_HOST`, or else `DOCKER_CONTEXT`, unless a flag selects the daemon.
    fn select_target(&mut self, host: Option<String>, context: Option<String>) {
        if self.host.is_none() && self.context.is_none() {
            self.context = if host.is_some() { None } else { context };
            self.host = host;
        }
    }

    /// The socket with Docker's API that `dial-stdio` connects to.
    fn docker_socket(&self) -> Result<PathBuf, Error> {
        let host = self.host.as_deref().unwrap_or(DOCKER_HOST_DEFAULT);
        let is_local = self.context.as_deref().is_none_or(|name| name == DEFAULT_CONTEXT);
        match DaemonAddress::parse(host)? {
            DaemonAddress::Socket(path) if is_local => Ok(path),
            DaemonAddress::Socket(_) | DaemonAddress::Ssh(_) => Err(Error::Usage(
                "dial-stdio only connects to the daemon on this machine: use -H unix:///PATH"
                    .to_owned(),
            )),
        }
    }

    /// The same command line for `swarmctl`.
    fn arguments(&self) -> Vec<OsString> {
        let host = self.host.iter().map(|host| format!("--host={host}"));
        let context = self.context.iter().map(|name| format!("--context={name}"));
        let mut arguments: Vec<OsString> = host.chain(context).map(OsString::from).collect();
        let needs_help = self.help || self.command.first().is_some_and(|first| first == "help");
        let command = match self.command.as_slice() {
            [first, topic @ ..] if first == "help" => topic,
            whole => whole,
        };
        let (translated, rest): (&[&str], &[OsString]) = match command {
            // The short help of `swarmctl` omits most of Docker's commands.
            [] => (&["help", "all"], &[]),
            // Unlike Docker, `swarmctl system prune --all` can delete named volumes.
            [name, verb, rest @ ..] if name == "system" && verb == "prune" => {
                (&["system", "prune", "--keep-named-volumes"], rest)
            }
            // Docker creates a local network by default. On a manager, `swarmctl` would create an
            // overlay network, which local containers cannot join.
            [name, verb, rest @ ..] if name == "network" && verb == "create" => {
                (&["network", "create", "--prefer-local"], rest)
            }
            // `swarmctl update` changes the swarm.
            [name, rest @ ..] if name == "update" => (&["container", "update"], rest),
            [name, rest @ ..] if name == "version" => (&["version", "--docker"], rest),
            unchanged => (&[], unchanged),
        };
        arguments.extend(translated.iter().copied().map(OsString::from));
        arguments.extend_from_slice(rest);
        if needs_help && !command.is_empty() {
            arguments.push("--help".into());
        }
        arguments
    }
}

/// Finds the `swarmctl` socket of the daemon that serves Docker's API at `host`: next to that
/// socket, or at `swarm_host`, which is `SWARM_HOST` or its default. The same process must listen
/// on both, because a command that is meant for another engine must never change this node.
async fn swarmctl_socket(host: &str, swarm_host: &str) -> Option<String> {
    let docker_socket = socket_path(host)?;
    let daemon_pid = listener_pid(&docker_socket).await?;
    let sibling = docker_socket.with_file_name(SWARMCTL_SOCKET);
    for path in std::iter::once(sibling).chain(socket_path(swarm_host)) {
        if listener_pid(&path).await == Some(daemon_pid) {
            return Some(format!("unix://{}", path.display()));
        }
    }
    None
}

/// Whether a socket answers like Docker's API. The socket for `swarmctl` only serves HTTP/2.
async fn serves_http1(host: &str) -> bool {
    let ping = async {
        let mut stream = UnixStream::connect(socket_path(host)?).await.ok()?;
        let request = b"HEAD /_ping HTTP/1.1\r\nHost: docker\r\n\r\n";
        stream.write_all(request).await.ok()?;
        let mut start = [0; b"HTTP/".len()];
        stream.read_exact(&mut start).await.ok()?;
        Some(start)
    };
    tokio::time::timeout(PING_TIMEOUT, ping).await == Ok(Some(*b"HTTP/"))
}

fn socket_path(host: &str) -> Option<PathBuf> {
    match DaemonAddress::parse(host).ok()? {
        DaemonAddress::Socket(path) => Some(path),
        DaemonAddress::Ssh(_) => None,
    }
}

/// The process that listens on a socket. `None` if it is outside of this PID namespace.
async fn listener_pid(socket: &Path) -> Option<i32> {
    let stream = UnixStream::connect(socket).await.ok()?;
    stream.peer_cred().ok()?.pid().filter(|pid| *pid > 0)
}

/// Copies in both directions until the daemon closes the connection. The end of the input only
/// closes one direction: `docker run -i` still waits for the output of its container then.
async fn relay(
    mut daemon: UnixStream,
    mut input: impl AsyncRead + Unpin,
    mut output: impl AsyncWrite + Unpin,
) -> std::io::Result<()> {
    let (mut from_daemon, mut to_daemon) = daemon.split();
    let sending = async {
        // The daemon can answer and close before it has read everything.
        drop(tokio::io::copy(&mut input, &mut to_daemon).await);
        drop(to_daemon.shutdown().await);
        // This future never completes, so that only the end of the output ends the relay.
        std::future::pending::<std::convert::Infallible>().await
    };
    let received = tokio::select! {
        received = tokio::io::copy(&mut from_daemon, &mut output) => received,
        never = sending => match never {},
    };
    output.flush().await?;
    received.map(drop)
}

#[cfg(test)]
mod tests;
