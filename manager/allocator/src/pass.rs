//! The state of one planning pass, and the allocation of addresses in it.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use store::{AddressOwner, Allocations, State};
use types::network::{NetworkTarget, Subnet};
use types::{Network, NetworkId, Service, ServiceId, Timestamp};

/// A planning pass: the committed state, and a copy of its allocations that the pass extends.
pub(crate) struct AllocationPass<'a> {
    pub(crate) state: &'a State,
    pub(crate) now: Timestamp,
    pub(crate) allocations: Allocations,
    pub(crate) ingress: Option<&'a Network>,
    /// Why a network has no subnet or no free address.
    pub(crate) failed_networks: BTreeMap<NetworkId, String>,
    pub(crate) failed_services: BTreeMap<ServiceId, AllocationError>,
    /// Services whose endpoint this pass changes, and whether that includes their kept addresses.
    pub(crate) changed_services: BTreeMap<ServiceId, bool>,
}

/// The reason why an allocation failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AllocationError {
    /// The allocation depends on another one of this pass, which must be committed first.
    NotYet,
    /// A resource is exhausted or does not exist. Contains a message for users.
    Unavailable(String),
}

impl<'a> AllocationPass<'a> {
    pub(crate) fn new(state: &'a State, now: Timestamp) -> Self {
        Self {
            state,
            now,
            allocations: state.allocations().clone(),
            ingress: state.ingress().map(|network| &**network),
            failed_networks: BTreeMap::new(),
            failed_services: BTreeMap::new(),
            changed_services: BTreeMap::new(),
        }
    }

    /// The ingress network, if the service publishes ports or has routes.
    pub(crate) fn ingress_of(
        &self,
        service: &Service,
    ) -> Result<Option<&'a Network>, AllocationError> {
        if !service.spec.needs_ingress() {
            return Ok(None);
        }
        let missing = || AllocationError::Unavailable("no ingress network exists".to_owned());
        self.ingress.ok_or_else(missing).map(Some)
    }

    /// Allocates addresses of a network, one per address family. All of them are from the same
    /// segment, which consists of the subnets with the same VXLAN ID (VNI).
    pub(crate) fn allocate_addresses(
        &mut self,
        network: &Network,
        owner: AddressOwner,
    ) -> Result<Vec<IpNet>, AllocationError> {
        if let Some(reason) = self.failed_networks.get(&network.id) {
            return Err(AllocationError::Unavailable(reason.clone()));
        }
        if network.subnets.is_empty() {
            return Err(AllocationError::NotYet);
        }
        let mut tried_vnis = BTreeSet::new();
        for vni in network.subnets.iter().map(|subnet| subnet.vni) {
            if !tried_vnis.insert(vni) {
                continue;
            }
            let segment = network.subnets.iter().filter(|subnet| subnet.vni == vni);
            if let Some(addresses) = self.take_in_segment(network, segment, owner) {
                return Ok(addresses);
            }
        }
        let message = self.allocations.exhaustion(network);
        let reason =
            message.unwrap_or_else(|| format!("network {} has no free address", network.spec.name));
        self.failed_networks.insert(network.id, reason.clone());
        Err(AllocationError::Unavailable(reason))
    }

    /// Allocates one address in each subnet of the segment, or none at all.
    pub(crate) fn take_in_segment<'s>(
        &mut self,
        network: &Network,
        segment: impl Iterator<Item = &'s Subnet>,
        owner: AddressOwner,
    ) -> Option<Vec<IpNet>> {
        let mut addresses: Vec<IpNet> = vec![];
        for subnet in segment {
            let Some(address) = self.allocations.take(network, subnet, owner) else {
                for taken in addresses {
                    self.allocations.release(network.id, taken.addr());
                }
                return None;
            };
            let with_prefix = IpNet::new(address, subnet.subnet.prefix_len());
            addresses.push(with_prefix.expect("an address has the family of its subnet"));
        }
        Some(addresses)
    }

    /// Finds the network of a service spec. Returns `None` for predefined networks, which are not
    /// stored.
    pub(crate) fn resolve_network(
        &self,
        target: &NetworkTarget,
    ) -> Result<Option<&'a Network>, AllocationError> {
        let network = match target {
            NetworkTarget::Host | NetworkTarget::None | NetworkTarget::Bridge => return Ok(None),
            NetworkTarget::Id(id) => self.state.network(*id),
            NetworkTarget::Unresolved(_) => None,
        };
        let missing = || AllocationError::Unavailable(format!("network {target} does not exist"));
        Ok(Some(network.ok_or_else(missing)?))
    }
}
