//! Networks of the node's tasks: attachments, DNS, gossip and encryption. A [`Sandbox`] has the
//! interfaces of one container: `reserve` plans them, `attach` creates them, `release` ends them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use background::TaskGroup;
use datapath_client::{Datapath, ProgramSource};
use events::Journal;
use executor::{
    ConnectedContainers, DeadPeers, Error, NetworkStatistics, NodeNetworks, ProxyStatistics,
};
use network::wireguard::Wireguard;
use network::{
    AttachmentChange, DEFAULT_BRIDGE, FirewallIntegration, Interface, NetworkHandle, NetworkInputs,
    NetworkRequest, PortAccess, Sandbox,
};
use parking_lot::Mutex;
use tokio::sync::watch;
use types::certificate::RouteKeys;
use types::container_spec::DnsConfig;
use types::endpoint_table::EndpointTable;
use types::host_check::{HostCheck, HostCheckOrder};
use types::local::ContainerAttachments;
use types::network::{NetworkAttachment, NetworkTarget};
use types::network_check::{NetworkCheck, NetworkDifference};
use types::node::NodeNetwork;
use types::{Network, NetworkId, NodeId, Task, TaskId, Timestamp};

use crate::container_networks::ContainerMap;
use crate::discovery::Discovery;
use crate::encryption::Encryption;
use crate::gossip::{self, Gossip};
use crate::local_records::LocalRecordSources;
use crate::routes::Routes;
use crate::swarm_attachments::SwarmAttachments;
use crate::wireguard_keys::KeyTiming;

pub(crate) mod access_log;
pub(crate) mod containers;
pub(crate) mod local;
mod ports;
mod swarm;

/// The networks of this node, for its tasks and local containers.
pub struct Networks {
    /// Handle of the thread that configures the kernel.
    handle: NetworkHandle,
    received: Arc<Mutex<ReceivedState>>,
    /// Containers without a service.
    containers: watch::Sender<Arc<ContainerMap>>,
    /// The attachments of those containers to networks of the swarm.
    swarm: SwarmAttachments,
    /// `None` if the node has no program for the datapath process.
    services: Option<DatapathServices>,
    bridge_defaults: local::BridgeDefaults,
    events: Journal,
    /// Users see it as the creation time of the predefined networks.
    opened_at: Timestamp,
}

pub struct Options {
    /// Directory for reservations.
    pub state_dir: PathBuf,
    /// Existing directory on a tmpfs, for keys.
    pub run_dir: PathBuf,
    /// Program of the datapath process. Without it, the node has no DNS, gossip, encryption or
    /// routes. The program of the proxy is expected next to the daemon's program.
    pub datapath: Option<ProgramSource>,
    /// Rotation of the keys for encrypted networks.
    pub key_timing: KeyTiming,
    pub wireguard: Wireguard,
    pub firewall: FirewallIntegration,
    pub port_access: PortAccess,
    pub bridge_defaults: local::BridgeDefaults,
    /// Receives the events of networks that belong to this node only.
    pub events: Journal,
}

/// Services of the datapath process and of the proxy.
struct DatapathServices {
    datapath: Datapath,
    discovery: Discovery,
    gossip: Gossip,
    encryption: Encryption,
    routes: Routes,
}

/// The inputs that the agent and gossip have provided so far.
#[derive(Default)]
struct ReceivedState {
    node: Option<NodeId>,
    /// The addresses of this node for traffic between nodes.
    data_path: Vec<IpAddr>,
    /// Behind a one-to-one NAT, the address that other nodes use instead of `data_path`.
    public_address: Option<IpAddr>,
    listed_addrs: Vec<std::net::SocketAddr>,
    manager_port: u16, // 0 until it is known.
    /// `None` until the endpoint table was received, even if it is empty.
    endpoints: Option<Arc<EndpointTable>>,
    dead_nodes: Arc<BTreeSet<NodeId>>,
    /// The latest description of the node.
    described: NodeNetwork,
}

