//! State that the networking thread publishes, and its receivers.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::watch;
use types::TaskId;

use crate::machine_subnets::MachineSubnets;
use crate::network_files::NodeOnlyNetworks;
use crate::sandbox::Sandbox;

/// The network configurations of the running containers.
pub type RunningSandboxes = BTreeMap<TaskId, Sandbox>;

/// The senders, which the networking thread owns.
pub(crate) struct Published {
    /// Desired WireGuard tunnels; `None` until the managers have sent the networks.
    pub(crate) tunnels: watch::Sender<Option<Arc<tunnel::DesiredTunnels>>>,
    /// Subnets and addresses that the machine uses, including those of this node's local networks.
    pub(crate) machine: watch::Sender<MachineSubnets>,
    pub(crate) networks: watch::Sender<Arc<NodeOnlyNetworks>>,
    pub(crate) sandboxes: watch::Sender<Arc<RunningSandboxes>>,
}

/// The receivers, which [`crate::NetworkHandle`] owns.
#[derive(Debug)]
pub(crate) struct Receivers {
    pub(crate) tunnels: watch::Receiver<Option<Arc<tunnel::DesiredTunnels>>>,
    pub(crate) machine: watch::Receiver<MachineSubnets>,
    pub(crate) networks: watch::Receiver<Arc<NodeOnlyNetworks>>,
    pub(crate) sandboxes: watch::Receiver<Arc<RunningSandboxes>>,
}

impl Published {
    pub(crate) fn new() -> (Self, Receivers) {
        let published = Self {
            tunnels: watch::Sender::default(),
            machine: watch::Sender::default(),
            networks: watch::Sender::default(),
            sandboxes: watch::Sender::default(),
        };
        let receivers = Receivers {
            tunnels: published.tunnels.subscribe(),
            machine: published.machine.subscribe(),
            networks: published.networks.subscribe(),
            sandboxes: published.sandboxes.subscribe(),
        };
        (published, receivers)
    }

    pub(crate) fn add_sandboxes(&self, added: &[&Sandbox]) {
        let added = added.iter().map(|sandbox| (sandbox.task, (*sandbox).clone()));
        self.sandboxes.send_modify(|known| Arc::make_mut(known).extend(added));
    }

    /// Publishes the running containers if they have changed.
    pub(crate) fn set_sandboxes(&self, running: &[&Sandbox]) {
        self.sandboxes.send_if_modified(|known| {
            let is_same = known.len() == running.len()
                && running.iter().all(|sandbox| known.get(&sandbox.task) == Some(*sandbox));
            if !is_same {
                let mut previous = std::mem::take(Arc::make_mut(known));
                // Unchanged entries are moved instead of cloned.
                let entry = |sandbox: &&Sandbox| {
                    let unchanged = previous.remove(&sandbox.task).filter(|old| old == *sandbox);
                    (sandbox.task, unchanged.unwrap_or_else(|| (*sandbox).clone()))
                };
                *known = Arc::new(running.iter().map(entry).collect());
            }
            !is_same
        });
    }
}
