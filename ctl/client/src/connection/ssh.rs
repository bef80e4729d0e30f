//! Connections to other machines, through the user's `ssh` program.
//!
//! All commands of a user share one connection to each machine: the first `ssh` logs in, and leaves
//! a master process behind, in which the later ones open sessions through its control socket. For
//! example, a command that needs the daemon
//!
//! 1. runs `swarmctl system dial-stdio` in a new session, if there is a control socket;
//! 2. gives that socket up if the session does not start at once, as after a change of the network;
//! 3. waits for its turn, and logs in.
//!
//! `dial-stdio` prints a marker, and then connects its standard input and output to the daemon.

mod sockets;

use std::collections::BTreeMap;
use std::io::IsTerminal as _;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufReader,
};
use tokio::net::UnixStream;
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::{Instant, sleep, timeout};

use crate::connection::context;
use crate::connection::daemon_address::SshHost;
use crate::error::Error;
use crate::output;

/// Sent by `dial-stdio` once it is connected. A login script may print something before it.
const CONNECTED_MARKER: &[u8] = b"\0swarmctl connected\0";
/// Maximum size of the output of login scripts, in bytes.
const GREETING_BYTES_MAX: usize = 64 << 10;
/// Exit code of `ssh` if the connection fails.
const SSH_FAILED: i32 = 255;
/// Exit code of a shell that does not find a program.
const COMMAND_NOT_FOUND: i32 = 127;

/// These replace the user's settings, which are made for a shell.
const SETTINGS: [&str; 4] = [
    "RemoteCommand=none",
    // A connection that stays open would keep the forwarded ports from the user's own `ssh`.
    "ClearAllForwardings=yes",
    // A silent connection ends after 30 seconds. That also limits the wait for a second factor.
    "ServerAliveInterval=5",
    "ServerAliveCountMax=6",
];
/// The time in which a session of an open connection must start.
pub(crate) const REUSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The time between the starts of failing logins. `ufw limit` refuses the sixth connection within
/// 30 seconds, and also counts those that it refuses.
const LOGIN_PAUSE: Duration = Duration::from_secs(8);
/// How long a command waits for the login of another process, in order to share its connection.
const OTHER_LOGIN_WAIT_MAX: Duration = Duration::from_secs(3);
const TURN_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long the messages of an `ssh` that has ended are read. Its proxy can keep the pipe open.
const LAST_WORDS_TIMEOUT: Duration = Duration::from_millis(500);

/// For each URL, the start of this process's last login, unless that has succeeded.
static UNFINISHED_LOGINS: Mutex<BTreeMap<String, Instant>> = Mutex::new(BTreeMap::new());

/// The standard output and input of `ssh`, which carry the connection to a remote program.
pub type SshStream = tokio::io::Join<ChildStdout, ChildStdin>;

/// How to log in if no connection is open.
#[derive(Clone, Copy, Debug)]
pub struct Login {
    pub(crate) audience: Audience,
    pub(crate) patience: Patience,
}

impl Login {
    pub const ATTENDED: Self = Self { audience: Audience::User, patience: Patience::Long };
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audience {
    /// The user sees the messages of `ssh` and of the server, and answers questions.
    User,
    /// The user only answers questions.
    Prompts,
    /// The login fails instead of asking.
    Unattended,
    /// Like `Unattended`, for a destination that the user has never named. Its host key must be known,
    /// even if the user's settings accept new ones.
    Guess,
}

/// How long a server may take to answer. The time for authentication does not count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Patience {
    Short,
    Medium,
    Long,
}

/// The end of an `ssh` whose command has not printed its marker.
#[derive(Debug)]
pub struct Failure {
    code: Option<i32>,
    /// The lines of its standard error that the user has not seen.
    unseen: Vec<String>,
}

impl Failure {
    /// Whether the connection has failed, rather than the remote command.
    pub fn is_of_ssh(&self) -> bool {
        matches!(self.code, Some(SSH_FAILED) | None)
    }

    /// The error for a remote `swarmctl`.
    pub fn into_error(self, host: &SshHost) -> Error {
        let said = self.unseen.last().map(|line| format!(" ({line})")).unwrap_or_default();
        Error::Connect(match self.code {
            Some(SSH_FAILED) | None => {
                format!("cannot connect to {host} with ssh{said}: try `ssh {host}`")
            }
            Some(COMMAND_NOT_FOUND) => format!("swarmctl is not installed on {host}"),
            Some(_) => format!(
                "cannot connect to the daemon on {host}{said}: log in as root or as a member of \
                 the group in `swarmd --group`"
            ),
        })
    }
}

