//! A machine on which the client runs commands as root through SSH.
//!
//! The user's shell can be any, so it only gets one simple line, which starts `sh` as root. Scripts
//! travel on standard input:
//!
//! 1. If sudo needs a password, for which the client prompts once, the client sends it. It then waits
//!    for the line `swarm-ready`, because some versions of sudo read more than the password.
//! 2. The client sends the line `swarm-script`, and the script as one line with escapes.
//! 3. The rest is the input of the script.
//!
//! A remote terminal for sudo would let the machine read what the user types.

use std::cell::Cell;
use std::io::IsTerminal as _;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use ctl_client::connection::connect::Connection;
use ctl_client::connection::daemon_address::SshHost;
use ctl_client::connection::ssh::{Login, SharedSsh, await_daemon, shell_quote, skip_past};
use ctl_client::error::Error;
use ctl_client::flags::secret_input;
use itertools::Itertools as _;
use proto::daemon::get_status_response::State;
use proto::daemon::{GetStatusRequest, GetStatusResponse};
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufReader,
};
use tokio::process::Child;
use types::Timestamp;
use types::node::is_public;
use zeroize::Zeroizing;

use crate::facts::Facts;
use crate::progress::Line;
use crate::release::Release;
use crate::swarm::retry;

/// sudo and the shells of other users lack some of these directories.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Prints how the user becomes root, the user, and the addresses of the connection.
const LOGIN: &str = concat!(
    r#"if [ "$(id -u)" = 0 ]; then way=root; elif sudo -n true 2> /dev/null; then way=sudo; "#,
    r#"elif command -v sudo > /dev/null; then way=password; else way=none; fi; "#,
    r#"echo "swarm-login $way $(id -un) $SSH_CONNECTION""#,
);
/// Reads a script and runs it. A password that sudo has not read is skipped. Like [`LOGIN`], it has
/// no line break, `!`, `\` or `'`, which csh or fish would change.
const RUN_SCRIPT: &str = concat!(
    r#"echo swarm-ready; until [ "$line" = swarm-script ]; do read -r line || exit; done; "#,
    r#"IFS= read -r script || exit; eval "$(printf %b "$script")""#,
);
/// With `-k`, sudo always reads the password.
const SUDO_WITH_PASSWORD: &str = "sudo -k -S -p '' ";
const SUDO_TIMEOUT: Duration = Duration::from_secs(60);
const OUTPUT_BYTES_MAX: u64 = 1 << 20;
/// Number of lines at the end of a command's error output that explain its failure.
const ERROR_LINES: usize = 3;
/// Exit code of `setup.sh` if the machine cannot download the release.
const DOWNLOAD_FAILED: i32 = 3;
const DAEMON_START_TIMEOUT: Duration = Duration::from_secs(60);
const STATUS_TIMEOUT: Duration = Duration::from_secs(20);

pub struct Machine {
    ssh: SharedSsh,
    /// The name of the user, unless that is root.
    user: Option<String>,
    sudo_password: Option<Zeroizing<String>>,
    /// Whether the user has got a group, which only a new login has.
    has_new_group: Cell<bool>,
    /// The address of the machine's own interface on which the connection has arrived.
    local_address: Option<IpAddr>,
    pub facts: Facts,
    /// The status of its daemon before any change; `None` if none responds.
    pub status: Option<GetStatusResponse>,
}

impl Drop for Machine {
    fn drop(&mut self) {
        if self.has_new_group.get() {
            self.ssh.close();
        }
    }
}

/// The result of a remote command.
struct Finished {
    code: Option<i32>,
    output: String,
    errors: String,
}

impl Finished {
    fn check(self) -> Result<String, Error> {
        if self.code == Some(0) {
            return Ok(self.output);
        }
        let lines = self.errors.lines().map(str::trim).filter(|line| !line.is_empty());
        let problem = lines.tail(ERROR_LINES).join("; ");
        let fallback = "a command has failed without a message";
        Err(Error::Failed(if problem.is_empty() { fallback.to_owned() } else { problem }))
    }
}

/// Parses the URLs of machines. A URL that is repeated counts once.
pub fn parse_hosts(urls: &[String]) -> Result<Vec<SshHost>, Error> {
    urls.iter().unique().map(|url| parse_host(url)).collect()
}

