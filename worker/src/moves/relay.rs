//! Connects the receiver of a log to the PostgreSQL of a task on this node.

use std::net::Ipv4Addr;
use std::time::Duration;

use failure::chain;
use proto::rpc::{Responses, Streaming, streamed};
use proto::volumes::{RelayLogRequest, RelayLogResponse};
use rustix::net::{AddressFamily, SocketType};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status};
use types::backup::LogRecord;
use types::{NodeId, TaskId};

use super::VolumeMoves;

const CHUNK_BYTES: usize = 120 << 10;
/// Small commits collect for this time. A message for each would cost as much as the commit itself.
const BATCH_TIME: Duration = Duration::from_millis(20);
/// After this time without bytes, an empty message tells the receiver that it has them all.
const IDLE_TIME: Duration = Duration::from_millis(500);

fn port_for(log: &LogRecord, caller: NodeId) -> Option<u16> {
    (log.receiver == Some(caller)).then_some(log.port)
}

impl VolumeMoves {
    /// The port of a running task whose log this node may receive.
    fn log_port(&self, task: TaskId, receiver: Option<NodeId>) -> Option<u16> {
        let notice = self.notices.borrow();
        let order = notice.as_ref()?.backups.iter().find(|order| order.task == Some(task))?;
        port_for(order.record.log.as_ref()?, receiver?)
    }

    pub(super) async fn relay(
        &self,
        caller: Option<NodeId>,
        mut requests: Streaming<RelayLogRequest>,
    ) -> Result<Response<Responses<RelayLogResponse>>, Status> {
        let task = requests.message().await?.and_then(|first| first.task.parse().ok());
        let permitted = task.and_then(|task| Some((task, self.log_port(task, caller)?)));
        let (task, port) = permitted
            .ok_or_else(|| Status::permission_denied("its node has no order for this log"))?;
        let failed = |reason| {
            Status::unavailable(format!(
                "failed to connect to 127.0.0.1:{port} in its container: {reason}"
            ))
        };
        let (mut reader, mut writer) = self.connect(task, port).await.map_err(failed)?.into_split();
        let (sender, responses) = mpsc::channel(1);
        let this = self.clone();
        self.relays.spawn(async move {
            let send = async {
                let mut buffer = vec![0; CHUNK_BYTES];
                loop {
                    let count =
                        match tokio::time::timeout(IDLE_TIME, reader.read(&mut buffer)).await {
                            Ok(read) => read.ok().filter(|count| *count > 0)?,
                            Err(_elapsed) => 0,
                        };
                    sender
                        .send(Ok(RelayLogResponse { chunk: buffer[..count].to_vec() }))
                        .await
                        .ok()?;
                    if count < CHUNK_BYTES / 4 {
                        tokio::time::sleep(BATCH_TIME).await;
                    }
                }
            };
            let receive = async {
                while let Ok(Some(request)) = requests.message().await
                    && writer.write_all(&request.chunk).await.is_ok()
                {}
            };
            // A server that stops waits for its receiver, which may be frozen.
            let mut notices = this.notices.clone();
            let withdrawn = async {
                while this.log_port(task, caller).is_some() && notices.changed().await.is_ok() {}
            };
            tokio::select! { None::<!> = send => {}, () = receive => {}, () = withdrawn => {} }
        });
        Ok(streamed(ReceiverStream::new(responses)))
    }

    async fn connect(&self, task: TaskId, port: u16) -> Result<TcpStream, String> {
        let runtime = self.executor.as_ref().ok_or("this node runs no containers")?.runtime();
        let container = runtime.attach(task.as_str()).await.map_err(|error| chain(&error))?;
        let network = container.ok_or("it has ended")?.network().map_err(|error| chain(&error))?;
        let connect = async {
            let socket = network.socket(AddressFamily::INET, SocketType::STREAM).await?;
            TcpSocket::from_std_stream(socket.into())
                .connect((Ipv4Addr::LOCALHOST, port).into())
                .await
        };
        connect.await.map_err(|error| error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_present_receiver_reaches_the_database() {
        let [receiver, holder] = [1, 2].map(|number| Some(NodeId::from_number(number)));
        let log = LogRecord { receiver, holder, port: 5, ..LogRecord::default() };
        let ports = [1, 2, 3].map(|caller| port_for(&log, NodeId::from_number(caller)));
        assert_eq!(ports, [Some(5), None, None]);
    }
}
