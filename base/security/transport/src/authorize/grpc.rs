//! Authorization of RPCs: a tower layer in front of all gRPC services.

use std::future::{Ready, ready};
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::Either;
use identity::{NodeIdentity, PeerCertificate};
use tonic::Status;
use tower::{Layer, Service};

use super::{Caller, Denial, DuplicateRule, Origin, Policy, Rule};
use crate::Tls;
use crate::tls::{ConnInfo, Registry};

/// Prefix of the gRPC metadata keys that this project defines.
const METADATA_PREFIX: &str = "swarm-";

/// The [`Origin`] of a request: its caller and address. Fails without the layer [`Authorize`].
pub fn origin<T>(request: &tonic::Request<T>) -> Result<&Origin, Status> {
    request
        .extensions()
        .get()
        .ok_or_else(|| Status::internal("the request has not passed the authorization layer"))
}

/// The kind of caller of a request.
pub fn caller<T>(request: &tonic::Request<T>) -> Result<Caller, Status> {
    origin(request).map(|origin| origin.peer.caller())
}

/// The calling node of a request.
///
/// # Errors
/// `PermissionDenied` if the caller is not a node, `Internal` if the server runs without
/// [`Authorize`].
pub fn node<T>(request: &tonic::Request<T>) -> Result<&NodeIdentity, Status> {
    origin(request)?
        .node()
        .ok_or_else(|| Status::permission_denied("only a node of the cluster may call this"))
}

/// A layer for `tonic::transport::Server::layer`, which rejects the RPCs that its policy denies.
#[derive(Clone)]
pub struct Authorize {
    policy: Arc<Policy>,
}

impl Authorize {
    /// Creates a layer with its own policy, see [`Policy::new`].
    pub fn new(
        rules: impl IntoIterator<Item = Rule>,
        tls: Tls,
        certificate_status: Registry,
    ) -> Result<Self, DuplicateRule> {
        Policy::new(rules, tls, certificate_status).map(|policy| Self::from(Arc::new(policy)))
    }
}

impl From<Arc<Policy>> for Authorize {
    /// Shares a policy and its rate limits with other servers, such as that of Docker's API.
    fn from(policy: Arc<Policy>) -> Self {
        Self { policy }
    }
}

impl<S> Layer<S> for Authorize {
    type Service = Authorized<S>;

    fn layer(&self, inner: S) -> Authorized<S> {
        Authorized { inner, policy: Arc::clone(&self.policy) }
    }
}

/// A service protected by [`Authorize`].
#[derive(Clone)]
pub struct Authorized<S> {
    inner: S,
    policy: Arc<Policy>,
}

impl<S, B, R> Service<http::Request<B>> for Authorized<S>
where
    S: Service<http::Request<B>, Response = http::Response<R>>,
    R: Default,
{
    type Response = http::Response<R>;
    type Error = S::Error;
    type Future = Either<S::Future, Ready<Result<Self::Response, S::Error>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: http::Request<B>) -> Self::Future {
        // The path cannot be borrowed from the request, which `authorize` changes.
        let uri = request.uri().clone();
        let Err(denial) = self.policy.authorize(uri.path(), &mut request) else {
            return Either::Left(self.inner.call(request));
        };
        if denial == Denial::TooMany {
            // Logged only at debug level, so that a flood of requests cannot fill the log.
            tracing::debug!(path = uri.path(), "rejected RPC: rate limit exceeded");
        } else {
            log_denial(&request, uri.path(), &denial);
        }
        Either::Right(ready(Ok(Status::from(denial).into_http())))
    }
}

/// Logs a denied request. For a remote client this is a warning, because a user has tried to exceed
/// their rights. It includes the `swarm-*` metadata, which names the objects that they tried to
/// use.
fn log_denial<B>(request: &http::Request<B>, path: &str, denial: &Denial) {
    let connection = request.extensions().get::<ConnInfo>();
    let Some(ConnInfo { peer: Some(PeerCertificate::Client(client)), remote_addr, .. }) =
        connection
    else {
        tracing::info!(path, %denial, "denied RPC");
        return;
    };
    let objects: Vec<_> = request
        .headers()
        .iter()
        .filter(|(name, _)| name.as_str().starts_with(METADATA_PREFIX))
        .map(|(_, value)| value)
        .collect();
    let client_id = client.client_id;
    tracing::warn!(path, client = %client_id, addr = %remote_addr, ?objects, %denial, "denied RPC");
}

impl From<Denial> for Status {
    fn from(denial: Denial) -> Self {
        let text = denial.to_string();
        match denial {
            Denial::NotAllowed { .. }
            | Denial::LocalUser { .. }
            | Denial::NodeOfOtherCluster { .. }
            | Denial::NodeRemoved { .. }
            | Denial::ClientOfOtherCluster { .. }
            | Denial::ClientRemoved { .. }
            | Denial::ForwardingNotAllowed { .. } => Self::permission_denied(text),
            Denial::NodeExpired { .. } | Denial::ClientExpired { .. } => {
                Self::unauthenticated(text)
            }
            Denial::ForwardedMalformed => Self::invalid_argument(text),
            Denial::TooMany => Self::resource_exhausted(text),
            Denial::UnknownTransport => Self::internal(text),
        }
    }
}
