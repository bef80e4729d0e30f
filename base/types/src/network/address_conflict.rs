//! Conflicts between the subnets of networks and those that machines use.
//!
//! If both overlap, packets go to the wrong destination: those of containers and, for the ingress
//! network, those of the node itself. Therefore new networks get subnets that no machine uses.
//! Conflicts of existing ones are reported, and managers give the ingress network another subnet.

use ipnet::IpNet;

use crate::finding::{Check, Finding};
use crate::network::NetworkDriver;
use crate::{Network, Node};

/// A subnet of a network that overlaps with one of a machine.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{subnet} overlaps with {machine_subnet}, which node {hostname} uses")]
pub struct AddressConflict {
    /// The subnet of the network.
    pub subnet: IpNet,
    /// Hostname of the first node with this conflict.
    pub hostname: String,
    /// The subnet that this machine uses.
    pub machine_subnet: IpNet,
}

impl AddressConflict {
    /// The problem with this network, and its solution.
    pub fn finding(&self, network: &Network) -> Finding {
        let name = &network.spec.name;
        // Managers do not move the ingress network out of class E, so the user has to act.
        if network.spec.ingress && is_class_e(&self.subnet) {
            let problem = format!("subnet {self}: published ports can fail there");
            let remedy = "give the machine other addresses, or replace the ingress network with \
                          `network rm` and `network create --ingress`";
            return Finding::warning(Check::Addresses, problem, remedy);
        }
        let problem =
            format!("subnet {self}: containers on network {name} do not reach the machines there");
        let remedy = if network.spec.ingress {
            "the managers move the network; if they do not, upgrade swarmd on all nodes"
        } else {
            "move its services to a network with another subnet"
        };
        Finding::warning(Check::Addresses, problem, remedy)
    }
}

/// Whether two subnets share an address.
#[must_use]
pub fn overlap(one: &IpNet, other: &IpNet) -> bool {
    one.contains(&other.network()) || other.contains(&one.network())
}

/// Whether the last address of a subnet is in class E, 240.0.0.0/4, the ingress network's default.
///
/// Managers report conflicts in this range, but do not give the network another subnet: a malicious
/// node could otherwise interrupt all published ports again and again.
#[must_use]
pub fn is_class_e(subnet: &IpNet) -> bool {
    matches!(subnet, IpNet::V4(subnet) if subnet.broadcast().octets()[0] >= 240)
}

/// Returns the first conflict between these subnets and the machines of these nodes.
pub fn conflict<'a>(
    subnets: &[IpNet],
    nodes: impl IntoIterator<Item = &'a Node>,
) -> Option<AddressConflict> {
    nodes.into_iter().find_map(|node| {
        let description = node.description.as_ref()?;
        description.network.used_subnets().find_map(|used| {
            let subnet = subnets.iter().find(|subnet| overlap(subnet, &used))?;
            Some(AddressConflict {
                subnet: *subnet,
                hostname: node.hostname(),
                machine_subnet: used,
            })
        })
    })
}

/// The subnets that a network uses exclusively. `macvlan` and `ipvlan` networks have none, because
/// they use a machine's subnet on purpose; nor has one that is only a template (`config_only`).
#[must_use]
pub fn exclusive_subnets(network: &Network) -> Vec<IpNet> {
    let is_exclusive = match network.spec.driver {
        NetworkDriver::Overlay | NetworkDriver::Bridge => !network.spec.config_only,
        NetworkDriver::Macvlan
        | NetworkDriver::Ipvlan
        | NetworkDriver::Host
        | NetworkDriver::None => false,
    };
    let requested = network.spec.pools.iter().map(|pool| pool.subnet);
    let allocated = network.subnets.iter().map(|allocation| allocation.subnet);
    if is_exclusive { requested.chain(allocated).collect() } else { vec![] }
}

/// Returns the first conflict of the [`exclusive_subnets`] of a network.
pub fn network_conflict<'a>(
    network: &Network,
    nodes: impl IntoIterator<Item = &'a Node>,
) -> Option<AddressConflict> {
    conflict(&exclusive_subnets(network), nodes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::NodeDescription;
    use crate::{NetworkId, NetworkSpec, NodeId};

    #[test]
    fn conflicts_name_their_node_subnet_and_remedy() {
        let machines = [("n1", "10.0.0.0/24"), ("n2", "10.9.0.0/16"), ("n3", "241.0.0.0/16")];
        let nodes = machines.map(|(hostname, subnet)| {
            let mut description =
                NodeDescription { hostname: hostname.to_owned(), ..NodeDescription::default() };
            description.network.machine_subnets = vec![subnet.parse().unwrap()];
            Node { description: Some(description), ..Node::new(NodeId::from_number(1)) }
        });
        for (subnet, driver, expected) in [
            ("10.1.0.0/24", NetworkDriver::Overlay, None),
            ("10.0.0.128/25", NetworkDriver::Overlay, Some("n1")),
            ("10.9.5.0/24", NetworkDriver::Bridge, Some("n2")),
            ("10.8.0.0/14", NetworkDriver::Overlay, Some("n2")),
            ("10.9.5.0/24", NetworkDriver::Macvlan, None),
            ("fd00::/64", NetworkDriver::Overlay, None),
            ("241.0.0.0/16", NetworkDriver::Overlay, Some("n3")),
        ] {
            let pool = crate::network::AddressPool {
                subnet: subnet.parse().unwrap(),
                range: None,
                gateway: None,
                aux: [].into(),
            };
            let network = Network {
                id: NetworkId::MIN,
                meta: crate::Meta::default(),
                spec: NetworkSpec { driver, pools: vec![pool], ..NetworkSpec::default() },
                subnets: vec![],
            };
            let detected = network_conflict(&network, &nodes);
            let node = detected.as_ref().map(|conflict| conflict.hostname.as_str());
            assert_eq!(node, expected, "{subnet}");
            if let Some(found) = &detected {
                let mut ingress = network;
                ingress.spec.ingress = true;
                // The subnet of n3 is in class E, where managers never assign another subnet.
                let gets_new_subnet = found.finding(&ingress).remedy.contains("managers move");
                assert_eq!(gets_new_subnet, node != Some("n3"), "{subnet}");
            }
        }
        let found = conflict(&["10.0.0.0/25".parse().unwrap()], &nodes).unwrap();
        assert_eq!(found.to_string(), "10.0.0.0/25 overlaps with 10.0.0.0/24, which node n1 uses");
    }
}
