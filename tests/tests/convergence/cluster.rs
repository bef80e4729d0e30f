//! A simulated cluster ([`World`]) behind the real control API.

use std::sync::Arc;

use manager::control_api::{
    ControlApi, Error, LeaderRequests, LogStream, MembershipStatus, RaftMember,
};
use parking_lot::{Mutex, MutexGuard};
use store::{Action, Propose, ProposeError, State, Store};
use swarm_tests::scenario::{Machine, World};
use transport::authorize::Caller;
use types::logs::{LogOptions, LogSelector};
use types::network_check::NodeCheck;
use types::{ContainerRequest, NodeId, System, Version};

use crate::convergence::random::Random;

/// The only manager. It commits proposals directly to the world, without Raft.
pub(super) struct Manager {
    world: Mutex<World>,
    store: Store,
}

impl Manager {
    /// Starts a cluster whose nodes have the label `zone`. Returns its manager and API.
    pub(super) fn start(node_count: u128) -> (Arc<Self>, ControlApi) {
        let mut world = World::default();
        // The first edit creates the cluster object.
        world.edit_cluster(|_| {});
        let mut machine = Machine::default();
        machine.spec.labels.insert("zone".to_owned(), "a".to_owned());
        for _ in 0..node_count {
            world.add_node(&machine);
        }
        let manager = Arc::new(Self { world: Mutex::new(world), store: Store::new() });
        manager.publish();
        let manager_for_clock = Arc::clone(&manager);
        let seed = 0;
        let system = System::new(move || manager_for_clock.world().now(), Random::new(seed));
        // The manager implements all three traits that the API needs.
        let store = manager.store.clone();
        let api = ControlApi::new(store, manager.clone(), manager.clone(), manager.clone());
        (
            manager,
            api.as_caller(Caller::Local)
                .with_system(system)
                .accepting(types::risk::RiskKinds::all()),
        )
    }

    pub(super) fn world(&self) -> MutexGuard<'_, World> {
        self.world.lock()
    }

    /// Copies the state of the world to the store that the control API reads, and returns it.
    pub(super) fn publish(&self) -> Arc<State> {
        self.store.replace(self.world().state().clone());
        self.store.state()
    }
}

#[boxed::future]
impl Propose for Manager {
    async fn propose(&self, actions: Vec<Action>) -> Result<Version, ProposeError> {
        self.world().commit(actions)?;
        Ok(self.publish().version())
    }

    async fn read_barrier(&self) -> Result<(), ProposeError> {
        Ok(())
    }
}

#[boxed::future]
impl MembershipStatus for Manager {
    fn self_id(&self) -> NodeId {
        NodeId::from_number(1) // The first node of the world.
    }

    fn leader(&self) -> Option<u64> {
        Some(1) // Any ID of a Raft member: the cluster always has a leader.
    }

    fn reachable(&self, _member: u64) -> bool {
        true
    }

    fn managers(&self) -> Vec<RaftMember> {
        vec![]
    }

    async fn remove_member(&self, _member: u64) -> Result<(), String> {
        Err("there is no Raft group".to_owned())
    }
}

#[boxed::future]
impl LeaderRequests for Manager {
    async fn logs(&self, _: LogSelector, _: LogOptions) -> Result<LogStream, Error> {
        Err(Error::NotReady)
    }

    async fn proxies(
        &self,
        _: Vec<(types::NodeId, types::route::ProxyStatus)>,
    ) -> Option<Vec<types::route::ProxyStatus>> {
        None
    }

    async fn failing_routes(&self) -> Option<Vec<types::route::FailingRoute>> {
        None
    }

    async fn check_wireguard_port(&self, _port: u16) -> Result<Vec<NodeCheck>, Error> {
        Ok(vec![])
    }

    async fn check_networks(&self, _with_hosts: bool) -> Result<Vec<NodeCheck>, Error> {
        Ok(vec![])
    }

    async fn permit_container(&self, _: NodeId, _: ContainerRequest) -> Result<String, Error> {
        Err(Error::NotReady)
    }
}
