//! `--ssh`: connects programs of a build to SSH agents on the user's machine.

use std::collections::BTreeMap;
use std::os::unix::fs::{DirBuilderExt as _, FileTypeExt as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::str::FromStr;

use proto::builds::build_request::Request;
use proto::builds::{AgentData, BuildRequest};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use types::id::{OsRandom, RandomSource as _};

use super::send;
use crate::error::Error;

/// Maximum number of messages that an agent has not read.
const UNREAD_MAX: usize = 32;
const READ_BYTES: usize = 32 << 10;

/// A value of `--ssh`.
#[derive(Clone, Debug)]
pub(crate) struct Agent {
    pub(super) id: String,
    /// A socket, or keys. Empty for the agent of the session.
    paths: Vec<PathBuf>,
}

impl FromStr for Agent {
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

/// The agents of a build, and the connections to them.
pub(super) struct Agents {
    requests: mpsc::Sender<BuildRequest>,
    sockets: BTreeMap<String, PathBuf>,
    open: BTreeMap<u32, mpsc::Sender<Vec<u8>>>,
    connections: JoinSet<()>,
    _own: Vec<OwnAgent>,
}

impl Agents {
    pub(super) async fn start(
        agents: &[Agent],
        requests: mpsc::Sender<BuildRequest>,
    ) -> Result<Self, Error> {
        let mut sockets = BTreeMap::new();
        let mut own = Vec::new();
        let is_socket =
            |path: &Path| path.metadata().is_ok_and(|metadata| metadata.file_type().is_socket());
        for Agent { id, paths } in agents {
            let failed = |problem: &str| Error::Usage(format!("--ssh {id}: {problem}"));
            let socket = match &paths[..] {
                [] => {
                    let socket = std::env::var_os("SSH_AUTH_SOCK").map(PathBuf::from);
                    let socket = socket.filter(|socket| is_socket(socket));
                    socket.ok_or_else(|| {
                        failed("SSH_AUTH_SOCK names no agent: start ssh-agent, or add =KEY")
                    })?
                }
                [socket] if is_socket(socket) => socket.clone(),
                keys => {
                    let agent = OwnAgent::start(keys).await.map_err(|problem| failed(&problem))?;
                    let socket = agent.socket();
                    own.push(agent);
                    socket
                }
            };
            sockets.insert(id.clone(), socket);
        }
        Ok(Self {
            requests,
            sockets,
            open: BTreeMap::new(),
            connections: JoinSet::new(),
            _own: own,
        })
    }

    /// Handles a message of the node.
    pub(super) fn receive(&mut self, message: AgentData) {
        let AgentData { connection, opens, data } = message;
        while self.connections.try_join_next().is_some() {}
        if let Some(socket) = self.sockets.get(&opens) {
            let (sender, questions) = mpsc::channel(UNREAD_MAX);
            self.open.insert(connection, sender);
            let socket = socket.clone();
            let requests = self.requests.clone();
            self.connections.spawn(async move {
                let answer = |data| {
                    let opens = String::new();
                    send(&requests, Request::Agent(AgentData { connection, opens, data }))
                };
                // After an error, the program in the build reports that its agent has failed.
                drop(forward(&socket, questions, &answer).await);
                answer(Vec::new()).await;
            });
            return;
        }
        let agent = self.open.get(&connection).filter(|_| !data.is_empty());
        if agent.is_none_or(|agent| agent.try_send(data).is_err()) {
            self.open.remove(&connection);
        }
    }
}

async fn forward<F: Future<Output = ()>>(
    socket: &Path,
    mut questions: mpsc::Receiver<Vec<u8>>,
    answer: &impl Fn(Vec<u8>) -> F,
) -> std::io::Result<()> {
    let mut agent = UnixStream::connect(socket).await?;
    let mut buffer = vec![0; READ_BYTES];
    loop {
        tokio::select! {
            count = agent.read(&mut buffer) => match count? {
                0 => return Ok(()),
                count => answer(buffer[..count].to_vec()).await,
            },
            question = questions.recv() => match question {
                Some(data) => agent.write_all(&data).await?,
                None => return Ok(()),
            },
        }
    }
}

/// An agent with keys of files, which ends with the build.
struct OwnAgent {
    directory: PathBuf,
    process: Option<Child>,
}

impl OwnAgent {
    async fn start(keys: &[PathBuf]) -> Result<Self, String> {
        let name = format!("swarmctl-ssh-{:x}", u128::from_be_bytes(OsRandom.bytes()));
        let directory = std::env::temp_dir().join(name);
        let created = std::fs::DirBuilder::new().mode(0o700).create(&directory);
        created.map_err(|error| format!("{}: {error}", directory.display()))?;
        let mut own = Self { directory, process: None };
        let missing = |error| format!("keys need ssh-agent and ssh-add of OpenSSH: {error}");
        // The agent ends with its command `cat`, and `cat` ends when its input closes. So the agent
        // also ends if this process is killed.
        let mut agent = Command::new("ssh-agent");
        agent.arg("-a").arg(own.socket()).args(["sh", "-c", "echo; exec cat"]);
        let started = agent.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        if let Some(output) = own.process.insert(started.map_err(missing)?).stdout.take() {
            BufReader::new(output).read_line(&mut String::new()).await.map_err(missing)?;
        }
        let mut add = Command::new("ssh-add");
        add.args(["-q", "--"]).args(keys).env("SSH_AUTH_SOCK", own.socket());
        if add.stdin(Stdio::null()).status().await.map_err(missing)?.success() {
            Ok(own)
        } else {
            Err("ssh-add has not accepted the keys".to_owned())
        }
    }

    fn socket(&self) -> PathBuf {
        self.directory.join("agent")
    }
}

impl Drop for OwnAgent {
    fn drop(&mut self) {
        drop(std::fs::remove_dir_all(&self.directory));
    }
}
