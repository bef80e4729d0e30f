//! Attaches containers to bridges that others already use, without deriving the state of these again.
//!
//! Rules of the node depend on the bridges, but not on the number of their ports.

use std::sync::Arc;

use super::Reconciler;
use super::journal::log_error;
use crate::desired::additions;
use crate::inputs::NetworkInputs;
use crate::machine::FailedChange;
use crate::plan::plan;
use crate::records::Record;
use crate::sandbox::{Interface, InterfaceKind, Sandbox};
use crate::state::KernelState;

impl Reconciler {
    /// Creates the interfaces of new containers, and returns the rejected changes. `None` if they need more.
    pub(super) fn add_ports(&mut self, new: &[Arc<Record>]) -> Option<Vec<FailedChange>> {
        let view = self.view.as_ref()?;
        let assumed = self.assumed.as_ref()?;
        let sandboxes: Vec<&Sandbox> = new.iter().map(|record| &record.sandbox).collect();
        let has_rules = |sandbox: &&Sandbox| {
            let mut interfaces = sandbox.interfaces.iter();
            sandbox.host_ports.is_empty()
                && interfaces.all(|one| self.has_rules(one, view, assumed))
        };
        if !sandboxes.iter().all(has_rules) {
            return None;
        }
        let mut added = additions(self.inputs(view, &sandboxes), assumed)?;
        added.adapt(self.links.settings);
        if !self.filter.sources.add(std::mem::take(&mut added.policy)) {
            return None;
        }
        let applied = self.apply(&plan(&added, &KernelState::default()), new);
        if !applied.as_ref().is_ok_and(Vec::is_empty) {
            self.schedule.pass_soon();
        }
        self.assumed.as_mut()?.add_ports(added);
        self.published.add_sandboxes(&sandboxes);
        Some(applied.inspect_err(log_error).unwrap_or_default())
    }

    /// Whether the node has everything that an interface needs, because it has one of the same kind.
    fn has_rules(&self, new: &Interface, view: &NetworkInputs, assumed: &KernelState) -> bool {
        // The tunnels of an encrypted network know each endpoint.
        let network = new.network.and_then(|id| view.network(id));
        let records = self.reservations.records.all().values();
        let mut others = records.flat_map(|record| &record.sandbox.interfaces);
        let exists =
            |one: &Interface| one.port().is_some_and(|port| assumed.links.contains_key(port));
        !network.is_some_and(|network| network.spec.encrypted)
            && others.any(|other| is_alike(new, other) && exists(other))
    }
}

/// Whether two ports have the same effect on the bridges, the packet filter and IP forwarding.
fn is_alike(one: &Interface, other: &Interface) -> bool {
    let effect = |interface: &Interface| match &interface.base {
        InterfaceKind::Bridge { bridge, is_isolated, .. } => Some((
            (bridge.clone(), *is_isolated, interface.requested_mtu),
            (interface.gateways.is_empty(), interface.address(false).is_some()),
        )),
        InterfaceKind::Device { .. } => None,
    };
    one.network == other.network && effect(one).is_some_and(|own| Some(own) == effect(other))
}
