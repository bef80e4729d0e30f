//! Connections to a daemon through its Unix socket, also over SSH, or to remote managers.

mod failover;

use std::io::ErrorKind;
use std::path::Path;
use std::sync::{Arc, Once};

use hyper_util::rt::TokioIo;
use proto::backups::backups_client::BackupsClient;
use proto::builds::builds_client::BuildsClient;
use proto::containers::containers_client::ContainersClient;
use proto::control::ListNodesRequest;
use proto::control::control_client::ControlClient;
use proto::daemon::daemon_client::DaemonClient;
use proto::daemon::images_client::ImagesClient;
use proto::daemon::plugins_client::PluginsClient;
use proto::daemon::volumes_client::VolumesClient;
use proto::events::events_client::EventsClient;
use proto::local::local_containers_client::LocalContainersClient;
use proto::local::local_networks_client::LocalNetworksClient;
use proto::maintenance::maintenance_client::MaintenanceClient;
use proto::rpc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixStream;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};
use types::access::ClientRole;
use types::risk::RiskKinds;
use types::{Node, NodeId, Timestamp};

pub use self::failover::finish_learning;
use self::failover::{SshContext, StandIn};
use crate::connection::consent::Consent;
use crate::connection::context::managers::KnownFile;
use crate::connection::context::{self, ContextStore, Document};
use crate::connection::daemon_address::{DaemonAddress, HOST_DEFAULT, SshHost};
use crate::connection::level::{CheckedChannel, check_levels, check_managers};
use crate::connection::ssh::{Audience, Login, SharedSsh, SshStream};
use crate::connection::stale::ControlChannel;
use crate::error::Error;
use crate::output;

/// Maximum size of a response, in bytes. A list of 100 000 tasks fits.
const RESPONSE_BYTES_MAX: usize = 512 << 20;

/// The HTTP/2 connection window: the maximum size of unread responses, in bytes. Each stream has
/// its own smaller window, so that a slow one does not delay the others.
const UNREAD_BYTES_MAX: u32 = 1 << 30;

/// The choice of server for the requests of a command. It connects only when needed, so that usage
/// errors are reported first.
#[derive(Clone, Debug)]
pub struct Host {
    transport: Transport,
    permits_stale: bool,
    /// The node that the user has selected for commands about containers, images and volumes.
    node: Option<String>,
    audience: Audience,
    accepted: RiskKinds,
}

#[derive(Clone, derive_more::Debug)]
enum Transport {
    /// The address of a daemon, such as `unix:///path` or `ssh://host`.
    #[debug("{_0}")]
    Address(String),
    /// A context: a saved daemon address, or saved addresses of managers with credentials.
    #[debug("{_0:?}")]
    Context(Box<Document>),
}

impl Host {
    pub fn at_address(address: String) -> Self {
        Self::new(Transport::Address(address))
    }

    pub fn context(document: Document) -> Self {
        Self::new(Transport::Context(Box::new(document)))
    }

    fn new(transport: Transport) -> Self {
        Self {
            transport,
            permits_stale: false,
            node: None,
            audience: Audience::User,
            accepted: RiskKinds::default(),
        }
    }

    /// The same host, whose connections print nothing. `ssh` can still ask for a password.
    pub fn quiet(&self) -> Self {
        Self { audience: Audience::Prompts, ..self.clone() }
    }

    pub fn with_stale(self, permits_stale: bool) -> Self {
        Self { permits_stale, ..self }
    }

    /// The same host, for writes that may add risks of these kinds.
    pub fn accepting(self, accepted: RiskKinds) -> Self {
        Self { accepted, ..self }
    }

    /// Selects the node whose containers, images and volumes the command manages.
    pub fn with_node(&self, node: Option<&str>) -> Self {
        Self { node: node.map(str::to_owned), ..self.clone() }
    }

    pub fn selected_node(&self) -> Option<&str> {
        self.node.as_deref()
    }

    /// The name and the value of the flag that selects this host.
    pub fn flag(&self) -> (&'static str, &str) {
        match &self.transport {
            Transport::Address(host) if host == HOST_DEFAULT => ("--context", context::DEFAULT),
            Transport::Address(host) => ("-H", host),
            Transport::Context(document) => ("--context", &document.name),
        }
    }

    /// The role in the certificate of the context; `None` for a socket.
    pub fn role(&self) -> Result<Option<ClientRole>, Error> {
        let Transport::Context(document) = &self.transport else { return Ok(None) };
        Ok(document.endpoint.credential()?.map(|credential| credential.identity().role))
    }

