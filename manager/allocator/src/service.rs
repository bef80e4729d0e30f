//! Allocates the endpoint of a service: a virtual IP on each network, and missing port numbers.

use std::collections::BTreeSet;

use store::{AddressOwner, allocated_port};
use types::network::{
    Endpoint, EndpointMode, PORTS_DYNAMIC, PublishMode, PublishedPort, VirtualIp,
};
use types::{Network, NetworkId, Service};

use crate::allocator::{AllocationError, AllocationPass};

/// True if a service has the endpoint that its spec requests.
pub(crate) fn has_endpoint(service: &Service, ingress: Option<&Network>) -> bool {
    let endpoint = &service.endpoint;
    if endpoint.spec != service.spec.endpoint {
        return false;
    }
    let held: BTreeSet<NetworkId> = endpoint.virtual_ips.iter().map(|vip| vip.network).collect();
    // Node-local networks get no virtual IPs, but cannot be recognized by their IDs. A service with
    // one therefore fails this check, and the caller must compare the result of `endpoint`.
    let mut wanted: BTreeSet<NetworkId> = match service.spec.endpoint.mode {
        EndpointMode::Vip => network_ids(service).collect(),
        EndpointMode::Dnsrr => BTreeSet::new(),
    };
    if service.spec.needs_ingress() {
        wanted.extend(ingress.map(|network| network.id));
    }
    held == wanted
}

fn network_ids(service: &Service) -> impl Iterator<Item = NetworkId> {
    let networks = service.spec.task.networks.iter();
    networks.filter_map(|attachment| attachment.target.id())
}

/// Allocates the endpoint of a service, and keeps existing allocations.
pub(crate) fn endpoint(
    pass: &mut AllocationPass<'_>,
    service: &Service,
) -> Result<Endpoint, AllocationError> {
    let mut networks = vec![];
    if service.spec.endpoint.mode == EndpointMode::Vip {
        for attachment in &service.spec.task.networks {
            let network = pass.network(&attachment.target)?;
            networks.extend(network.filter(|network| network.spec.driver.is_global()));
        }
    }
    networks.extend(pass.ingress_of(service)?);
    let mut virtual_ips = vec![];
    for network in networks {
        let held: Vec<_> =
            service.endpoint.virtual_ips.iter().filter(|vip| vip.network == network.id).collect();
        if held.is_empty() {
            let addresses = pass.allocate(network, AddressOwner::Service(service.id))?;
            virtual_ips.extend(
                addresses.into_iter().map(|address| VirtualIp { network: network.id, address }),
            );
        } else {
            virtual_ips.extend(held.into_iter().copied());
        }
    }
    for vip in &service.endpoint.virtual_ips {
        if !virtual_ips.contains(vip) {
            pass.allocations.release(vip.network, vip.address.addr());
        }
    }
    Ok(Endpoint { spec: service.spec.endpoint.clone(), ports: ports(pass, service)?, virtual_ips })
}

/// The ports of the spec, with allocated port numbers where the spec has none.
fn ports(
    pass: &mut AllocationPass<'_>,
    service: &Service,
) -> Result<Vec<PublishedPort>, AllocationError> {
    let mut ports = vec![];
    for requested in &service.spec.endpoint.ports {
        // Port 0 requests a free port. In host mode, the node selects it.
        let is_fixed = requested.published_port != 0 || requested.mode == PublishMode::Host;
        let number = match allocated_port(service, requested) {
            _ if is_fixed => requested.published_port,
            Some(allocated) => allocated,
            None => free_port(pass, service, requested)?,
        };
        ports.push(PublishedPort { published_port: number, ..requested.clone() });
    }
    Ok(ports)
}

fn free_port(
    pass: &mut AllocationPass<'_>,
    service: &Service,
    requested: &PublishedPort,
) -> Result<u16, AllocationError> {
    let mut numbers = PORTS_DYNAMIC;
    let is_free =
        |number: &u16| pass.allocations.port_holders(requested.protocol, *number).next().is_none();
    let number = numbers.find(is_free).ok_or_else(|| {
        AllocationError::Unavailable(format!(
            "all ports from {} to {} are in use for protocol {}",
            PORTS_DYNAMIC.start(),
            PORTS_DYNAMIC.end(),
            requested.protocol
        ))
    })?;
    pass.allocations.take_port(requested.protocol, number, service.id);
    Ok(number)
}
