//! A lab: nodes that a bridge connects. The network namespace of the bridge is the hub, which acts
//! as a host outside of the cluster. Everything is removed when the lab is dropped.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use test_machine::cgroup::Cgroup;
use test_machine::network::{BRIDGE, HUB, Network, Subnet};
use test_machine::{Namespace, leftovers, run};

use crate::image::{ImageRecipe, write_archive, write_example_image};
use crate::ipv6::Router;
use crate::{HostOptions, Node, Programs, http, wait_ok};

/// Number of labs that this process has created, for unique names.
static LAB_COUNT: AtomicU32 = AtomicU32::new(0);

/// The directory in which `ip netns` keeps the names of namespaces.
const NAMESPACES_DIR: &str = "/run/netns";

/// Prefix in the router advertisements on the hub network.
const AUTOCONF_PREFIX: Ipv6Addr = Ipv6Addr::new(0xfd79, 0, 0, 0, 0, 0, 0, 0);

/// The variable that is set on an emulated machine, which is too slow for a heartbeat every second.
pub const EMULATED_VAR: &str = "SWARM_TEST_EMULATED";
/// If this variable is set, new swarms without a mesh decline encryption, so that a benchmark shows
/// its cost.
const PLAIN_VAR: &str = "SWARM_BENCH_PLAIN";
/// The option of `init` with which overlay networks are only encrypted on request.
pub const NO_ENCRYPTION: &str = "--no-encrypt-all";

const FETCH_TIMEOUT: Duration = Duration::from_secs(2);
const MANAGER_PORT: u16 = 2377;
const LOG_LINES_AFTER_PANIC: usize = 40;

#[derive(Clone, Debug)]
pub struct LabOptions {
    pub programs: Programs,
    /// Parent of the lab's temporary directory, which contains state and logs.
    pub parent_dir: PathBuf,
    /// Additional options of all daemons.
    pub daemon_args: Vec<String>,
    pub host: HostOptions,
    /// Keep directory, namespaces and processes on drop, for manual inspection.
    pub keep: bool,
}

impl LabOptions {
    /// Default options: files are in the system's temporary directory.
    #[must_use]
    pub fn new(programs: Programs) -> Self {
        Self {
            programs,
            parent_dir: std::env::temp_dir(),
            daemon_args: vec![],
            host: HostOptions::default(),
            keep: false,
        }
    }
}

/// The nodes of a test, with their networks and files.
pub struct Lab {
    name: String,
    dir: PathBuf,
    options: LabOptions,
    nodes: Vec<Node>,
    /// One per network. The hub of `network` is last, as [`Self::namespaces`] promises.
    hubs: Vec<NamedNamespace>,
    network: Network,
    /// Only with [`HostOptions::second_interface`].
    private: Option<Network>,
    /// Only with [`HostOptions::ipv6_autoconf`].
    router: Option<Router>,
}

/// A network namespace with a name for `ip -n` and other programs. It is deleted on drop.
pub(crate) struct NamedNamespace {
    name: String,
    /// Whether the namespace remains after this value is dropped.
    is_kept: bool,
}

impl NamedNamespace {
    /// Creates the namespace, and returns its owner and a handle for entering it.
    pub(crate) fn create(name: String, options: &LabOptions) -> Result<(Self, Namespace)> {
        run(Command::new("ip").args(["netns", "add", &name]))?;
        let owner = Self { name, is_kept: options.keep };
        let namespace = Namespace::open(Path::new(NAMESPACES_DIR).join(owner.name()))?;
        namespace.initialize()?;
        Ok((owner, namespace))
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }
}

impl Drop for NamedNamespace {
    fn drop(&mut self) {
        if !self.is_kept {
            // An error is ignored, because `drop` may run while a test is already panicking.
            drop(run(Command::new("ip").args(["netns", "del", &self.name])));
        }
    }
}

