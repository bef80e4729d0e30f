//! Records the RPCs of users right after their authorization, before any service sees them.

use std::sync::Arc;
use std::task::{Context, Poll};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use prost::Message;
use proto::local::{ConnectNetworkRequest, CreateNetworkRequest, CreateRequest};
use proto::{CONTAINER_KEY, NODE_KEY};
use tonic::Status;
use tonic::body::Body;
use tower::{Layer, Service};
use transport::authorize::{Authorize, Authorized, Caller, Origin, Policy};
use types::EventKind;

use super::{Audit, Object};
use crate::authorize::RULES;
use crate::containers::peek;

/// RPCs that readers may not call, although they change nothing and return no keys or files.
const READS: &[&str] = &[
    "Builds/GetUsage",
    "Containers/GetFile",
    "Control/GetSealKey",
    "Control/PlanNode",
    "Control/PlanService",
    "Daemon/GetDebugInfo",
    "Daemon/GetStatus",
    "Events/WatchAudit",
    "Images/GetHistory",
    "Images/Inspect",
    "Images/List",
    "Images/ListTags",
    "Images/Verify",
    "LocalContainers/List",
    "LocalNetworks/List",
    "Plugins/GetPrivileges",
    "Plugins/Inspect",
    "Plugins/List",
    "Volumes/Inspect",
    "Volumes/List",
];

/// RPCs whose user is in the entry of the Raft log, so that a change never exists without its record.
const IN_RAFT_LOG: &[&str] = &[
    "Control/AbandonVolumes",
    "Control/ConnectNetwork",
    "Control/CreateClient",
    "Control/CreateConfig",
    "Control/CreateJoinToken",
    "Control/CreateNetwork",
    "Control/CreateSecret",
    "Control/CreateService",
    "Control/DeployStack",
    "Control/DisconnectNetwork",
    "Control/LoginRegistry",
    "Control/LogoutRegistry",
    "Control/MoveVolume",
    "Control/Promote",
    "Control/PruneNetworks",
    "Control/Rebalance",
    "Control/RetryCertificate",
    "Control/RemoveClient",
    "Control/RemoveConfig",
    "Control/RemoveJoinToken",
    "Control/RemoveNetwork",
    "Control/RemoveNode",
    "Control/RemoveSecret",
    "Control/RemoveService",
    "Control/RemoveStack",
    "Control/RollbackStack",
    "Control/RotateJoinToken",
    "Control/RotateRoot",
    "Control/RunJob",
    "Control/UpdateCluster",
    "Control/UpdateConfig",
    "Control/UpdateNode",
    "Control/UpdateSecret",
    "Control/UpdateService",
];

/// RPCs whose start and end the node of the container records.
const SESSIONS: &[&str] = &[
    "Builds/Build",
    "Containers/Attach",
    "Containers/Exec",
    "Containers/Forward",
    "Containers/ReadFiles",
    "Containers/WriteFiles",
];

/// `Raft/Vote` for `/swarm.raft.v1.Raft/Vote`.
fn short_name(path: &str) -> &str {
    path.rsplit('.').next().unwrap_or(path)
}

/// Whether this layer records an RPC. It does so by default, and thus for each new one.
fn is_recorded(path: &str) -> bool {
    let name = short_name(path);
    let is_for_readers = || {
        let rule = RULES.iter().find(|(rpc, _)| *rpc == path);
        rule.is_some_and(|(_, callers)| callers.contains(&Caller::Reader))
    };
    // Everyone may ask for a certificate, but needs a token.
    let is_read = READS.contains(&name) || !name.ends_with("NodeCertificate") && is_for_readers();
    !is_read && !IN_RAFT_LOG.contains(&name) && !SESSIONS.contains(&name)
}

/// Authorizes and records requests: the layer of every gRPC server that users reach.
#[derive(Clone)]
pub(crate) struct Gate {
    authorize: Authorize,
    audit: Audit,
}

impl Gate {
    pub(crate) fn new(policy: Policy, audit: &Audit) -> Self {
        Self {
            authorize: Arc::new(policy.with_observer(audit.observer())).into(),
            audit: audit.clone(),
        }
    }
}

