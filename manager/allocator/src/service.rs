//! Allocates the endpoint of a service: a virtual IP on each network, and missing port numbers.

use std::collections::BTreeSet;

use store::{AddressOwner, allocated_port};
use types::network::{
    Endpoint, EndpointMode, PORTS_DYNAMIC, PublishMode, PublishedPort, VirtualIp,
};
use types::{Network, NetworkId, Service};

use crate::kept;
use crate::pass::{AllocationError, AllocationPass};

/// Whether the endpoint of a service certainly matches its spec. This quick check is always false
/// for a service on a node-local network, which gets no virtual IP but looks like any other in the
/// spec. Only the result of [`allocate_endpoint`] shows whether such an endpoint must change.
pub(crate) fn is_endpoint_known_current(service: &Service, ingress: Option<&Network>) -> bool {
    let endpoint = &service.endpoint;
    if endpoint.spec != service.spec.endpoint || may_keep_addresses(service) {
        return false;
    }
    let held: BTreeSet<NetworkId> = endpoint.virtual_ips.iter().map(|vip| vip.network).collect();
    let attachments = service.spec.task.networks.iter();
    let mut wanted: BTreeSet<NetworkId> = match service.spec.endpoint.mode {
        EndpointMode::Vip => attachments.filter_map(|attachment| attachment.target.id()).collect(),
        EndpointMode::Dnsrr => BTreeSet::new(),
    };
    if service.spec.needs_ingress() {
        wanted.extend(ingress.map(|network| network.id));
    }
    held == wanted
}

/// The previous spec counts too, because its tasks can still be restarted.
fn may_keep_addresses(service: &Service) -> bool {
    let mut specs = std::iter::once(&service.spec).chain(&service.previous_spec);
    !service.endpoint.kept_addresses.is_empty()
        || specs.any(|spec| service.spec.keeps_addresses(&spec.task))
}

/// Allocates the endpoint of a service. It keeps existing allocations, and releases the addresses
/// on networks that the service has left.
pub(crate) fn allocate_endpoint(
    pass: &mut AllocationPass<'_>,
    service: &Service,
) -> Result<Endpoint, AllocationError> {
    let mut networks = vec![];
    if service.spec.endpoint.mode == EndpointMode::Vip {
        for attachment in &service.spec.task.networks {
            // Predefined networks, which resolve to `None`, and node-local ones get no virtual IP.
            let network = pass.resolve_network(&attachment.target)?;
            networks.extend(network.filter(|network| network.spec.driver.is_global()));
        }
    }
    networks.extend(pass.ingress_of(service)?);
    let mut virtual_ips = vec![];
    for network in networks {
        let held: Vec<_> =
            service.endpoint.virtual_ips.iter().filter(|vip| vip.network == network.id).collect();
        // A user can choose the virtual IP as the fixed address, to which it then gives way.
        let is_fixed = |vip: &&VirtualIp| {
            let mut fixed = service.spec.task.fixed_addresses();
            fixed.any(|fixed| fixed == (vip.network, vip.address.addr()))
        };
        if held.is_empty() || held.iter().any(is_fixed) {
            let addresses = pass.allocate_addresses(network, AddressOwner::Service(service.id))?;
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
    let ports = allocate_ports(pass, service)?;
    let kept_addresses =
        if may_keep_addresses(service) { kept::allocate(pass, service) } else { vec![] };
    Ok(Endpoint { spec: service.spec.endpoint.clone(), ports, virtual_ips, kept_addresses })
}

/// The ports of the spec, with allocated port numbers where the spec has none.
fn allocate_ports(
    pass: &mut AllocationPass<'_>,
    service: &Service,
) -> Result<Vec<PublishedPort>, AllocationError> {
    let mut ports = vec![];
    for requested in &service.spec.endpoint.ports {
        // Port 0 requests a free port. In host mode, the node selects it.
        let is_fixed = requested.published_port != 0 || requested.mode == PublishMode::Host;
        let mut port = requested.clone();
        if !is_fixed {
            port.published_port = allocated_port(service, requested)
                .map_or_else(|| take_free_port(pass, service, requested), Ok)?;
        }
        ports.push(port);
    }
    Ok(ports)
}

fn take_free_port(
    pass: &mut AllocationPass<'_>,
    service: &Service,
    requested: &PublishedPort,
) -> Result<u16, AllocationError> {
    let is_free =
        |number: &u16| pass.allocations.port_holders(requested.protocol, *number).next().is_none();
    let mut dynamic_ports = PORTS_DYNAMIC;
    let number = dynamic_ports.find(is_free).ok_or_else(|| {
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
