//! Verifies the networks of all nodes.

use types::network_check::NodeCheck;

use crate::{ControlApi, Error, key};

impl ControlApi {
    /// Compares the networks of all nodes with the store and repairs differences. `with_hosts` also
    /// checks the machines and their connections.
    ///
    /// An empty `network_key` selects all networks. Otherwise the result only has the differences
    /// of that network, and only the nodes that are on it or could not be checked.
    ///
    /// # Errors
    /// Fails if the key matches no network or several, or if the dispatcher is not available.
    pub async fn verify_networks(
        &self,
        network_key: &str,
        with_hosts: bool,
    ) -> Result<Vec<NodeCheck>, Error> {
        let network_id = match network_key {
            "" => None,
            _ => Some(key::network(&self.state(), network_key)?.id),
        };
        let mut checks = self.leader.check_networks(with_hosts).await?;
        if let Some(network_id) = network_id {
            checks.retain(|node_check| {
                let is_unchecked = !node_check.problem.is_empty();
                is_unchecked || node_check.check.networks.contains(&network_id)
            });
            for node_check in &mut checks {
                let differences = &mut node_check.check.differences;
                differences.retain(|difference| {
                    difference.network.is_none_or(|network| network == network_id)
                });
            }
        }
        Ok(checks)
    }
}

#[cfg(test)]
mod tests {
    use types::finding::{Check, Finding};
    use types::host_check::HostCheck;
    use types::network::AddressPool;
    use types::network_check::{NetworkCheck, NetworkDifference};
    use types::node::{NodeDescription, NodeStatus};
    use types::{NetworkId, NetworkSpec, NodeId};

    use super::*;
    use crate::testing::Fixture;

    /// The check of a node with one difference for each network, and one that concerns no network.
    fn node_check(number: u128, problem: &str, networks: Vec<NetworkId>) -> NodeCheck {
        let difference = |network| NetworkDifference {
            kind: "link".to_owned(),
            network,
            description: String::new(),
        };
        let per_network = networks.iter().map(|id| difference(Some(*id)));
        NodeCheck {
            node: NodeId::from_number(number),
            hostname: format!("n{number}"),
            problem: problem.to_owned(),
            stale: vec![],
            records: 0,
            fingerprint: 0,
            check: NetworkCheck {
                differences: per_network.chain([difference(None)]).collect(),
                networks,
                ..NetworkCheck::default()
            },
            host: HostCheck::default(),
        }
    }

    #[tokio::test]
    async fn key_selects_one_network() {
        let fixture = Fixture::single_manager().await;
        let api = &fixture.api;
        let spec = |name: &str| NetworkSpec { name: name.to_owned(), ..NetworkSpec::default() };
        let front = api.create_network(spec("front")).await.unwrap().network.id;
        let back = api.create_network(spec("back")).await.unwrap().network.id;
        *fixture.leader.checks.lock() = vec![
            node_check(1, "", vec![front, back]),
            node_check(2, "", vec![back]),
            node_check(3, "the node is down", vec![]),
        ];
        let with_hosts = false;
        let difference_counts = |checks: Vec<NodeCheck>| -> Vec<(String, usize)> {
            checks
                .into_iter()
                .map(|result| (result.hostname, result.check.differences.len()))
                .collect()
        };
        let all = difference_counts(api.verify_networks("", with_hosts).await.unwrap());
        assert_eq!(all, [("n1".into(), 3), ("n2".into(), 2), ("n3".into(), 1)]);
        let of_front = difference_counts(api.verify_networks("front", with_hosts).await.unwrap());
        assert_eq!(of_front, [("n1".into(), 2), ("n3".into(), 1)]);
        let unknown = api.verify_networks("nope", with_hosts).await.unwrap_err();
        assert_eq!(unknown.to_string(), "network nope not found");
    }

    /// The subnet of a network overlaps with one of a machine. The leader's answer already reports
    /// this conflict, so the API must not add it again.
    #[tokio::test]
    async fn findings_of_the_leader_are_not_repeated() {
        let fixture = Fixture::single_manager().await;
        let subnet = "10.1.0.0/24".parse().unwrap();
        let pool = AddressPool { subnet, range: None, gateway: None, aux: [].into() };
        let spec =
            NetworkSpec { name: "back".to_owned(), pools: vec![pool], ..NetworkSpec::default() };
        fixture.api.create_network(spec).await.unwrap();
        let mut description = NodeDescription::default();
        description.network.machine_subnets = vec![subnet];
        let action = store::Action::NodeStatus {
            node: NodeId::from_number(1),
            status: NodeStatus::default(),
            description: Some(description),
        };
        fixture.commit(action).await;
        let mut check = node_check(1, "", vec![]);
        check.host.findings =
            vec![Finding::warning(Check::Addresses, "conflict", "use another subnet")];
        *fixture.leader.checks.lock() = vec![check.clone()];
        let with_hosts = true;
        let shown = fixture.api.verify_networks("", with_hosts).await.unwrap();
        assert_eq!(shown, [check]);
    }
}
