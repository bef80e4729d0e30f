//! A cluster in one process without sockets, directories and a real clock: complete managers with
//! Raft, and complete workers with simulated containers.
//!
//! Run it on a runtime with a paused clock (`#[tokio::test(start_paused = true)]`), so that waiting
//! takes no real time. [`Network`] separates nodes, and a manager can lose its process or its
//! machine and start again with the same disk. A [`Port`] attaches a node, like a port of a switch.

mod daemon;
mod network;
mod quality;
mod worker_machine;

use std::sync::Arc;
use std::time::Duration;

use identity::{NodeIdentity, PrivateKey};
use manager::{Bootstrap, InitialState, Manager, Parts};
use proto::ca::IssueNodeCertificateRequest;
use proto::ca::ca_client::CaClient;
use raft::{DataKey, MemoryDisk};
use tokio::time::Instant;
use tokio_util::task::TaskTracker;
use types::container_spec::Mount;
use types::id::RandomSource as _;
use types::node::Availability;
use types::service::ServiceMode;
use types::{
    ClusterId, ClusterSpec, NodeId, NodeRole, ServiceSpec, System, Task, TaskState, Timestamp,
};

pub use network::{Network, Port};
pub use worker_machine::WorkerMachine;

use crate::scenario::{CountedIds, EPOCH};

/// Simulated time after which a condition counts as not met.
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub struct Simulation {
    /// The managers, including stopped ones.
    pub managers: Vec<ManagerMachine>,
    /// The workers, including stopped ones.
    pub workers: Vec<WorkerMachine>,
    pub network: Network,
    cluster_id: ClusterId,
    /// The simulated clock, and the source of IDs, which counts up.
    system: System,
    /// The tasks that stop managers which have crashed or left the Raft group.
    stopping: TaskTracker,
}

pub struct ManagerMachine {
    pub node_id: NodeId,
    /// Its address, `ip:port`.
    pub addr: String,
    /// Its Raft log and snapshot.
    pub disk: MemoryDisk,
    /// Whether it has crashed and was not restarted. A demoted node is on, but runs no manager.
    pub is_off: bool,
    /// The manager and its access to the network, while it runs.
    running: Option<(Arc<Manager>, Port)>,
}

/// The kind of crash, which determines what a manager loses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The process dies: all its writes reach the disk.
    Process,
    /// The power fails: writes since the last sync are lost as well.
    Power,
}

impl ManagerMachine {
    pub fn manager(&self) -> Option<&Manager> {
        self.running.as_ref().map(|(manager, _)| &**manager)
    }
}

impl Simulation {
    /// Creates a cluster and waits until all its managers are members of the Raft group.
    pub async fn start(managers: usize, workers: usize) -> Self {
        let started_at = Instant::now();
        let clock = move || EPOCH.plus(started_at.elapsed()); // Starts at a fixed, nonzero time.
        let system = System::new(clock, CountedIds::default());
        let spec = ClusterSpec::default();
        let availability = Availability::Active;
        let initial =
            InitialState::generate(spec, availability, identity::NODE_VALIDITY_MIN, &system)
                .expect("the system has randomness");
        let mut simulation = Self {
            managers: vec![],
            workers: vec![],
            network: Network::default(),
            cluster_id: initial.cluster.id,
            system,
            stopping: TaskTracker::new(),
        };
        let node_id = initial.node.id;
        let bootstrap = Bootstrap::Create(Box::new((initial.cluster, initial.node)));
        simulation.add_machine(node_id, bootstrap).await;
        for _ in 1..managers {
            simulation.add_manager().await;
        }
        for _ in 0..workers {
            simulation.add_worker().await;
        }
        simulation
    }

    /// Adds a manager and waits until it is a member of the Raft group.
    pub async fn add_manager(&mut self) {
        let node_id = self.register_node(NodeRole::Manager).await;
        let bootstrap = Bootstrap::Join(self.addrs());
        let index = self.add_machine(node_id, bootstrap).await;
        let has_joined = |manager: &Manager| *manager.joined().borrow();
        let is_member =
            |simulation: &Self| simulation.managers[index].manager().is_some_and(has_joined);
        self.until("the manager has joined", is_member).await;
    }

    pub async fn add_worker(&mut self) {
        let node_id = self.register_node(NodeRole::Worker).await;
        let port = self.network.port(self.identity(node_id, NodeRole::Worker));
        let worker = WorkerMachine::start(port, self.addrs(), self.system.clone());
        self.workers.push(worker);
    }

    /// Stops a manager without warning. Its disk remains.
    pub fn crash(&mut self, index: usize, loss: Loss) {
        let machine = &mut self.managers[index];
        machine.is_off = true;
        let Some((manager, port)) = machine.running.take() else { return };
        port.unplug();
        match loss {
            Loss::Process => machine.disk.detach(),
            Loss::Power => machine.disk.lose_unsynced(),
        }
        // The manager has lost its network and disk, so its orderly stop has no effect on the test.
        self.stopping.spawn(async move { manager.stop().await });
    }

    /// Starts a stopped manager with its disk.
    pub async fn restart(&mut self, index: usize) {
        self.managers[index].is_off = false;
        let bootstrap = Bootstrap::Join(self.addrs());
        self.run_manager(index, bootstrap).await;
    }

    async fn add_machine(&mut self, node_id: NodeId, bootstrap: Bootstrap) -> usize {
        let index = self.managers.len();
        self.managers.push(ManagerMachine {
            node_id,
            addr: format!("10.0.0.{}:2377", index + 1),
            disk: MemoryDisk::default(),
            is_off: false,
            running: None,
        });
        self.run_manager(index, bootstrap).await;
        index
    }

