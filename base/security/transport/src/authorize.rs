//! Authorization of operations by name: one [`Policy`] in front of all services, which denies by
//! default.
//!
//! It checks every request, not only every connection, because HTTP/2 connections outlive the
//! removal of a node and the expiry of its certificate. It adds an [`Origin`] to the extensions of
//! the request.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use identity::{ClientIdentity, NodeIdentity, PeerCertificate};
use tokio::time::Instant;
use types::access::ClientRole;
use types::{NodeId, NodeRole, Timestamp};

use crate::Tls;
use crate::tls::{ConnInfo, Registry};
use crate::unix::UnixPeer;

mod decision;
mod forward;
mod grpc;
mod rates;

pub use decision::Denial;
pub use forward::{FORWARD_KEY, forward};
pub use grpc::{Authorize, Authorized, caller, node, origin};
use rates::Rates;

/// Kinds of callers that a rule can allow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
pub enum Caller {
    /// In a rule, any caller. As the kind of an actual caller, one without a certificate.
    #[display("a caller without a certificate")]
    Anyone,
    /// A node with a worker certificate of this cluster.
    #[display("a worker")]
    Worker,
    /// A node with a manager certificate of this cluster.
    #[display("a manager")]
    Manager,
    /// A process on this machine, through the local socket.
    #[display("a local user")]
    Local,
    /// A remote client with read access.
    #[display("a remote reader")]
    Reader,
    /// A remote client with read and write access.
    #[display("a remote operator")]
    Operator,
    /// A remote client that deploys and reads only its own stacks.
    #[display("a remote deployer")]
    Deployer,
}

impl Caller {
    /// All kinds of callers.
    pub const ALL: [Self; 7] = [
        Self::Worker,
        Self::Manager,
        Self::Local,
        Self::Operator,
        Self::Reader,
        Self::Deployer,
        Self::Anyone,
    ];

    /// Whether it is a user that sees neither local containers nor the settings of machines.
    #[must_use]
    pub fn is_restricted_user(self) -> bool {
        match self {
            Self::Reader | Self::Deployer => true,
            Self::Anyone | Self::Worker | Self::Manager | Self::Local | Self::Operator => false,
        }
    }
}

/// The name of an operation and the callers that it allows. The name of an RPC is its path,
/// `/package.Service/Method`.
pub type Rule = (&'static str, &'static [Caller]);

/// The authenticated caller of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallerIdentity {
    /// A caller without a certificate.
    Anonymous,
    /// A node with a verified certificate. The role is the effective one: a demoted manager counts
    /// as a worker, even if its certificate is still that of a manager.
    Node(NodeIdentity),
    /// A remote client with a verified certificate.
    Client(ClientIdentity),
    /// A process on the machine that received the request.
    Local(UnixPeer),
}

impl CallerIdentity {
    /// The kind of this caller. [`Caller::Anyone`] means that it has no certificate.
    pub fn caller(&self) -> Caller {
        match self {
            Self::Anonymous => Caller::Anyone,
            Self::Node(node) => match node.role {
                NodeRole::Worker => Caller::Worker,
                NodeRole::Manager => Caller::Manager,
            },
            Self::Local(_) => Caller::Local,
            Self::Client(client) => match client.role {
                ClientRole::Reader => Caller::Reader,
                ClientRole::Operator => Caller::Operator,
                ClientRole::Deployer => Caller::Deployer,
            },
        }
    }
}

/// The caller of a request, and the path that the request took.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The caller. For a forwarded request this is the original caller, not the forwarding manager.
    pub peer: CallerIdentity,
    /// Address of the caller, as observed by the node to which it connected.
    pub remote_addr: Option<SocketAddr>,
    /// The manager that forwarded the request, if any.
    pub forwarded_by: Option<NodeId>,
}

impl Origin {
    /// The calling node, if the caller is a node.
    pub fn node(&self) -> Option<&NodeIdentity> {
        match &self.peer {
            CallerIdentity::Node(node) => Some(node),
            CallerIdentity::Anonymous | CallerIdentity::Local(_) | CallerIdentity::Client(_) => {
                None
            }
        }
    }
}

/// Two rules exist for the same operation.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("duplicate rule for {0}")]
pub struct DuplicateRule(pub &'static str);

/// A denied request, as a [`DenialObserver`] receives it.
pub struct Refused<'a> {
    pub operation: &'a str,
    /// The other end of the connection, even if it forwards the request of another caller.
    pub origin: &'a Origin,
    pub denial: &'a Denial,
    pub headers: &'a http::HeaderMap,
}