/// Unlike the address of a daemon, that of a machine has no path of a socket.
pub fn parse_host(url: &str) -> Result<SshHost, Error> {
    let host = url.parse::<SshHost>().ok().filter(|host| host.socket.is_none());
    host.ok_or_else(|| {
        Error::Usage(format!("invalid machine {url:?}: use ssh://[USER@]HOST[:PORT]"))
    })
}

impl Machine {
    /// Logs in, and reads the facts. Changes nothing. It can prompt, so machines take turns.
    #[boxed::local_future]
    pub async fn open(host: SshHost) -> Result<Self, Error> {
        let ssh = SharedSsh::new(host).await?;
        let line = log_in(&ssh).await?;
        let words: Vec<&str> = line.split_whitespace().collect();
        let [way, name, ref connection @ ..] = words[..] else {
            return Err(Error::Failed("cannot log in with ssh: `id -un` names no user".to_owned()));
        };
        if way == "none" {
            return Err(Error::Failed(format!(
                "user {name} is not root, and the machine has no sudo: install it, or log in as root"
            )));
        }
        let mut machine = Self {
            ssh,
            user: (way != "root").then(|| name.to_owned()),
            sudo_password: None,
            has_new_group: Cell::new(false),
            // The variable has the address and the port of the client, and then of the server.
            local_address: connection.get(2).and_then(|address| address.parse().ok()),
            facts: Facts::default(),
            status: None,
        };
        if way == "password" {
            let password = prompt_for_sudo(name, &machine.name())?;
            check_password(&machine.ssh, &password).await?;
            machine.sudo_password = Some(password);
        }
        let output = machine.run(include_str!("probe.sh"), &[]).await?;
        machine.facts = Facts::parse(&output, Timestamp::now());
        machine.status = machine.connect().await.ok().map(|(_, status)| status);
        Ok(machine)
    }

    /// The host as the user has named it.
    pub fn name(&self) -> String {
        self.ssh.host.to_string()
    }

    pub fn host(&self) -> &SshHost {
        &self.ssh.host
    }

    /// The status before any change, if the machine is in a swarm.
    pub fn membership(&self) -> Option<&GetStatusResponse> {
        self.status.as_ref().filter(|status| status.state() != State::Inactive)
    }

    /// The address of the machine's own interface that SSH has reached, if other nodes can use it.
    pub fn local_address(&self) -> Option<IpAddr> {
        self.local_address
            .map(|address| address.to_canonical())
            .filter(|address| !address.is_loopback())
    }

    /// The public address of the machine's own interface, if SSH has reached it through a VPN.
    pub fn public_beside_vpn(&self) -> Option<IpAddr> {
        self.facts.interfaces.public_beside_vpn(self.local_address()?)
    }

    /// The public address that SSH has reached, if a NAT has it instead of the machine.
    #[boxed::local_future]
    pub async fn translated_address(&self) -> Option<IpAddr> {
        let local = self.local_address().filter(|address| !is_public(*address))?;
        let host = self.ssh.real_host()?;
        let addresses = background::lookup_host(host, 0).await.ok()?;
        let mut ips = addresses.iter().map(|address| address.ip());
        ips.find(|address| is_public(*address) && address.is_ipv4() == local.is_ipv4())
    }

    /// Decides whether the machine needs the release, and returns its version then. Fails if the
    /// machine cannot be a node, or the release has no valid file for it.
    #[boxed::local_future]
    pub async fn needed_version(&self, release: &Release) -> Result<Option<String>, Error> {
        let facts = &self.facts;
        let mut problems = facts.problems();
        if self.status.is_none() && facts.has_membership && !facts.is_incomplete {
            problems
                .push("it is in a swarm, but its daemon does not respond: start swarmd".to_owned());
        }
        Error::join(problems.into_iter().map(Error::Failed).collect())?;
        let installed = self.status.as_ref().map_or("", |status| &status.version);
        let variant = facts.variant();
        let version = release.version(&variant, installed).await?;
        if version == installed && !facts.is_incomplete {
            return Ok(None);
        }
        if let Some(obstacle) = facts.obstacle() {
            return Err(Error::Failed(obstacle));
        }
        if release.url(&variant).is_none() {
            release.package(&variant).await?;
        }
        Ok(Some(version))
    }

