//! Keeps the default bridge and its rules from the end of the node's last container until the next
//! pass, the full comparison with the kernel state.
//!
//! Scripts often run one container after the other. Without this, each of them would wait for the
//! creation and the removal of the rules.

use super::Reconciler;
use super::journal::log_error;
use crate::inputs::DEFAULT_BRIDGE;
use crate::plan::plan;
use crate::state::{KernelState, LinkKind, LinkName};

impl Reconciler {
    /// Removes only the ports of ended containers. Returns false if the bridge is not idle or the
    /// removal has failed: the caller must then apply the whole desired state with `advance`.
    pub(super) fn remove_idle_ports(&mut self) -> bool {
        let Some((assumed, kept)) = self.assumed.as_ref().zip(self.idle_default_bridge()) else {
            return false;
        };
        let changes = plan(&kept, assumed);
        let applied = self.apply(&changes, &[]).inspect_err(log_error);
        if !applied.is_ok_and(|rejections| rejections.is_empty()) {
            return false;
        }
        self.assumed = Some(kept);
        self.published.set_sandboxes(&[]);
        self.filter.balancing.forget_containers();
        self.schedule.pass_to_confirm();
        true
    }

    /// Removes an idle default bridge when the thread ends, because no pass follows.
    pub(super) fn shut_down(&mut self) {
        if self.idle_default_bridge().is_some() {
            self.advance();
        }
    }

    /// The last applied state without the ports of the default bridge, if no container runs and the
    /// node has no other bridge, tunnel or host-mode port.
    fn idle_default_bridge(&self) -> Option<KernelState> {
        let name = LinkName::bridge(DEFAULT_BRIDGE);
        let assumed = self.assumed.as_ref()?;
        let bridge = assumed.links.get(&name)?;
        let mut links = assumed.links.iter();
        let is_idle = links.all(|(other, link)| *other == name || link.kind == LinkKind::Veth)
            && !self.filter.balancing.has_host_ports()
            && self.reservations.records.running().is_empty();
        is_idle.then(|| KernelState {
            links: [(name, bridge.clone())].into(),
            addresses: assumed.addresses.clone(),
            ..KernelState::default()
        })
    }
}
