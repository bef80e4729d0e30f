//! Requests that this manager answers itself if it leads, and otherwise forwards to the leader.

use std::sync::Arc;
use std::time::Duration;

use control_api::{Error, LeaderRequests, LogStream};
use dispatcher::Dispatcher;
use failure::chain;
use futures::StreamExt as _;
use log_broker::{LogBroker, Subscription};
use proto::control::control_client::ControlClient;
use proto::control::{
    ListFailingRoutesRequest, ListRoutesRequest, ServiceLogsRequest, VerifyNetworksRequest,
};
use proto::dispatcher::PermitContainerRequest;
use proto::dispatcher::dispatcher_client::DispatcherClient;
use raft::{Dialer, Raft};
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Code, Status};
use types::logs::{LogBatch, LogOptions, LogSelector};
use types::network_check::NodeCheck;
use types::route::{FailingRoute, ProxyStatus, RouteList};
use types::{ContainerRequest, NodeId};

/// Access to a container on another node, as for `exec`, needs a permission of the leader. A
/// request waits this long for a leader to be elected, and for that node to connect to it.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(10);
const PERMIT_RETRY_PAUSE: Duration = Duration::from_millis(100);
/// A leader that has just been lost must not hold up a view of the swarm.
const ROUTES_TIMEOUT: Duration = Duration::from_secs(2);

/// This manager's own services, which answer while it leads, and the means to reach another leader.
pub(crate) struct LeaderClient {
    pub(crate) node_id: NodeId,
    pub(crate) raft: Raft,
    pub(crate) dialer: Arc<dyn Dialer>,
    pub(crate) log_broker: LogBroker,
    pub(crate) dispatcher: Dispatcher,
}

impl LeaderClient {
    async fn forward_check(&self, request: VerifyNetworksRequest) -> Result<Vec<NodeCheck>, Error> {
        let send = |channel: Channel| async move {
            ControlClient::new(channel).verify_networks(request).await
        };
        let response =
            self.forward(send).await.map_err(|status| Error::Checks(message_of(status)))?;
        let checks = response.nodes.into_iter().map(NodeCheck::try_from);
        checks.collect::<Result<_, _>>().map_err(|error| Error::Checks(error.to_string()))
    }

    /// Sends a request to the leader. Fails as unavailable if there is none, or it is this manager.
    async fn forward<T, F>(&self, send: impl FnOnce(Channel) -> F + Send) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>> + Send,
    {
        let raft_status = self.raft.status().borrow().clone();
        // A new leader gets here until its services have started, and must not call itself.
        let Some(leader_addr) = raft_status.leader_addr().filter(|_| !raft_status.is_leader) else {
            return Err(Status::unavailable("the swarm has no leader at the moment, try again"));
        };
        let dialing = self.dialer.dial(leader_addr);
        let channel = dialing.await.map_err(|error| Status::unavailable(chain(&*error)))?;
        send(channel).await
    }

    /// Requests a permission once, and returns its ID.
    async fn try_permit(&self, node: NodeId, request: &ContainerRequest) -> Result<String, Status> {
        // The own dispatcher answers `None` unless this manager leads.
        if let Some(permitted) = self.dispatcher.permit(self.node_id, node, request) {
            return permitted;
        }
        let message =
            PermitContainerRequest { node_id: node.to_string(), request: Some(request.into()) };
        let send = |channel: Channel| async move {
            DispatcherClient::new(channel).permit_container(message).await
        };
        Ok(self.forward(send).await?.permission_id)
    }
}

#[boxed::future]
impl LeaderRequests for LeaderClient {
    async fn logs(&self, selector: LogSelector, options: LogOptions) -> Result<LogStream, Error> {
        match self.log_broker.subscribe(selector.clone(), options) {
            Ok(subscription) => return Ok(stream_of(subscription)),
            Err(log_broker::Error::NotLeading) => {}
            Err(error @ log_broker::Error::TooMany) => return Err(Error::Logs(error.to_string())),
        }
        let services = selector.services.iter().map(ToString::to_string);
        let tasks = selector.tasks.iter().map(ToString::to_string);
        let request = ServiceLogsRequest {
            keys: services.chain(tasks).collect(),
            options: Some(options.into()),
        };
        let send = |channel: Channel| async move {
            ControlClient::new(channel).service_logs(request).await
        };
        let logs_error = |status| Error::Logs(message_of(status));
        let batches = self.forward(send).await.map_err(logs_error)?;
        Ok(batches.map(move |batch| batch.map(LogBatch::from).map_err(logs_error)).boxed())
    }

    /// Checks the networks of all nodes, and with `with_hosts` also their machines.
    async fn check_networks(&self, with_hosts: bool) -> Result<Vec<NodeCheck>, Error> {
        if let Some(checks) = self.dispatcher.check_networks(with_hosts).await {
            return Ok(checks);
        }
        let request = VerifyNetworksRequest { with_hosts, ..VerifyNetworksRequest::default() };
        self.forward_check(request).await
    }

    async fn check_wireguard_port(&self, port: u16) -> Result<Vec<NodeCheck>, Error> {
        if let Some(checks) = self.dispatcher.check_wireguard_port(port).await {
            return Ok(checks);
        }
        let planned_wireguard_port = Some(port.into());
        let request =
            VerifyNetworksRequest { planned_wireguard_port, ..VerifyNetworksRequest::default() };
        self.forward_check(request).await
    }

    async fn failing_routes(&self) -> Option<Vec<FailingRoute>> {
        if let Some(routes) = self.dispatcher.failing_routes() {
            return Some(routes);
        }
        let send = |channel: Channel| async move {
            ControlClient::new(channel).list_failing_routes(ListFailingRoutesRequest {}).await
        };
        let response = tokio::time::timeout(ROUTES_TIMEOUT, self.forward(send)).await;
        response.ok()?.ok()?.into_routes().ok()
    }

    async fn proxies(&self, stored: Vec<(NodeId, ProxyStatus)>) -> Option<Vec<ProxyStatus>> {
        if self.raft.status().borrow().is_leader {
            let with_session = |(node, mut proxy): (NodeId, ProxyStatus)| {
                proxy.is_disconnected = !proxy.is_down && !self.dispatcher.has_session(node);
                proxy
            };
            return Some(stored.into_iter().map(with_session).collect());
        }
        let send = |channel: Channel| async move {
            ControlClient::new(channel).list_routes(ListRoutesRequest { checks_dns: false }).await
        };
        let response = tokio::time::timeout(ROUTES_TIMEOUT, self.forward(send)).await;
        Some(RouteList::try_from(response.ok()?.ok()?).ok()?.proxies)
    }

    async fn permit_container(
        &self,
        node: NodeId,
        request: ContainerRequest,
    ) -> Result<String, Error> {
        let deadline = Instant::now() + PERMIT_TIMEOUT;
        loop {
            let status = match self.try_permit(node, &request).await {
                Ok(permission) => return Ok(permission),
                Err(status) => status,
            };
            // These codes occur during an election, and until the node has a session.
            let is_temporary =
                matches!(status.code(), Code::Unavailable | Code::FailedPrecondition);
            if !is_temporary || Instant::now() >= deadline {
                return Err(Error::Container(message_of(status)));
            }
            tokio::time::sleep(PERMIT_RETRY_PAUSE).await;
        }
    }
}

fn stream_of(subscription: Subscription) -> LogStream {
    futures::stream::unfold(subscription, |mut subscription| async {
        let batch = subscription.next().await?;
        Some((Ok(batch), subscription))
    })
    .boxed()
}

fn message_of(status: Status) -> String {
    status.message().to_owned()
}