impl SshHost {
    /// The `ssh` command for this machine with further options, up to the remote command.
    fn ssh(&self, options: &[String]) -> std::process::Command {
        let mut ssh = std::process::Command::new("ssh");
        // `-T` prevents a remote terminal, which would alter the binary data.
        ssh.arg("-T").args(as_options(&SETTINGS)).args(options);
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

    /// Runs `swarmctl` with these arguments on the other machine, with our standard streams.
    pub async fn run(&self, arguments: &[&str]) -> Result<(), Error> {
        let shared = SharedSsh::new(self.clone()).await?;
        // This replaces a dead connection, on which the command would hang.
        let started = shared.start("echo swarm-login", b"swarm-login", Login::ATTENDED).await?;
        drop(started.map_err(|failure| failure.into_error(self))?);
        let mut ssh = shared.with_login(Login::ATTENDED);
        ssh.args(self.swarmctl().split(' ')).args(arguments);
        match ssh.status().await.map_err(cannot_run_ssh)?.code() {
            Some(0) => Ok(()),
            // The remote `swarmctl` has printed its error, and exits with 1, or 2 for its usage.
            // An empty list makes this command fail without another message.
            Some(1 | 2) => Err(Error::Several(vec![])),
            code => Err(Failure { code, unseen: vec![] }.into_error(self)),
        }
    }
}

/// The connection to a machine that all commands share. It ends five minutes after the last one.
pub struct SharedSsh {
    pub host: SshHost,
    /// The output of `ssh -G`: the settings for this machine, after the user's configuration.
    settings: String,
    /// Its name depends on the settings, so an alias that now means another machine gets another.
    socket: Option<PathBuf>,
}

/// The permission to log in. While it exists, other processes wait for that login.
struct Turn {
    _lock: Option<std::fs::File>,
}

impl SharedSsh {
    pub async fn new(host: SshHost) -> Result<Self, Error> {
        let mut query = Command::from(host.ssh(&["-G".to_owned()]));
        let printed = query.stdin(Stdio::null()).output().await.map_err(cannot_run_ssh)?;
        let settings = String::from_utf8_lossy(&printed.stdout).into_owned();
        // If the configuration is invalid, the login says so.
        let socket = if settings.is_empty() { None } else { sockets::path(&settings) };
        Ok(Self { host, settings, socket })
    }

    /// The name or address to which `ssh` connects, after the aliases of the user's configuration.
    pub fn real_host(&self) -> Option<&str> {
        self.setting("hostname")
    }