impl Networks {
    /// Reads the saved state and starts the services as background `tasks`. If one of those fails,
    /// the caller must open the networks again. Blocks for some milliseconds.
    pub fn open(options: Options, tasks: &TaskGroup) -> Result<Self, network::Error> {
        let Options {
            state_dir,
            run_dir,
            datapath,
            key_timing,
            wireguard,
            firewall,
            port_access,
            bridge_defaults,
            events,
        } = options;
        tracing::info!(%wireguard, "selected the WireGuard implementation for encrypted networks");
        let socket = state_dir.join("datapath.sock");
        let proxy = proxy_client::Options {
            program: ProgramSource::BesideExecutable,
            socket: state_dir.join("proxy.sock"),
        };
        let handle = NetworkHandle::open(network::Options {
            wireguard,
            firewall,
            port_access,
            ..network::Options::new(state_dir)
        })?;
        let stopping = tasks.stopping();
        let thread_ended = handle.ended();
        tasks.spawn("network", async move {
            // A shutdown is no failure.
            stopping.run_until_cancelled(thread_ended).await.unwrap_or(Ok(()))
        });
        let received = Arc::new(Mutex::new(ReceivedState::default()));
        let containers = watch::Sender::default();
        let services = datapath.map(|program| {
            let datapath = connect_datapath(datapath_client::Options { program, socket }, tasks);
            let gossip_handle = handle.clone();
            let received = Arc::clone(&received);
            let on_dead_nodes = move |dead_nodes| {
                let mut received = received.lock();
                received.dead_nodes = dead_nodes;
                received.send_inputs(&gossip_handle);
            };
            let local = LocalRecordSources {
                networks: handle.watch_networks(),
                sandboxes: handle.watch_sandboxes(),
                containers: containers.subscribe(),
            };
            let gossip = Gossip::start(datapath.clone(), tasks, on_dead_nodes);
            DatapathServices {
                datapath: datapath.clone(),
                discovery: Discovery::start(datapath.clone(), local, tasks),
                routes: Routes::start(proxy, gossip.dead_peers(), tasks),
                gossip,
                encryption: Encryption::start(
                    handle.clone(),
                    datapath,
                    wireguard,
                    &run_dir,
                    key_timing,
                    tasks,
                ),
            }
        });
        Ok(Self {
            handle,
            received,
            containers,
            swarm: SwarmAttachments::default(),
            services,
            bridge_defaults,
            events,
            opened_at: Timestamp::now(),
        })
    }

    fn discovery(&self) -> Option<&Discovery> {
        self.services.as_ref().map(|services| &services.discovery)
    }

    fn routes(&self) -> Option<&Routes> {
        self.services.as_ref().map(|services| &services.routes)
    }

    /// Passes the inputs to the network thread and to gossip.
    fn apply(&self, received: &ReceivedState) {
        received.send_inputs(&self.handle);
        if let (Some(services), Some(endpoints)) = (&self.services, &received.endpoints) {
            services.gossip.set(gossip::desired(
                received.node,
                &received.data_path,
                received.public_address,
                endpoints,
            ));
        }
    }

    /// Reserves the interfaces of a task; `None` if it has none. A task without networks is
    /// attached to the default bridge, as in Docker.
    pub async fn reserve(&self, task: &Task) -> Result<Option<Sandbox>, Error> {
        if let Some(container) = self.container(task.id) {
            return self.reserve_container(task.id, &container).await;
        }
        if has_no_interfaces(task) {
            return Ok(None);
        }
        let mut attachments = attachments(task);
        // With published ports, the reservation adds an outbound interface, so no bridge is needed.
        if attachments.is_empty() && task.host_ports.is_empty() {
            attachments.push(default_bridge(Vec::new()));
        }
        let request = NetworkRequest::new(task.name(), attachments, task.host_ports.clone())
            .limited(&task.spec.container.labels);
        self.reserve_sandbox(task.id, request).await.map(Some).map_err(executor_error)
    }

    /// Attaches a task's container to its networks, and enables DNS with the servers of `dns`.
    pub async fn attach(&self, sandbox: &Sandbox, pid: i32, dns: &DnsConfig) -> Result<(), Error> {
        let unsigned_pid = u32::try_from(pid).unwrap_or_default();
        self.handle.attach(sandbox.task, unsigned_pid).await.map_err(executor_error)?;
        let encrypted = self.received.lock().encrypted_vnis(sandbox);
        if !encrypted.is_empty()
            && let Some(services) = &self.services
        {
            let ready = services.encryption.wait_ready(&encrypted).await;
            ready.map_err(|problem| Error::Fatal(format!("encrypted network: {problem}")))?;
        }
        self.enable_dns(sandbox, pid, dns).await;
        Ok(())
    }

    /// Enables DNS in a container. For one without a service, waits until others can resolve it.
    async fn enable_dns(&self, sandbox: &Sandbox, pid: i32, dns: &DnsConfig) {
        let Some(discovery) = self.discovery() else { return };
        discovery.add(sandbox, pid, dns).await;
        if self.container(sandbox.task).is_some() {
            discovery.flush().await;
        }
    }

