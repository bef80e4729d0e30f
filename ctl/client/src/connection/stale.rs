//! Stale reads, which a manager answers from its own copy of the state. Users request them with
//! `--stale`. A manager without a leader answers in this way anyway, which causes a warning.
//! A command that has to rely on the answers calls [`check_confirmed`].

use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use proto::control::control_client::ControlClient;
use proto::control::{Filter, ListNodesRequest, ListNodesResponse};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{HeaderValue, Request, Response};
use tonic::metadata::MetadataValue;
use tonic::transport::{Channel, Error};
use tower::Service;

use crate::output;
use crate::output::human;

const NO_QUORUM: &str = "the swarm does not have a leader: too few managers are online to confirm \
                         its state";

/// Limits the warning to one per command.
static WARNED: Once = Once::new();
/// Whether a quorum has confirmed an answer to this command.
static HAS_CONFIRMATION: AtomicBool = AtomicBool::new(false);

/// A channel for the control API that requests stale reads if permitted, and warns of stale data.
#[derive(Clone, Debug)]
pub(crate) struct ControlChannel {
    pub(crate) channel: Channel,
    pub(crate) permits_stale: bool,
}

impl Service<Request<Body>> for ControlChannel {
    type Response = Response<Body>;
    type Error = Error;
    type Future = BoxFuture<'static, Result<Self::Response, Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.channel.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let permits_stale = self.permits_stale;
        if permits_stale {
            let value = HeaderValue::from_static("true");
            request.headers_mut().insert(proto::STALE_KEY, value);
        }
        let call = self.channel.call(request);
        async move {
            let response = call.await?;
            if let Some(time) = leaderless_time(&response) {
                WARNED.call_once(|| output::note(format!("warning: {}", warning(time))));
            } else if !permits_stale && Status::from_header_map(response.headers()).is_none() {
                HAS_CONFIRMATION.store(true, Ordering::Relaxed);
            }
            Ok(response)
        }
        .boxed()
    }
}

/// Lists the managers without waiting for a leader, and without a warning of stale data.
pub(super) async fn list_managers(channel: Channel) -> Result<ListNodesResponse, Status> {
    let client = ControlClient::new(proto::rpc::Channel::new(channel))
        .with_metadata(proto::STALE_KEY, MetadataValue::from_static("true"));
    let filters = vec![Filter { key: "role".to_owned(), value: "manager".to_owned() }];
    client.list_nodes(ListNodesRequest { filters }).await
}

/// Fails if the managers have only answered this command from an old state. In such a state, a write
/// can seem needless, so a command calls this before it says that there is nothing to do.
pub fn check_confirmed() -> Result<(), crate::error::Error> {
    if WARNED.is_completed() && !HAS_CONFIRMATION.load(Ordering::Relaxed) {
        return Err(Status::unavailable(NO_QUORUM).into());
    }
    Ok(())
}

/// The time from a header that only responses without the confirmation of a quorum have.
fn leaderless_time(response: &Response<Body>) -> Option<Duration> {
    let millis = response.headers().get(proto::AGE_KEY)?.to_str().ok()?;
    millis.parse().ok().map(Duration::from_millis)
}

/// The warning about stale data. `leaderless_for` is zero if a leader exists but does not respond.
pub fn warning(leaderless_for: Duration) -> String {
    let cause = if leaderless_for.is_zero() {
        "the leader does not respond".to_owned()
    } else {
        let time = human::duration(leaderless_for).to_lowercase();
        format!("this manager has had no leader for {time}")
    };
    format!("the data can be old, because {cause}")
}
