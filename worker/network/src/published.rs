//! State that the thread of the reconciler shares with the handles, through watch channels.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::watch;
use types::TaskId;

use crate::firewall::gate::GateState;
use crate::machine_subnets::MachineSubnets;
use crate::network_files::NodeOnlyNetworks;
use crate::sandbox::Sandbox;

/// The sandbox, which is the network configuration, of each running container.
pub type RunningSandboxes = BTreeMap<TaskId, Sandbox>;

/// The senders, which the reconciler owns.
pub(crate) struct StateSenders {
    /// Desired WireGuard tunnels; `None` until the managers have sent the networks.
    pub(crate) tunnels: watch::Sender<Option<Arc<tunnel::DesiredTunnels>>>,
    /// Subnets and addresses that the machine uses, including those of the bridges in `networks`.
    pub(crate) machine: watch::Sender<MachineSubnets>,
    /// Networks that belong to this node only, and not to the swarm.
    pub(crate) networks: watch::Sender<Arc<NodeOnlyNetworks>>,
    pub(crate) sandboxes: watch::Sender<Arc<RunningSandboxes>>,
    pub(crate) gate: watch::Sender<GateState>,
}

/// The receivers, which [`crate::NetworkHandle`] owns.
#[derive(Debug)]
pub(crate) struct StateReceivers {
    pub(crate) tunnels: watch::Receiver<Option<Arc<tunnel::DesiredTunnels>>>,
    pub(crate) machine: watch::Receiver<MachineSubnets>,
    pub(crate) networks: watch::Receiver<Arc<NodeOnlyNetworks>>,
    pub(crate) sandboxes: watch::Receiver<Arc<RunningSandboxes>>,
    pub(crate) gate: watch::Receiver<GateState>,
}

impl StateSenders {
    pub(crate) fn new() -> (Self, StateReceivers) {
        let senders = Self {
            tunnels: watch::Sender::default(),
            machine: watch::Sender::default(),
            networks: watch::Sender::default(),
            sandboxes: watch::Sender::default(),
            gate: watch::Sender::default(),
        };
        let receivers = StateReceivers {
            tunnels: senders.tunnels.subscribe(),
            machine: senders.machine.subscribe(),
            networks: senders.networks.subscribe(),
            sandboxes: senders.sandboxes.subscribe(),
            gate: senders.gate.subscribe(),
        };
        (senders, receivers)
    }

    /// Publishes new containers, without comparing all others as [`Self::set_sandboxes`] does.
    pub(crate) fn add_sandboxes(&self, added: &[&Sandbox]) {
        let entries = added.iter().map(|sandbox| (sandbox.task, (*sandbox).clone()));
        self.sandboxes.send_modify(|known| Arc::make_mut(known).extend(entries));
    }

    /// Publishes the running containers if they have changed.
    pub(crate) fn set_sandboxes(&self, running: &[&Sandbox]) {
        self.sandboxes.send_if_modified(|known| {
            let is_same = known.len() == running.len()
                && running.iter().all(|sandbox| known.get(&sandbox.task) == Some(*sandbox));
            if is_same {
                return false;
            }
            // Unless a receiver still holds the map, unchanged entries are moved, not cloned.
            let mut previous = std::mem::take(Arc::make_mut(known));
            let entry = |sandbox: &&Sandbox| {
                let unchanged = previous.remove(&sandbox.task).filter(|old| old == *sandbox);
                (sandbox.task, unchanged.unwrap_or_else(|| (*sandbox).clone()))
            };
            *known = Arc::new(running.iter().map(entry).collect());
            true
        });
    }
}