    /// Attaches a running container to the current networks of its task, and updates DNS.
    pub async fn adjust(&self, task: &Task, pid: i32) -> Result<(), Error> {
        let no_new_ports = Vec::new();
        let unlimited = match self.container(task.id) {
            Some(container) => self.prepare_request(task.id, &container).await?,
            None if has_no_interfaces(task) => return Ok(()),
            None => NetworkRequest::new(task.name(), attachments(task), no_new_ports),
        };
        let request = unlimited.limited(&task.spec.container.labels);
        let dns = &crate::forwarding_dns(&task.spec);
        match self.handle.adjust(task.id, request.clone()).await {
            Ok(AttachmentChange::Same) => Ok(()),
            // `Unknown` means that nothing was reserved for the task so far.
            Ok(AttachmentChange::Unknown) if request.attachments.is_empty() => Ok(()),
            Ok(AttachmentChange::Unknown) => {
                let reserved = self.reserve_sandbox(task.id, request).await;
                self.attach(&reserved.map_err(executor_error)?, pid, dns).await
            }
            Ok(AttachmentChange::Changed(sandbox)) => {
                self.enable_dns(&sandbox, pid, dns).await;
                Ok(())
            }
            Err(error) => Err(executor_error(error)),
        }
    }

    /// Detaches a task from its networks. Idempotent.
    pub async fn release(&self, task: TaskId) -> Result<(), Error> {
        // DNS is stopped first, because its descriptor keeps the container's namespace alive.
        if let Some(discovery) = self.discovery() {
            discovery.remove(task).await;
        }
        self.swarm.detach(task);
        self.handle.release(task).await.map_err(|error| Error::temporary(&error))
    }

    /// Releases all tasks except `known`, and configures DNS in running containers again.
    /// Containers without a service are always known.
    pub async fn retain(
        &self,
        known: &BTreeSet<TaskId>,
        dns_of: impl Fn(TaskId) -> DnsConfig + Send,
    ) -> Result<(), Error> {
        let kept: BTreeSet<TaskId> = known.iter().copied().chain(self.container_ids()).collect();
        let retained = self.handle.retain(kept.clone()).await;
        let running = retained.map_err(|error| Error::temporary(&error))?;
        self.resume_swarm_attachments(&running);
        if let Some(discovery) = self.discovery() {
            discovery.retain(&kept).await;
            for (sandbox, pid) in running {
                let pid = i32::try_from(pid).unwrap_or_default();
                let dns = dns_of(sandbox.task);
                discovery.add(&sandbox, pid, &dns).await;
            }
            // The records must replace those that the previous daemon has sent.
            discovery.flush().await;
            discovery.remove_stale().await;
        }
        Ok(())
    }

    /// Name of a network that this node uses.
    pub fn name(&self, id: NetworkId) -> Option<String> {
        if id == DEFAULT_BRIDGE {
            return Some("bridge".to_owned());
        }
        self.network_by_id(id).map(|network| network.spec.name.clone())
    }

    /// A network of this node only, or one of the swarm that this node uses.
    fn network_by_id(&self, id: NetworkId) -> Option<Arc<Network>> {
        let own = self.handle.networks().get(&id).cloned();
        own.or_else(|| self.endpoints().networks.get(&id).cloned())
    }

    /// The addresses to which a container resolves its own hostname: those on all networks for a
    /// container without a service, and those of the main interface for a task.
    pub fn hostname_addresses(&self, sandbox: &Sandbox) -> Vec<IpAddr> {
        let interfaces: Vec<&Interface> = if self.container(sandbox.task).is_some() {
            sandbox.interfaces.iter().filter(|interface| interface.network.is_some()).collect()
        } else {
            sandbox.own_interface().into_iter().collect()
        };
        interfaces.into_iter().flat_map(|interface| self.named_addresses(interface)).collect()
    }

    /// The addresses of an interface that DNS returns.
    fn named_addresses(&self, interface: &Interface) -> Vec<IpAddr> {
        let network = interface.network.and_then(|id| self.network_by_id(id));
        // A swarm network with `config-from` has IPv6 addresses only if its source enables them.
        let has_ipv6 = network.is_some_and(|network| {
            let is_of_swarm = !self.handle.networks().contains_key(&network.id);
            network.spec.ipv6 || (is_of_swarm && network.spec.config_from.is_some())
        });
        interface.named_addresses(has_ipv6)
    }

    /// The handle to the datapath process, if the node has its program.
    pub fn datapath(&self) -> Option<&Datapath> {
        self.services.as_ref().map(|services| &services.datapath)
    }