    /// The address of the daemon. `None` for remote managers.
    pub fn daemon(&self) -> Result<Option<DaemonAddress>, Error> {
        let host = match &self.transport {
            Transport::Address(host) => host,
            Transport::Context(document) => match &document.endpoint {
                context::Endpoint::Socket { host } => host,
                context::Endpoint::Remote { .. } => return Ok(None),
            },
        };
        DaemonAddress::parse(host).map(Some)
    }

    /// The managers that the context has learned. `None` for a plain address, and for a daemon on this machine.
    fn known_file(&self) -> Option<KnownFile> {
        let Transport::Context(document) = &self.transport else { return None };
        let is_local = matches!(self.daemon(), Ok(Some(DaemonAddress::Socket(_))));
        ContextStore::of_user().ok().filter(|_| !is_local).map(|store| store.known_file(document))
    }

    /// Whether the context knows a manager that could answer in place of its own.
    pub fn has_other_managers(&self) -> bool {
        self.known_file().is_some_and(|file| file.read().other_managers().next().is_some())
    }

    /// Lets the context reach a node through this login whenever that node is a manager.
    pub fn remember_login(&self, node: NodeId, login: &SshHost) {
        if let Some(file) = self.known_file() {
            file.change(|known| drop(known.logins.insert(node.to_string(), login.url())));
        }
    }

    /// The login with which the user probably reaches a node; `None` for this machine. `connected`
    /// is the node that answers the requests.
    pub fn login(&self, node: &Node, connected: NodeId) -> Result<Option<SshHost>, Error> {
        let known = self.known_file().map(|file| file.read()).unwrap_or_default();
        let id = node.id.to_string();
        let is_own = known.own_node.map_or(node.id == connected, |own| own == id);
        let host = node.status.addr.map_or_else(|| node.hostname(), |addr| addr.to_string());
        let guess = match self.daemon()? {
            Some(DaemonAddress::Socket(_)) if is_own => return Ok(None),
            Some(DaemonAddress::Ssh(own)) if is_own => return Ok(Some(own)),
            Some(DaemonAddress::Ssh(own)) => SshHost { host, ..own },
            Some(DaemonAddress::Socket(_)) | None => {
                SshHost { user: Some("root".to_owned()), host, port: None, socket: None }
            }
        };
        // A node chooses its hostname, which must therefore pass the checks of the parser.
        known.logins.get(&id).cloned().unwrap_or_else(|| guess.url()).parse().map(Some)
    }

    /// Lets the context learn the managers again, after a command has changed them.
    #[boxed::future]
    pub async fn learn_managers(&self, connection: &Connection) {
        if let Some(file) = self.known_file() {
            failover::learn(connection, &file).await;
        }
    }

    async fn to_daemon(&self, address: &str) -> Result<Connection, Error> {
        let audience = self.audience;
        match (DaemonAddress::parse(address)?, self.known_file()) {
            (DaemonAddress::Socket(path), _) => {
                let stream = open_socket(&path).await?;
                let reconnect = move || UnixStream::connect(path.clone());
                connect_with(stream, reconnect, address).await
            }
            (DaemonAddress::Ssh(own), Some(file)) => {
                let context = SshContext { name: self.flag().1, own: &own, file: &file, audience };
                Box::pin(context.connect()).await
            }
            (DaemonAddress::Ssh(host), None) => {
                let ssh = SharedSsh::new(host).await?;
                Connection::to_ssh(&ssh, Login { audience, ..Login::ATTENDED }).await
            }
        }
    }

    #[boxed::future]
    pub async fn connect(&self) -> Result<Connection, Error> {
        let established = match &self.transport {
            Transport::Address(host) => self.to_daemon(host).await?,
            Transport::Context(document) => match &document.endpoint {
                context::Endpoint::Socket { host } => self.to_daemon(host).await?,
                context::Endpoint::Remote { managers, .. } => {
                    failover::to_managers(document, managers, self.known_file().as_ref()).await?
                }
            },
        };
        let may_ask = matches!(self.audience, Audience::User);
        let consent = Consent { accepted: self.accepted.clone(), may_ask };
        let node = self.node.clone();
        Ok(Connection { permits_stale: self.permits_stale, node, consent, ..established })
    }
}