    /// Runs a manager as the daemon does, with simulated connections.
    async fn run_manager(&mut self, index: usize, bootstrap: Bootstrap) {
        let identity = self.identity(self.managers[index].node_id, NodeRole::Manager);
        let machine = &mut self.managers[index];
        let (port, incoming) = self.network.listen(identity, &machine.addr);
        let next_number = u128::from_be_bytes(self.system.random().bytes());
        let member_id = u64::try_from(next_number).expect("the simulated source counts up from 1");
        let log_key = DataKey::new([7; 32]); // Any key works, if it is the same after a restart.
        let gossip_port = port.clone();
        let no_certificate = None;
        let parts = Parts {
            internet: Arc::new(manager::acme::Offline),
            node_id: machine.node_id,
            advertise_addr: machine.addr.clone(),
            raft: raft::Options::in_memory(machine.disk.clone(), member_id, log_key),
            dialer: Arc::new(port.clone()),
            nodes: Arc::new(port.clone()),
            answers: Arc::new(move |node| gossip_port.answers_gossip(node)),
            tls: transport::Tls::new(no_certificate).expect("there is no identity to reject"),
            cert_expiry_min: identity::NODE_VALIDITY_MIN,
            secret_drivers: Arc::default(),
            events: None,
            registry: None,
            own_images: None,
            port_prober: None,
            system: self.system.clone(),
        };
        let manager = Manager::start(parts, bootstrap).await.expect("the disk is intact");
        let serving = network::serve(manager.routes(), incoming);
        manager.tasks().spawn("services for other nodes", serving);
        machine.running = Some((Arc::new(manager), port));
    }

    /// Requests a certificate like a new node, and returns its ID.
    async fn register_node(&mut self, role: NodeRole) -> NodeId {
        let leader = &self.managers[self.wait_for_leader().await];
        let state = leader.manager().expect("leaders run").store().state();
        let root = &state.cluster().expect("it was created").root_ca;
        let token = match role {
            NodeRole::Worker => root.worker_token.clone(),
            NodeRole::Manager => root.manager_token.clone(),
        };
        let anonymous = self.network.anonymous_port();
        let channel = raft::Dialer::dial(&anonymous, &leader.addr)
            .await
            .expect("the leader accepts connections");
        let key = PrivateKey::generate().expect("the system has randomness");
        let request = IssueNodeCertificateRequest {
            csr_pem: key.csr_pem().expect("the key is valid"),
            token,
            ..IssueNodeCertificateRequest::default()
        };
        let issued = CaClient::new(channel)
            .issue_node_certificate(request)
            .await
            .expect("the token is valid");
        issued.node_id.parse().expect("managers send valid IDs")
    }

    fn identity(&self, node_id: NodeId, role: NodeRole) -> NodeIdentity {
        NodeIdentity {
            node_id,
            role,
            cluster_id: self.cluster_id,
            cert_not_before: EPOCH,
            cert_not_after: Timestamp(u64::MAX),
        }
    }

    /// Addresses of all managers, including stopped ones.
    pub fn addrs(&self) -> Vec<String> {
        self.managers.iter().map(|manager| manager.addr.clone()).collect()
    }

    /// Index of the leader, if there is exactly one among the running managers.
    pub fn leader(&self) -> Option<usize> {
        let is_leader = |manager: &Manager| manager.status().raft.is_leader;
        let leads = |machine: &ManagerMachine| machine.manager().is_some_and(is_leader);
        let mut leaders = (0..self.managers.len()).filter(|index| leads(&self.managers[*index]));
        let first = leaders.next()?;
        if leaders.next().is_some() { None } else { Some(first) }
    }

    /// Waits for a leader and returns its index.
    pub async fn wait_for_leader(&self) -> usize {
        self.until("there is a leader", |simulation| simulation.leader().is_some()).await;
        self.leader().expect("no other task has run since the check")
    }

    pub async fn create_service(&self, name: &str, replicas: u64) {
        self.create_service_with_mounts(name, replicas, vec![]).await;
    }

    pub async fn create_service_with_mounts(&self, name: &str, replicas: u64, mounts: Vec<Mount>) {
        let mut spec = ServiceSpec {
            name: name.to_owned(),
            mode: ServiceMode::Replicated { replicas },
            ..ServiceSpec::default()
        };
        let container = &mut Arc::make_mut(&mut spec.task).container;
        container.image = "web:1".into();
        container.mounts = mounts;
        let leader = &self.managers[self.wait_for_leader().await];
        let api = leader.manager().expect("leaders run").api();
        api.create_service(spec).await.expect("the spec is valid");
    }

    /// The manager that leads, if there is exactly one.
    pub fn leading_manager(&self) -> Option<&Manager> {
        self.managers[self.leader()?].manager()
    }

    /// Running tasks of a service, according to the leader.
    pub fn running(&self, service_name: &str) -> Vec<Arc<Task>> {
        let Some(manager) = self.leading_manager() else { return vec![] };
        let state = manager.store().state();
        let Some(service) = state.service_by_name(service_name) else { return vec![] };
        let runnable = state.tasks_of_service(service.id).filter(|task| task.is_runnable());
        runnable.filter(|task| task.status.state == TaskState::Running).cloned().collect()
    }

    /// Waits until a condition is met.
    ///
    /// # Panics
    /// If it takes more than two minutes of simulated time.
    pub async fn until(&self, what: &str, condition: impl Fn(&Self) -> bool) {
        let started_at = Instant::now();
        while !condition(self) {
            assert!(started_at.elapsed() < TIMEOUT, "not in time: {what}");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
