//! A shortcut beside [`Reconciler::advance`]: attaches containers to bridges that others already
//! use. A "port" is a bridge port, the node's end of a veth pair, unless it is called host-mode.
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
//! one with blocked destinations      likewise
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
use crate::encrypted::desired_tunnels;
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
        let last_applied = self.assumed.as_ref()?;
        let sandboxes: Vec<&Sandbox> = new.iter().map(|record| &record.sandbox).collect();
        let needs_only_ports = |sandbox: &&Sandbox| {
            let mut interfaces = sandbox.interfaces.iter();
            sandbox.host_ports.is_empty()
                && !sandbox.blocked.is_any()
                && interfaces.all(|interface| self.is_prepared(interface, last_applied))
        };
        if !sandboxes.iter().all(needs_only_ports) {
            return None;
        }
        let mut added = additions(self.context(inputs, &sandboxes), last_applied)?;
        added.adapt_to_kernel(self.links.settings);
        let are_sources_permitted =
            self.filter.sources.try_add_ports(std::mem::take(&mut added.policy));
        if !are_sources_permitted {
            return None;
        }
        // None of the added objects exists yet. After a failure, a pass repairs the state.
        let applied = self.apply(&plan(&added, &KernelState::default()), new);
        let has_failed = !applied.as_ref().is_ok_and(Vec::is_empty);
        if has_failed {
            self.schedule.pass_soon();
        }
        self.assumed.as_mut()?.merge(added);
        if let Some(basis) = &mut self.basis {
            basis.add_containers(new);
        }
        self.published.add_sandboxes(&sandboxes);
        self.add_to_tunnels(&sandboxes);
        Some(applied.inspect_err(log_error).unwrap_or_default())
    }

    /// Updates the tunnels if a new container is on an encrypted network, because they list each
    /// endpoint.
    fn add_to_tunnels(&self, new: &[&Sandbox]) {
        let Some(inputs) = &self.inputs else { return };
        let interfaces = new.iter().flat_map(|sandbox| &sandbox.interfaces);
        let mut networks = interfaces.filter_map(|interface| inputs.network(interface.network?));
        if networks.any(|network| network.spec.encrypted) {
            let running = self.reservations.records.running();
            let sandboxes: Vec<&Sandbox> = running.iter().map(|record| &record.sandbox).collect();
            self.filter.encryption.publish(desired_tunnels(self.context(inputs, &sandboxes)));
        }
    }

    /// Whether the node has the bridge and the rules for an interface, because one alike exists.
    fn is_prepared(&self, new: &Interface, state: &KernelState) -> bool {
        let records = self.reservations.records.all().values();
        let mut others = records.flat_map(|record| &record.sandbox.interfaces);
        let exists =
            |other: &Interface| other.port().is_some_and(|port| state.links.contains_key(port));
        others.any(|other| is_alike(new, other) && exists(other))
    }
}

/// Whether two interfaces have the same effect on the bridges, the packet filter and IP forwarding.
fn is_alike(first: &Interface, second: &Interface) -> bool {
    let bridge_of = |interface: &Interface| match &interface.base {
        InterfaceKind::Bridge { bridge, is_isolated, .. } => Some((bridge.clone(), *is_isolated)),
        InterfaceKind::Device { .. } => None,
    };
    first.network == second.network
        && bridge_of(first).is_some()
        && bridge_of(first) == bridge_of(second)
        && first.requested_mtu == second.requested_mtu
        && first.gateways.is_empty() == second.gateways.is_empty()
        && first.ipv6().is_some() == second.ipv6().is_some()
}
