//! The machine of a worker: simulated containers, and a complete worker while it is on.

use std::sync::Arc;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::transport::Channel;
use types::reboot::BootId;
use types::{NodeId, System};
use worker::{AnnouncementService, DialError, Files, ManagerDialer, Options, Worker};

use super::{Port, network};
use crate::sim_executor::SimExecutor;

pub struct WorkerMachine {
    pub node_id: NodeId,
    pub executor: SimExecutor,
    pub boot_id: BootId,
    network_port: Port,
    system: System,
    /// The worker's state and its task records, which both survive a restart of the worker.
    state: Files,
    records: Files,
    running: Option<Worker>,
}

impl WorkerMachine {
    /// Starts a worker that knows the managers at these addresses.
    pub(super) fn start(port: Port, managers: Vec<String>, system: System) -> Self {
        let node_id = port.node_id().expect("workers have certificates");
        Self::start_named(node_id.as_str(), port, managers, system)
    }

    /// Starts another machine with the identity of this one, as a copy of its disk would.
    #[must_use]
    pub fn start_copy(&self, hostname: &str, managers: Vec<String>) -> Self {
        Self::start_named(hostname, self.network_port.clone(), managers, self.system.clone())
    }

    fn start_named(hostname: &str, port: Port, managers: Vec<String>, system: System) -> Self {
        let mut machine = Self {
            node_id: port.node_id().expect("workers have certificates"),
            executor: SimExecutor::new(hostname),
            boot_id: BootId::new(hostname).expect("hostnames are not empty"),
            network_port: port,
            system,
            state: Files::in_memory(),
            records: Files::in_memory(),
            running: None,
        };
        machine.run(managers);
        machine
    }

    /// Runs a worker as the daemon does, with simulated containers and connections.
    fn run(&mut self, managers: Vec<String>) {
        self.network_port.set_power(true);
        // Managers call this service to announce their addresses.
        let announcements = watch::Sender::default();
        let routes = Routes::new(AnnouncementService::server(announcements.clone()));
        let engine = self.executor.engine();
        engine.networks.set_node_addresses(
            self.node_id,
            vec![],
            types::network::MANAGER_PORT_DEFAULT,
        );
        let options = Options {
            node_id: self.node_id,
            boot_id: Some(self.boot_id.clone()),
            refused_as_copy: CancellationToken::new(),
            managers,
            announcements,
            dialer: Arc::new(self.network_port.clone()),
            executor: engine.executor,
            networks: engine.networks,
            state: self.state.clone(),
            records: self.records.clone(),
            notices: watch::Sender::default(),
            permissions: worker::ContainerPermissions::default(),
            events: worker::NodeEvents::new(&worker::events::Journal::default()),
            connected: watch::Sender::default(),
            activity: types::Activity::default(),
            tls: watch::Sender::default().subscribe(),
            system: self.system.clone(),
        };
        let worker = Worker::start(options, engine.containers.as_ref());
        // A worker has no IP address, so it listens with its node ID as address.
        let incoming = self.network_port.listen(self.node_id.as_str());
        let serving = network::serve(routes, incoming);
        worker.tasks().spawn("announcements", serving);
        self.running = Some(worker);
    }

    /// The worker, unless the machine is off.
    pub fn worker(&self) -> Option<&Worker> {
        self.running.as_ref()
    }

    /// Ends the worker without warning. The containers keep running, and the machine stays on.
    pub fn kill_daemon(&mut self) {
        self.running = None;
    }

    /// Ends the worker without warning, and starts another one. The containers keep running.
    pub fn restart(&mut self, managers: Vec<String>) {
        self.kill_daemon();
        self.run(managers);
    }

    /// Ends the worker and its containers without warning, and starts with another boot ID.
    pub fn reboot(&mut self, managers: Vec<String>) {
        self.executor = SimExecutor::new(self.node_id.as_str());
        self.records = Files::in_memory();
        self.boot_id = BootId::new(&format!("{}+", self.boot_id)).expect("it is not empty");
        self.restart(managers);
    }

    /// The power fails for good: the worker ends without warning, and its containers with it.
    pub fn crash_machine(&mut self) {
        self.network_port.set_power(false); // The machine no longer answers gossip.
        self.network_port.unplug(); // Its connections close.
        self.kill_daemon();
        self.executor = SimExecutor::new(self.node_id.as_str());
    }
}

#[boxed::future]
impl ManagerDialer for Port {
    async fn dial(&self, addr: &str) -> Result<Channel, DialError> {
        raft::Dialer::dial(self, addr).await
    }
}
