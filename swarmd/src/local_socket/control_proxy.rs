//! Control API on the local socket, available while this node is a manager.
//!
//! After a restart of the daemon, requests wait until the node has started, so that scripts can
//! use the cluster right away.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use api_grpc::ControlService;
use arc_swap::ArcSwapOption;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use manager::control_api::ControlApi;
use proto::control::control_server::SERVICE_NAME;
use tokio::sync::watch;
use tonic::Status;
use tonic::body::Body;
use tonic::server::NamedService;
use tonic::service::Routes;
use tower::Service;
use types::{ClusterId, NodeRole};

use crate::LocalNodeStatus;
use crate::local_status::{LocalNodeState, no_manager_error};

/// How long requests wait until a manager has started.
const START_MAX: Duration = Duration::from_secs(20);

/// Forwards requests to the manager in this process. Clones share all state.
#[derive(Clone)]
pub(crate) struct ControlProxy {
    /// The gRPC routes of the control API. `None` while no manager runs.
    grpc_routes: Arc<watch::Sender<Option<Routes>>>,
    /// The same manager for callers in this process. It is set and cleared with `grpc_routes`.
    api: Arc<ArcSwapOption<ControlApi>>,
    status: watch::Receiver<LocalNodeStatus>,
}

impl ControlProxy {
    /// Creates a proxy without a manager. Requests wait while `status` shows that a manager is
    /// starting, and are rejected otherwise.
    pub(crate) fn new(status: watch::Receiver<LocalNodeStatus>) -> Self {
        Self { grpc_routes: Arc::default(), api: Arc::default(), status }
    }

    /// Forwards requests to `api`.
    pub(crate) fn open(&self, api: ControlApi) {
        self.api.store(Some(Arc::new(api.clone())));
        self.grpc_routes.send_replace(Some(ControlService::routes(api)));
    }

    /// Rejects new requests. Running requests continue.
    pub(crate) fn close(&self) {
        self.grpc_routes.send_replace(None);
        self.api.store(None);
    }

    /// The API of the manager, if this node has one at the moment.
    pub(crate) fn current_api(&self) -> Option<ControlApi> {
        self.api.load().as_deref().cloned()
    }

    /// The swarm of this machine.
    pub(crate) fn cluster_id(&self) -> Option<ClusterId> {
        let status = self.status.borrow();
        status.member.as_ref().map(|member| member.cluster_id)
    }

    /// Whether this node is a manager, also while it starts or stops.
    pub(crate) fn is_manager(&self) -> bool {
        self.status.borrow().is_manager()
    }

    /// Like [`Self::current_api`], but waits for the manager if it is starting.
    pub(crate) async fn started_api(&self) -> Result<ControlApi, Status> {
        self.wait_for_manager().await?;
        self.current_api().ok_or_else(|| no_manager_error(&self.status.borrow()))
    }

    /// Like [`Self::started_api`], and waits until the manager's copy of the state is up to date.
    pub(crate) async fn caught_up_api(&self) -> Result<ControlApi, Status> {
        let api = self.started_api().await?;
        // Without a quorum this fails, but users still reach containers and read the old state.
        let _ = api.catch_up().await;
        Ok(api)
    }

    /// Like [`Self::caught_up_api`], to look for a container that this node does not have. On a
    /// worker or outside of a swarm, the error says that the container was not found.
    pub(crate) async fn api_for_container(&self, key: &str) -> Result<ControlApi, Status> {
        let refused = match self.caught_up_api().await {
            Ok(api) => return Ok(api),
            Err(refused) if self.is_manager() => return Err(refused),
            Err(refused) => refused,
        };
        Err(match self.status.borrow().state {
            LocalNodeState::Inactive => {
                api_grpc_machine::status::of(worker_api::Error::no_container(key))
            }
            LocalNodeState::Active => Status::not_found(format!(
                "this node has no container {key}: run the command on a manager, which reaches the \
                 containers of all nodes"
            )),
            LocalNodeState::Pending | LocalNodeState::Error | LocalNodeState::Locked => refused,
        })
    }

    /// Returns the gRPC routes of the manager, and waits for them while it is starting.
    async fn wait_for_manager(&self) -> Result<Routes, Status> {
        let mut routes = self.grpc_routes.subscribe();
        let mut status = self.status.clone();
        let started_or_failed = async {
            tokio::select! {
                // Errors are ignored: they only occur when the daemon stops and drops the senders.
                _ = routes.wait_for(Option::is_some) => {}
                _ = status.wait_for(|status| !is_starting(status)) => {}
            }
        };
        // After a timeout, the error below explains what the node is waiting for.
        let _ = tokio::time::timeout(START_MAX, started_or_failed).await;
        let latest = self.grpc_routes.borrow().clone();
        latest.ok_or_else(|| no_manager_error(&self.status.borrow()))
    }
}

fn is_starting(status: &LocalNodeStatus) -> bool {
    let role = status.member.as_ref().map(|member| member.role);
    // A node whose role is not known yet may turn out to be a manager.
    status.state == LocalNodeState::Pending && role != Some(NodeRole::Worker)
}

impl NamedService for ControlProxy {
    const NAME: &'static str = SERVICE_NAME;
}

impl Service<http::Request<Body>> for ControlProxy {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let proxy = self.clone();
        async move {
            match proxy.wait_for_manager().await {
                Ok(mut routes) => routes.call(request).await,
                Err(refused) => Ok(refused.into_http()),
            }
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn requests_wait_only_for_a_starting_manager() {
        let status = watch::Sender::new(LocalNodeStatus::default());
        let proxy = ControlProxy::new(status.subscribe());
        let has_waited = async || {
            let started_at = tokio::time::Instant::now();
            proxy.wait_for_manager().await.unwrap_err();
            started_at.elapsed() >= START_MAX
        };
        for (state, waits) in [
            (LocalNodeState::Inactive, false),
            (LocalNodeState::Pending, true),
            (LocalNodeState::Active, false),
            (LocalNodeState::Error, false),
            (LocalNodeState::Locked, false),
        ] {
            status.send_modify(|status| status.state = state);
            assert_eq!(has_waited().await, waits, "{state:?}");
        }

        status.send_modify(|status| status.state = LocalNodeState::Pending);
        // A waiting request continues as soon as the manager is there.
        let mut waiting = std::pin::pin!(proxy.wait_for_manager());
        assert!(waiting.as_mut().now_or_never().is_none());
        proxy.grpc_routes.send_replace(Some(Routes::default()));
        waiting.await.unwrap();
    }
}
