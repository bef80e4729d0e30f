//! A simulated cluster ([`World`]) behind the real control API. Its nodes report their volumes.

use std::collections::BTreeSet;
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
use types::node::{NodeDescription, NodeState, NodeVolume};
use types::volume_move::{MovePhase, MoveReport, MoveStep};
use types::{ContainerRequest, Node, NodeId, System, Timestamp, Version};

use crate::convergence::random::Random;

/// The only manager. It commits proposals directly to the world, without Raft.
pub(super) struct Manager {
    world: Mutex<World>,
    store: Store,
}

impl Manager {
    /// Starts a cluster with three nodes that have the label `zone`. Returns its manager and API.
    pub(super) fn start() -> (Arc<Self>, ControlApi) {
        let mut world = World::default();
        // The first edit creates the cluster object.
        world.edit_cluster(|_| {});
        let mut machine = Machine::default();
        machine.spec.labels.insert("zone".to_owned(), "a".to_owned());
        for _ in 0..3 {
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
        (manager, api.as_caller(Caller::Local).with_system(system))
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

    async fn check_networks(&self, _with_hosts: bool) -> Result<Vec<NodeCheck>, Error> {
        Ok(vec![])
    }

    async fn permit_container(&self, _: NodeId, _: ContainerRequest) -> Result<String, Error> {
        Err(Error::NotReady)
    }
}

/// Lets each ready node report its volumes, and the completion of the current phase of each move.
pub(super) fn report_volumes(world: &mut World) {
    let state = world.state();
    let ready = state.nodes().filter(|node| node.status.state == NodeState::Ready);
    let reports: Vec<Action> = ready
        .filter_map(|node| {
            Some(Action::NodeStatus {
                node: node.id,
                status: node.status.clone(),
                description: Some(changed_description(state, node)?),
            })
        })
        .collect();
    if !reports.is_empty() {
        world.commit(reports).expect("reports are never refused");
    }
}

/// The description of a node with its current volumes and moves, or `None` if nothing has changed.
fn changed_description(state: &State, node: &Node) -> Option<NodeDescription> {
    let stored = node.description.as_ref()?;
    let mut volume_names: BTreeSet<&String> =
        stored.volumes.iter().map(|volume| &volume.name).collect();
    // The mounts of tasks create volumes.
    let tasks = state.tasks_on_node(node.id).filter(|task| task.holds_resources());
    let mounts = tasks.flat_map(|task| &task.spec.container.mounts);
    volume_names.extend(mounts.map(|mount| &mount.source));
    let mut volume_moves = vec![];
    // A move lists the nodes that still have to confirm it as `pending`.
    let pending = state.volume_moves().iter().filter(|listed| listed.pending.contains(&node.id));
    for volume_move in pending {
        let step = match volume_move.phase {
            MovePhase::Copying => MoveStep::CaughtUp,
            MovePhase::Stopping => MoveStep::Verified,
            MovePhase::Switched | MovePhase::Canceled => MoveStep::Finished,
        };
        // The holder is the node with the valid copy.
        if volume_move.holder() == node.id {
            volume_names.extend(&volume_move.volumes);
        } else {
            volume_names.retain(|name| !volume_move.volumes.contains(*name));
        }
        volume_moves.push(MoveReport { id: volume_move.id, step, ..MoveReport::default() });
    }
    let has_same_volumes =
        stored.volumes.iter().map(|volume| &volume.name).eq(volume_names.clone());
    if has_same_volumes && volume_moves == stored.volume_moves {
        return None;
    }
    let volumes = volume_names.into_iter().map(|name| NodeVolume {
        name: name.clone(),
        is_shared: false,
        imported_at: Timestamp::default(),
        ..NodeVolume::default()
    });
    Some(NodeDescription { volumes: volumes.collect(), volume_moves, ..stored.clone() })
}
