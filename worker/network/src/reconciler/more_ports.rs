//! A shortcut beside `advance`: attaches containers to bridges that other containers already use.
//!
//! `advance` derives the desired state of all containers, so it becomes slower with each of them.
//! But the rules of the node depend on the bridges, and not on the number of their ports. If each
//! new interface is like an existing one, `add_ports` only permits their source addresses and
//! creates the new links. Otherwise it returns `None`, and `attach` calls `advance`.
//!
//! ```text
//! first container on a network       no interface is alike: `advance`
//! second container on that network   `add_ports`
//! container with a host-mode port    needs a rule of its own: `advance`
//! ```
//!
//! Both paths must lead to the same state. [`is_alike`] therefore lists by hand the properties of
//! an interface that `host_policy`, `node_bridges`, IP forwarding and the bridges depend on. When
//! one of these starts to read another property, add it there. Otherwise the rule is missing until
//! the next `advance` or periodic repair.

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
    /// Creates the interfaces of new containers, and returns the rejected changes. `None` if the
    /// containers need other changes too.
    pub(super) fn add_ports(&mut self, new: &[Arc<Record>]) -> Option<Vec<FailedChange>> {
        let inputs = self.inputs.as_ref()?;
        let assumed = self.assumed.as_ref()?;
        let sandboxes: Vec<&Sandbox> = new.iter().map(|record| &record.sandbox).collect();
        let needs_only_ports = |sandbox: &&Sandbox| {
            let mut interfaces = sandbox.interfaces.iter();
            sandbox.host_ports.is_empty()
                && interfaces.all(|interface| self.has_rules(interface, inputs, assumed))
        };
        if !sandboxes.iter().all(needs_only_ports) {
            return None;
        }
        let mut added = additions(self.context(inputs, &sandboxes), assumed)?;
        added.adapt_to_kernel(self.links.settings);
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

    /// Whether the node has everything that an interface needs, because it already has an interface
    /// that is alike.
    fn has_rules(&self, new: &Interface, inputs: &NetworkInputs, assumed: &KernelState) -> bool {
        // Encrypted networks are excluded, because their tunnels list each endpoint.
        let network = new.network.and_then(|id| inputs.network(id));
        let records = self.reservations.records.all().values();
        let mut others = records.flat_map(|record| &record.sandbox.interfaces);
        let exists = |interface: &Interface| {
            interface.port().is_some_and(|port| assumed.links.contains_key(port))
        };
        !network.is_some_and(|network| network.spec.encrypted)
            && others.any(|other| is_alike(new, other) && exists(other))
    }
}

/// Whether two interfaces have the same effect on the bridges, the packet filter and IP forwarding.
fn is_alike(first: &Interface, second: &Interface) -> bool {
    let effect = |interface: &Interface| match &interface.base {
        InterfaceKind::Bridge { bridge, is_isolated, .. } => Some((
            (bridge.clone(), *is_isolated, interface.requested_mtu),
            (interface.gateways.is_empty(), interface.ipv6().is_some()),
        )),
        InterfaceKind::Device { .. } => None,
    };
    first.network == second.network && effect(first).is_some_and(|own| Some(own) == effect(second))
}
