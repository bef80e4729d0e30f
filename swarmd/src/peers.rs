//! Connections between nodes over mutual TLS: the listener of this node, and connections to others.
//! They all use `IMAGE_PORT`, also for volumes, container requests and lists of the managers.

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

use crate::router::{PermittedContainers, add_services};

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
const OUTPUT_WINDOW_BYTES: u32 = 512 << 10;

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
    /// Serves other nodes until `stop`, and lends `tls` to outgoing connections until then.
    pub(crate) async fn run(self, tls: Tls, services: Services, stop: CancellationToken) {
        self.tls.store(Some(Arc::new(tls.clone())));
        if let Err(error) = Box::pin(serve(tls, services, stop.clone())).await {
            tracing::warn!(
                port = IMAGE_PORT,
                error = failure::chain(&*error),
                "other nodes cannot reach the images and containers of this node"
            );
        }
        // Outgoing connections need the identity even if the listener has failed.
        stop.cancelled().await;
        self.tls.store(None);
    }

    /// Connects to a node to forward one request of a user. Sessions such as an exec leave the
    /// detection of a dead node to TCP, so that idle ones cost nothing. Requests for images and
    /// volumes set `use_pings`, because HTTP/2 pings also detect a daemon that hangs.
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
            window_bytes: Some(OUTPUT_WINDOW_BYTES),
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
        let with_timeout = DialOptions { connect_timeout: CONNECT_TIMEOUT, ..options };
        let socket_addr = SocketAddr::new(addr, IMAGE_PORT).to_string();
        Ok(tls.connect(&socket_addr, ExpectRole::Node(node), &with_timeout).await?)
    }
}

#[boxed::future]
impl worker::PeerDialer for Peers {
    async fn dial(&self, node: NodeId, addr: IpAddr) -> Result<Channel, BoxError> {
        // Images and volumes are large, and bulk connections have larger buffers.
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
    let certificate_lookup: Registry = Arc::new(|peer| match peer {
        // A worker does not know which nodes were removed, so it accepts all. A removed node gains
        // nothing, because the managers assign it no tasks, volumes or permissions.
        PeerCertificate::Node(_) => CertificateStatus::Good,
        // This port is only for nodes.
        PeerCertificate::Client(_) => CertificateStatus::Removed,
    });
    let policy = AcceptPolicy {
        connections: Connections::new(certificate_lookup.clone())
            .with_manager_max(PER_MANAGER_MAX + CONTAINER_REQUESTS_MAX),
        // No address has priority when connections are accepted.
        is_manager: Arc::new(|_| false),
        is_bulk: true,
    };
    // The transfer services decide by this ID which images and volumes the caller may read.
    let add_caller_id = |mut request: tonic::Request<()>| {
        let node = transport::authorize::node(&request)?.node_id;
        request.extensions_mut().insert(node);
        Ok(request)
    };
    let rules = crate::access::authorize::rules();
    let images = ImageTransferServer::new(services.images);
    let volumes = VolumeTransferServer::new(services.volumes);
    let router = Server::builder()
        .max_concurrent_streams(Some(STREAMS_MAX))
        .max_frame_size(transport::tls::BULK_BYTES)
        .layer(Authorize::new(rules, tls.clone(), certificate_lookup)?)
        .add_routes(add_services(Routes::default(), &services.containers))
        .add_service(InterceptedService::new(images, add_caller_id))
        .add_service(InterceptedService::new(volumes, add_caller_id))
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
