//! gRPC service with one stream per node.

use proto::logs as wire;
use proto::logs::log_broker_server::{LogBroker as Rpc, LogBrokerServer};
use proto::rpc::{Responses, Streaming, streamed};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};
use types::NodeId;

use crate::LogBroker;
use crate::hub::{MESSAGES_MAX, MessageSender};

impl LogBroker {
    /// Creates the gRPC service. It must be served behind [`transport::authorize`], which adds the
    /// identity of the caller to each request.
    #[must_use]
    pub fn into_service(self) -> LogBrokerServer {
        LogBrokerServer::new(self)
    }

    /// Handles the messages of a node until its stream ends or violates the protocol.
    async fn listen(
        self,
        node: NodeId,
        outgoing: MessageSender,
        mut incoming: Streaming<wire::PublishMessage>,
    ) {
        let evicted = CancellationToken::new();
        let stream_id = {
            let mut hub = self.hub.lock();
            // This manager can have lost its leadership since `publish` has checked it.
            if !hub.is_open() {
                return;
            }
            hub.add_publisher(node, outgoing.clone(), evicted.clone())
        };
        loop {
            let message = tokio::select! {
                message = incoming.message() => message,
                // Replaced by a newer stream, or leadership was lost.
                () = evicted.cancelled() => break,
                // The node has closed its side.
                () = outgoing.closed() => break,
            };
            // After an error of the stream, the node opens a new one.
            let Ok(Some(message)) = message else { break };
            let state = self.options.store.state();
            let received = self.hub.lock().receive(&state, node, message);
            if let Err(status) = received {
                tracing::warn!(%node, reason = status.message(), "log stream closed");
                // If the queue is full, the node only sees the stream end.
                drop(outgoing.try_send(Err(status)));
                break;
            }
        }
        self.hub.lock().remove_publisher(node, stream_id);
    }
}

#[boxed::future]
impl Rpc for LogBroker {
    async fn publish(
        &self,
        request: Request<Streaming<wire::PublishMessage>>,
    ) -> Result<Response<Responses<wire::BrokerMessage>>, Status> {
        let node = transport::authorize::node(&request)?.node_id;
        if !self.hub.lock().is_open() {
            return Err(Status::failed_precondition("this manager is not the leader"));
        }
        let (outgoing, stream) = mpsc::channel(MESSAGES_MAX);
        let broker = self.clone();
        self.streams.spawn(broker.listen(node, outgoing, request.into_inner()));
        Ok(streamed(ReceiverStream::new(stream)))
    }
}
