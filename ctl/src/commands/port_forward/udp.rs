//! Forwards datagrams. Each local client has its own connection to the container, which the daemon
//! ends when it is idle.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use ctl_client::error::Error;
use ctl_client::output;
use proto::containers::ForwardRequest;
use tokio::net::UdpSocket;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::target::{Target, data_request};

/// Maximum number of clients, by source address. DNS resolvers use a new port for each query.
const CLIENTS_MAX: usize = 100;
/// Maximum number of datagrams that wait for the connection of their client.
const QUEUED_DATAGRAMS_MAX: usize = 16;
const DATAGRAM_BYTES_MAX: usize = 64 << 10;

struct Client {
    datagrams: mpsc::Sender<ForwardRequest>,
    task: AbortHandle,
    last_used: Instant,
}

/// Forwards the datagrams that arrive at `socket`, and their replies, until `stop`.
pub(super) async fn forward(socket: UdpSocket, target: Target, stop: &CancellationToken) {
    let socket = Arc::new(socket);
    let mut clients = BTreeMap::<SocketAddr, Client>::new();
    let mut tasks = JoinSet::new();
    let mut last_problem = None;
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    loop {
        tokio::select! {
            received = socket.recv_from(&mut buffer) => {
                // An error here reports that an earlier datagram did not reach its client.
                let Ok((count, address)) = received else { continue };
                if !clients.contains_key(&address) && clients.len() == CLIENTS_MAX {
                    remove_most_idle(&mut clients);
                }
                let now = Instant::now();
                let client = clients.entry(address).or_insert_with(|| {
                    let (datagrams, queue) = mpsc::channel(QUEUED_DATAGRAMS_MAX);
                    let forwarding = transfer(queue, socket.clone(), address, target.clone());
                    Client { datagrams, task: tasks.spawn(forwarding), last_used: now }
                });
                client.last_used = now;
                // As in a network, the datagram is dropped if the queue is full.
                drop(client.datagrams.try_send(data_request(&buffer[..count])));
            }
            Some(ended) = tasks.join_next() => {
                clients.retain(|_, client| !client.task.is_finished());
                // A task that `remove_most_idle` has aborted has no error to report.
                let Ok(Err(error)) = ended else { continue };
                let problem = error.to_string();
                // Clients repeat their datagrams, so the same error is only printed once.
                if last_problem.as_ref() != Some(&problem) {
                    output::note(format_args!("{}: {problem}", target.ports));
                    last_problem = Some(problem);
                }
            }
            () = stop.cancelled() => return,
        }
    }
}

/// Disconnects the client that has been idle for the longest time.
fn remove_most_idle(clients: &mut BTreeMap<SocketAddr, Client>) {
    let most_idle =
        clients.iter().min_by_key(|(_, client)| client.last_used).map(|(address, _)| *address);
    if let Some(client) = most_idle.and_then(|address| clients.remove(&address)) {
        client.task.abort();
    }
}

/// Transfers the datagrams of a client in both directions until it is idle.
async fn transfer(
    mut datagrams: mpsc::Receiver<ForwardRequest>,
    socket: Arc<UdpSocket>,
    client: SocketAddr,
    target: Target,
) -> Result<(), Error> {
    let (requests, mut responses) = target.connect().await?;
    let sending = async {
        while let Some(datagram) = datagrams.recv().await {
            // Sending fails only after the call has ended, which `receiving` reports.
            drop(requests.send(datagram).await);
        }
    };
    let receiving = async {
        while let Some(response) = responses.message().await? {
            // A failed send loses only this datagram, so the transfer continues.
            drop(socket.send_to(&response.data, client).await);
        }
        Ok(())
    };
    tokio::select! {
        received = receiving => received,
        () = sending => Ok(()),
    }
}