    /// Services and tasks on the networks of this node.
    pub fn endpoints(&self) -> Arc<EndpointTable> {
        self.received.lock().endpoints.clone().unwrap_or_default()
    }
}

#[boxed::future]
impl NodeNetworks for Networks {
    fn describe(&self) -> NodeNetwork {
        let encryption = self.services.as_ref().map(|services| &services.encryption);
        let machine_subnets = self.handle.machine_subnets();
        let mut received = self.received.lock();
        received.described = NodeNetwork {
            proxy_problem: self
                .routes()
                .map(|routes| routes.problem.borrow().clone())
                .unwrap_or_default(),
            data_path: received
                .public_address
                .map_or_else(|| received.data_path.clone(), |public| vec![public]),
            wireguard_keys: encryption.map_or_else(Vec::new, Encryption::describe),
            machine_subnets,
            public_addresses: self.handle.public_addresses(),
            addresses: self.handle.addresses(),
            listed_addrs: received.listed_addrs.clone(),
        };
        received.described.clone()
    }

    async fn description_changed(&self) {
        let described = self.received.lock().described.clone();
        let keys_changed = async {
            match &self.services {
                Some(services) => services.encryption.description_changed().await,
                None => std::future::pending().await,
            }
        };
        // Without a proxy, this yields `None`, which disables its branch below.
        let problem_changed = async {
            let mut problems = self.routes()?.problem.clone();
            problems.wait_for(|current| *current != described.proxy_problem).await.ok().map(drop)
        };
        tokio::select! {
            () = keys_changed => {}
            Some(()) = problem_changed => {}
            () = self.handle.machine_changed(&described) => {}
        }
    }

    fn set_node_addresses(&self, node: NodeId, data_path: Vec<IpAddr>, manager_port: u16) {
        let mut received = self.received.lock();
        received.manager_port = manager_port;
        received.node = Some(node);
        received.data_path = data_path;
        self.apply(&received);
    }

    fn set_public_address(&self, address: Option<IpAddr>) {
        self.received.lock().public_address = address;
    }

    fn set_listed_addrs(&self, addrs: Vec<std::net::SocketAddr>) {
        self.received.lock().listed_addrs = addrs;
    }

    fn set_known_keys(&self, wireguard_keys: Vec<[u8; 32]>) {
        if let Some(services) = &self.services {
            services.encryption.set_known(wireguard_keys);
        }
    }

    fn set_endpoints(&self, endpoints: Arc<EndpointTable>) {
        let mut received = self.received.lock();
        if let Some(services) = &self.services {
            services.discovery.set_endpoints(Arc::clone(&endpoints));
            services.routes.set_endpoints(Arc::clone(&endpoints));
            // The endpoint table contains settings unless the node has left the swarm.
            if endpoints.settings.is_none() {
                services.encryption.leave();
            }
        }
        received.endpoints = Some(endpoints);
        self.apply(&received);
    }

    async fn endpoints_applied(&self) {
        // This only fails if the network thread has stopped, which ends the whole worker anyway.
        drop(self.handle.flush().await);
        if let Some(services) = &self.services {
            services.discovery.flush().await;
            services.routes.flush().await;
        }
    }

    fn dead_peers(&self) -> watch::Receiver<DeadPeers> {
        match &self.services {
            Some(services) => services.gossip.dead_peers(),
            None => watch::Sender::new(None).subscribe(), // Gossip stays off.
        }
    }

    fn answers(&self, node: NodeId) -> Option<bool> {
        self.services.as_ref()?.gossip.is_alive(node)
    }

    fn connected_containers(&self) -> watch::Receiver<ConnectedContainers> {
        self.swarm.watch()
    }

    fn set_attachments(
        &self,
        containers: &ConnectedContainers,
        attached: Vec<ContainerAttachments>,
    ) {
        self.swarm.respond(containers, attached);
    }

    fn set_route_keys(&self, keys: RouteKeys) {
        if let Some(routes) = self.routes() {
            routes.set_keys(keys);
        }
    }

    async fn proxy_statistics(&self) -> Option<ProxyStatistics> {
        self.routes()?.statistics().await
    }

    fn statistics(&self) -> NetworkStatistics {
        let counts = self.handle.counts();
        let endpoints = self.received.lock().endpoints.clone();
        NetworkStatistics {
            networks: endpoints.map_or(0, |endpoints| endpoints.networks.len()),
            passes: counts.passes,
            repairs: by_name(counts.repairs),
            failed_changes: counts.refusals,
        }
    }

