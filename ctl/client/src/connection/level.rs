//! Keeps this client from changing a swarm whose managers are of an earlier release. They would
//! ignore the settings that they do not know, and report success.

use std::sync::Arc;
use std::task::{Context, Poll};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use proto::convert::NodeView;
use proto::rpcs::control;
use tokio::sync::OnceCell;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::transport::{Channel, Error};
use tower::Service;
use types::feature_level::{FEATURE_LEVEL, of_node};
use types::node::NodeState;

use crate::connection::consent::Consent;
use crate::connection::stale::{ControlChannel, list_managers};
use crate::output;

/// The note after the first use of a feature that the previous release lacks.
pub const RAISED_NOTE: &str = "The swarm now uses a feature of this release, so `swarmctl upgrade \
    --rollback` is no longer possible.";

/// The changes that `upgrade` and `node add` need, which contain no new settings.
const ALWAYS_ALLOWED: [&str; 4] = [
    control::CREATE_JOIN_TOKEN.path,
    control::REMOVE_JOIN_TOKEN.path,
    control::UPDATE_NODE.path,
    control::REMOVE_NODE.path,
];

/// A channel for the control API that checks the managers before the first change.
#[derive(Clone, Debug)]
pub(crate) struct CheckedChannel {
    pub(crate) inner: ControlChannel,
    /// Set once the managers have passed the check. All clients of a connection share it.
    pub(crate) checked: Arc<OnceCell<()>>,
    pub(crate) consent: Consent,
}

impl Service<Request<Body>> for CheckedChannel {
    type Response = Response<Body>;
    type Error = Error;
    type Future = BoxFuture<'static, Result<Self::Response, Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let Self { inner, checked, consent } = self.clone();
        let path = request.uri().path();
        let needs_check = proto::changes_cluster(path) && !ALWAYS_ALLOWED.contains(&path);
        async move {
            let check = || check_managers(inner.channel.clone());
            if needs_check && let Err(status) = checked.get_or_try_init(check).await {
                return Ok(status.into_http());
            }
            let response = consent.send(inner, request).await?;
            if response.headers().contains_key(proto::RAISED_KEY) {
                output::note(RAISED_NOTE);
            }
            Ok(response)
        }
        .boxed()
    }
}

pub(super) async fn check_managers(channel: Channel) -> Result<(), Status> {
    // The answer of one manager suffices, and does not wait for a leader.
    let managers = list_managers(channel).await?.into_views();
    check_levels(&managers.map_err(|error| Status::internal(error.to_string()))?)
}

/// A manager that is down serves no request. The others refuse a new feature while it is a member.
pub(super) fn check_levels(managers: &[NodeView]) -> Result<(), Status> {
    let running = managers.iter().filter(|view| view.node.status.state != NodeState::Down);
    let mut nodes = running.map(|view| &view.node);
    match nodes.find(|node| of_node(node).is_some_and(|level| level < FEATURE_LEVEL)) {
        None => Ok(()),
        Some(node) => Err(Status::failed_precondition(format!(
            "manager {} has version {}, so this later swarmctl cannot change or plan its services: \
             run `swarmctl upgrade`, or use the swarmctl of that version",
            node.hostname(),
            node.engine_version()
        ))),
    }
}
