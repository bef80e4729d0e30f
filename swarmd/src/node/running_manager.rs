//! This node while it is a manager: the [`Manager`], its listener and its files.
//!
//! | spawned task | ends |
//! |---|---|
//! | listener with the services for other nodes | [`RunningManager::stop`] |
//! | closing connections of removed and demoted nodes | [`RunningManager::stop`] |
//! | maintenance of the key file (`key_rotator`) | [`RunningManager::stop`] |
//!
//! If one of them fails, [`Manager::ended`] returns, and the node starts the manager again.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use api_grpc::ControlService;
pub(crate) use manager::Bootstrap;
use manager::control_api::OwnImages;
use manager::event_log::DiskOptions;
use manager::store::{Event, Object};
use manager::{Manager, Parts};
use tokio::net::TcpListener;
use tokio::sync::Notify;
use tonic::transport::Server;
use transport::Tls;
use transport::authorize::Policy;
use transport::identity::NodeFiles;
use transport::tls::{AcceptPolicy, Connections};
use types::{NodeId, System, Timestamp};

use crate::Error;
use crate::access::audit::AuthorizeAndAudit;
use crate::access::authorize;
use crate::address::port_probe;
use crate::environment::{Environment, ManagerAccess};
use crate::node::dialer::RaftDialer;
use crate::node::internet::NodeInternet;
use crate::node::key_rotator::{self, KeyRotator};
use crate::options::RaftTiming;
use crate::router::add_services;
use crate::state_dir::Settings;

/// Interval of keepalive pings on idle connections, which detect unreachable nodes.
const KEEPALIVE: Duration = Duration::from_secs(3);
/// Maximum number of concurrent requests per connection. Agents have two streams, managers a few.
const STREAMS_MAX: u32 = 128;
/// HTTP/2 flow control windows of a stream and of a connection. The second is larger, so that a
/// program that never reads its input does not delay the other streams of the client.
const UNREAD_STREAM_BYTES_MAX: u32 = 512 << 10;
const UNREAD_CONNECTION_BYTES_MAX: u32 = 4 << 20;
/// Maximum size of request headers. Ours need a few hundred bytes.
const HEADERS_BYTES_MAX: u32 = 16 << 10;
/// Maximum number of pending stream resets per connection (CVE-2023-44487).
const RESETS_MAX: usize = 32;

#[derive(derive_more::Deref)]
pub(crate) struct RunningManager {
    #[deref]
    manager: Manager,
    /// Notified when the private key of the node must be replaced.
    private_key_exposed: Arc<Notify>,
    /// Connections to Docker's API on TCP.
    docker_connections: Connections,
}

impl RunningManager {
    /// Starts all services. The first manager of a swarm is the leader when this returns. A joining
    /// one continues in the background until [`Manager::joined`].
    pub(crate) async fn start(
        environment: &Arc<Environment>,
        node_id: NodeId,
        tls: &Tls,
        settings: &Settings,
        listener: TcpListener,
        bootstrap: Bootstrap,
    ) -> Result<Self, Error> {
        let files = &environment.files;
        let raft_dir = environment.state_dir.raft();
        let networks = environment.engine.networks.clone();
        let parts = Parts {
            node_id,
            events: Some(event_options(files, &raft_dir).await?),
            raft: raft_options(files, raft_dir, environment.raft_timing).await?,
            advertise_addr: settings.advertise_addr.clone(),
            internet: Arc::new(NodeInternet(Arc::downgrade(environment))),
            dialer: Arc::new(RaftDialer(tls.clone())),
            nodes: Arc::new(environment.peers.clone()),
            answers: Arc::new(move |node| networks.answers(node)),
            tls: tls.clone(),
            cert_expiry_min: environment.cert_expiry_min,
            secret_drivers: environment.secret_drivers.clone(),
            registry: environment.image_registry.clone(),
            own_images: Some(own_images(environment)),
            port_prober: environment.wireguard.map(|_| port_probe::prober(settings)),
            system: System::host(),
        };
        let manager = Manager::start(parts, bootstrap).await?;
        let running = Self {
            docker_connections: Connections::new(authorize::certificate_lookup(
                manager.store().clone(),
            )),
            manager,
            private_key_exposed: Arc::default(),
        };
        running.serve(environment, tls, listener);
        running.spawn_key_rotator(files.clone());
        Ok(running)
    }

    /// The parts that authenticate clients of Docker's API.
    pub(crate) fn access(&self, tls: &Tls) -> ManagerAccess {
        ManagerAccess {
            api: self.api().clone(),
            tls: tls.clone(),
            certificate_lookup: authorize::certificate_lookup(self.manager.store().clone()),
            connections: self.docker_connections.clone(),
            stopping: self.manager.tasks().stopping(),
        }
    }

    /// Whether this manager is a member of the Raft group, as far as it knows.
    pub(crate) fn is_member(&self) -> bool {
        let receiver = self.manager.raft().status();
        let status = receiver.borrow();
        status.members.iter().any(|member| member.id == status.member_id && member.voter)
    }

    /// Waits until the node's private key must be replaced, because it was stored in plaintext or
    /// under an old unlock key.
    pub(crate) async fn key_exposed(&self) {
        self.private_key_exposed.notified().await;
    }