/// A callback for each request that the [`Policy`] denies. It is not called for [`Denial::TooMany`]
/// and [`Denial::UnknownTransport`], which end a request before its rule is evaluated.
pub type DenialObserver = Arc<dyn Fn(Refused<'_>) + Send + Sync>;

/// Decides about requests by their rule, the status of the caller's certificate, and rate limits.
/// Every front end (gRPC, or Docker's API) calls it with the name of the operation.
pub struct Policy {
    rules: HashMap<&'static str, &'static [Caller]>,
    /// The source of the cluster to which this node belongs.
    tls: Tls,
    /// Looks up whether the holder of a certificate was removed or demoted.
    certificate_status: Registry,
    rates: Rates,
    observer: Option<DenialObserver>,
}

impl Policy {
    /// Creates a policy with these rules. Operations without a rule are denied to all callers.
    ///
    /// `certificate_status` is called for each request from a caller with a certificate.
    pub fn new(
        rules: impl IntoIterator<Item = Rule>,
        tls: Tls,
        certificate_status: Registry,
    ) -> Result<Self, DuplicateRule> {
        let mut by_name = HashMap::new();
        for (operation, callers) in rules {
            if by_name.insert(operation, callers).is_some() {
                return Err(DuplicateRule(operation));
            }
        }
        Ok(Self {
            rules: by_name,
            tls,
            certificate_status,
            rates: Rates::default(),
            observer: None,
        })
    }

    /// Sets the callback for denied requests.
    #[must_use]
    pub fn with_observer(mut self, observer: DenialObserver) -> Self {
        self.observer = Some(observer);
        self
    }

    /// Checks that the caller of an HTTP request may perform `operation`, and adds its [`Origin`]
    /// to the extensions of the request. These must contain the connection information of
    /// [`crate::tls::incoming`] or [`crate::unix::incoming`].
    pub fn authorize<B>(
        &self,
        operation: &str,
        request: &mut http::Request<B>,
    ) -> Result<(), Denial> {
        let direct = connection_origin(request.extensions())?;
        if !self.rates.allow(&direct, Instant::now()) {
            return Err(Denial::TooMany);
        }
        // The header is removed, so that handlers only see the checked `Origin`.
        let forwarded = request.headers_mut().remove(FORWARD_KEY);
        let access = decision::AccessRequest {
            operation,
            rules: &self.rules,
            own_cluster: self.tls.identity().map(|identity| identity.cluster_id()),
            now: Timestamp::now(),
            certificate_status: &*self.certificate_status,
        };
        let decided = access.decide(direct, forwarded.as_ref());
        if let (Err(denial), Some(observer)) = (&decided, &self.observer) {
            observer(Refused { operation, origin: &direct, denial, headers: request.headers() });
        }
        let origin = decided?;
        request.extensions_mut().insert(origin);
        Ok(())
    }
}

/// The origin according to the connection, before any header is evaluated. Also marks a TLS
/// connection as used, so that it is not closed as idle.
fn connection_origin(extensions: &http::Extensions) -> Result<Origin, Denial> {
    let origin_of = |peer, remote_addr| Origin { peer, remote_addr, forwarded_by: None };
    if let Some(connection) = extensions.get::<ConnInfo>() {
        connection.note_request();
        let peer = match connection.peer {
            None => CallerIdentity::Anonymous,
            Some(PeerCertificate::Node(node)) => CallerIdentity::Node(node),
            Some(PeerCertificate::Client(client)) => CallerIdentity::Client(client),
        };
        Ok(origin_of(peer, Some(connection.remote_addr)))
    } else if let Some(local) = extensions.get::<UnixPeer>() {
        Ok(origin_of(CallerIdentity::Local(*local), None))
    } else {
        Err(Denial::UnknownTransport)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::CertificateStatus;

    #[test]
    fn front_ends_authorize_operations_by_any_name() {
        let rules: [Rule; 2] =
            [("ContainerList", &[Caller::Local]), ("SwarmUnlock", &[Caller::Manager])];
        let certificate_status: Registry = Arc::new(|_| CertificateStatus::Good);
        let without_identity = Tls::new(None).unwrap();
        let policy = Policy::new(rules, without_identity, certificate_status).unwrap();
        let mut request = http::Request::new(());
        assert_eq!(policy.authorize("ContainerList", &mut request), Err(Denial::UnknownTransport));
        let peer = UnixPeer { uid: 0, gid: 0, pid: 1, is_allowed: true };
        request.extensions_mut().insert(peer);
        assert_eq!(policy.authorize("ContainerList", &mut request), Ok(()));
        let origin: &Origin = request.extensions().get().unwrap();
        assert_eq!(origin.peer, CallerIdentity::Local(peer));
        // The first operation is only for managers, and the second has no rule.
        for operation in ["SwarmUnlock", "ContainerCreate"] {
            let denial = policy.authorize(operation, &mut request).unwrap_err();
            assert!(matches!(denial, Denial::NotAllowed { .. }), "{denial}");
        }
    }
}