/// Makes requests a part of the command's trace, if there is one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Traced;

impl Interceptor for Traced {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(header) = trace::header()
            && let Ok(value) = MetadataValue::try_from(header)
        {
            request.metadata_mut().insert(trace::HEADER, value);
        }
        Ok(request)
    }
}

/// The header that routes a request to a container or node, with its value. With `None`, the node
/// that receives the request handles it.
#[derive(Clone, Debug)]
pub(crate) struct Target(Option<(&'static str, MetadataValue<Ascii>)>);

impl Target {
    fn new(header: &'static str, key: &str) -> Result<Self, Error> {
        let invalid = || Error::Usage(format!("{key:?} is not a name or an ID"));
        // `try_from` also accepts bytes above 127, which the receiver could not read as a text.
        if !key.is_ascii() {
            return Err(invalid());
        }
        let value = MetadataValue::try_from(key).map_err(|_| invalid())?;
        Ok(Self(Some((header, value))))
    }
}

impl Interceptor for Target {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some((header, key)) = &self.0 {
            request.metadata_mut().insert(*header, key.clone());
        }
        Traced.call(request)
    }
}

/// Clients of the daemon's services over one connection.
#[derive(Clone, Debug)]
pub struct Connection {
    channel: Channel,
    /// Name of the context if the server is a remote manager.
    remote_context: Option<String>,
    /// Set if that manager answers in place of the machine of an SSH context.
    stand_in: Option<Arc<StandIn>>,
    permits_stale: bool,
    /// The selected node. Otherwise, requests concern the machine of the daemon.
    node: Option<String>,
    level_check: Arc<tokio::sync::OnceCell<()>>,
    consent: Consent,
}

impl Connection {
    fn new(channel: Channel) -> Self {
        Self {
            channel,
            remote_context: None,
            stand_in: None,
            permits_stale: false,
            node: None,
            level_check: Arc::default(),
            consent: Consent::default(),
        }
    }

    async fn to_ssh(ssh: &SharedSsh, login: Login) -> Result<Self, Error> {
        let stream = ssh.dial(login).await?.map_err(|failure| failure.into_error(&ssh.host))?;
        Self::over_ssh(stream, &ssh.host.url()).await
    }

    /// Uses a stream to the daemon of `host`. It is not opened again after an interruption.
    pub async fn over_ssh(stream: SshStream, host: &str) -> Result<Self, Error> {
        let refuse = || std::future::ready(Err(ErrorKind::ConnectionAborted.into()));
        connect_with(stream, refuse, host).await
    }

    pub fn control(&self) -> ControlClient {
        let inner =
            ControlChannel { channel: self.channel.clone(), permits_stale: self.permits_stale };
        let channel = CheckedChannel {
            inner,
            checked: self.level_check.clone(),
            consent: self.consent.clone(),
        };
        ControlClient::new(rpc::Channel::new(InterceptedService::new(channel, Traced)))
            .max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    /// Fails if the managers are too old for this client, as its first change would.
    pub async fn check_release(&self) -> Result<(), Error> {
        self.level_check.get_or_try_init(|| check_managers(self.channel.clone())).await?;
        Ok(())
    }

    /// Spares the first change its request for this list, unless it has made one already.
    fn note_levels(&self, managers: &[proto::convert::NodeView]) {
        let _ = check_levels(managers).map(|()| self.level_check.set(()));
    }

    /// The kinds of risks that the user has accepted in advance.
    pub fn accepted(&self) -> &RiskKinds {
        &self.consent.accepted
    }

    /// The same connection, which accepts these kinds of risks, and asks about no others.
    pub fn accepting(self, accepted: RiskKinds) -> Self {
        Self { consent: Consent { accepted, may_ask: false }, ..self }
    }

    /// The number of nodes in the manager's own state. It needs no leader, and prints no warning.
    pub(crate) async fn node_count(&self) -> Result<usize, Error> {
        let control = ControlClient::new(self.channel_to(Target::new(proto::STALE_KEY, "true")?));
        Ok(control.list_nodes(ListNodesRequest::default()).await?.into_views()?.len())
    }

    /// The same connection, on which a manager may answer from its own, possibly stale, state.
    pub fn with_stale(self) -> Self {
        Self { permits_stale: true, ..self }
    }

    /// The same connection, on which a manager that stands in may also build images.
    pub fn on_any_manager(&self) -> Self {
        Self { stand_in: None, ..self.clone() }
    }

    /// Whether the server is just one of the managers, and not a machine that the user has chosen.
    pub fn is_remote(&self) -> bool {
        self.remote_context.is_some()
    }

    /// The same connection, for the containers, images, volumes and networks of another node.
    pub fn on_node(&self, node: &str) -> Self {
        Self { node: Some(node.to_owned()), ..self.clone() }
    }

    pub fn node(&self) -> Option<&str> {
        self.node.as_deref()
    }

    /// Client for the local node.
    pub fn daemon(&self) -> Result<DaemonClient, Error> {
        self.check_is_local()?;
        Ok(DaemonClient::new(self.channel.clone()))
    }

    pub fn backups(&self) -> BackupsClient {
        BackupsClient::new(self.channel.clone())
    }

    pub fn images(&self) -> Result<ImagesClient, Error> {
        let client = ImagesClient::new(self.channel_to(self.machine_target()?));
        Ok(client.max_decoding_message_size(RESPONSE_BYTES_MAX))
    }

    /// Like [`Self::images`], for requests whose node the daemon selects unless the user has.
    pub fn images_of_any_node(&self) -> Result<ImagesClient, Error> {
        if self.node.is_some() {
            return self.images();
        }
        self.refuse_stand_in()?;
        let client = ImagesClient::new(self.channel_to(Target(None)));
        Ok(client.max_decoding_message_size(RESPONSE_BYTES_MAX))
    }

    /// Client for image builds on a node; `None` for the one that receives the requests.
    pub fn builds(&self, node: Option<&str>) -> Result<BuildsClient, Error> {
        let target = match node {
            Some(node) => Target::new(proto::NODE_KEY, node)?,
            None => self.refuse_stand_in().map(|()| Target(None))?,
        };
        let client = BuildsClient::new(self.channel_to(target));
        Ok(client.max_decoding_message_size(RESPONSE_BYTES_MAX))
    }

    pub fn build_cache(&self) -> Result<BuildsClient, Error> {
        Ok(BuildsClient::new(self.channel_to(self.machine_target()?)))
    }

    pub fn volumes(&self) -> Result<VolumesClient, Error> {
        let client = VolumesClient::new(self.channel_to(self.machine_target()?));
        Ok(client.max_decoding_message_size(RESPONSE_BYTES_MAX))
    }

    pub fn plugins(&self) -> Result<PluginsClient, Error> {
        let client = PluginsClient::new(self.channel_to(self.machine_target()?));
        Ok(client.max_decoding_message_size(RESPONSE_BYTES_MAX))
    }

    /// Client for upgrades and reboots of a node.
    pub fn maintenance(&self, node: NodeId) -> Result<MaintenanceClient, Error> {
        Ok(MaintenanceClient::new(self.channel_to(Target::new(proto::NODE_KEY, node.as_str())?)))
    }

    pub fn local_networks(&self) -> Result<LocalNetworksClient, Error> {
        Ok(LocalNetworksClient::new(self.channel_to(self.machine_target()?)))
    }

    /// Client for the containers of the node that belong to no task.
    pub fn local_containers(&self) -> Result<LocalContainersClient, Error> {
        Ok(self.local_containers_at(self.machine_target()?))
    }

    /// Client for `commit` and `export` of the container of a task, wherever it runs.
    pub fn files_of_task(&self, key: &str) -> Result<LocalContainersClient, Error> {
        Ok(self.local_containers_at(self.container_target(key)?))
    }

    fn local_containers_at(&self, target: Target) -> LocalContainersClient {
        let client = LocalContainersClient::new(self.channel_to(target));
        client.max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    pub fn events(&self) -> EventsClient {
        EventsClient::new(self.channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    /// Client for a container, wherever it runs.
    pub fn container(&self, key: &str) -> Result<ContainersClient, Error> {
        Ok(self.containers_at(self.container_target(key)?))
    }

    pub fn containers_of(&self, node: &str) -> Result<ContainersClient, Error> {
        Ok(self.containers_at(Target::new(proto::NODE_KEY, node)?))
    }

    /// Client for the containers of the node that receives the requests.
    pub fn containers_here(&self) -> ContainersClient {
        self.containers_at(Target(None))
    }

    fn containers_at(&self, target: Target) -> ContainersClient {
        let client = ContainersClient::new(self.channel_to(target));
        client.max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    fn channel_to(&self, target: Target) -> rpc::Channel {
        rpc::Channel::new(InterceptedService::new(self.channel.clone(), target))
    }

    fn container_target(&self, key: &str) -> Result<Target, Error> {
        match &self.stand_in {
            Some(stand_in) if stand_in.has_container(key) => Err(stand_in.refusal()),
            Some(_) | None => Target::new(proto::CONTAINER_KEY, key),
        }
    }

    /// Fails if a request for the machine of the context would reach another one.
    fn refuse_stand_in(&self) -> Result<(), Error> {
        self.stand_in.as_ref().map_or(Ok(()), |stand_in| Err(stand_in.refusal()))
    }

    /// The selected node, or else the machine of the daemon. A remote context has several managers
    /// and therefore no default node, so it fails without a selected one.
    fn machine_target(&self) -> Result<Target, Error> {
        if matches!(self.node(), None | Some("self")) {
            self.refuse_stand_in()?;
        }
        match (&self.node, &self.remote_context) {
            (Some(node), _) => Target::new(proto::NODE_KEY, node),
            (None, None) => Ok(Target(None)),
            (None, Some(context)) => Err(Error::Usage(format!(
                "this command manages one node, but context {context} is a remote cluster: use --node \
                 if the command has it, run it on that node, or use --context default"
            ))),
        }
    }

    /// Fails for a remote context, because requests about the daemon must be sent to its socket.
    fn check_is_local(&self) -> Result<(), Error> {
        self.refuse_stand_in()?;
        match &self.remote_context {
            None => Ok(()),
            Some(context) => Err(Error::Usage(format!(
                "this command manages the local node, but context {context} is a remote cluster: \
                 run it on that node, or use --context default"
            ))),
        }
    }
}

/// Warns once per command, so that the log of a pipeline shows it before the key stops working.
fn warn_of_expiry(context: &str, expires_at: Timestamp) {
    static WARNED: Once = Once::new();
    let now = Timestamp::now();
    if let Some(expiry) = findings::keys::expiry(expires_at, now).filter(|_| expires_at > now) {
        WARNED.call_once(|| {
            output::note(format!(
                "warning: the key of context {context} {expiry}: run `swarmctl client renew NAME` \
                 on a manager"
            ));
        });
    }
}

/// Uses an open stream to the daemon at `host`. After an interruption, it calls `reconnect`.
async fn connect_with<S, F>(
    initial_stream: S,
    reconnect: impl Fn() -> F + Send + 'static,
    host: &str,
) -> Result<Connection, Error>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    F: Future<Output = std::io::Result<S>> + Send + 'static,
{
    let mut initial_stream = Some(initial_stream);
    let connect = move |_: tonic::transport::Uri| {
        // The first call takes the open stream. For later calls, `Err` is a future that reconnects.
        let stream_or_future = initial_stream.take().ok_or_else(&reconnect);
        async move {
            match stream_or_future {
                Ok(stream) => Ok(TokioIo::new(stream)),
                Err(reconnecting) => reconnecting.await.map(TokioIo::new),
            }
        }
    };
    // The URI is a placeholder, which the connector ignores. Large frames speed up archives.
    let endpoint = Endpoint::from_static("http://swarmd")
        .initial_connection_window_size(UNREAD_BYTES_MAX)
        .max_frame_size(transport::tls::BULK_BYTES);
    let connected = endpoint.connect_with_connector(tower::service_fn(connect)).await;
    let closed = |error| format!("the daemon at {host} closed the connection: {error}");
    connected.map(Connection::new).map_err(|error| Error::Connect(closed(error)))
}

pub async fn open_socket(path: &Path) -> Result<UnixStream, Error> {
    UnixStream::connect(path).await.map_err(|error| socket_error(path, &error))
}

fn socket_error(path: &Path, error: &std::io::Error) -> Error {
    let path = path.display();
    Error::Connect(match error.kind() {
        ErrorKind::NotFound => format!(
            "socket {path} does not exist: start swarmd, or set its socket with -H unix:///PATH \
             or SWARM_HOST"
        ),
        ErrorKind::ConnectionRefused => format!(
            "connection to {path} refused: swarmd is not running; start it, or set another socket \
             with -H unix:///PATH or SWARM_HOST"
        ),
        ErrorKind::PermissionDenied => format!(
            "permission denied for socket {path}: run swarmctl as root or as the owner of the \
             socket"
        ),
        _ => format!("cannot connect to socket {path}: {error}"),
    })
}
