//! The part of a simulated machine's daemon that starts and stops its manager.

use futures::FutureExt as _;
use manager::Bootstrap;
use raft::{MemberState, MemoryDisk};
use types::NodeRole;

use super::Simulation;

impl Simulation {
    /// Adds a machine whose manager joins the Raft group in the background.
    pub async fn add_manager_in_background(&mut self) {
        let node_id = self.register_node(NodeRole::Manager).await;
        let bootstrap = Bootstrap::Join(self.addrs());
        self.add_machine(node_id, bootstrap).await;
    }

    /// Starts or stops the manager of a machine according to the current role of its node, as the
    /// daemon does. Does nothing without a leader, which the machine must be able to reach.
    ///
    /// # Panics
    /// If the manager has failed.
    pub async fn apply_node_role(&mut self, index: usize) {
        let Some(leader) = self.leading_manager() else { return };
        let state = leader.store().state();
        let machine = &mut self.managers[index];
        let node = state.node(machine.node_id);
        let is_manager = node.is_some_and(|node| node.spec.role == NodeRole::Manager);
        // The real daemon stops its manager once its node is removed, or has left the Raft group
        // after a demotion and so receives a worker certificate.
        let has_left_raft_group = node.is_some_and(|node| node.manager_status.is_none());
        let must_stop = node.is_none() || (!is_manager && has_left_raft_group);
        let Some(running_manager) = machine.manager() else {
            let is_promoted = is_manager && !machine.is_off;
            if is_promoted {
                let bootstrap = Bootstrap::Join(self.addrs());
                self.run_manager(index, bootstrap).await;
            }
            return;
        };
        // The final state of its Raft member; `None` while that still runs.
        let final_state = running_manager.ended().now_or_never();
        match final_state {
            None if !must_stop => return,
            None | Some(MemberState::Removed) => {}
            Some(other) => panic!("the manager of machine {index} has ended: {other:?}"),
        }
        // The manager stops in the background, and must no longer reach the network or the disk.
        let (manager, port) = machine.running.take().expect("it was running");
        port.unplug();
        machine.disk.detach();
        // If the node is promoted again, it joins as a new member, which needs an empty disk.
        machine.disk = MemoryDisk::default();
        self.stopping.spawn(async move { manager.stop().await });
    }
}
