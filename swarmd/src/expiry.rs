//! Removes the stacks of `deploy --expires`, as `stack rm --volumes` does. Only the leader acts, and
//! it repeats both steps until no node has data of the stack, so it needs no record of its own.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use manager::control_api::ControlApi;
use prost::Message as _;
use proto::NODE_KEY;
use proto::daemon::{RemoveStackVolumesRequest, RemoveStackVolumesResponse};
use tonic::Status;
use tonic::body::Body;
use transport::authorize::{CallerIdentity, Origin};
use transport::unix::UnixPeer;
use types::NodeId;

use crate::local_socket::control_proxy::ControlProxy;
use crate::router::{ContainerRouter, Respond as _, peek};

const PERIOD: Duration = Duration::from_secs(10);
/// A node waits for the tasks of the stack to end.
const REMOVAL_TIMEOUT: Duration = Duration::from_mins(2);

pub(crate) async fn remove_expired_stacks(control: ControlProxy, router: ContainerRouter) {
    loop {
        tokio::time::sleep(PERIOD).await;
        let Some(api) = control.current_api() else { continue };
        for stack in api.expired_stacks() {
            if let Err(error) = Box::pin(remove(&api, &router, &stack)).await {
                tracing::warn!(stack, error = error.message(), "failed to remove an expired stack");
            }
        }
    }
}

async fn remove(api: &ControlApi, router: &ContainerRouter, stack: &str) -> Result<(), Status> {
    let nodes = api.remove_expired_stack(stack).await.map_err(api_grpc::status::of)?;
    let removals = nodes.into_iter().map(|node| remove_volumes(router, stack, node));
    let results = tokio::time::timeout(REMOVAL_TIMEOUT, futures::future::join_all(removals)).await;
    results.map_err(|_| Status::deadline_exceeded("a node does not respond"))?.into_iter().collect()
}

async fn remove_volumes(router: &ContainerRouter, stack: &str, node: NodeId) -> Result<(), Status> {
    let message = RemoveStackVolumesRequest { stack: stack.to_owned() }.encode_to_vec();
    let frame = [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat();
    let daemon = UnixPeer { uid: 0, gid: 0, pid: std::process::id(), is_allowed: true };
    let peer = CallerIdentity::Local(daemon);
    let request = http::Request::post(proto::rpcs::volumes::REMOVE_OF_STACK.path)
        .header(http::header::CONTENT_TYPE, "application/grpc")
        .header(NODE_KEY, node.as_str())
        .extension(Origin { peer, remote_addr: None, forwarded_by: None })
        .body(Body::new(Full::<Bytes>::from(frame)));
    let answer = router.respond(request.expect("IDs are visible ASCII")).await?;
    let (message, _rest) = peek(answer.into_body()).await?;
    let response = RemoveStackVolumesResponse::decode(&*message).unwrap_or_default();
    response.errors.first().map_or(Ok(()), |error| Err(Status::failed_precondition(error)))
}