impl Lab {
    /// Creates the hub network and the directory, without nodes.
    pub fn new(options: LabOptions) -> Result<Self> {
        if let Some(reason) = options.host.unavailable() {
            bail!("a lab cannot run here: {reason}");
        }
        let name = unused_name(&options.parent_dir);
        let mut hubs = Vec::new();
        let mut create_network = |suffix: &str, subnet| {
            let (named_hub, hub) = NamedNamespace::create(format!("{name}-{suffix}"), &options)?;
            hubs.push(named_hub);
            Network::with_hub(hub, subnet)
        };
        let host = &options.host;
        let create_private = || create_network("private", Subnet::PRIVATE);
        let private = host.second_interface.then(create_private).transpose()?;
        let network = create_network("hub", Subnet::NODES)?;
        let router =
            host.ipv6_autoconf.then(|| Router::start(network.hub(), BRIDGE, AUTOCONF_PREFIX));
        let dir = options.parent_dir.join(&name);
        std::fs::create_dir_all(&dir).with_context(|| format!("making {}", dir.display()))?;
        Ok(Self { name, dir, options, nodes: Vec::new(), hubs, network, private, router })
    }

    /// Directory of the lab, with one directory per node for state and logs.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub fn programs(&self) -> &Programs {
        &self.options.programs
    }

    /// Sets the programs for the nodes that are added from now on.
    pub fn install(&mut self, programs: Programs) {
        self.options.programs = programs;
    }

    /// Adds a node and powers it on, without starting its daemon. Returns its index, from 0.
    pub fn add_node(&mut self) -> Result<usize> {
        let index = self.nodes.len();
        // The number selects the name and the addresses of the node.
        let number = u8::try_from(index + 1).context("a lab has too many nodes")?;
        let node = Node::new(&self.name, &self.network, number, &self.dir, &self.options)?;
        if let Some(private) = &self.private {
            private.connect(node.net(), "eth1", number)?;
            if index == 0 {
                self.add_routes_between_networks(private, &node)?;
            }
        }
        self.nodes.push(node);
        self.nodes[index].power_on()?;
        Ok(index)
    }

    /// Adds routes between the hub and the private network through this node.
    fn add_routes_between_networks(&self, private: &Network, node: &Node) -> Result<()> {
        let hub = self.network.hub();
        let private_hub = private.hub();
        Subnet::PRIVATE.route(hub, node.address())?;
        Subnet::NODES.route(private_hub, node.private_address())?;
        let has_ipv6 = Path::new("/proc/sys/net/ipv6").exists();
        if has_ipv6 {
            Subnet::PRIVATE.route(hub, node.address_v6())?;
            Subnet::NODES.route(private_hub, node.private_address_v6())?;
        }
        Ok(())
    }

    pub fn node(&self, index: usize) -> &Node {
        &self.nodes[index]
    }

    pub fn node_mut(&mut self, index: usize) -> &mut Node {
        &mut self.nodes[index]
    }

    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// Waits until the swarm has a leader, and returns its index.
    #[track_caller]
    pub fn leader(&self) -> usize {
        wait_ok("a leader", || self.current_leader())
    }

    /// Index of the leader, according to the first node that is powered on.
    pub(crate) fn current_leader(&self) -> Result<usize> {
        let leader = self.first_powered()?.leader()?;
        let index = self.nodes.iter().position(|node| node.name() == leader);
        index.with_context(|| format!("the lab has no node {leader:?}"))
    }

    #[track_caller]
    pub fn wait_nodes_ready(&self, count: usize) {
        wait_ok("the nodes to be ready", || self.check_nodes_ready(count));
    }

    pub(crate) fn check_nodes_ready(&self, count: usize) -> Result<()> {
        let statuses = self.first_powered()?.ctl(&["node", "ls", "--format", "{{.Status}}"])?;
        let ready_count = statuses.lines().filter(|status| *status == "Ready").count();
        ensure!(ready_count == count, statuses);
        Ok(())
    }

    /// Like [`Node::wait_running`], on the first node that is powered on.
    #[track_caller]
    pub fn wait_running(&self, service: &str, count: usize) {
        self.first_powered().expect("a node is powered on").wait_running(service, count);
    }

    /// The node that answers queries about the swarm. Managers have the lowest indexes.
    fn first_powered(&self) -> Result<&Node> {
        self.nodes.iter().find(|node| node.is_on()).context("all nodes are powered off")
    }

    /// PIDs of the nodes' init processes on the host. Killing them ends the lab.
    pub fn pids(&self) -> Vec<u32> {
        self.nodes.iter().filter_map(Node::pid).collect()
    }

    /// The network namespace with the bridge `br0`, which connects the nodes.
    pub fn hub(&self) -> &Namespace {
        self.network.hub()
    }

    /// Names of all network namespaces.
    pub fn namespaces(&self) -> Vec<String> {
        let nodes = self.nodes.iter().map(Node::namespace);
        let hubs = self.hubs.iter().map(NamedNamespace::name);
        nodes.chain(hubs).map(str::to_owned).collect()
    }

    /// Fetches a page from a client outside the cluster and returns its body.
    pub fn fetch(&self, address: IpAddr, port: u16, path: &str) -> Result<String> {
        self.outside(|| http::get(SocketAddr::new(address, port), path, FETCH_TIMEOUT))
    }

    /// Runs `work` on a thread in the hub's network namespace, outside the cluster.
    pub fn outside<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        self.network.hub().inside(work)
    }

    /// Starts a thread in the hub's network namespace.
    pub fn stay_outside<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> std::thread::JoinHandle<Result<T>> {
        self.network.hub().spawn(work)
    }

    /// The hub's own IPv4 and IPv6 address, as nodes see a client there.
    pub fn outside_addresses(&self) -> [IpAddr; 2] {
        addresses_of_hub(Subnet::NODES)
    }

    /// Address of the DNS server that all nodes use. The hub has it, but answers no queries.
    pub fn dns_server(&self) -> IpAddr {
        Subnet::dns_server().into()
    }

    /// Runs `work` in the hub of the private network ([`HostOptions::second_interface`]).
    pub fn in_private<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        self.private.as_ref().context("no private network")?.hub().inside(work)
    }

    /// Addresses of the private network's hub. The main hub reaches them through the first node.
    pub fn private_addresses(&self) -> [IpAddr; 2] {
        addresses_of_hub(Subnet::PRIVATE)
    }

    /// Gives the hub `count` more addresses, so that a test can act as several clients.
    pub fn more_outside_addresses(&self, count: u8) -> Result<Vec<IpAddr>> {
        // `HUB` is the last part of the hub's address. The new addresses lie below `HUB - 1`.
        let first = (HUB - 1).checked_sub(count).context("more addresses than the network has")?;
        (first..HUB - 1)
            .map(|number| {
                let address = Subnet::NODES.address(number);
                let hub = self.network.hub();
                hub.ip(&format!("addr add {address}/24 dev {BRIDGE}"))?;
                Ok(address.into())
            })
            .collect()
    }

    /// Creates a swarm in a lab without daemons, and adds the nodes that it lacks. The first runs
    /// `swarmctl init`, the next `managers - 1` join as managers, the others as workers.
    pub fn form_swarm(&mut self, managers: usize, workers: usize) -> Result<()> {
        self.form_swarm_with(managers, workers, &[])
    }

    /// Like [`Self::form_swarm`], with options for `swarmctl init`.
    pub fn form_swarm_with(
        &mut self,
        managers: usize,
        workers: usize,
        options: &[&str],
    ) -> Result<()> {
        for index in 0..managers + workers {
            if index == self.nodes.len() {
                self.add_node()?;
            }
            self.nodes[index].start_daemon()?;
        }
        let advertise = self.nodes[0].address().to_string();
        let mut init = [&["init", "--advertise-addr", &advertise], options].concat();
        if std::env::var_os(EMULATED_VAR).is_some() {
            init.push("--dispatcher-heartbeat=10s");
        }
        let has_chosen = options.iter().any(|option| ["--mesh", NO_ENCRYPTION].contains(option));
        if std::env::var_os(PLAIN_VAR).is_some() && !has_chosen {
            init.push(NO_ENCRYPTION);
        }
        self.nodes[0].ctl(&init)?;
        for index in 1..managers + workers {
            let role = if index < managers { "manager" } else { "worker" };
            self.join(index, role)?;
        }
        Ok(())
    }

    /// Joins a node to the swarm of the first one. `role` is `manager` or `worker`.
    pub fn join(&self, index: usize, role: &str) -> Result<()> {
        let first = &self.nodes[0];
        let node = &self.nodes[index];
        let token = first.ctl(&["join-token", "-q", role])?;
        let advertise = node.address().to_string();
        let remote = format!("{}:{MANAGER_PORT}", first.address());
        node.ctl(&["join", "--token", token.trim(), "--advertise-addr", &advertise, &remote])?;
        Ok(())
    }

    pub fn load_image(&self, recipe: &ImageRecipe<'_>) -> Result<()> {
        let archive = self.dir.join("image.tar");
        write_archive(recipe, &archive)?;
        self.load_archive(&archive)
    }

    /// Loads `web:VERSION`, the example image, on every node.
    pub fn load_example(&self, version: &str) -> Result<()> {
        let archive = self.dir.join(format!("web-{version}.tar"));
        write_example_image(&self.options.programs.web, version, &archive)?;
        self.load_archive(&archive)
    }

    /// Loads `web:1` and `web:2` on every node.
    pub fn load_examples(&self) -> Result<()> {
        self.load_example("1")?;
        self.load_example("2")
    }

    pub fn load_archive(&self, archive: &Path) -> Result<()> {
        for node in &self.nodes {
            node.ctl(&["image", "load", &archive.to_string_lossy()])?;
        }
        Ok(())
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if self.options.keep {
            for node in &mut self.nodes {
                node.leave_running();
            }
            return;
        }
        let panicking = std::thread::panicking();
        for node in &mut self.nodes {
            node.power_off();
            if panicking {
                eprintln!("--- {} ---\n{}", node.name(), node.log_tail(LOG_LINES_AFTER_PANIC));
            }
        }
        drop(self.router.take()); // Stops its thread before the hub is deleted.
        if let Err(error) = Cgroup::new(&self.name).remove() {
            eprintln!("{error:#}");
        }
        // In parallel, because with the mount option `discard` each file can take milliseconds.
        // Errors are ignored here, because the removal of the whole directory reports what remains.
        std::thread::scope(|scope| {
            for node in &self.nodes {
                scope.spawn(|| std::fs::remove_dir_all(node.dir()));
            }
        });
        if let Err(error) = std::fs::remove_dir_all(&self.dir) {
            eprintln!("removing {}: {error}", self.dir.display());
        }
    }
}

/// A name for a new lab. A run that was killed or kept may have had the same process ID, so names
/// that still have a namespace, a directory or a cgroup are skipped.
fn unused_name(parent_dir: &Path) -> String {
    loop {
        // The name is like `swl1234x0`: "swarm lab", the process ID, and a counter.
        let name =
            format!("swl{}x{}", std::process::id(), LAB_COUNT.fetch_add(1, Ordering::Relaxed));
        let prefix = format!("{name}-");
        let mut namespaces = std::fs::read_dir(NAMESPACES_DIR).into_iter().flatten().flatten();
        let has_namespace =
            namespaces.any(|file| file.file_name().to_string_lossy().starts_with(&prefix));
        let has_dir = parent_dir.join(&name).exists();
        if !has_namespace && !has_dir && leftovers::cgroups(&name).is_empty() {
            return name;
        }
    }
}

fn addresses_of_hub(subnet: Subnet) -> [IpAddr; 2] {
    [subnet.address(HUB).into(), subnet.address_v6(HUB).into()]
}
