//! Connections to a container through the daemon.

use std::error::Error as _;
use std::sync::Arc;

use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use proto::containers::forward_request::Request;
use proto::containers::{
    ForwardRequest, ForwardResponse, ListProcessesRequest, StartForward, WaitRequest,
};
use proto::rpc::Streaming;
use tokio::sync::{Mutex, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use super::ports::Ports;

/// Small, so that a slow container holds back its local client instead of filling memory.
const QUEUED_REQUESTS_MAX: usize = 2;

#[derive(Clone)]
pub(super) struct Container {
    host: Host,
    /// The name or ID with which the user has selected it.
    key: String,
    daemon: Arc<Mutex<DaemonLink>>,
}

#[derive(Clone)]
struct DaemonLink {
    connection: Connection,
    /// Counts the reconnects.
    generation: u64,
}

/// A container with one pair of a local and a remote port.
#[derive(Clone)]
pub(super) struct Target {
    pub(super) container: Container,
    pub(super) ports: Ports,
}

/// The sender of data to the program that listens in the container, and the stream of its replies.
pub(super) type ForwardStreams = (mpsc::Sender<ForwardRequest>, Streaming<ForwardResponse>);

impl Container {
    /// Connects to the daemon, and checks that the container runs.
    pub(super) async fn find(host: &Host, key: &str) -> Result<Self, Error> {
        let link = DaemonLink { connection: host.connect().await?, generation: 0 };
        let daemon = Arc::new(Mutex::new(link));
        let container = Self { host: host.clone(), key: key.to_owned(), daemon };
        container.check_running().await?;
        Ok(container)
    }

    async fn check_running(&self) -> Result<(), Error> {
        // Listing the processes fails unless the container runs. The list itself is not needed, so
        // `ps` only prints the column of PIDs.
        let request = ListProcessesRequest { ps_args: vec!["-opid".to_owned()] };
        let connection = self.daemon.lock().await.connection.clone();
        connection.container(&self.key)?.list_processes(request).await?;
        Ok(())
    }

    /// Replaces the interrupted connection of this generation. If the client is configured with
    /// several managers, the new connection can lead to another one.
    async fn reconnect(&self, generation: u64) -> Result<Connection, Error> {
        let mut link = self.daemon.lock().await;
        // If the generations differ, another caller has already reconnected.
        if link.generation == generation {
            link.connection = self.host.connect().await?;
            link.generation += 1;
        }
        Ok(link.connection.clone())
    }

    /// Waits until the container has exited or is no longer reachable, and returns the reason.
    pub(super) async fn wait_for_end(&self) -> Error {
        loop {
            let DaemonLink { connection, generation } = self.daemon.lock().await.clone();
            match self.exit_code(&connection).await {
                Ok(code) => {
                    let text = format!("container {} has exited with code {code}", self.key);
                    return Error::Failed(text);
                }
                Err(Error::Refused(status)) if is_lost(&status) => {}
                Err(error) => return error,
            }
            let recovery = async {
                self.reconnect(generation).await?;
                self.check_running().await
            };
            if let Err(error) = recovery.await {
                return error;
            }
        }
    }

    async fn exit_code(&self, connection: &Connection) -> Result<i32, Error> {
        let client = connection.container(&self.key)?;
        let exit = client.wait(WaitRequest::default()).await?;
        Ok(exit.exit_code)
    }
}

impl Target {
    /// Connects to the program in the container, and retries once after a lost daemon connection.
    pub(super) async fn connect(&self) -> Result<ForwardStreams, Error> {
        let container = &self.container;
        let DaemonLink { connection, generation } = container.daemon.lock().await.clone();
        match self.connect_through(&connection).await {
            Err(Error::Refused(status)) if is_lost(&status) => {}
            result => return result,
        }
        let new_connection = container.reconnect(generation).await?;
        self.connect_through(&new_connection).await
    }

    async fn connect_through(&self, connection: &Connection) -> Result<ForwardStreams, Error> {
        let client = connection.container(&self.container.key)?;
        let (requests, receiver) = mpsc::channel(QUEUED_REQUESTS_MAX);
        let start = StartForward { is_udp: self.ports.is_udp, port: self.ports.remote.into() };
        let first_request = ForwardRequest { request: Some(Request::Start(start)) };
        requests.try_send(first_request).expect("a new channel has room");
        let mut responses = client.forward(ReceiverStream::new(receiver)).await?;
        // The first response is empty, and confirms that the connection exists.
        match responses.message().await? {
            Some(_) => Ok((requests, responses)),
            None => Err(Error::Failed("the container has exited".to_owned())),
        }
    }
}

/// Whether the connection to the daemon was interrupted. Only transport errors have a source.
fn is_lost(status: &Status) -> bool {
    status.code() == Code::Unavailable || status.source().is_some()
}

pub(super) fn data_request(bytes: &[u8]) -> ForwardRequest {
    ForwardRequest { request: Some(Request::Data(bytes.to_owned())) }
}
