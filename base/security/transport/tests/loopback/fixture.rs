//! Test clusters with certificates, and servers that use them.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use failure::chain;
use identity::{
    Identity, NODE_VALIDITY_MIN, PeerCertificate, PrivateKey, RootBundle, RootCa, Subject,
};
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tonic::transport::{Channel, Server};
use transport::Tls;
use transport::authorize::Authorize;
use transport::tls::{
    AcceptPolicy, CertificateRejection, CertificateStatus, Connections, DialOptions, ExpectRole,
    Registry, refusal,
};
use types::{ClusterId, NodeId, NodeRole, Timestamp};

use crate::echo::{ANYONE, Echo, RULES, call};

/// Timeout for all expected events.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
/// Lets the kernel choose a free port.
pub(crate) const ANY_PORT: &str = "127.0.0.1:0";

pub(crate) struct Cluster {
    pub(crate) root: RootCa,
    pub(crate) id: ClusterId,
}

impl Cluster {
    /// A cluster with a new root CA. All have the same ID, so that only their root CAs differ.
    pub(crate) fn generate() -> Self {
        let root = RootCa::generate(Timestamp::now()).unwrap();
        Self { root, id: ClusterId::from_number(1) }
    }

    pub(crate) fn roots(&self) -> RootBundle {
        self.root.bundle().clone()
    }

    /// A new key and certificate for the manager whose node ID is `number`.
    pub(crate) fn manager(&self, number: u128) -> Identity {
        self.issue(NodeRole::Manager, number, Timestamp::now())
    }

    pub(crate) fn worker(&self, number: u128) -> Identity {
        self.issue(NodeRole::Worker, number, Timestamp::now())
    }

    /// An identity whose certificate was issued three validity periods ago.
    pub(crate) fn expired(&self, role: NodeRole, number: u128) -> Identity {
        let age_nanos = u64::try_from((NODE_VALIDITY_MIN * 3).as_nanos()).unwrap();
        self.issue(role, number, Timestamp(Timestamp::now().0 - age_nanos))
    }

    fn issue(&self, role: NodeRole, number: u128, now: Timestamp) -> Identity {
        let subject = Subject { cluster_id: self.id, role, node_id: NodeId::from_number(number) };
        let key = PrivateKey::generate().unwrap();
        let validity = NODE_VALIDITY_MIN;
        let chain = self.root.issue(&key.csr_pem().unwrap(), &subject, validity, now).unwrap();
        Identity::new(key, &chain, self.roots()).unwrap()
    }
}

/// A bundle with the root CAs of both clusters.
pub(crate) fn combined_roots(first: &Cluster, second: &Cluster) -> RootBundle {
    RootBundle::from_pem([first.roots().pem(), second.roots().pem()].concat()).unwrap()
}

pub(crate) fn tls(identity: Identity) -> Tls {
    Tls::new(Some(identity)).unwrap()
}

/// A server on its own port, stopped on drop.
pub(crate) struct TestServer {
    pub(crate) addr: SocketAddr,
    pub(crate) tls: Tls,
    pub(crate) connections: Connections,
    removed: Arc<Mutex<HashSet<NodeId>>>,
    stop: CancellationToken,
    serving: JoinSet<()>,
}

impl TestServer {
    pub(crate) async fn start(identity: Identity) -> Self {
        Self::start_at(identity, ANY_PORT, Echo::default()).await
    }

    /// Serves `echo` at `addr`.
    pub(crate) async fn start_at(identity: Identity, addr: &str, echo: Echo) -> Self {
        let listener = TcpListener::bind(addr).await.unwrap();
        let addr = listener.local_addr().unwrap();
        let tls = Tls::new(Some(identity)).unwrap();
        let removed = Arc::<Mutex<HashSet<NodeId>>>::default();
        let removed_in_registry = Arc::clone(&removed);
        let registry: Registry = Arc::new(move |peer| match peer {
            PeerCertificate::Node(node) if removed_in_registry.lock().contains(&node.node_id) => {
                CertificateStatus::Removed
            }
            PeerCertificate::Node(_) | PeerCertificate::Client(_) => CertificateStatus::Good,
        });
        let connections = Connections::new(registry.clone());
        let layer = Authorize::new(RULES.iter().copied(), tls.clone(), registry).unwrap();
        let stop = CancellationToken::new();
        let policy = accept_policy(connections.clone());
        let incoming = transport::tls::incoming(listener, tls.clone(), policy, stop.clone());
        let router = Server::builder().layer(layer).add_service(echo);
        let stopped = stop.clone().cancelled_owned();
        let mut serving = JoinSet::new();
        serving.spawn(async move {
            router.serve_with_incoming_shutdown(incoming, stopped).await.unwrap();
        });
        Self { addr, tls, connections, removed, stop, serving }
    }

    /// Makes the server treat the node whose ID is `number` as removed from the cluster.
    pub(crate) fn remove_node(&self, number: u128) {
        self.removed.lock().insert(NodeId::from_number(number));
    }

    /// Stops accepting connections, closes the open ones gracefully, and waits for the server to
    /// finish.
    pub(crate) async fn stop(mut self) {
        self.stop.cancel();
        tokio::time::timeout(TIMEOUT, self.serving.join_next()).await.unwrap();
    }
}

/// Accepts all connections, without priority for managers.
pub(crate) fn accept_policy(connections: Connections) -> AcceptPolicy {
    AcceptPolicy { is_bulk: false, connections, is_manager: Arc::new(|_| false) }
}

/// Connects as a node that expects a manager at `addr`.
pub(crate) async fn dial(tls: &Tls, addr: SocketAddr) -> Result<Channel, transport::tls::Error> {
    tls.connect(&addr.to_string(), ExpectRole::Manager, &DialOptions::default()).await
}

/// Asserts that a client has rejected the certificate of the server.
#[track_caller]
pub(crate) fn assert_server_rejected(error: &transport::tls::Error) {
    let is_rejected = matches!(refusal(error), Some(CertificateRejection::TheirCertificate(_)));
    assert!(is_rejected, "{}", chain(error));
}

/// Asserts that the server at `addr` rejects the certificate of `client`. With TLS 1.3, the alert
/// can arrive while connecting, or only with the first RPC.
pub(crate) async fn assert_client_rejected(client: &Tls, addr: SocketAddr) {
    let error: Box<dyn std::error::Error> = match dial(client, addr).await {
        Err(error) => error.into(),
        Ok(channel) => call(&channel, ANYONE).await.unwrap_err().into(),
    };
    assert_eq!(refusal(&*error), Some(CertificateRejection::OurCertificate), "{}", chain(&*error));
}
