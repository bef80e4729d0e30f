//! The stored order to drain or reboot a node, which the leader carries out without its client.
//!
//! Until `Stopping`, the node keeps its availability, so a failure leaves it in service. From then on,
//! a reboot has the label [`PendingReboot`], which says what to restore.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use crate::reboot::{BootId, PendingReboot};
use crate::{Node, ServiceId, Timestamp};

/// The time limit of a step, unless the request has another one.
pub const STEP_TIMEOUT_DEFAULT: Duration = Duration::from_mins(15);

/// A drain or a reboot. It stays for a while after its end, so that clients can read the result.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Drain {
    pub phase: DrainPhase,
    /// The beginning of the phase.
    pub since: Timestamp,
    /// The reason for the phase `Failed`; empty otherwise.
    pub error: String,
    pub moves_volumes: bool,
    pub stops_anyway: bool,
    /// In a reboot, the boot that must end.
    #[serde(rename = "BootID")]
    pub boot_id: Option<BootId>,
    /// The limit for `Waiting`, and in a reboot for the later phases too.
    #[serde(skip)]
    pub step_timeout: Duration,
    /// The IDs of the moves of volumes that it has started, in their order.
    #[serde(skip)]
    pub moves: Vec<u64>,
    /// The services that had a task on the node, with the number of their healthy tasks on all nodes.
    #[serde(skip)]
    pub replicas: BTreeMap<ServiceId, u64>,
    /// The last recovery of the cluster before the request. After another one, the record may come from
    /// an old backup, and must not reboot a machine.
    #[serde(skip)]
    pub recovered_at: Timestamp,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum DrainPhase {
    /// It waits for members of sets, for migrations, or for the reboot of another node.
    #[default]
    Waiting,
    /// A volume moves to another node.
    Moving,
    /// Each service that only runs on the node sends a replica ahead.
    Spreading,
    /// The availability is `drain`, and the tasks end.
    Stopping,
    /// The node has the order to reboot.
    Rebooting,
    /// The services regain their replicas.
    Recovering,
    Done,
    Failed,
}

impl DrainPhase {
    /// Whether the phase comes before the node is drained.
    #[must_use]
    pub fn is_preparing(self) -> bool {
        matches!(self, Self::Waiting | Self::Moving | Self::Spreading)
    }

    #[must_use]
    pub fn has_ended(self) -> bool {
        matches!(self, Self::Done | Self::Failed)
    }
}

impl Drain {
    /// Whether it is a reboot from which the machine has yet to return.
    #[must_use]
    pub fn awaits_boot(&self) -> bool {
        self.boot_id.is_some() && !self.phase.has_ended() && self.phase != DrainPhase::Recovering
    }

    /// The same record in another phase. The time only changes with the phase.
    #[must_use]
    pub fn in_phase(&self, phase: DrainPhase, now: Timestamp) -> Self {
        let since = if phase == self.phase { self.since } else { now };
        Self { phase, since, ..self.clone() }
    }
}

impl Node {
    /// Whether the node is about to be drained, although its availability does not show that yet.
    #[must_use]
    pub fn is_about_to_drain(&self) -> bool {
        self.drain.as_ref().is_some_and(|drain| drain.phase.is_preparing())
    }

    /// The boot that the node must end now. `recovered_at` is the last recovery of the cluster.
    #[must_use]
    pub fn reboot_order(&self, recovered_at: Timestamp) -> Option<&BootId> {
        let drain = self.drain.as_ref()?;
        let is_due = drain.phase == DrainPhase::Rebooting && drain.recovered_at == recovered_at;
        drain.boot_id.as_ref().filter(|_| is_due)
    }

    /// The node after it has registered in `boot_id`, if that ends a reboot.
    #[must_use]
    pub fn after_boot(&self, boot_id: &BootId, now: Timestamp) -> Option<Self> {
        let mut node = self.clone();
        if let Some(spec) = PendingReboot::finished_by(&self.spec, boot_id) {
            node.spec = spec;
        }
        if let Some(drain) = &self.drain
            && drain.awaits_boot()
            && drain.boot_id.as_ref() != Some(boot_id)
        {
            node.drain = Some(drain.in_phase(DrainPhase::Recovering, now));
        }
        (node != *self).then_some(node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_committed_phase_of_the_present_cluster_orders_a_reboot() {
        let recovery = Timestamp::from_secs(5);
        for (phase, recovered_at, is_ordered) in [
            (DrainPhase::Rebooting, recovery, true),
            (DrainPhase::Rebooting, Timestamp::default(), false),
            (DrainPhase::Stopping, recovery, false),
            (DrainPhase::Failed, recovery, false),
        ] {
            let boot_id = BootId::new("a1");
            let drain = Some(Drain { phase, boot_id, recovered_at, ..Drain::default() });
            let node = Node { drain, ..crate::testing::node(1) };
            assert_eq!(node.reboot_order(recovery).is_some(), is_ordered, "{phase:?}");
        }
    }
}
