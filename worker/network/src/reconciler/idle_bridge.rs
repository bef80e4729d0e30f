//! When the node's last container ends, the default bridge and its rules stay until the next pass.
//! A pass compares the kernel state with the desired state, which has no such bridge.
//!
//! Scripts often run one container after the other. Without this, each of them would wait for the
//! creation and the removal of the rules.

use super::Reconciler;
use super::journal::log_error;
use crate::inputs::DEFAULT_BRIDGE;
use crate::plan::plan;
use crate::state::{KernelState, Link, LinkKind, LinkName};

impl Reconciler {
    /// Removes only the bridge ports of ended containers. Returns false if the bridge is not idle
    /// or the removal has failed: the caller must then apply the desired state with `advance`.
    pub(super) fn try_remove_idle_ports(&mut self) -> bool {
        let Some(desired) = self.state_with_only_idle_bridge() else { return false };
        let Some(last_applied) = &self.assumed else { return false };
        let changes = plan(&desired, last_applied);
        let no_containers = &[];
        let outcome = self.apply(&changes, no_containers).inspect_err(log_error);
        if !outcome.is_ok_and(|rejections| rejections.is_empty()) {
            return false;
        }
        self.assumed = Some(desired);
        self.published.set_sandboxes(&[]);
        self.filter.balancing.forget_containers();
        self.schedule.pass_to_confirm(); // That pass removes the bridge.
        true
    }

    /// Applies the desired state to remove an idle bridge when the thread ends: no pass follows.
    pub(super) fn shut_down(&mut self) {
        if self.state_with_only_idle_bridge().is_some() {
            self.advance();
        }
    }

    /// The last applied state without the ports of the default bridge, if no container runs and the
    /// node has no other bridge, tunnel or host-mode port.
    fn state_with_only_idle_bridge(&self) -> Option<KernelState> {
        let bridge_name = LinkName::bridge(DEFAULT_BRIDGE);
        let assumed = self.assumed.as_ref()?;
        let bridge = assumed.links.get(&bridge_name)?;
        let is_bridge_or_port =
            |(name, link): (&LinkName, &Link)| *name == bridge_name || link.kind == LinkKind::Veth;
        let is_idle = assumed.links.iter().all(is_bridge_or_port)
            && !self.filter.balancing.has_host_ports()
            && self.reservations.records.running().is_empty();
        is_idle.then(|| KernelState {
            links: [(bridge_name, bridge.clone())].into(),
            addresses: assumed.addresses.clone(),
            ..KernelState::default()
        })
    }
}
