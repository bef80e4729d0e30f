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

/// Number of messages that wait for the daemon.
const REQUESTS_MAX: usize = 2;

/// A container whose ports are forwarded.
#[derive(Clone)]
pub(super) struct Container {
    host: Host,
    key: String,
    /// The current connection, with the number of previous ones.
    connection: Arc<Mutex<(u64, Connection)>>,
}

/// A port of a container.
#[derive(Clone)]
pub(super) struct Target {
    pub(super) container: Container,
    pub(super) ports: Ports,
}

/// Both directions of a connection to a program.
pub(super) type Program = (mpsc::Sender<ForwardRequest>, Streaming<ForwardResponse>);

impl Container {
    /// Connects to the daemon, and checks that the container runs.
    pub(super) async fn find(host: &Host, key: &str) -> Result<Self, Error> {
        let container = Self {
            host: host.clone(),
            key: key.to_owned(),
            connection: Arc::new(Mutex::new((0, host.connect().await?))),
        };
        container.check().await?;
        Ok(container)
    }

    async fn check(&self) -> Result<(), Error> {
        let processes = ListProcessesRequest { ps_args: vec!["-opid".to_owned()] };
        let (_, connection) = self.connection.lock().await.clone();
        let client = connection.container(&self.key)?;
        client.list_processes(processes).await?;
        Ok(())
    }

    /// Replaces an interrupted connection: another manager of the context can respond.
    async fn reconnect(&self, number: u64) -> Result<Connection, Error> {
        let mut latest = self.connection.lock().await;
        let (count, connection) = &mut *latest;
        // Otherwise, another client has already replaced the connection with this number.
        if *count == number {
            *connection = self.host.connect().await?;
            *count += 1;
        }
        Ok(connection.clone())
    }

    /// Waits until the container has exited or is no longer reachable, and returns the reason.
    pub(super) async fn ended(&self) -> Error {
        loop {
            let (number, connection) = self.connection.lock().await.clone();
            match self.exit_code(&connection).await {
                Ok(code) => {
                    let text = format!("container {} has exited with code {code}", self.key);
                    return Error::Failed(text);
                }
                Err(Error::Refused(status)) if is_lost(&status) => {}
                Err(error) => return error,
            }
            let continued = async {
                self.reconnect(number).await?;
                self.check().await
            };
            if let Err(error) = continued.await {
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
    /// Connects to the program.
    pub(super) async fn connect(&self) -> Result<Program, Error> {
        let container = &self.container;
        let (number, current) = container.connection.lock().await.clone();
        match self.connect_through(&current).await {
            Err(Error::Refused(status)) if is_lost(&status) => {}
            connected => return connected,
        }
        let new = container.reconnect(number).await?;
        self.connect_through(&new).await
    }

    async fn connect_through(&self, connection: &Connection) -> Result<Program, Error> {
        let client = connection.container(&self.container.key)?;
        let (requests, receiver) = mpsc::channel(REQUESTS_MAX);
        let start = Request::Start(StartForward {
            is_udp: self.ports.is_udp,
            port: self.ports.remote.into(),
        });
        let start = ForwardRequest { request: Some(start) };
        // The first message is sent with the request.
        drop(requests.try_send(start));
        let mut responses = client.forward(ReceiverStream::new(receiver)).await?;
        match responses.message().await? {
            Some(_) => Ok((requests, responses)),
            None => Err(Error::Failed("the container has exited".to_owned())),
        }
    }
}

/// Whether the connection to the daemon was interrupted.
fn is_lost(status: &Status) -> bool {
    status.code() == Code::Unavailable || status.source().is_some()
}

/// Data for the program.
pub(super) fn data(bytes: &[u8]) -> ForwardRequest {
    ForwardRequest { request: Some(Request::Data(bytes.to_owned())) }
}
