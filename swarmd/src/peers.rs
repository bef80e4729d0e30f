//! Connections between nodes over mutual TLS: the listener of this node, and connections to others.
//! They all use `IMAGE_PORT`, also for volumes, announcements of managers and container requests.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use proto::images::image_transfer_server::ImageTransferServer;
use proto::volumes::volume_transfer_server::VolumeTransferServer;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Server};
use transport::Tls;
use transport::authorize::Authorize;
use transport::identity::PeerCertificate;
use transport::tls::{
    AcceptPolicy, CertificateStatus, Connections, DialOptions, ExpectRole, PER_MANAGER_MAX,
    Registry,
};
use types::NodeId;
use types::network::IMAGE_PORT;
use worker::{Announcement, AnnouncementService, ImageTransferService, VolumeMoves};

use crate::containers::{PermittedContainers, add_services};

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Maximum number of concurrent requests per connection.
const STREAMS_MAX: u32 = 16;
/// Maximum time to connect to another node. It is short, because images have other sources.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time limit for the response to a ping, which can wait behind an upload on a slow link.
const PING_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum number of requests to containers that a manager sends to other nodes at the same time.
/// Each one has its own connection.
pub(crate) const CONTAINER_REQUESTS_MAX: usize = 1000;
/// The HTTP/2 window, which limits the output that a manager holds for a user who reads slowly.
const OUTPUT_BYTES_MAX: u32 = 512 << 10;

/// The services for other nodes.
pub(crate) struct Services {
    pub(crate) images: ImageTransferService,
    pub(crate) volumes: VolumeMoves,
    pub(crate) announcements: watch::Sender<Announcement>,
    pub(crate) containers: PermittedContainers,
}

/// The connections of this node to others. Clones share all state.
#[derive(Clone, Default)]
pub(crate) struct Peers {
    /// Identity of this node while it is in a swarm.
    tls: Arc<ArcSwapOption<Tls>>,
}

impl Peers {
    /// Sets the identity of this node, and serves other nodes until `stop`.
    pub(crate) async fn run(self, tls: Tls, services: Services, stop: CancellationToken) {
        self.tls.store(Some(Arc::new(tls.clone())));
        if let Err(error) = Box::pin(serve(tls, services, stop.clone())).await {
            tracing::warn!(
                port = IMAGE_PORT,
                error = failure::chain(&*error),
                "other nodes cannot reach the images and containers of this node"
            );
        }
        stop.cancelled().await;
        self.tls.store(None);
    }

    /// Connects to a node for a single request. Sessions such as an exec leave the detection of a
    /// dead node to TCP, so that idle ones cost nothing. Requests for images, volumes and the like
    /// set `use_pings`, because HTTP/2 pings also detect a daemon that hangs.
    pub(crate) async fn dial_containers(
        &self,
        node: NodeId,
        addr: IpAddr,
        use_pings: bool,
    ) -> Result<Channel, BoxError> {
        let defaults = DialOptions::default();
        let options = DialOptions {
            keepalive_interval: if use_pings { defaults.keepalive_interval } else { None },
            keepalive_timeout: PING_TIMEOUT,
            window_bytes: Some(OUTPUT_BYTES_MAX),
            ..defaults
        };
        self.dial_with(node, addr, options).await
    }

    async fn dial_with(
        &self,
        node: NodeId,
        addr: IpAddr,
        options: DialOptions,
    ) -> Result<Channel, BoxError> {
        let tls = self.tls.load_full().ok_or("this node is not in a swarm")?;
        let options = DialOptions { connect_timeout: CONNECT_TIMEOUT, ..options };
        let addr = SocketAddr::new(addr, IMAGE_PORT).to_string();
        Ok(tls.connect(&addr, ExpectRole::Node(node), &options).await?)
    }
}

#[boxed::future]
impl worker::PeerDialer for Peers {
    async fn dial(&self, node: NodeId, addr: IpAddr) -> Result<Channel, BoxError> {
        let options = DialOptions { is_bulk: true, ..DialOptions::default() };
        self.dial_with(node, addr, options).await
    }
}

#[boxed::future]
impl manager::NodeDialer for Peers {
    async fn dial_node(&self, node: NodeId, addr: IpAddr) -> Result<Channel, BoxError> {
        self.dial_with(node, addr, DialOptions::default()).await
    }
}

async fn serve(tls: Tls, services: Services, stop: CancellationToken) -> Result<(), BoxError> {
    let listener = listen().await?;
    let registry: Registry = Arc::new(|peer| match peer {
        // A worker does not know which nodes were removed, so it accepts all. A removed node gains
        // nothing, because the managers assign it no tasks, volumes or permissions.
        PeerCertificate::Node(_) => CertificateStatus::Good,
        PeerCertificate::Client(_) => CertificateStatus::Removed,
    });
    let policy = AcceptPolicy {
        connections: Connections::new(registry.clone())
            .with_manager_max(PER_MANAGER_MAX + CONTAINER_REQUESTS_MAX),
        // No address has priority when connections are accepted.
        is_manager: Arc::new(|_| false),
        is_bulk: true,
    };
    let add_caller_id = |mut request: tonic::Request<()>| {
        let node = transport::authorize::node(&request)?.node_id;
        request.extensions_mut().insert(node);
        Ok(request)
    };
    let rules = crate::authorize::rules();
    let router = Server::builder()
        .max_concurrent_streams(Some(STREAMS_MAX))
        .max_frame_size(transport::tls::BULK_BYTES)
        .layer(Authorize::new(rules, tls.clone(), registry)?)
        .add_routes(add_services(Routes::default(), &services.containers))
        .add_service(InterceptedService::new(
            ImageTransferServer::new(services.images),
            add_caller_id,
        ))
        .add_service(InterceptedService::new(
            VolumeTransferServer::new(services.volumes),
            add_caller_id,
        ))
        .add_service(AnnouncementService::server(services.announcements));
    let incoming = transport::tls::incoming(listener, tls, policy, stop.clone());
    router.serve_with_incoming_shutdown(incoming, stop.cancelled_owned()).await?;
    Ok(())
}

async fn listen() -> std::io::Result<TcpListener> {
    // A listener for IPv6 also accepts IPv4. The second attempt is for machines without IPv6.
    let any_ipv6 = SocketAddr::from((Ipv6Addr::UNSPECIFIED, IMAGE_PORT));
    match TcpListener::bind(any_ipv6).await {
        Ok(listener) => Ok(listener),
        Err(_) => TcpListener::bind((Ipv4Addr::UNSPECIFIED, IMAGE_PORT)).await,
    }
}
