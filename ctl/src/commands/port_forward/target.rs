//! Connections to a container through the daemon.

use std::error::Error as _;
use std::sync::Arc;

use proto::containers::forward_request::Request;
use proto::containers::{
    ForwardRequest, ForwardResponse, ListProcessesRequest, StartForward, WaitRequest,
};
use proto::rpc::Streaming;
use tokio::sync::{Mutex, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use super::ports::Ports;
use crate::connection::connect::{Connection, Host};
use crate::error::Error;

const QUEUED_REQUESTS_MAX: usize = 2;

/// A container whose ports are forwarded.
#[derive(Clone)]
pub(super) struct Container {
    host: Host,
    /// The name or ID with which the user has selected it.
    key: String,
    /// The generation, which counts the reconnects, and the current connection to the daemon.
    connection: Arc<Mutex<(u64, Connection)>>,
}

/// A port of a container.
#[derive(Clone)]
pub(super) struct Target {
    pub(super) container: Container,
    pub(super) ports: Ports,
}

/// Both directions of a connection to the program that listens in the container.
pub(super) type ForwardStreams = (mpsc::Sender<ForwardRequest>, Streaming<ForwardResponse>);

impl Container {
    /// Connects to the daemon, and checks that the container runs.
    pub(super) async fn find(host: &Host, key: &str) -> Result<Self, Error> {
        let container = Self {
            host: host.clone(),
            key: key.to_owned(),
            connection: Arc::new(Mutex::new((0, host.connect().await?))),
        };
        container.check_running().await?;
        Ok(container)
    }

    async fn check_running(&self) -> Result<(), Error> {
        // Listing the processes fails unless the container runs; the list itself is not needed.
        let processes = ListProcessesRequest { ps_args: vec!["-opid".to_owned()] };
        let (_, connection) = self.connection.lock().await.clone();
        let client = connection.container(&self.key)?;
        client.list_processes(processes).await?;
        Ok(())
    }

    /// Replaces the interrupted connection of this generation. The new one can lead to another
    /// manager of the context.
    async fn reconnect(&self, generation: u64) -> Result<Connection, Error> {
        let mut current = self.connection.lock().await;
        let (current_generation, connection) = &mut *current;
        // If the generations differ, another caller has already reconnected.
        if *current_generation == generation {
            *connection = self.host.connect().await?;
            *current_generation += 1;
        }
        Ok(connection.clone())
    }

    /// Waits until the container has exited or is no longer reachable, and returns the reason.
    pub(super) async fn ended(&self) -> Error {
        loop {
            let (generation, connection) = self.connection.lock().await.clone();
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
        let (generation, current) = container.connection.lock().await.clone();
        match self.connect_through(&current).await {
            Err(Error::Refused(status)) if is_lost(&status) => {}
            connected => return connected,
        }
        let new = container.reconnect(generation).await?;
        self.connect_through(&new).await
    }

    async fn connect_through(&self, connection: &Connection) -> Result<ForwardStreams, Error> {
        let client = connection.container(&self.container.key)?;
        let (requests, receiver) = mpsc::channel(QUEUED_REQUESTS_MAX);
        let start = Request::Start(StartForward {
            is_udp: self.ports.is_udp,
            port: self.ports.remote.into(),
        });
        let start = ForwardRequest { request: Some(start) };
        // The channel is new and empty, so this cannot fail.
        drop(requests.try_send(start));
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

/// A message with data for the program in the container.
pub(super) fn data(bytes: &[u8]) -> ForwardRequest {
    ForwardRequest { request: Some(Request::Data(bytes.to_owned())) }
}
