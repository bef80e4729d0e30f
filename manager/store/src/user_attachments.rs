//! Checks and addresses for `network connect` and `network disconnect`, with which users attach
//! running tasks and local containers to further networks.

use std::net::IpAddr;

use ipnet::IpNet;
use types::network::NetworkAttachment;
use types::{Network, NetworkId, Task, TaskId, TaskState};

use crate::conflict::{Checked, conflict};
use crate::{AddressOwner, AddressRange, Kind, RefusalReason, State};

impl State {
    /// Whether a task waits for the addresses of its slot, or has lost them to its successor.
    #[must_use]
    pub fn lacks_addresses(&self, task: &Task) -> bool {
        let mut empty = task.attachments.iter().filter(|own| own.addresses.is_empty());
        empty
            .any(|own| self.network(own.network).is_some_and(|found| found.spec.driver.is_global()))
    }

    /// Checks whether a running task can be connected to a network.
    ///
    /// # Errors
    /// The first conflict. [`RefusalReason::Stale`] if an address has been allocated since it was
    /// chosen, so that the caller can retry with another one.
    pub fn check_connection(&self, id: TaskId, attachment: &NetworkAttachment) -> Checked {
        let task = self.connectable_task(id)?;
        let Some(network) = self.network(attachment.network) else {
            return Err((RefusalReason::NotFound, Kind::Network.with_name(attachment.network)));
        };
        let name = &network.spec.name;
        let or_hint = if task.is_local() {
            ", or with `--driver bridge` for one node".to_owned()
        } else {
            format!(", or update the service with --network-add {name}")
        };
        if !network.spec.driver.is_global() {
            return conflict(format!(
                "network {name} is local to each node: use an attachable overlay network{or_hint}"
            ));
        }
        if !network.spec.attachable {
            return conflict(format!(
                "network {name} is not attachable: create it with `network create \
                 --attachable`{or_hint}"
            ));
        }
        if task.attachments.iter().any(|existing| existing.network == network.id) {
            return conflict(format!(
                "task {} is already connected to network {name}",
                task.name()
            ));
        }
        for address in &attachment.addresses {
            // The address has the prefix length of its subnet, so truncating it gives that subnet.
            let subnet = network.subnets.iter().find(|subnet| subnet.subnet == address.trunc());
            let range = subnet.map(|subnet| AddressRange::of(network, subnet));
            if !range.is_some_and(|range| range.contains(address.addr())) {
                return conflict(format!(
                    "{} is not an available address of network {name}: its subnets are {}",
                    address.addr(),
                    list_subnets(network)
                ));
            }
            if self.allocations().holder(network.id, address.addr()).is_some() {
                return Err((RefusalReason::Stale, format!("address {}", address.addr())));
            }
        }
        Ok(())
    }

    /// Finds one address for each address family of a network, all in the same segment (subnets
    /// with the same VNI). A family without a requested address gets the next free one.
    ///
    /// # Errors
    /// [`RefusalReason::Malformed`] if the requested addresses are invalid,
    /// [`RefusalReason::Conflict`] if no address is free.
    pub fn free_addresses(
        &self,
        network: &Network,
        task: TaskId,
        requested: &[IpAddr],
    ) -> Checked<Vec<IpNet>> {
        let name = &network.spec.name;
        let malformed = |text| Err((RefusalReason::Malformed, text));
        for (index, address) in requested.iter().enumerate() {
            if requested[..index].iter().any(|other| other.is_ipv4() == address.is_ipv4()) {
                return malformed("use at most one address per address family".to_owned());
            }
            if !network.subnets.iter().any(|subnet| subnet.subnet.contains(address)) {
                return malformed(format!(
                    "{address} is not in a subnet of network {name}: valid subnets are {}",
                    list_subnets(network)
                ));
            }
        }
        let is_reserved = |address: &&IpAddr| self.allocations().is_reserved(network.id, **address);
        if let Some(address) = requested.iter().find(is_reserved) {
            return conflict(format!(
                "a service keeps the address {address} of network {name}: use another address"
            ));
        }
        let mut vnis: Vec<u32> = network.subnets.iter().map(|subnet| subnet.vni).collect();
        vnis.dedup();
        for vni in vnis {
            let segment: Vec<_> =
                network.subnets.iter().filter(|subnet| subnet.vni == vni).collect();
            let is_in_segment =
                |address: &IpAddr| segment.iter().any(|subnet| subnet.subnet.contains(address));
            if !requested.iter().all(is_in_segment) {
                continue;
            }
            // Only the transaction allocates the addresses, so this search uses a copy.
            let mut allocations = self.allocations().clone();
            let addresses = segment.iter().map(|subnet| {
                let chosen = requested.iter().find(|address| subnet.subnet.contains(*address));
                let address = match chosen {
                    Some(chosen) => *chosen,
                    None => allocations.take(network, subnet, AddressOwner::Task(task))?,
                };
                IpNet::new(address, subnet.subnet.prefix_len()).ok()
            });
            if let Some(complete) = addresses.collect::<Option<Vec<_>>>() {
                return Ok(complete);
            }
        }
        let reason = self.allocations().exhaustion(network).unwrap_or_else(|| {
            format!("network {name} has no subnet yet, or no segment with all requested addresses")
        });
        conflict(reason)
    }

    /// Checks whether a task can be disconnected from a network.
    ///
    /// # Errors
    /// The task is not connected to the network, or is connected because its service requests the
    /// network or uses it as the ingress network.
    pub fn check_disconnection(&self, id: TaskId, network: NetworkId) -> Checked {
        let task = self.connectable_task(id)?;
        let stored = self.network(network);
        let name = stored.map_or_else(|| network.to_string(), |stored| stored.spec.name.clone());
        if !task.attachments.iter().any(|attachment| attachment.network == network) {
            return conflict(format!("task {} is not connected to network {name}", task.name()));
        }
        let mut requested = task.spec.networks.iter();
        let is_requested = requested.any(|attachment| attachment.target.id() == Some(network));
        if is_requested || stored.is_some_and(|stored| stored.spec.ingress) {
            return conflict(format!(
                "task {} is on network {name} because service {} is: update the service with \
                 --network-rm {name}, or with --publish-rm for ingress",
                task.name(),
                task.service_name
            ));
        }
        Ok(())
    }

    /// Returns the task if its networks can be changed. It must be running in its own network
    /// namespace.
    fn connectable_task(&self, id: TaskId) -> Checked<&Task> {
        let Some(task) = self.task(id) else {
            return Err((RefusalReason::NotFound, format!("task {id}")));
        };
        if task.status.state != TaskState::Running || !task.is_runnable() {
            return conflict(format!(
                "task {} is {}: only running tasks can be connected or disconnected",
                task.name(),
                task.status.state
            ));
        }
        let mut requested = task.spec.networks.iter();
        if let Some(exclusive) = requested.find(|attachment| attachment.target.is_exclusive()) {
            return conflict(format!(
                "task {} uses network {}, which cannot be combined with others",
                task.name(),
                exclusive.target
            ));
        }
        Ok(task)
    }
}

fn list_subnets(network: &Network) -> String {
    network.subnets.iter().map(|subnet| subnet.subnet.to_string()).collect::<Vec<_>>().join(", ")
}
