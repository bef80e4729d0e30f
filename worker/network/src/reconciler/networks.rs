//! Networks that belong to this node only.

use ipnet::IpNet;
use types::address_conflict::overlap;
use types::network::{AddressPool, Network, NetworkDriver};
use types::{NetworkId, NodeId};

use super::Reconciler;
use super::reservations::Reservations;
use crate::Error;
use crate::driver_options::named_bridge;
use crate::inputs::{DEFAULT_BRIDGE, NetworkInputs};
use crate::local::{first_host, free_ipv4, free_ipv6, free_of_size};
use crate::request::NetworkRequest;
use crate::sandbox::{Interface, Sandbox};

/// Maximum number of networks. It exceeds the default pools, because users can request subnets.
const NETWORKS_MAX: usize = 1000;

impl Reconciler {
    pub(super) fn create_network(&mut self, network: Network) -> Result<(), Error> {
        self.apply_new_inputs();
        let inputs = self.inputs.clone().ok_or(Error::NoView)?;
        self.check_bridge_name(&network)?;
        self.reservations.add_network(network, &inputs)?;
        self.networks_changed();
        Ok(())
    }

    /// Rejects a request if the name that a user has chosen for one of its bridges is taken. This
    /// is checked at each use, because the machine can get a link with that name at any time.
    pub(super) fn check_all_bridges(&mut self, request: &NetworkRequest) -> Result<(), Error> {
        let Some(inputs) = self.inputs.clone() else { return Ok(()) };
        for attachment in &request.attachments {
            if let Some(network) = inputs.network(attachment.network) {
                self.check_bridge_name(network)?;
            }
        }
        Ok(())
    }

    fn check_bridge_name(&mut self, network: &Network) -> Result<(), Error> {
        let Some(name) = named_bridge(&network.spec) else { return Ok(()) };
        let mut others = self.reservations.networks.all().values();
        let is_taken_by_network = others.any(|other| {
            other.id != network.id && named_bridge(&other.spec).as_ref() == Some(&name)
        });
        let observed = self.links.observe()?;
        // `indices` has all links of the machine, and `state` only those of the daemon.
        let is_taken_by_machine =
            observed.indices.contains_key(&name) && !observed.state.links.contains_key(&name);
        if is_taken_by_network || is_taken_by_machine {
            return Err(Error::BridgeTaken(name));
        }
        Ok(())
    }

    pub(super) fn remove_network(&mut self, id: NetworkId) -> Result<(), Error> {
        self.reservations.remove_network(id)?;
        self.networks_changed();
        Ok(())
    }

    /// Publishes the networks, and adds them to the inputs. The next pass publishes their subnets.
    pub(super) fn networks_changed(&mut self) {
        let networks = self.reservations.networks.all().clone();
        self.published.networks.send_replace(networks.into());
        self.derive_inputs();
        self.schedule.pass_soon();
    }
}

impl Reservations {
    /// Chooses the missing subnets and gateways of a network, and saves it with them.
    fn add_network(&mut self, mut network: Network, inputs: &NetworkInputs) -> Result<(), Error> {
        let all = self.networks.all();
        let name = &network.spec.name;
        if all.values().any(|other| other.spec.name == *name) {
            return Err(Error::NameTaken(name.clone()));
        }
        if all.len() >= NETWORKS_MAX {
            return Err(Error::TooManyNetworks(NETWORKS_MAX));
        }
        // A `config_only` network is just a template for others, and occupies no subnets.
        if network.spec.config_only {
            return self.networks.put(network).map(drop);
        }
        // An unused default bridge releases its subnet, so that the new network can have it.
        self.release_subnets();
        let taken = self.taken_subnets(inputs);
        choose_by_size(&mut network, inputs.node, &taken)?;
        // Macvlan and ipvlan networks may share the subnet of a physical network.
        if network.spec.driver == NetworkDriver::Bridge {
            for pool in &network.spec.pools {
                check_free(pool.subnet, &taken)?;
            }
        }
        complete_pools(&mut network, inputs.node, &taken)?;
        self.networks.put(network).map(drop)
    }

    fn remove_network(&mut self, id: NetworkId) -> Result<(), Error> {
        let Some(network) = self.networks.all().get(&id) else { return Ok(()) };
        let sandboxes = self.records.all().values().map(|record| &record.sandbox);
        let is_on_network = |interface: &Interface| interface.network == Some(id);
        let attached = sandboxes.filter(|sandbox| sandbox.interfaces.iter().any(is_on_network));
        let mut containers: Vec<String> = attached.map(Sandbox::display_name).collect();
        containers.sort_unstable();
        if !containers.is_empty() {
            return Err(Error::InUse {
                network: network.spec.name.clone(),
                containers: containers.join(", "),
            });
        }
        self.networks.remove(id)?;
        self.release_subnets();
        Ok(())
    }

