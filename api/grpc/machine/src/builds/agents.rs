//! Connections to the SSH agents of a client, inside the stream of its build.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::Mutex;
use proto::builds::AgentData;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::sync::mpsc;

/// Maximum number of messages that a program has not read. It waits for each answer of its agent.
const UNREAD_MAX: usize = 32;
const READ_BYTES: usize = 32 << 10;

/// The open connections of a build.
#[derive(Default)]
pub(super) struct Agents {
    next: AtomicU32,
    open: Mutex<BTreeMap<u32, mpsc::Sender<Vec<u8>>>>,
}

impl Agents {
    /// Passes a message of the client to its program. An empty message ends the connection, and so
    /// does a program that does not read.
    pub(super) fn receive(&self, message: AgentData) {
        let mut open = self.open.lock();
        let program = open.get(&message.connection).filter(|_| !message.data.is_empty());
        if program.is_none_or(|program| program.try_send(message.data).is_err()) {
            open.remove(&message.connection);
        }
    }

    /// Connects a program to an agent.
    pub(super) async fn forward<F: Future>(
        &self,
        id: &str,
        mut program: UnixStream,
        send: impl Fn(AgentData) -> F,
    ) {
        let connection = self.next.fetch_add(1, Ordering::Relaxed);
        let (sender, mut answers) = mpsc::channel(UNREAD_MAX);
        self.open.lock().retain(|_, program| !program.is_closed());
        self.open.lock().insert(connection, sender);
        let message = |opens: &str, data: &[u8]| AgentData {
            connection,
            opens: opens.to_owned(),
            data: data.to_vec(),
        };
        send(message(id, &[])).await;
        let mut buffer = vec![0; READ_BYTES];
        loop {
            tokio::select! {
                read = program.read(&mut buffer) => {
                    let Ok(count @ 1..) = read else { break };
                    send(message("", &buffer[..count])).await;
                }
                answer = answers.recv() => {
                    let Some(answer) = answer else { break };
                    if program.write_all(&answer).await.is_err() {
                        break;
                    }
                }
            }
        }
        send(message("", &[])).await;
    }
}
