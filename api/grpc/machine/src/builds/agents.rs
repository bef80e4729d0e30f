//! Connections between the programs of `RUN` steps and the SSH agents on the client's machine. They
//! share the stream of the build, so each message has the number of its connection.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::Mutex;
use proto::builds::AgentData;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::sync::mpsc;

/// Maximum number of agent answers that wait for a program. A program normally reads each answer
/// before its next request.
const UNREAD_ANSWERS_MAX: usize = 32;
const READ_BYTES: usize = 32 << 10;

/// The open connections of a build.
#[derive(Default)]
pub(super) struct SshAgents {
    next_connection: AtomicU32,
    /// The channel to the program of each connection, by the number of the connection.
    open: Mutex<BTreeMap<u32, mpsc::Sender<Vec<u8>>>>,
}

impl SshAgents {
    /// Passes an answer of the client's agent to the program. An empty message or a full channel
    /// ends the connection.
    pub(super) fn receive(&self, message: AgentData) {
        let mut open = self.open.lock();
        let Some(to_program) = open.get(&message.connection) else { return };
        if message.data.is_empty() || to_program.try_send(message.data).is_err() {
            open.remove(&message.connection);
        }
    }

    /// Relays between a program of the build and the agent `id` until either side closes. `send`
    /// sends to the client: the first message names the agent, and an empty one is the last.
    pub(super) async fn forward<F: Future>(
        &self,
        id: &str,
        mut program: UnixStream,
        send: impl Fn(AgentData) -> F,
    ) {
        let connection = self.next_connection.fetch_add(1, Ordering::Relaxed);
        let (sender, mut answers) = mpsc::channel(UNREAD_ANSWERS_MAX);
        // Forgets the connections whose relay has ended.
        self.open.lock().retain(|_, to_program| !to_program.is_closed());
        self.open.lock().insert(connection, sender);
        let close_message = AgentData { connection, ..AgentData::default() };
        let data_message =
            |data: &[u8]| AgentData { connection, opens: String::new(), data: data.to_vec() };
        send(AgentData { connection, opens: id.to_owned(), data: Vec::new() }).await;
        let mut buffer = vec![0; READ_BYTES];
        loop {
            tokio::select! {
                read = program.read(&mut buffer) => {
                    let Ok(count @ 1..) = read else { break };
                    send(data_message(&buffer[..count])).await;
                }
                answer = answers.recv() => {
                    let Some(answer) = answer else { break };
                    if program.write_all(&answer).await.is_err() {
                        break;
                    }
                }
            }
        }
        send(close_message).await;
    }
}