    /// Subnets that a new network cannot have, each with its owner as error messages name it. The
    /// first match is reported, so the most specific descriptions come first.
    fn taken_subnets(&self, inputs: &NetworkInputs) -> Vec<(IpNet, String)> {
        let of_machine = |subnet: &IpNet| (*subnet, "this machine".to_owned());
        let mut taken: Vec<_> = self.machine_subnets.iter().map(of_machine).collect();
        for network in inputs.endpoints.networks.values() {
            let owner = format!("network {} of the swarm", network.spec.name);
            taken.extend(network.subnets.iter().map(|subnet| (subnet.subnet, owner.clone())));
        }
        for network in self.networks.all().values().filter(|network| !network.spec.config_only) {
            let owner = format!("network {}", network.spec.name);
            taken.extend(network.spec.pools.iter().map(|pool| (pool.subnet, owner.clone())));
        }
        let subnets = &self.records.subnets;
        let on_default_bridge = subnets.of_network(DEFAULT_BRIDGE).iter();
        taken.extend(on_default_bridge.map(|local| (local.subnet, "network bridge".to_owned())));
        let other_owner = "another network of this node";
        taken.extend(subnets.all().map(|subnet| (subnet, other_owner.to_owned())));
        taken
    }
}

fn check_free(subnet: IpNet, taken: &[(IpNet, String)]) -> Result<(), Error> {
    match taken.iter().find(|(other, _)| overlap(other, &subnet)) {
        None => Ok(()),
        Some((other, user)) => {
            Err(Error::SubnetTaken { subnet, other: *other, user: user.clone() })
        }
    }
}

/// Replaces each subnet that only has a size with a free one.
fn choose_by_size(
    network: &mut Network,
    node: NodeId,
    taken: &[(IpNet, String)],
) -> Result<(), Error> {
    let pools = &mut network.spec.pools;
    let mut used: Vec<IpNet> = taken.iter().map(|(subnet, _)| *subnet).collect();
    used.extend(pools.iter().map(|pool| pool.subnet));
    for pool in pools.iter_mut().filter(|pool| pool.is_only_size()) {
        pool.subnet = free_of_size(pool.subnet, node, &used)?;
        used.push(pool.subnet);
    }
    Ok(())
}

/// Adds a subnet for each address family without one, and the gateways.
fn complete_pools(
    network: &mut Network,
    node: NodeId,
    taken: &[(IpNet, String)],
) -> Result<(), Error> {
    let mut used: Vec<IpNet> = taken.iter().map(|(subnet, _)| *subnet).collect();
    let pools = &mut network.spec.pools;
    used.extend(pools.iter().map(|pool| pool.subnet));
    let has_ipv4 = pools.iter().any(|pool| pool.subnet.addr().is_ipv4());
    let has_ipv6 = pools.iter().any(|pool| pool.subnet.addr().is_ipv6());
    let pool_of = |subnet| AddressPool { subnet, range: None, gateway: None, aux: [].into() };
    if network.spec.ipv4 && !has_ipv4 {
        pools.insert(0, pool_of(free_ipv4(&used)?));
    }
    if network.spec.ipv6 && !has_ipv6 {
        pools.push(pool_of(free_ipv6(node, &used)?));
    }
    for pool in pools {
        pool.gateway.get_or_insert_with(|| first_host(pool.subnet));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use types::{Meta, NetworkSpec};

    use super::*;

    fn net(text: &str) -> IpNet {
        text.parse().unwrap()
    }

    /// A bridge network with these subnets, separated by spaces. It has IPv6 if one of them has.
    fn network(number: u128, subnets: &str) -> Network {
        let pools = subnets.split_ascii_whitespace().map(|subnet| AddressPool {
            subnet: net(subnet),
            range: None,
            gateway: None,
            aux: [].into(),
        });
        Network {
            id: NetworkId::from_number(number),
            meta: Meta::default(),
            spec: NetworkSpec {
                name: format!("n{number}"),
                driver: NetworkDriver::Bridge,
                pools: pools.collect(),
                ipv6: subnets.contains(':'),
                ..NetworkSpec::default()
            },
            subnets: vec![],
        }
    }

    fn describe_pools(network: &Network) -> String {
        let describe =
            |pool: &AddressPool| format!("{} via {}", pool.subnet, pool.gateway.unwrap());
        network.spec.pools.iter().map(describe).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn saved_networks_avoid_each_other_and_the_machine_until_removed() {
        let dir = tempfile::tempdir().unwrap();
        let mut reservations = Reservations::open(dir.path()).unwrap();
        reservations.machine_subnets = vec![net("172.17.0.0/16"), net("10.9.0.0/24")];
        let node = NodeId::from_number(1);
        let inputs = NetworkInputs::new(node, vec![], Arc::default());
        for (number, subnets, expected) in [
            (1, "", "172.18.0.0/16 via 172.18.0.1"),
            (1, "", "network with name n1 already exists"),
            (2, "10.1.0.0/24", "10.1.0.0/24 via 10.1.0.1"),
            (3, "10.1.0.128/25", "10.1.0.0/24, which network n2 uses"),
            (3, "10.9.0.0/16", "10.9.0.0/24, which this machine uses"),
            (3, "172.18.9.0/24", "which network n1 uses"),
            (3, "fd00:3::/64", "172.19.0.0/16 via 172.19.0.1 fd00:3::/64 via fd00:3::1"),
        ] {
            let shown = match reservations.add_network(network(number, subnets), &inputs) {
                Ok(()) => {
                    describe_pools(&reservations.networks.all()[&NetworkId::from_number(number)])
                }
                Err(error) => error.to_string(),
            };
            assert!(shown.contains(expected), "{number} {subnets}: {shown}");
        }
        let reopened = Reservations::open(dir.path()).unwrap();
        assert_eq!(reopened.networks.all(), reservations.networks.all());
        reservations.remove_network(NetworkId::from_number(2)).unwrap();
        // The subnet of the removed network is free again.
        reservations.add_network(network(4, "10.1.0.0/24"), &inputs).unwrap();
    }
}
