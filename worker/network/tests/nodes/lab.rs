//! A lab: the nodes and containers of a test, each in a network namespace. The test takes the role
//! of the managers, and a [`NetworkHandle`] that of each daemon.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use swarm_network::{
    FirewallIntegration, NetworkHandle, NetworkInputs, NetworkRequest, Options, PortAccess, Sandbox,
};
use test_machine::{TIMEOUT, wait_for};
use tunnel::PrivateKey;
use types::blocked::Blocked;
use types::endpoint_table::{
    EarlyClients, EndpointTable, NetworkSettings, Peer, ProtectedNode, ServiceEndpoint,
    TaskEndpoint,
};
use types::network::{
    Affinity, DATA_PATH_PORT_DEFAULT, EndpointMode, Network, NetworkAttachment, NetworkDriver,
    NetworkSpec, PublishedPort, Subnet, VirtualIp,
};
use types::{Meta, NetworkId, NodeId, ServiceId, TaskId};

/// The subnet of the wire, the physical network. The addresses of the nodes end in 1, 2 and so on.
pub(crate) const WIRE: test_machine::network::Subnet = test_machine::network::Subnet::NODES;
/// The last byte of the address of a host outside of the cluster.
pub(crate) const OUTSIDE_HOST: u8 = 100;
/// The ports of the service of [`Lab::publish_service`].
pub(crate) const PUBLISHED_PORT: u16 = 8080;
pub(crate) const TARGET_PORT: u16 = 80;
/// In place of the addresses of a task: the node allocates them.
pub(crate) const ANY_ADDRESS: &str = "";

/// A network namespace with servers and clients.
pub(crate) struct Namespace(test_machine::Namespace);

impl Deref for Namespace {
    type Target = test_machine::Namespace;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl Namespace {
    pub(crate) fn new() -> Self {
        Self(test_machine::Namespace::new().unwrap())
    }

    /// Runs `work` on a thread in the namespace.
    pub(crate) fn inside<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        self.0.inside(|| Ok(work())).unwrap()
    }

    /// Runs a program in the namespace and returns its output.
    pub(crate) fn run(&self, program: &str, arguments: &str) -> String {
        self.0.run(program, arguments).unwrap()
    }

    pub(crate) fn ip(&self, arguments: &str) -> String {
        self.run("ip", arguments)
    }

    /// The address after `via` in a route like `default via 172.18.0.1 dev eth0`.
    pub(crate) fn default_gateway(&self) -> String {
        self.ip("route show default").split_ascii_whitespace().nth(2).unwrap().to_owned()
    }

    /// Sends data over TCP to an echo server at `address` in `server`, and checks the response.
    /// Returns the client address that the server sees.
    pub(crate) fn reaches(&self, server: &Namespace, address: IpAddr) -> Result<IpAddr> {
        self.exchange(server, SocketAddr::new(address, 0), None)
    }

    /// Like [`Self::reaches`], but the server listens on `server_port` of all its addresses, and
    /// the client connects to `address` and `called_port`, which NAT must translate.
    pub(crate) fn calls(
        &self,
        server: &Namespace,
        server_port: u16,
        address: IpAddr,
        called_port: u16,
    ) -> Result<IpAddr> {
        let listen_at = SocketAddr::new(types::network::unspecified(address), server_port);
        self.exchange(server, listen_at, Some(SocketAddr::new(address, called_port)))
    }

    /// The client connects to the listener itself if `connect_to` is `None`.
    fn exchange(
        &self,
        server: &Namespace,
        listen_at: SocketAddr,
        connect_to: Option<SocketAddr>,
    ) -> Result<IpAddr> {
        /// Does not fit into a single packet.
        const BYTES: usize = 100_000;
        const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
        const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
        // A program that another test is starting may hold the previous listener until exec.
        let bind = move || match TcpListener::bind(listen_at) {
            Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => None,
            result => Some(result),
        };
        let listener = server.inside(move || eventually("free port", bind))?;
        let listening = listener.local_addr()?;
        let target = connect_to.unwrap_or(listening);
        let serving = server.spawn(move || {
            let (mut stream, from) = listener.accept()?;
            let mut bytes = vec![0; BYTES];
            stream.read_exact(&mut bytes)?;
            stream.write_all(&bytes)?;
            Ok(from.ip())
        });
        let called = self.inside(move || -> std::io::Result<()> {
            let mut stream = TcpStream::connect_timeout(&target, CONNECT_TIMEOUT)?;
            stream.set_read_timeout(Some(TRANSFER_TIMEOUT))?;
            stream.set_write_timeout(Some(TRANSFER_TIMEOUT))?;
            stream.write_all(&vec![b'x'; BYTES])?;
            let mut bytes = Vec::new();
            stream.read_to_end(&mut bytes)?;
            assert_eq!(bytes.len(), BYTES);
            Ok(())
        });
        if let Err(error) = called {
            // The server connects to itself, to end the thread that waits in `accept`.
            let _ = server.inside(|| TcpStream::connect_timeout(&listening, CONNECT_TIMEOUT));
            return Err(error.into());
        }
        serving.join().unwrap()
    }
}

