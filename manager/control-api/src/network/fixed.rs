//! Checks the fixed addresses of a service (`ipv4_address` and `ipv6_address`).

use std::net::IpAddr;
use std::sync::Arc;

use store::{AddressOwner, AddressRange, State};
use types::network::{NetworkAttachmentSpec, Subnet};
use types::{Network, Service, ServiceId, ServiceSpec, TaskSpec};

use crate::Invalid;

/// Checks a service whose networks are resolved.
pub(crate) fn check(state: &State, service: &Service) -> Result<(), Invalid> {
    for (index, requested) in service.spec.task.networks.iter().enumerate() {
        for address in &requested.addresses {
            let problem = service_problem(&service.spec)
                .or_else(|| address_problem(state, service.id, requested, *address));
            if let Some(problem) = problem {
                let problem = format!("cannot have the fixed address {address}: {problem}");
                return Err(Invalid::new(format!("Networks[{index}].Addresses"), problem));
            }
        }
    }
    Ok(())
}

/// Gives the update of a single service the stored addresses, which most clients do not know.
pub(crate) fn keep(state: &State, stored: &TaskSpec, spec: &mut ServiceSpec) {
    if !stored.has_fixed_address() {
        return;
    }
    for requested in &mut Arc::make_mut(&mut spec.task).networks {
        let network = crate::key::network(state, &requested.target.to_string()).ok();
        let id = network.map(|network| network.id);
        if requested.addresses.is_empty() {
            let on_network = stored.fixed_addresses().filter(|(network, _)| Some(*network) == id);
            requested.addresses = on_network.map(|(_, address)| address).collect();
        }
    }
}

/// The reason why a service can run two tasks at a time, or has no slot that could keep an address.
fn service_problem(spec: &ServiceSpec) -> Option<String> {
    let settings = spec.settings();
    let problem = match spec.mode.replicas() {
        _ if !spec.task.rules().slots_keep_addresses() => {
            "only a stack with the rules compose has fixed addresses: use `swarmctl deploy`".into()
        }
        None => format!("the mode must be replicated, not {}", spec.mode.as_str()),
        Some(replicas @ 2..) => {
            format!("{replicas} replicas cannot share it: use one, or remove the address")
        }
        Some(_) if spec.may_start_first() => {
            "the order start-first runs two tasks at a time: use stop-first for updates and \
             rollbacks, or remove the address"
                .into()
        }
        Some(_) if !settings.update_steps.is_empty() || settings.autoscale.is_some() => {
            "update steps and autoscaling run several tasks: remove them, or the address".into()
        }
        Some(_) => return None,
    };
    Some(problem)
}

fn address_problem(
    state: &State,
    service: ServiceId,
    requested: &NetworkAttachmentSpec,
    address: IpAddr,
) -> Option<String> {
    let network = requested.target.id().and_then(|id| state.network(id));
    let Some(network) = network.filter(|network| network.spec.driver.is_global()) else {
        let name = network.map_or(requested.target.to_string(), |found| found.spec.name.clone());
        return Some(format!(
            "each node allocates the addresses of network {name} itself: use an overlay network, \
             or run `swarmctl compose up` on a node"
        ));
    };
    let same_family = requested.addresses.iter().filter(|own| own.is_ipv4() == address.is_ipv4());
    if same_family.count() > 1 {
        return Some("use at most one address per address family".to_owned());
    }
    subnet_problem(network, &requested.addresses, address)
        .or_else(|| conflict(state, service, network, address))
}

fn subnet_problem(network: &Network, fixed: &[IpAddr], address: IpAddr) -> Option<String> {
    let name = &network.spec.name;
    let subnets = known_subnets(network);
    let Some(subnet) = subnets.iter().find(|subnet| subnet.subnet.contains(&address)) else {
        let texts: Vec<String> = subnets.iter().map(|subnet| subnet.subnet.to_string()).collect();
        return Some(if texts.is_empty() {
            format!("network {name} has no subnet of its own: set one in ipam.config")
        } else {
            format!("it is not in a subnet of network {name}: use one in {}", texts.join(", "))
        });
    };
    if !AddressRange::for_fixed(network, subnet).contains(address) {
        return Some(format!(
            "network {name} reserves it as its gateway, or as a network, broadcast or auxiliary \
             address: use another one in {}",
            subnet.subnet
        ));
    }
    let is_in_other_segment = |other: &Subnet| {
        other.vni != subnet.vni && fixed.iter().any(|fixed| other.subnet.contains(fixed))
    };
    subnets.iter().any(is_in_other_segment).then(|| {
        format!("network {name} pairs its IPv4 and IPv6 subnets in their order: use one such pair")
    })
}

/// The allocated subnets, or those that a new network has requested, without their VXLAN IDs.
fn known_subnets(network: &Network) -> Vec<Subnet> {
    if !network.subnets.is_empty() {
        return network.subnets.clone();
    }
    let pools = network.spec.pools.iter().filter(|pool| !pool.is_only_size());
    let subnets = pools.filter_map(|pool| {
        let gateway = pool.gateway.or_else(|| AddressRange::within(pool.subnet, None).first())?;
        Some(Subnet { subnet: pool.subnet, gateway, vni: 0 })
    });
    subnets.collect()
}

/// Says what else has the address. A task that is about to stop is no conflict, and neither is one
/// whose service has given up this fixed address.
fn conflict(state: &State, own: ServiceId, network: &Network, address: IpAddr) -> Option<String> {
    let allocations = state.allocations();
    let key = (network.id, address);
    let is_leaving = |service: ServiceId| {
        let has_it = |spec: &TaskSpec| spec.fixed_addresses().any(|fixed| fixed == key);
        let Some(stored) = state.service(service) else { return true };
        let spec = &stored.spec;
        let has_other = spec.task.fixed_addresses().any(|(other, _)| other == network.id);
        let had_it = stored.previous_spec.as_ref().is_some_and(|previous| has_it(&previous.task));
        !has_it(&spec.task) && (has_other || (had_it && !spec.keeps_addresses(&spec.task)))
    };
    let mut users: Vec<ServiceId> = allocations.reserved_by(network.id, address).collect();
    users.retain(|service| !is_leaving(*service));
    let mut container = None;
    match allocations.holder(network.id, address) {
        Some(AddressOwner::Service(service)) => users.push(service),
        Some(AddressOwner::Task(id)) => match state.task(id) {
            Some(task) if task.is_local() => container = Some(format!("container {}", task.name())),
            Some(task) if task.is_runnable() && !is_leaving(task.service_id) => {
                users.push(task.service_id);
            }
            Some(_) | None => {}
        },
        None => {}
    }
    let service =
        users.into_iter().filter(|user| *user != own).find_map(|user| state.service(user));
    let user = container.or(service.map(|service| format!("service {}", service.spec.name)))?;
    Some(format!("{user} has it on network {}: use another address", network.spec.name))
}

#[cfg(test)]
mod tests;