    /// Installs a release. The machine downloads it if it can; otherwise the client uploads it.
    #[boxed::local_future]
    pub async fn install(&self, release: &Release, line: Line<'_>) -> Result<(), Error> {
        let script = include_str!("setup.sh");
        let variant = self.facts.variant();
        if let Some((url, digest)) = release.url(&variant) {
            line.show("downloading and installing");
            let child = self.spawn(script, &[variant.format(), &digest.hex(), &url]).await?;
            let finished = finish(child, None).await?;
            if finished.code != Some(DOWNLOAD_FAILED) {
                return finished.check().map(drop);
            }
        }
        line.show("uploading and installing");
        let package = release.package(&variant).await?;
        let child = self.spawn(script, &[variant.format(), &package.digest.hex(), ""]).await?;
        finish(child, Some(&package.path)).await?.check().map(drop)
    }

    /// Lets a user other than root reach the daemon without sudo, as a context does.
    #[boxed::local_future]
    pub async fn admit_user(&self) -> Result<(), Error> {
        let Some(user) = &self.user else { return Ok(()) };
        self.has_new_group.set(true);
        self.run(include_str!("group.sh"), &[user]).await.map(drop)
    }

    #[boxed::local_future]
    pub async fn uninstall(&self) -> Result<(), Error> {
        self.run(include_str!("uninstall.sh"), &[]).await.map(drop)
    }

    /// Connects to the daemon, which may still be starting, and returns its status too.
    #[boxed::local_future]
    pub async fn daemon(&self) -> Result<(Connection, GetStatusResponse), Error> {
        retry(DAEMON_START_TIMEOUT, async || self.connect().await).await
    }

    async fn connect(&self) -> Result<(Connection, GetStatusResponse), Error> {
        let host = &self.ssh.host;
        let connecting = async {
            let child =
                self.spawn(&format!("exec {} system dial-stdio", host.swarmctl()), &[]).await?;
            let connection =
                Connection::over_ssh(await_daemon(child, host).await?, &host.host).await?;
            let status = connection.daemon()?.get_status(GetStatusRequest {}).await?;
            Ok((connection, status))
        };
        let silent = |_| Error::Connect("the daemon does not respond".to_owned());
        tokio::time::timeout(STATUS_TIMEOUT, Box::pin(connecting)).await.map_err(silent)?
    }

    /// Runs a shell script as root, and returns its output.
    async fn run(&self, script: &str, arguments: &[&str]) -> Result<String, Error> {
        finish(self.spawn(script, arguments).await?, None).await?.check()
    }

    async fn spawn(&self, script: &str, arguments: &[&str]) -> Result<Child, Error> {
        let sudo = match (&self.user, &self.sudo_password) {
            (None, _) => "",
            (Some(_), None) => "sudo -n ",
            (Some(_), Some(_)) => SUDO_WITH_PASSWORD,
        };
        // The last word is the name of the script in the messages of the shell.
        let command = format!("{sudo}env PATH={PATH} sh -c '{RUN_SCRIPT}' swarmctl");
        let mut child = self.ssh.spawn(&command).await?;
        let (Some(stdin), Some(stdout)) = (&mut child.stdin, &mut child.stdout) else {
            return Err(Error::Connect("ssh has no standard output".to_owned()));
        };
        // If `ssh` has ended, writes fail, and its exit code explains why.
        if let Some(password) = &self.sudo_password {
            drop(stdin.write_all(password.as_bytes()).await);
            let ready = tokio::time::timeout(SUDO_TIMEOUT, skip_past(stdout, b"swarm-ready")).await;
            ready.map_err(|_| Error::Failed("sudo no longer accepts the password".to_owned()))?;
        }
        drop(stdin.write_all(encode(script, arguments).as_bytes()).await);
        Ok(child)
    }
}

