//! Finds subnets of the machine that overlap with the outbound bridge, through which the containers
//! of overlay networks reach the outside.

use std::io;

use ipnet::IpNet;
use types::address_conflict::overlap;

use crate::observe::{Observed, Scope, observe};
use crate::socket::Socket;
use crate::state::LinkName;

/// Returns a subnet of the outbound bridge, and an overlapping one of the machine. The former was
/// free when it was chosen, but the machine can get new addresses and routes at any time.
pub fn outbound_conflict() -> io::Result<Option<(IpNet, IpNet)>> {
    let observed = observe(&mut Socket::open()?, Scope::Everything)?;
    Ok(find(&observed))
}

fn find(observed: &Observed) -> Option<(IpNet, IpNet)> {
    let mut outbound =
        observed.state.addresses.iter().filter(|(link, _)| *link == LinkName::outbound());
    outbound.find_map(|(_, address)| {
        let used = observed.machine.subnets.iter().find(|subnet| overlap(address, subnet))?;
        Some((address.trunc(), *used))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_overlaps_with_the_outbound_bridge_are_found() {
        let net = |text: &str| text.parse::<IpNet>().unwrap();
        let mut observed = Observed::default();
        for (link, address) in
            [(LinkName::ingress(), "10.8.0.1/16"), (LinkName::outbound(), "172.18.0.1/16")]
        {
            observed.state.addresses.insert((link, net(address)));
        }
        for (used, expected) in [
            ("10.8.0.0/24", None),
            ("172.18.5.0/24", Some("172.18.0.0/16")),
            ("172.16.0.0/12", Some("172.18.0.0/16")),
        ] {
            observed.machine.subnets = vec![net(used)];
            let expected = expected.map(|outbound| (net(outbound), net(used)));
            assert_eq!(find(&observed), expected);
        }
    }
}
