//! Choosing subnets and allocating addresses.

use super::*;

/// Values for the parameter `with_ipv6` of `allocate`.
const WITH_IPV6: bool = true;
const NO_IPV6: bool = false;

fn net(text: &str) -> IpNet {
    text.parse().unwrap()
}

/// A subnet that allocates addresses from `range`.
fn subnet(text: &str, range: &str) -> LocalSubnet {
    let subnet = net(text);
    LocalSubnet { subnet, range: net(range), gateway: first_host(subnet) }
}

#[test]
fn pools_in_use_are_skipped() {
    let mut subnets = LocalSubnets::default();
    let node = NodeId::from_number(1);
    let taken = [net("172.17.0.0/16"), net("172.18.4.0/24"), net("10.0.0.0/8")];
    assert!(subnets.choose(SubnetPurpose::Outbound, node, &taken).unwrap());
    assert!(!subnets.choose(SubnetPurpose::Outbound, node, &taken).unwrap(), "chosen only once");
    let [ipv4, ipv6] = subnets.outbound() else { panic!("{subnets:?}") };
    assert_eq!((ipv4.subnet, ipv4.gateway), (net("172.19.0.0/16"), "172.19.0.1".parse().unwrap()));
    assert!(net("fd00::/8").contains(&ipv6.subnet) && ipv6.subnet.prefix_len() == 64);
    let everything = [net("0.0.0.0/0")];
    let error =
        LocalSubnets::default().choose(SubnetPurpose::Outbound, node, &everything).unwrap_err();
    assert!(matches!(error, Error::NoSubnet), "{error}");
}

#[test]
fn addresses_are_allocated_in_order() {
    let mut subnets = LocalSubnets::default();
    let pool = [subnet("10.5.0.0/29", "10.5.0.0/29")];
    let mut taken = BTreeSet::from(["10.5.0.3".parse().unwrap()]);
    let mut allocate = |taken: &BTreeSet<IpAddr>| {
        subnets
            .allocate(&pool, NO_IPV6, &ChosenAddresses::default(), taken)
            .map(|allocated| allocated[0].1.to_string())
    };
    for expected in ["10.5.0.2/29", "10.5.0.4/29", "10.5.0.5/29"] {
        let allocated = allocate(&taken).unwrap();
        assert_eq!(allocated, expected);
        taken.insert(allocated.parse::<IpNet>().unwrap().addr());
    }
    // A released address is used again before the last free one.
    taken.remove(&"10.5.0.2".parse().unwrap());
    assert_eq!(allocate(&taken).unwrap(), "10.5.0.2/29");
    taken.insert("10.5.0.2".parse().unwrap());
    assert_eq!(allocate(&taken).unwrap(), "10.5.0.6/29");
    taken.insert("10.5.0.6".parse().unwrap());
    assert!(matches!(allocate(&taken), Err(Error::Exhausted(_))));
}

#[test]
fn address_keeps_its_mac_address_while_others_are_free() {
    let mut subnets = LocalSubnets::default();
    let pool = [subnet("10.5.0.0/24", "10.5.0.2/31")];
    for (mac, expected) in [
        (None, "10.5.0.2/24"),
        (Some([2; 6]), "10.5.0.3/24"),
        (Some([2; 6]), "10.5.0.3/24"),
        (None, "10.5.0.2/24"),
        // Both addresses of the range had another MAC address, so the lowest is used.
        (Some([4; 6]), "10.5.0.2/24"),
    ] {
        let chosen = ChosenAddresses { mac, ..ChosenAddresses::default() };
        let allocated = subnets.allocate(&pool, NO_IPV6, &chosen, &BTreeSet::new());
        assert_eq!(allocated.unwrap()[0].1, net(expected), "{mac:?}");
    }
}

#[test]
fn ranges_and_families() {
    let mut subnets = LocalSubnets::default();
    let pool = [
        subnet("10.5.0.0/24", "10.5.0.16/30"),
        subnet("fd05::/64", "fd05::/64"),
        subnet("10.6.0.0/24", "10.6.0.0/24"),
    ];
    let mut taken = BTreeSet::new();
    let mut all = Vec::new();
    for _ in 0..5 {
        let allocated =
            subnets.allocate(&pool, WITH_IPV6, &ChosenAddresses::default(), &taken).unwrap();
        taken.extend(allocated.iter().map(|(_, address)| address.addr()));
        all.extend(allocated.iter().map(|(_, address)| address.to_string()));
    }
    // When a subnet is exhausted, the next one of its family is used.
    assert_eq!(all[..2], ["10.5.0.16/24", "fd05::2/64"]);
    assert_eq!(all[8..], ["10.6.0.2/24", "fd05::6/64"]);
    let only_ipv4 = subnets.allocate(&pool, NO_IPV6, &ChosenAddresses::default(), &taken).unwrap();
    assert_eq!(only_ipv4.len(), 1);
}

#[test]
fn unused_outbound_bridge_gets_another_subnet() {
    let mut subnets = LocalSubnets::default();
    let mut choose = |is_used, taken: &[IpNet]| {
        subnets.retain(|_| is_used);
        let node = NodeId::from_number(1);
        subnets.choose(SubnetPurpose::Outbound, node, taken).unwrap();
        subnets.outbound()[0].subnet
    };
    let first = net("172.17.0.0/16");
    let second = net("172.18.0.0/16");
    let in_use = true;
    let unused = false;
    assert_eq!(choose(in_use, &[]), first);
    assert_eq!(choose(in_use, &[first]), first, "a bridge in use keeps its subnet");
    assert_eq!(choose(unused, &[first]), second, "an unused one avoids the conflict");
}

#[test]
fn chosen_addresses_must_be_free() {
    let mut subnets = LocalSubnets::default();
    let pool = [subnet("10.5.0.0/29", "10.5.0.0/29"), subnet("fd05::/64", "fd05::/64")];
    let taken = BTreeSet::from(["10.5.0.3".parse().unwrap()]);
    for (chosen, expected) in [
        ("10.5.0.5", "10.5.0.5/29"),
        ("10.5.0.5 fd05::9", "10.5.0.5/29 fd05::9/64"),
        ("fd05::9", "10.5.0.2/29 fd05::9/64"),
        ("10.5.0.3", "address 10.5.0.3 is already in use"),
        ("10.5.0.1", "address 10.5.0.1 is already in use"),
        ("10.5.0.7", "10.5.0.7 is not a host address"),
        ("10.6.0.2", "10.6.0.2 is not a host address"),
    ] {
        let chosen = ChosenAddresses {
            ips: chosen.split(' ').map(|text| text.parse().unwrap()).collect(),
            ..ChosenAddresses::default()
        };
        let allocated = subnets.allocate(&pool, NO_IPV6, &chosen, &taken);
        let shown = allocated.map_or_else(
            |error| error.to_string(),
            |allocated| {
                let addresses = allocated.iter().map(|(_, address)| address.to_string());
                addresses.collect::<Vec<_>>().join(" ")
            },
        );
        assert!(shown.starts_with(expected), "{chosen:?}: {shown}");
    }
}