    async fn check(&self) -> Result<NetworkCheck, Error> {
        let endpoints = self.endpoints();
        let verified = self.handle.verify().await.map_err(|error| Error::temporary(&error))?;
        let found = verified.differences.into_iter().map(|difference| NetworkDifference {
            kind: difference.kind.to_string(),
            network: difference.network,
            description: difference.description,
        });
        let counts = self.handle.counts();
        let mut check = NetworkCheck {
            networks: endpoints.networks.keys().copied().collect(),
            differences: found.collect(),
            unrepaired: verified.unrepaired,
            passes: counts.passes,
            pass_last_us: u64::try_from(counts.pass_last.as_micros()).unwrap_or(u64::MAX),
            repairs: by_name(counts.repairs),
            failed_changes: counts.refusals,
        };
        if let Some(discovery) = self.discovery() {
            let dns_check = discovery.check().await;
            check.differences.extend(dns_check.differences);
            check.unrepaired.extend(dns_check.unrepaired);
            check.repairs.insert("dns".to_owned(), discovery.differences_found());
        }
        Ok(check)
    }

    async fn check_connections(&self, order: HostCheckOrder) -> HostCheck {
        self.check_host(order).await
    }
}

impl ReceivedState {
    /// Nothing is configured before the node ID and the endpoint table are known. Otherwise a
    /// restarted daemon would first remove all networks.
    fn send_inputs(&self, handle: &NetworkHandle) {
        if let (Some(node), Some(endpoints)) = (self.node, &self.endpoints) {
            let inputs = NetworkInputs::new(node, self.data_path.clone(), Arc::clone(endpoints))
                .with_dead_nodes(Arc::clone(&self.dead_nodes))
                .with_manager_port(self.manager_port);
            handle.set_view(Arc::new(inputs));
        }
    }

    /// VXLAN network identifiers of a container's encrypted networks.
    fn encrypted_vnis(&self, sandbox: &Sandbox) -> BTreeSet<u32> {
        let Some(endpoints) = &self.endpoints else { return BTreeSet::new() };
        let attached = sandbox.interfaces.iter().filter_map(|interface| interface.network);
        attached
            .filter_map(|id| endpoints.networks.get(&id))
            .filter(|network| network.spec.encrypted)
            .flat_map(|network| &network.subnets)
            .map(|subnet| subnet.vni)
            .collect()
    }
}

fn by_name(counts: BTreeMap<impl ToString, u64>) -> BTreeMap<String, u64> {
    counts.into_iter().map(|(kind, count)| (kind.to_string(), count)).collect()
}

fn connect_datapath(options: datapath_client::Options, tasks: &TaskGroup) -> Datapath {
    let (datapath, service) = Datapath::new(options);
    // Ends the connection to the process, not the process itself.
    let connecting = service.run(tasks.stopping());
    tasks.spawn("connection to the datapath process", async move {
        connecting.await;
        Ok(())
    });
    datapath
}

/// Attachments of a task, including the default bridge if requested by name.
pub fn attachments(task: &Task) -> Vec<NetworkAttachment> {
    let mut attachments = task.attachments.clone();
    let bridge = [NetworkTarget::Bridge, NetworkTarget::Id(DEFAULT_BRIDGE)];
    let requested = task.spec.networks.iter().find(|spec| bridge.contains(&spec.target));
    let is_attached = attachments.iter().any(|attachment| attachment.network == DEFAULT_BRIDGE);
    if !is_attached && let Some(requested) = requested {
        attachments.push(default_bridge(requested.aliases.clone()));
    }
    attachments
}

/// With the network `host` or `none`, a task has no interfaces of its own. If it has routes, its
/// address on the ingress network stays unused.
fn has_no_interfaces(task: &Task) -> bool {
    task.spec.networks.iter().any(|spec| spec.target.is_exclusive())
}

fn default_bridge(aliases: Vec<String>) -> NetworkAttachment {
    NetworkAttachment { network: DEFAULT_BRIDGE, addresses: Vec::new(), aliases }
}

/// Converts a network error: temporary if a retry on this node can succeed, and otherwise fatal.
fn executor_error(error: network::Error) -> Error {
    match error {
        network::Error::UnknownNetwork(_)
        | network::Error::NoView
        | network::Error::Exhausted(_)
        | network::Error::AddressInUse(_)
        | network::Error::Stopped => Error::temporary(&error),
        error => Error::fatal(&error),
    }
}

#[cfg(test)]
mod tests;