pub(crate) fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

/// The name in a line of `ip -o link show`, such as `5: sw-0a@if2: <UP> mtu 1500`.
pub(crate) fn link_name(line: &str) -> &str {
    line.split(": ").nth(1).unwrap().split('@').next().unwrap()
}

/// The names of the daemon's links, which start with `sw-`.
pub(crate) fn our_links(node: &Namespace) -> Vec<String> {
    let links = node.ip("-o link show");
    links.lines().map(link_name).filter(|name| name.starts_with("sw-")).map(str::to_owned).collect()
}

/// Waits until `found` returns a value.
pub(crate) fn eventually<T>(what: &str, mut found: impl FnMut() -> Option<T>) -> T {
    wait_for(what, || Ok(found().ok_or_else(String::new))).unwrap()
}

/// A node: a namespace with the network of a daemon, connected to the other nodes.
pub(crate) struct Node {
    pub(crate) id: NodeId,
    /// The number from the managers, which counts from 1 and determines its MAC address.
    pub(crate) index: u32,
    pub(crate) namespace: Namespace,
    /// Its addresses on the wire, IPv4 first.
    pub(crate) data_path: Vec<IpAddr>,
    /// `None` while the daemon is stopped.
    pub(crate) daemon: Option<NetworkHandle>,
    /// Its WireGuard key.
    pub(crate) key: PrivateKey,
    /// This option and the next two apply from the next start of the node.
    pub(crate) uses_egress_hook: bool,
    pub(crate) firewall: FirewallIntegration,
    pub(crate) port_access: PortAccess,
    pub(crate) dir: PathBuf,
}

impl Node {
    /// Its first address on the wire.
    pub(crate) fn address(&self) -> IpAddr {
        self.data_path[0]
    }
}

/// The address families of the data path between the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Underlay {
    Ipv4,
    Ipv6,
    DualStack,
}

/// Nodes on one physical network. Methods take the position of a node or container, from 0.
pub(crate) struct Lab {
    pub(crate) nodes: Vec<Node>,
    pub(crate) networks: Vec<Arc<Network>>,
    pub(crate) tasks: Vec<TaskEndpoint>,
    pub(crate) services: Vec<ServiceEndpoint>,
    pub(crate) containers: Vec<(TaskId, Namespace)>,
    pub(crate) protected_nodes: Vec<ProtectedNode>,
    /// Applies to the tasks that start next.
    pub(crate) blocked: Blocked,
    pub(crate) wire: test_machine::Network,
    _dir: tempfile::TempDir,
}

