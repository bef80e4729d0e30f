//! `--ssh`: connects programs of a build to SSH agents on the user's machine.
//!
//! The node sends [`AgentData`]. If `opens` has the ID of an agent, it opens a connection;
//! otherwise it carries data. Empty data closes the connection, in both directions.

use std::collections::BTreeMap;
use std::os::unix::fs::{DirBuilderExt as _, FileTypeExt as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::str::FromStr;

use ctl_client::error::Error;
use proto::builds::build_request::Request;
use proto::builds::{AgentData, BuildRequest};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use types::id::{OsRandom, RandomSource as _};

use super::send;

/// Maximum number of messages that an agent has not read.
const UNREAD_MAX: usize = 32;
const READ_BUFFER_BYTES: usize = 32 << 10;

/// A value of `--ssh`.
#[derive(Clone, Debug)]
pub(crate) struct SshFlag {
    pub(super) id: String,
    /// The socket of an agent, or private key files. If empty, `SSH_AUTH_SOCK` is used.
    paths: Vec<PathBuf>,
}

impl FromStr for SshFlag {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (id, paths) = text.split_once('=').unwrap_or((text, ""));
        if id.is_empty() {
            return Err("it needs an ID, such as default".to_owned());
        }
        let paths = paths.split(',').filter(|path| !path.is_empty());
        Ok(Self { id: id.to_owned(), paths: paths.map(PathBuf::from).collect() })
    }
}

/// The agents of all `--ssh` flags, and the open connections to them.
pub(super) struct SshAgents {
    requests: mpsc::Sender<BuildRequest>,
    /// The socket of each agent, by its ID.
    sockets: BTreeMap<String, PathBuf>,
    /// The queue to the agent for each open connection, by the node's number for it.
    queues: BTreeMap<u32, mpsc::Sender<Vec<u8>>>,
    connections: JoinSet<()>,
    /// These agents end when they are dropped.
    _spawned_agents: Vec<SpawnedAgent>,
}

impl SshAgents {
    pub(super) async fn start(
        agents: &[SshFlag],
        requests: mpsc::Sender<BuildRequest>,
    ) -> Result<Self, Error> {
        let mut sockets = BTreeMap::new();
        let mut spawned_agents = Vec::new();
        let is_socket =
            |path: &Path| path.metadata().is_ok_and(|metadata| metadata.file_type().is_socket());
        for SshFlag { id, paths } in agents {
            let failed = |problem: &str| Error::Usage(format!("--ssh {id}: {problem}"));
            let socket = match &paths[..] {
                [] => {
                    let socket = std::env::var_os("SSH_AUTH_SOCK")
                        .map(PathBuf::from)
                        .filter(|socket| is_socket(socket));
                    socket.ok_or_else(|| {
                        failed("SSH_AUTH_SOCK names no agent: start ssh-agent, or add =KEY")
                    })?
                }
                [socket] if is_socket(socket) => socket.clone(),
                keys => {
                    let agent =
                        SpawnedAgent::start(keys).await.map_err(|problem| failed(&problem))?;
                    let socket = agent.socket();
                    spawned_agents.push(agent);
                    socket
                }
            };
            sockets.insert(id.clone(), socket);
        }
        Ok(Self {
            requests,
            sockets,
            queues: BTreeMap::new(),
            connections: JoinSet::new(),
            _spawned_agents: spawned_agents,
        })
    }

    pub(super) fn receive(&mut self, message: AgentData) {
        let AgentData { connection, opens, data } = message;
        // Removes the tasks of connections that have ended.
        while self.connections.try_join_next().is_some() {}
        if let Some(socket) = self.sockets.get(&opens) {
            let (sender, from_node) = mpsc::channel(UNREAD_MAX);
            self.queues.insert(connection, sender);
            let socket = socket.clone();
            let requests = self.requests.clone();
            self.connections.spawn(async move {
                let send_to_node = |data| {
                    let opens = String::new();
                    send(&requests, Request::Agent(AgentData { connection, opens, data }))
                };
                // After an error, the program in the build reports that its agent has failed.
                drop(forward(&socket, from_node, &send_to_node).await);
                send_to_node(Vec::new()).await;
            });
            return;
        }
        // Dropping the queue closes the connection, also to an agent that does not keep up.
        let queue = self.queues.get(&connection);
        let is_delivered =
            !data.is_empty() && queue.is_some_and(|queue| queue.try_send(data).is_ok());
        if !is_delivered {
            self.queues.remove(&connection);
        }
    }
}

/// Relays data between the node and the agent at `socket`, until one side ends.
async fn forward<F: Future<Output = ()>>(
    socket: &Path,
    mut from_node: mpsc::Receiver<Vec<u8>>,
    send_to_node: &impl Fn(Vec<u8>) -> F,
) -> std::io::Result<()> {
    let mut agent = UnixStream::connect(socket).await?;
    let mut buffer = vec![0; READ_BUFFER_BYTES];
    loop {
        tokio::select! {
            count = agent.read(&mut buffer) => match count? {
                0 => return Ok(()),
                count => send_to_node(buffer[..count].to_vec()).await,
            },
            received = from_node.recv() => match received {
                Some(data) => agent.write_all(&data).await?,
                None => return Ok(()),
            },
        }
    }
}

/// An `ssh-agent` that is started for the key files of `--ssh`, and ends with the build.
struct SpawnedAgent {
    directory: PathBuf,
    /// Dropping it closes its input. `None` until it runs, so that a failed start also cleans up.
    process: Option<Child>,
}

impl SpawnedAgent {
    async fn start(keys: &[PathBuf]) -> Result<Self, String> {
        let name = format!("swarmctl-ssh-{:x}", u128::from_be_bytes(OsRandom.bytes()));
        let directory = std::env::temp_dir().join(name);
        let directory_error = |error| format!("{}: {error}", directory.display());
        std::fs::DirBuilder::new().mode(0o700).create(&directory).map_err(directory_error)?;
        let mut spawned = Self { directory, process: None };
        let tool_error = |error| format!("keys need ssh-agent and ssh-add of OpenSSH: {error}");
        // The agent ends with its command `cat`, and `cat` ends when its input closes. So the agent
        // also ends if this process is killed.
        let mut agent = Command::new("ssh-agent");
        agent.arg("-a").arg(spawned.socket()).args(["sh", "-c", "echo; exec cat"]);
        agent.stdin(Stdio::piped()).stdout(Stdio::piped());
        let process = spawned.process.insert(agent.spawn().map_err(tool_error)?);
        // The line of `echo` shows that the agent's socket is ready.
        if let Some(output) = process.stdout.take() {
            BufReader::new(output).read_line(&mut String::new()).await.map_err(tool_error)?;
        }
        let mut add = Command::new("ssh-add");
        add.args(["-q", "--"]).args(keys).env("SSH_AUTH_SOCK", spawned.socket());
        if add.stdin(Stdio::null()).status().await.map_err(tool_error)?.success() {
            Ok(spawned)
        } else {
            Err("ssh-add has not accepted the keys".to_owned())
        }
    }

    fn socket(&self) -> PathBuf {
        self.directory.join("agent")
    }
}

impl Drop for SpawnedAgent {
    fn drop(&mut self) {
        // A failure only leaves a temporary directory behind.
        drop(std::fs::remove_dir_all(&self.directory));
    }
}