    /// Transfers leadership, then stops all services.
    pub(crate) async fn stop(self) {
        self.manager.stop().await;
    }

    fn serve(&self, environment: &Arc<Environment>, tls: &Tls, listener: TcpListener) {
        let tasks = self.manager.tasks();
        let lookup = authorize::certificate_lookup(self.manager.store().clone());
        let connections = Connections::new(lookup.clone());
        let policy = Policy::new(authorize::rules(), tls.clone(), lookup)
            .expect("a test checks that no RPC has two rules");
        let authorize_and_audit = AuthorizeAndAudit::new(policy, &environment.events.audit);
        let router = Server::builder()
            .http2_keepalive_interval(Some(KEEPALIVE))
            .http2_keepalive_timeout(Some(KEEPALIVE))
            .max_concurrent_streams(Some(STREAMS_MAX))
            .initial_stream_window_size(UNREAD_STREAM_BYTES_MAX)
            .initial_connection_window_size(UNREAD_CONNECTION_BYTES_MAX)
            .http2_max_header_list_size(Some(HEADERS_BYTES_MAX))
            .http2_max_pending_accept_reset_streams(Some(RESETS_MAX))
            .layer(authorize_and_audit)
            .add_routes(ControlService::add_to(
                add_services(self.manager.routes(), &environment.containers),
                self.api().clone(),
            ))
            .add_service(crate::backups::service(environment))
            .add_service(crate::membership::departure::service(self.api().clone()))
            .add_service(environment.events.clone().into_service());
        let admission = AcceptPolicy {
            is_bulk: false,
            connections: connections.clone(),
            is_manager: self.manager_address_check(),
        };
        let incoming = transport::tls::incoming(listener, tls.clone(), admission, tasks.stopping());
        self.close_revoked_connections(connections);
        let stopped = tasks.stopping().cancelled_owned();
        tasks.spawn("services for other nodes", async move {
            let served = router.serve_with_incoming_shutdown(incoming, stopped).await;
            served.map_err(|error| failure::chain(&error))
        });
    }

    /// Returns a function that checks whether an address belongs to a manager.
    fn manager_address_check(&self) -> Arc<dyn Fn(IpAddr) -> bool + Send + Sync> {
        let status = self.manager.raft().status();
        Arc::new(move |addr| {
            status.borrow().members.iter().any(|member| {
                let known: Option<SocketAddr> = member.addr.parse().ok();
                known.is_some_and(|known| known.ip().to_canonical() == addr)
            })
        })
    }

    /// Spawns a task that closes the connections of removed clients, and removed or demoted nodes.
    fn close_revoked_connections(&self, connections: Connections) {
        let mut watch = self.manager.store().watch();
        let docker_connections = self.docker_connections.clone();
        let tasks = self.manager.tasks();
        tasks.spawn_endless("closing rejected connections", async move {
            loop {
                // The cluster object lists the revoked nodes and the known clients.
                let has_changed_cluster = match watch.next().await {
                    Event::Resync => true,
                    Event::Commit(commit) => commit
                        .changes
                        .iter()
                        .any(|change| matches!(change.object(), Object::Cluster(_))),
                };
                if has_changed_cluster {
                    connections.recheck();
                    docker_connections.recheck();
                }
            }
        });
    }

    fn spawn_key_rotator(&self, files: NodeFiles) {
        let rotator = KeyRotator {
            files,
            raft: self.manager.raft().clone(),
            events: self.manager.events().clone(),
            progress: Arc::new(|_| ()),
        };
        let rotation = rotator.run(self.manager.store().clone(), self.private_key_exposed.clone());
        self.manager.tasks().spawn_endless("key rotation", rotation);
    }
}

/// Looks up the ID of an image in the store of this machine.
fn own_images(environment: &Arc<Environment>) -> OwnImages {
    // The reference is weak, because connections to the manager can outlast the daemon, and must
    // not keep the image store locked.
    let environment = Arc::downgrade(environment);
    Arc::new(move |name| {
        let image = environment.upgrade()?.machine.images.find_for_service(name)?;
        Some(image.to_string())
    })
}

/// Options of the Raft member in `raft_dir`, with its keys.
pub(crate) async fn raft_options(
    files: &NodeFiles,
    raft_dir: std::path::PathBuf,
    timing: RaftTiming,
) -> Result<manager::raft::Options, Error> {
    let (key, pending_key) = key_rotator::raft_log_keys(files, Timestamp::now()).await?;
    let mut options = manager::raft::Options::new(raft_dir, random_member_id()?, key);
    options.pending_key = pending_key;
    options.heartbeat_ms = timing.heartbeat_ms;
    options.election_min_ms = timing.election_min_ms;
    options.election_max_ms = timing.election_max_ms;
    Ok(options)
}

/// Where a manager stores events: next to the Raft log, with the same keys.
async fn event_options(files: &NodeFiles, raft_dir: &Path) -> Result<DiskOptions, Error> {
    let keys = key_rotator::event_log_keys(files, Timestamp::now()).await?;
    Ok(DiskOptions::new(raft_dir.join("events"), keys))
}

/// A member ID other than zero. It is random, because a removed ID must not be used again.
fn random_member_id() -> Result<u64, Error> {
    let id = getrandom::u64().map_err(transport::identity::Error::Random)?;
    Ok(id.max(1))
}