    fn setting(&self, name: &str) -> Option<&str> {
        self.settings.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))
    }

    /// Whether a connection seems to be open. It can be dead.
    pub(crate) fn is_open(&self) -> bool {
        self.socket.as_ref().is_some_and(|socket| socket.exists())
    }

    /// Makes the next command log in again. Sessions that are running continue.
    pub fn close(&self) {
        let Some(socket) = &self.socket else { return };
        let mut stop = self.ssh(vec!["-O".to_owned(), "stop".to_owned()]).into_std();
        // Both fail without harm: a living master removes its socket, and a killed one cannot.
        drop(stop.stdin(Stdio::null()).output());
        drop(files::remove(socket));
    }

    /// Connects to the daemon.
    pub(crate) async fn dial(&self, login: Login) -> Result<Result<SshStream, Failure>, Error> {
        let command = format!("{} system dial-stdio", self.host.swarmctl());
        self.start(&command, CONNECTED_MARKER, login).await
    }

    /// Starts a command in the remote user's shell, and skips its output up to the end of `marker`.
    #[boxed::future]
    pub async fn start(
        &self,
        command: &str,
        marker: &[u8],
        login: Login,
    ) -> Result<Result<SshStream, Failure>, Error> {
        let is_shown = login.audience == Audience::User;
        let began = Instant::now();
        let _turn = loop {
            if let Some(mut result) = self.reuse(command, marker).await? {
                if is_shown && let Err(failure) = &mut result {
                    failure.unseen.drain(..).for_each(output::note);
                }
                return Ok(result);
            }
            if let Some(turn) = self.take_turn(began) {
                break turn;
            }
            sleep(TURN_POLL_INTERVAL).await;
        };
        let child = spawn(self.with_login(login), command, login.audience)?;
        let result = await_marker(child, marker, login.audience).await?;
        if !result.as_ref().is_err_and(Failure::is_of_ssh) {
            UNFINISHED_LOGINS.lock().remove(&self.host.url());
        }
        Ok(result)
    }

    /// Starts the command on the open connection. `None` if there is none that works.
    async fn reuse(
        &self,
        command: &str,
        marker: &[u8],
    ) -> Result<Option<Result<SshStream, Failure>>, Error> {
        if !self.is_open() {
            return Ok(None);
        }
        // If the master fails, `ssh` logs in by itself. A proxy that fails prevents that.
        let ssh = self.ssh(as_options(&["ControlMaster=no", "ProxyCommand=false"]));
        let child = spawn(ssh, command, Audience::Unattended)?;
        let starting = await_marker(child, marker, Audience::Unattended);
        let answer = timeout(REUSE_TIMEOUT, starting).await.ok().transpose()?;
        let result = answer.filter(|result| !result.as_ref().is_err_and(Failure::is_of_ssh));
        if result.is_none() {
            self.close();
        }
        Ok(result)
    }

    /// Permits a login, unless one has just failed or is under way.
    fn take_turn(&self, waits_since: Instant) -> Option<Turn> {
        let mut logins = UNFINISHED_LOGINS.lock();
        let url = self.host.url();
        if logins.get(&url).is_some_and(|start| start.elapsed() < LOGIN_PAUSE) {
            return None;
        }
        let lock = match self.socket.as_ref().map(|path| files::lock(&path.with_extension("lock")))
        {
            Some(Ok(None)) if waits_since.elapsed() < OTHER_LOGIN_WAIT_MAX => return None,
            Some(Ok(lock)) => lock,
            Some(Err(_)) | None => None,
        };
        logins.insert(url, Instant::now());
        Some(Turn { _lock: lock })
    }

    /// Starts a command in the remote user's shell, with pipes for its three standard streams. Call
    /// [`Self::start`] first, which shows the messages of the login.
    pub async fn spawn(&self, command: &str) -> Result<Child, Error> {
        let began = Instant::now();
        while self.socket.is_some() && !self.is_open() && self.take_turn(began).is_none() {
            sleep(TURN_POLL_INTERVAL).await;
        }
        spawn(self.with_login(Login::ATTENDED), command, Audience::Prompts)
    }

    fn with_login(&self, login: Login) -> Command {
        // With a proxy, the limit includes its start, which can be a login to another machine.
        let has_proxy = self.setting("proxycommand").or(self.setting("proxyjump")).is_some();
        let limit = match login.patience {
            Patience::Short if !has_proxy => "ConnectTimeout=2",
            Patience::Short | Patience::Medium => "ConnectTimeout=10",
            Patience::Long => "ConnectTimeout=30",
        };
        let mut settings = vec![limit];
        if self.socket.is_some() {
            settings.extend(["ControlMaster=auto", "ControlPersist=300"]);
        }
        match login.audience {
            Audience::User | Audience::Prompts => {}
            Audience::Unattended => settings.push("BatchMode=yes"),
            Audience::Guess => settings.extend(["BatchMode=yes", "StrictHostKeyChecking=yes"]),
        }
        self.ssh(as_options(&settings))
    }

    fn ssh(&self, mut options: Vec<String>) -> Command {
        if let Some(socket) = &self.socket {
            options.extend(["-S".to_owned(), socket.display().to_string()]);
        }
        self.host.ssh(&options).into()
    }
}

fn as_options(settings: &[&str]) -> Vec<String> {
    settings.iter().flat_map(|setting| ["-o", setting]).map(str::to_owned).collect()
}

fn spawn(mut ssh: Command, command: &str, audience: Audience) -> Result<Child, Error> {
    // Only on a terminal does `ssh` ask for the touch of a key. A pipe is not passed on, because
    // the master would keep it open until the server confirms the end of the session.
    let is_direct = audience == Audience::User && std::io::stderr().is_terminal();
    let errors = if is_direct { Stdio::inherit() } else { Stdio::piped() };
    ssh.arg(command).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(errors);
    ssh.spawn().map_err(cannot_run_ssh)
}

