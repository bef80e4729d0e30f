//! Records the RPCs of users right after their authorization, before any service sees them.

use std::sync::Arc;
use std::task::{Context, Poll};

use api_docker::AuditObject;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use prost::Message as _;
use proto::daemon::{RemoveStackVolumesResponse, RestoreFromTrashResponse};
use proto::{CONTAINER_KEY, NODE_KEY};
use tonic::Status;
use tonic::body::Body;
use tower::{Layer, Service};
use transport::authorize::{Authorize, Authorized, CallerIdentity, Origin, Policy};
use types::{Event, EventKind, Timestamp};

use super::{Audit, OpenRequest};
use crate::access::level;
use crate::access::rpcs::{self, NameDecoder, Recording};
use crate::router::peek;

/// `Raft/Vote` for `/swarm.raft.v1.Raft/Vote`.
fn short_name(path: &str) -> &str {
    path.rsplit('.').next().unwrap_or(path)
}

/// Authorizes and records requests: the layer of every gRPC server that users reach.
#[derive(Clone)]
pub(crate) struct AuthorizeAndAudit {
    authorize: Authorize,
    audit: Audit,
}

impl AuthorizeAndAudit {
    pub(crate) fn new(policy: Policy, audit: &Audit) -> Self {
        // The observer records the requests that the policy refuses.
        let observed = Arc::new(policy.with_observer(audit.observer()));
        Self { authorize: observed.into(), audit: audit.clone() }
    }
}

impl<S> Layer<S> for AuthorizeAndAudit {
    type Service = Authorized<Audited<S>>;

    fn layer(&self, inner: S) -> Self::Service {
        let audit = self.audit.clone();
        self.authorize.layer(Audited { inner, audit })
    }
}

/// A service whose authorized requests are recorded.
#[derive(Clone)]
pub(crate) struct Audited<S> {
    inner: S,
    audit: Audit,
}

impl<S> Service<http::Request<Body>> for Audited<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>> + Clone + Send + 'static,
    S::Future: Send,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<S::Response, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let Some(origin) = user_origin(&request) else { return self.inner.call(request).boxed() };
        if proto::changes_cluster(request.uri().path())
            && let Some(api) = self.audit.control.current_api()
        {
            return level::call(&mut self.inner, api, request);
        }
        // Other RPCs are not recorded at all, or by the service that handles them.
        let row = rpcs::find(request.uri().path());
        let Some(Recording::OnArrival { kind, names }) = row.map(|row| &row.recording) else {
            return self.inner.call(request).boxed();
        };
        // `poll_ready` was called on `self.inner`, so that instance serves the request, and a clone
        // takes its place.
        let unready = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, unready);
        let audit = self.audit.clone();
        async move {
            let (head, body) = request.into_parts();
            let path = short_name(head.uri.path()).to_owned();
            let (service, method) = path.split_once('/').unwrap_or_default();
            let (mut object, body) = match read_object(*kind, names.as_ref(), body).await {
                Ok(found) => found,
                Err(status) => return Ok(status.into_http()),
            };
            let header = |key| head.headers.get(key)?.to_str().ok();
            match (header(CONTAINER_KEY), header(NODE_KEY)) {
                // With a container header, the service ignores the one in the message.
                (Some(container), _) => object.name = container.to_owned(),
                // Without a container, these services act on the node itself.
                (None, Some(node)) if matches!(service, "Containers" | "Builds") => {
                    object.name = node.to_owned();
                }
                // Objects of different nodes can have the same name. The subject can be empty.
                (None, Some(node)) => {
                    let subject = format!("{} on node {node}", object.subject);
                    object.subject = subject.trim_start().to_owned();
                }
                (None, None) => {}
            }
            let record = audit.record(&origin, method, object);
            let mut response = inner.call(http::Request::from_parts(head, body)).await?;
            let status = Status::from_header_map(response.headers());
            // A response with a status in its headers has no message.
            if status.is_none() && matches!(method, "RemoveOfStack" | "RestoreFromTrash") {
                match add_volumes(&record, method, std::mem::take(response.body_mut())).await {
                    Ok(body) => *response.body_mut() = body,
                    Err(status) => return Ok(status.into_http()),
                }
            }
            let failure = status.filter(|status| status.code() != tonic::Code::Ok);
            record.finish(failure.as_ref().map(Status::message));
            Ok(response)
        }
        .boxed()
    }
}

/// Records the volumes that only the response names. Returns its unchanged body.
async fn add_volumes(record: &OpenRequest, method: &str, body: Body) -> Result<Body, Status> {
    let (message, body) = peek(body).await?;
    let names = match method {
        "RemoveOfStack" => RemoveStackVolumesResponse::decode(&*message).map(|done| done.removed),
        _ => RestoreFromTrashResponse::decode(&*message).map(|done| vec![done.volume]),
    };
    for name in names.into_iter().flatten() {
        let event = Event { time: Timestamp::now(), ..record.event.clone() };
        record.audit.journal.report(event.with("volume", name));
    }
    Ok(body)
}

/// The origin of a request that comes directly from a user. A forwarded request was already
/// recorded by the manager that received it first.
fn user_origin(request: &http::Request<Body>) -> Option<Origin> {
    let origin = request.extensions().get::<Origin>()?;
    let is_user = matches!(origin.peer, CallerIdentity::Local(_) | CallerIdentity::Client(_));
    (is_user && origin.forwarded_by.is_none()).then_some(*origin)
}

/// Reads the object of a request from its first message, and returns a body that still contains
/// that message. The subject is a second object, such as the new name in a rename.
async fn read_object(
    kind: EventKind,
    decode_names: Option<&NameDecoder>,
    body: Body,
) -> Result<(AuditObject, Body), Status> {
    let Some(decode_names) = decode_names else {
        return Ok((AuditObject { kind, name: String::new(), subject: String::new() }, body));
    };
    let (message, body) = peek(body).await?;
    // An invalid message is recorded without names. The service then reports it.
    let (name, subject) = decode_names(message.into()).unwrap_or_default();
    Ok((AuditObject { kind, name, subject }, body))
}

#[cfg(test)]
mod tests;
