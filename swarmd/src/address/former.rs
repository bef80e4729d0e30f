//! Keeps the former addresses of a manager until this node has reached it at another one.
//!
//! The leader sends the addresses that each manager claims to have, which can be mistyped or out of
//! this node's reach. So those that leave its list stay at the end of the stored one, where the agent,
//! Raft and renewals of the certificate all try them:
//!
//! ```text
//! event                       stored list
//!                             10.0.0.1
//! the leader lists 10.0.0.11  10.0.0.11 10.0.0.1
//! 10.0.0.1 works              10.0.0.11 10.0.0.1
//! the leader lists 10.0.0.2   10.0.0.2 10.0.0.11 10.0.0.1
//! 10.0.0.2 works              10.0.0.2
//! ```

use std::collections::BTreeMap;
use std::net::SocketAddr;

use types::NodeId;
use types::node::{LISTED_ADDRS_MAX, ManagerAddresses};

/// The lists to store: those that the leader has `listed`, with the former addresses that are still
/// needed. `reached` has the addresses that have worked since `stored` was computed.
pub(crate) fn keep_until_replaced(
    stored: &[ManagerAddresses],
    listed: &[ManagerAddresses],
    reached: &BTreeMap<NodeId, SocketAddr>,
) -> Vec<ManagerAddresses> {
    let complete = |manager: &ManagerAddresses| {
        let mut former: Vec<SocketAddr> = match reached.get(&manager.node) {
            Some(addr) => vec![*addr],
            None => stored.iter().filter(|old| old.node == manager.node).flat_map(all).collect(),
        };
        former.retain(|addr| all(manager).all(|current| current != *addr));
        // After many changes without a connection, the oldest address is the one that has worked.
        let excess = former.len().saturating_sub(LISTED_ADDRS_MAX);
        let others = [&manager.others, &former[excess..]].concat();
        ManagerAddresses { others, ..manager.clone() }
    };
    listed.iter().map(complete).collect()
}

fn all(manager: &ManagerAddresses) -> impl Iterator<Item = SocketAddr> {
    manager.advertised.parse().into_iter().chain(manager.others.iter().copied())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addr(host: u8) -> SocketAddr {
        ([10, 0, 0, host], 2377).into()
    }

    fn manager(node: u128, hosts: &[u8]) -> ManagerAddresses {
        ManagerAddresses {
            node: NodeId::from_number(node),
            advertised: addr(hosts[0]).to_string(),
            others: hosts[1..].iter().copied().map(addr).collect(),
        }
    }

    #[test]
    fn address_stays_until_another_one_has_worked() {
        let mut stored = vec![];
        for (listed, reached, expected) in [
            // The node has joined through an address that the manager does not list.
            (&[1][..], Some(7), &[1, 7][..]),
            (&[1], Some(1), &[1]),
            (&[11], None, &[11, 1]),
            (&[11], None, &[11, 1]),
            (&[11], Some(1), &[11, 1]),
            (&[12, 13], None, &[12, 13, 11, 1]),
            (&[12, 13], Some(1), &[12, 13, 1]),
            (&[2, 1], None, &[2, 1, 12, 13]),
            (&[2, 3], Some(3), &[2, 3]),
        ] {
            let reached = reached.map(|host| (NodeId::from_number(1), addr(host)));
            stored =
                keep_until_replaced(&stored, &[manager(1, listed)], &reached.into_iter().collect());
            assert_eq!(stored, [manager(1, expected)], "{listed:?} {reached:?}");
        }
    }

    #[test]
    fn many_wrong_addresses_do_not_displace_the_one_that_has_worked() {
        let mut stored = vec![manager(1, &[1])];
        for wrong in 100..130 {
            stored = keep_until_replaced(&stored, &[manager(1, &[wrong])], &BTreeMap::new());
        }
        assert_eq!(stored[0].others.len(), LISTED_ADDRS_MAX);
        assert!(stored[0].others.contains(&addr(1)));
    }

    #[test]
    fn addresses_leave_with_their_manager() {
        let reached = [(NodeId::from_number(1), addr(1))].into();
        let stored = keep_until_replaced(&[manager(1, &[1])], &[manager(2, &[2])], &reached);
        assert_eq!(stored, [manager(2, &[2])]);
    }
}