/// Returns what [`LOGIN`] prints after its first word.
async fn log_in(ssh: &SharedSsh) -> Result<String, Error> {
    let command = format!("sh -c '{LOGIN}'");
    let stream =
        ssh.start(&command, b"swarm-login ", Login::ATTENDED).await?.map_err(|failure| {
            let host = &ssh.host;
            Error::Failed(if failure.is_of_ssh() {
                format!("cannot log in with ssh: try `ssh {host}`")
            } else {
                format!("the login works, but runs no commands: try `ssh {host} id`")
            })
        })?;
    let mut line = String::new();
    let read = BufReader::new(stream.take(OUTPUT_BYTES_MAX)).read_line(&mut line).await;
    read.map_err(|error| Error::Connect(format!("ssh: {error}")))?;
    Ok(line)
}

/// After a wrong password, sudo waits for another. Here, it gets the end of its input instead.
async fn check_password(ssh: &SharedSsh, password: &str) -> Result<(), Error> {
    let mut child = ssh.spawn(&format!("{SUDO_WITH_PASSWORD}true")).await?;
    if let Some(stdin) = &mut child.stdin {
        // If `ssh` has ended, its exit code explains why.
        drop(stdin.write_all(password.as_bytes()).await);
    }
    finish(child, None).await?.check().map(drop)
}

/// The lines from which [`RUN_SCRIPT`] reads a script with its arguments.
fn encode(script: &str, arguments: &[&str]) -> String {
    let text = format!("set -- {}; {script}", arguments.iter().copied().map(shell_quote).join(" "));
    format!("swarm-script\n{}\n", text.replace('\\', r"\\").replace('\n', r"\n"))
}

/// Returns the password with its line break.
fn prompt_for_sudo(user: &str, host: &str) -> Result<Zeroizing<String>, Error> {
    if !std::io::stdin().is_terminal() {
        return Err(Error::Failed(format!(
            "user {user} cannot use sudo without a password: run this command in a terminal, or log in as root"
        )));
    }
    let line = Zeroizing::new(secret_input::prompt(&format!(
        "the password of {user} for sudo on {host}"
    ))?);
    Ok(Zeroizing::new(format!("{}\n", line.trim_end_matches(['\r', '\n']))))
}

/// Sends a file as the input of a remote command, and waits for its end.
async fn finish(mut child: Child, input: Option<&Path>) -> Result<Finished, Error> {
    let mut file = None;
    if let Some(path) = input {
        file = Some(tokio::fs::File::open(path).await.map_err(Error::at(path))?);
    }
    let stdin = child.stdin.take();
    let send = async move {
        if let (Some(mut file), Some(mut stdin)) = (file, stdin) {
            // After an incomplete copy, the remote command fails because of the checksum.
            drop(tokio::io::copy(&mut file, &mut stdin).await);
        }
    };
    let ((), output, errors) =
        tokio::join!(send, read_text(child.stdout.take()), read_text(child.stderr.take()));
    let status = child.wait().await.map_err(|error| Error::Connect(format!("ssh: {error}")))?;
    Ok(Finished { code: status.code(), output, errors })
}

/// Reads a pipe up to its end, an error, or the limit.
async fn read_text(pipe: Option<impl AsyncRead + Unpin>) -> String {
    let mut bytes = vec![];
    if let Some(pipe) = pipe {
        drop(pipe.take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes).await);
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn commands_mean_the_same_in_all_shells() {
        for command in [LOGIN, RUN_SCRIPT] {
            assert!(!command.contains(['\n', '!', '\\', '\'']), "{command}");
        }
    }

    #[test]
    fn script_gets_its_arguments_and_the_rest_of_the_input() {
        let script = "#!/bin/sh\n# It's a comment.\nprintf '[%s]\\n' \"$@\"\ncat\nexit 3\n";
        for unread_password in ["", "exit 9\n"] {
            let mut shell = Command::new("sh");
            shell.args(["-c", RUN_SCRIPT]).stdin(Stdio::piped()).stdout(Stdio::piped());
            let mut child = shell.spawn().unwrap();
            let input = format!("{unread_password}{}rest", encode(script, &["it's \\n!", ""]));
            child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
            let output = child.wait_with_output().unwrap();
            assert_eq!(output.stdout, b"swarm-ready\n[it's \\n!]\n[]\nrest");
            assert_eq!(output.status.code(), Some(3));
        }
    }
}
