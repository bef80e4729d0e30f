//! The part of a simulated machine's daemon that starts and stops its manager.

use futures::FutureExt as _;
use manager::Bootstrap;
use raft::{MemberState, MemoryDisk};
use types::NodeRole;

use super::Simulation;

impl Simulation {
    /// Adds a manager that joins the Raft group in the background.
    pub async fn start_manager(&mut self) {
        let node_id = self.register_node(NodeRole::Manager).await;
        let bootstrap = Bootstrap::Join(self.addrs());
        self.add_machine(node_id, bootstrap).await;
    }

    /// Starts or stops the manager of a machine according to the current role of its node, as the
    /// daemon does. The machine must be able to reach the leader.
    ///
    /// # Panics
    /// If the manager has failed.
    pub async fn run_daemon(&mut self, index: usize) {
        let Some(leader) = self.leader().and_then(|index| self.managers[index].manager()) else {
            return;
        };
        let state = leader.store().state();
        let machine = &mut self.managers[index];
        let node = state.node(machine.node_id);
        let is_manager = node.is_some_and(|node| node.spec.role == NodeRole::Manager);
        // A demoted node receives a worker certificate after it has left the Raft group.
        let must_stop = node.is_none_or(|node| !is_manager && node.manager_status.is_none());
        // The final state of its Raft member; `None` while the manager keeps running.
        let ended = match machine.manager() {
            Some(manager) => manager.ended().now_or_never(),
            // The node was promoted, and its manager does not run yet.
            None if is_manager && !machine.is_off => {
                let bootstrap = Bootstrap::Join(self.addrs());
                return self.run_manager(index, bootstrap).await;
            }
            None => return,
        };
        match ended {
            // A manager keeps running until it is demoted, or removed as node or as Raft member.
            None if !must_stop => return,
            None | Some(MemberState::Removed) => {}
            Some(other) => panic!("the manager of machine {index} has ended: {other:?}"),
        }
        let (manager, port) = machine.running.take().expect("it was running");
        port.unplug();
        machine.disk.detach();
        // If the node is promoted again, it joins as a new member, which needs an empty disk.
        machine.disk = MemoryDisk::default();
        self.stopping.spawn(async move { manager.stop().await });
    }
}