/// An `ssh` that is ended on drop, as when the command no longer waits for its login.
struct Starting(Option<Pid>);

impl Drop for Starting {
    fn drop(&mut self) {
        // Unlike SIGKILL, this lets `ssh` restore the terminal if it is asking for a password.
        if let Some(pid) = self.0 {
            let _ = kill_process(pid, Signal::TERM);
        }
    }
}

/// Reads the output of `ssh` up to the end of `marker`, and its messages in the meantime.
async fn await_marker(
    mut ssh: Child,
    marker: &[u8],
    audience: Audience,
) -> Result<Result<SshStream, Failure>, Error> {
    let (Some(stdin), Some(mut stdout)) = (ssh.stdin.take(), ssh.stdout.take()) else {
        return Err(Error::Connect("ssh has no standard output".to_owned()));
    };
    let errors = ssh.stderr.take();
    let mut starting = Starting(ssh.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)));
    let mut unseen = vec![];
    let code = {
        let mut listening = std::pin::pin!(futures::future::maybe_done(async {
            let Some(errors) = errors else { return };
            let mut lines = BufReader::new(errors.take(GREETING_BYTES_MAX as u64)).split(b'\n');
            while let Ok(Some(bytes)) = lines.next_segment().await {
                let line = String::from_utf8_lossy(&bytes).trim_end().to_owned();
                if audience == Audience::User {
                    output::note(line);
                } else if !line.is_empty() {
                    unseen.push(line);
                }
            }
        }));
        let is_found = {
            let mut searching = std::pin::pin!(skip_past(&mut stdout, marker));
            tokio::select! {
                biased;
                () = listening.as_mut() => searching.as_mut().await,
                is_found = searching.as_mut() => is_found,
            }
        };
        if is_found {
            // The child needs no owner: `ssh` exits when dropping the stream closes its input.
            starting.0 = None;
            return Ok(Ok(tokio::io::join(stdout, stdin)));
        }
        // Closing its pipes makes `ssh` exit.
        drop((stdin, stdout));
        let status = ssh.wait().await;
        starting.0 = None;
        drop(timeout(LAST_WORDS_TIMEOUT, listening).await);
        status.map_err(cannot_run_ssh)?.code()
    };
    Ok(Err(Failure { code, unseen }))
}

/// Reads up to the end of `marker`, and no further. False if the output ends first, or is too long.
pub async fn skip_past(output: &mut (impl AsyncRead + Unpin), marker: &[u8]) -> bool {
    let mut greeting = vec![];
    while !greeting.ends_with(marker) {
        match output.read_u8().await {
            Ok(byte) if greeting.len() < GREETING_BYTES_MAX => greeting.push(byte),
            Ok(_) | Err(_) => return false,
        }
    }
    true
}

/// Waits until the `dial-stdio` that an `ssh` of [`SharedSsh::spawn`] runs has reached the daemon.
pub async fn await_daemon(ssh: Child, host: &SshHost) -> Result<SshStream, Error> {
    let result = await_marker(ssh, CONNECTED_MARKER, Audience::Prompts).await?;
    result.map_err(|failure| failure.into_error(host))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn output_of_login_scripts_is_skipped() {
        let long = format!("{}ready rest", "x".repeat(GREETING_BYTES_MAX));
        for (printed, expected) in [
            ("ready rest", Some(" rest")),
            ("\x1b]0;title\x07ready rest", Some(" rest")),
            ("welcome\nreaready", Some("")),
            ("read", None),
            (long.as_str(), None),
        ] {
            let mut rest = printed.as_bytes();
            let is_found = skip_past(&mut rest, b"ready").await;
            assert_eq!(is_found.then_some(rest), expected.map(str::as_bytes), "{printed:.20}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn failing_logins_stay_below_the_limit_of_ufw() {
        let host = "ssh://limited.invalid".parse().unwrap();
        let ssh = SharedSsh { host, settings: String::new(), socket: None };
        let began = Instant::now();
        let mut logins = 0;
        while began.elapsed() <= Duration::from_secs(30) {
            logins += usize::from(ssh.take_turn(began).is_some());
            sleep(Duration::from_millis(250)).await;
        }
        // The fifth connection is left for the user.
        assert_eq!(logins, 4);
    }
}