impl Lab {
    pub(crate) fn with_nodes(count: u32, underlay: Underlay) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let wire = test_machine::Network::new().unwrap();
        let mut nodes = Vec::new();
        for index in 1..=count {
            let number = u8::try_from(index).unwrap();
            let namespace = Namespace::new();
            wire.connect(&namespace, "eth0", number).unwrap();
            let mut data_path: Vec<IpAddr> = Vec::new();
            if underlay != Underlay::Ipv6 {
                data_path.push(WIRE.address(number).into());
            }
            if underlay != Underlay::Ipv4 {
                data_path.push(WIRE.address_v6(number).into());
            }
            nodes.push(Node {
                id: NodeId::from_number(u128::from(index)),
                index,
                namespace,
                data_path,
                daemon: None,
                key: PrivateKey::generate(),
                uses_egress_hook: true,
                firewall: FirewallIntegration::On,
                port_access: PortAccess::default(),
                dir: dir.path().join(index.to_string()),
            });
        }
        let mut lab = Self {
            nodes,
            networks: Vec::new(),
            tasks: Vec::new(),
            services: Vec::new(),
            containers: Vec::new(),
            protected_nodes: Vec::new(),
            blocked: Blocked::default(),
            wire,
            _dir: dir,
        };
        for node in 0..lab.nodes.len() {
            lab.start_daemon(node);
        }
        lab
    }

    pub(crate) fn start_daemon(&mut self, node: usize) {
        self.start_with_pass_period(node, Duration::from_secs(1));
    }

    /// Like [`Self::start_daemon`], with another interval of passes, the periodic repairs.
    pub(crate) fn start_with_pass_period(&mut self, position: usize, pass_period: Duration) {
        let node = &mut self.nodes[position];
        let mut options = Options::new(node.dir.clone());
        options.uses_egress_hook = node.uses_egress_hook;
        options.firewall = node.firewall;
        options.port_access = node.port_access;
        options.pass_period = pass_period;
        options.pass_delay = Duration::from_millis(50); // Repairs follow damage quickly.
        node.daemon = Some(node.namespace.inside(|| NetworkHandle::open(options)).unwrap());
    }

    /// Stops the networking of a node. Its containers keep their links and rules.
    pub(crate) fn stop_daemon(&mut self, node: usize) {
        self.nodes[node].daemon = None;
    }

    pub(crate) fn daemon(&self, node: usize) -> &NetworkHandle {
        self.nodes[node].daemon.as_ref().unwrap()
    }

    pub(crate) fn add_overlay(&mut self, subnets: &[&str]) -> NetworkId {
        self.add_overlay_with(subnets, |_| {})
    }

    /// Adds an overlay network. Each text has the subnets of one VNI, such as `10.0.1.0/24` or
    /// `10.0.1.0/24 fd00:1::/64`. The VNIs of network N, from 1, start at 4096 + 10 N.
    pub(crate) fn add_overlay_with(
        &mut self,
        texts: &[&str],
        change: impl FnOnce(&mut NetworkSpec),
    ) -> NetworkId {
        let first_vni = 4096 + 10 * (self.networks.len() as u32 + 1);
        let mut subnets = Vec::new();
        for (text, vni) in texts.iter().zip(first_vni..) {
            for word in text.split_ascii_whitespace() {
                let subnet: ipnet::IpNet = word.parse().unwrap();
                subnets.push(Subnet { subnet, gateway: subnet.hosts().next().unwrap(), vni });
            }
        }
        self.add_network(NetworkDriver::Overlay, subnets, change)
    }

    /// Adds a bridge network, whose addresses each node allocates.
    pub(crate) fn add_bridge(&mut self) -> NetworkId {
        self.add_bridge_with(|_| {})
    }

    pub(crate) fn add_bridge_with(&mut self, change: impl FnOnce(&mut NetworkSpec)) -> NetworkId {
        self.add_network(NetworkDriver::Bridge, vec![], change)
    }

    pub(crate) fn add_network(
        &mut self,
        driver: NetworkDriver,
        subnets: Vec<Subnet>,
        change: impl FnOnce(&mut NetworkSpec),
    ) -> NetworkId {
        let number = self.networks.len() as u128 + 1;
        let id = NetworkId::from_number(number);
        let mut spec =
            NetworkSpec { name: format!("net{number}"), driver, ..NetworkSpec::default() };
        spec.ipv6 = subnets.iter().any(|subnet| subnet.gateway.is_ipv6());
        change(&mut spec);
        let network = Network { id, meta: Meta::default(), spec, subnets };
        self.networks.push(Arc::new(network));
        id
    }

    /// Adds service 1, to which new tasks belong, with a published port and these virtual IPs.
    pub(crate) fn publish_service(&mut self, addresses: &[(NetworkId, &str)]) {
        let virtual_ip =
            |&(network, text): &(_, &str)| VirtualIp { network, address: text.parse().unwrap() };
        self.services.push(ServiceEndpoint {
            service: ServiceId::from_number(1),
            name: "web".to_owned(),
            mode: EndpointMode::Vip,
            affinity: Affinity::None,
            candidate_share: 0,
            routing: types::endpoint_table::Routing::default(),
            ports: vec![PublishedPort {
                published_port: PUBLISHED_PORT,
                target_port: TARGET_PORT,
                ..PublishedPort::default()
            }],
            own_addresses: vec![],
            virtual_ips: addresses.iter().map(virtual_ip).collect(),
            aliases: vec![],
        });
    }

    /// Connects another host to the physical network. Returns its address, which ends in `number`.
    pub(crate) fn connect_host(&self, machine: &Namespace, number: u8) -> IpAddr {
        self.wire.connect(machine, "eth0", number).unwrap();
        WIRE.address(number).into()
    }

    /// Sends the endpoint table to every node, like the managers.
    pub(crate) fn send_endpoint_table(&self) {
        for node in &self.nodes {
            let Some(daemon) = &node.daemon else { continue };
            daemon.set_view(Arc::new(self.inputs_of(node)));
        }
    }

    pub(crate) fn inputs_of(&self, node: &Node) -> NetworkInputs {
        let peer = |node: &Node| Peer {
            node: node.id,
            index: node.index,
            data_path: node.data_path.clone(),
            wireguard_keys: vec![node.key.public().0],
            alive: true,
            seen_address: None,
            is_relay: false,
        };
        let networks = self.networks.iter();
        let services = self.services.iter().cloned();
        let endpoints = EndpointTable {
            settings: Some(NetworkSettings {
                index: node.index,
                data_path_port: DATA_PATH_PORT_DEFAULT,
                proxy: None,
                is_mesh: false,
                obeys_firewall: true,
                wireguard_port: None,
                protected_nodes: self.protected_nodes.clone(),
                gossip_keys: vec![],
            }),
            networks: networks.map(|network| (network.id, Arc::clone(network))).collect(),
            tasks: self.tasks.iter().map(|task| (task.task, Arc::new(task.clone()))).collect(),
            services: services.map(|service| (service.service, Arc::new(service))).collect(),
            peers: self.nodes.iter().map(|node| (node.id, Arc::new(peer(node)))).collect(),
        };
        NetworkInputs::new(node.id, node.data_path.clone(), Arc::new(endpoints))
    }

    /// Like [`Self::run_task_with_sandbox`], but only returns the position of the container.
    pub(crate) async fn run_task(
        &mut self,
        node: usize,
        attachments: &[(NetworkId, &str)],
    ) -> usize {
        let (position, _) = self.run_task_with_sandbox(node, attachments).await;
        position
    }

    /// Runs a task of service 1 on a node, with these addresses on each network: separated by
    /// spaces, or [`ANY_ADDRESS`]. Returns the position of its container, and its interfaces.
    pub(crate) async fn run_task_with_sandbox(
        &mut self,
        node: usize,
        addresses: &[(NetworkId, &str)],
    ) -> (usize, Sandbox) {
        let task = TaskId::from_number(self.tasks.len() as u128 + 1);
        let attachments: Vec<_> =
            addresses.iter().map(|(network, text)| attachment(*network, text)).collect();
        self.tasks.push(TaskEndpoint {
            task,
            service: ServiceId::from_number(1),
            slot: 1,
            node: self.nodes[node].id,
            name: format!("task.{}", self.tasks.len()),
            hostname: String::new(),
            attachments: attachments.clone(),
            serving: true,
            early_clients: EarlyClients::None,
            weight: 1,
            may_have_rival: false,
            is_listed_early: false,
            shared_address: None,
            other_routes: vec![],
            is_candidate: false,
        });
        self.send_endpoint_table();
        let container = Namespace::new();
        let request = NetworkRequest { blocked: self.blocked, ..request(attachments, vec![]) };
        let sandbox = self.daemon(node).reserve(task, request).await.unwrap();
        self.daemon(node).attach(task, container.pid()).await.unwrap();
        self.containers.push((task, container));
        (self.containers.len() - 1, sandbox)
    }

    pub(crate) fn container(&self, position: usize) -> &Namespace {
        let (_, namespace) = &self.containers[position];
        namespace
    }

    pub(crate) async fn send_table_and_converge(&self) {
        self.send_endpoint_table();
        self.await_all_converged().await;
    }

    pub(crate) async fn await_all_converged(&self) {
        for node in 0..self.nodes.len() {
            self.await_converged(node).await;
        }
    }

    /// Waits until a node has no differences to repair. Each `verify` waits for a pass.
    pub(crate) async fn await_converged(&self, node: usize) {
        let start = Instant::now();
        loop {
            let differences = self.daemon(node).verify().await.unwrap();
            if differences.is_empty() {
                return;
            }
            assert!(start.elapsed() < TIMEOUT, "still different: {differences:?}");
        }
    }
}

/// An attachment to a network with these addresses, which are separated by spaces.
pub(crate) fn attachment(network: NetworkId, text: &str) -> NetworkAttachment {
    let addresses = text.split_ascii_whitespace().map(|word| word.parse().unwrap()).collect();
    NetworkAttachment { network, addresses, aliases: vec![] }
}

/// The request of a task with these attachments and ports.
pub(crate) fn request(
    attachments: Vec<NetworkAttachment>,
    host_ports: Vec<PublishedPort>,
) -> NetworkRequest {
    NetworkRequest::new("web.1".to_owned(), attachments, host_ports)
}

/// Whether the output of `ip` with these arguments contains `text`.
pub(crate) fn ip_shows(namespace: &Namespace, arguments: &str, text: &str) -> bool {
    namespace.ip(arguments).contains(text)
}