impl<S> Layer<S> for Gate {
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
        let Some(&origin) = request
            .extensions()
            .get::<Origin>()
            .filter(|origin| {
                let users = [Caller::Local, Caller::Operator, Caller::Reader];
                // The manager that has forwarded a request has recorded it.
                users.contains(&origin.peer.caller()) && origin.forwarded_by.is_none()
            })
            .filter(|_| is_recorded(request.uri().path()))
        else {
            return self.inner.call(request).boxed();
        };
        // Only this instance of the service is known to be ready.
        let unready = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, unready);
        let audit = self.audit.clone();
        async move {
            let (head, body) = request.into_parts();
            let name = short_name(head.uri.path());
            let (service, method) = name.split_once('/').unwrap_or_default();
            let (mut object, body) = match object(service, method, body).await {
                Ok(found) => found,
                Err(status) => return Ok(status.into_http()),
            };
            let header = |key| head.headers.get(key)?.to_str().ok();
            match (header(CONTAINER_KEY), header(NODE_KEY)) {
                // The service ignores the key in the message then.
                (Some(container), _) => object.name = container.to_owned(),
                (None, Some(node)) if matches!(service, "Containers" | "Builds") => {
                    object.name = node.to_owned();
                }
                // Objects of different nodes can have the same name.
                (None, Some(node)) => {
                    let subject = format!("{} on node {node}", object.subject);
                    object.subject = subject.trim_start().to_owned();
                }
                (None, None) => {}
            }
            let record = audit.permit(&origin, method, object);
            let response = inner.call(http::Request::from_parts(head, body)).await?;
            let status = Status::from_header_map(response.headers());
            let failure = status.filter(|status| status.code() != tonic::Code::Ok);
            record.finish(failure.as_ref().map(Status::message));
            Ok(response)
        }
        .boxed()
    }
}

/// The start of most requests about the objects of a machine.
#[derive(Message)]
struct Keys {
    #[prost(string, repeated, tag = "1")]
    keys: Vec<String>,
}

/// The start of the requests about two objects.
#[derive(Message)]
struct Pair {
    #[prost(string, tag = "1")]
    first: String,
    #[prost(string, tag = "2")]
    second: String,
}

/// Returns the object of a request, and the body that still contains it.
async fn object(service: &str, method: &str, body: Body) -> Result<(Object, Body), Status> {
    let (kind, has_name) = match service {
        "LocalContainers" => (EventKind::Container, true),
        // A header names the container.
        "Containers" => (EventKind::Container, false),
        "LocalNetworks" => (EventKind::Network, true),
        "Volumes" => (EventKind::Volume, true),
        "Images" => (EventKind::Image, method != "Load"),
        "Builds" => (EventKind::Builder, false),
        "Plugins" => (EventKind::Daemon, true),
        // These requests can start with a key.
        _ => (EventKind::Daemon, false),
    };
    let (names, body) = if has_name {
        let (message, body) = peek(body).await?;
        (names(kind, method, &message), body)
    } else {
        (None, body)
    };
    // The service reports an invalid message.
    let (name, subject) = names.unwrap_or_default();
    let object = Object { kind, name, subject };
    Ok((object, body))
}

/// The name of the object of a request, and that of a second one.
fn names(kind: EventKind, method: &str, message: &[u8]) -> Option<(String, String)> {
    Some(match (kind, method) {
        (EventKind::Container, "Create") => {
            let request = CreateRequest::decode(message).ok()?;
            let container = request.spec.and_then(|spec| spec.task?.container);
            (request.name, container.unwrap_or_default().image)
        }
        (EventKind::Network, "Create") => {
            let spec = CreateNetworkRequest::decode(message).ok()?.spec?;
            (spec.name, String::new())
        }
        (_, "ConnectNetwork") => {
            let request = ConnectNetworkRequest::decode(message).ok()?;
            (request.endpoint?.network, request.container)
        }
        (_, "DisconnectNetwork") => {
            let pair = Pair::decode(message).ok()?;
            (pair.second, pair.first)
        }
        (_, "Rename" | "Commit" | "Tag" | "Install") => {
            let pair = Pair::decode(message).ok()?;
            (pair.first, pair.second)
        }
        _ => (Keys::decode(message).ok()?.keys.join(" "), String::new()),
    })
}

#[cfg(test)]
mod tests;
