//! Choosing subnets and allocating addresses.

use super::*;

/// Values for the parameter `with_ipv6` of `allocate`.
const WITH_IPV6: bool = true;
const NO_IPV6: bool = false;

fn net(text: &str) -> IpNet {
    text.parse().unwrap()
}

fn address_texts(allocated: &[(LocalSubnet, IpNet)]) -> Vec<String> {
    allocated.iter().map(|(_, address)| address.to_string()).collect()
}

/// A subnet that allocates addresses from `range`.
fn subnet(text: &str, range: &str) -> LocalSubnet {
    let subnet = net(text);
    LocalSubnet { subnet, range: net(range), gateway: first_host(subnet) }
}

/// The default pools are 172.17.0.0/16, 172.18.0.0/16 and so on.
#[test]
fn pools_in_use_are_skipped() {
    let mut allocator = LocalSubnets::default();
    let node = NodeId::from_number(1);
    let taken = [net("172.17.0.0/16"), net("172.18.4.0/24"), net("10.0.0.0/8")];
    assert!(allocator.choose(SubnetPurpose::Outbound, node, &taken).unwrap(), "newly chosen");
    assert!(!allocator.choose(SubnetPurpose::Outbound, node, &taken).unwrap(), "chosen only once");
    let [ipv4, ipv6] = allocator.outbound() else { panic!("{allocator:?}") };
    assert_eq!((ipv4.subnet, ipv4.gateway), (net("172.19.0.0/16"), "172.19.0.1".parse().unwrap()));
    assert!(net("fd00::/8").contains(&ipv6.subnet) && ipv6.subnet.prefix_len() == 64);
    let everything = [net("0.0.0.0/0")];
    let error =
        LocalSubnets::default().choose(SubnetPurpose::Outbound, node, &everything).unwrap_err();
    assert!(matches!(error, Error::NoSubnet), "{error}");
}

#[test]
fn addresses_are_allocated_in_order() {
    let mut allocator = LocalSubnets::default();
    let subnets = [subnet("10.5.0.0/29", "10.5.0.0/29")];
    let mut taken = BTreeSet::from(["10.5.0.3".parse().unwrap()]);
    let mut allocate = |taken: &BTreeSet<IpAddr>| {
        let allocated = allocator.allocate(&subnets, NO_IPV6, &ChosenAddresses::default(), taken);
        allocated.map(|allocated| address_texts(&allocated).remove(0))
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

/// Neighbors cache the MAC address of an address. Both addresses of the range are always free here.
#[test]
fn address_with_an_unchanged_mac_address_is_preferred() {
    let mut allocator = LocalSubnets::default();
    let subnets = [subnet("10.5.0.0/24", "10.5.0.2/31")];
    for (mac, expected) in [
        (None, "10.5.0.2/24"),
        (Some([2; 6]), "10.5.0.3/24"),
        (Some([2; 6]), "10.5.0.3/24"),
        (None, "10.5.0.2/24"),
        // Both addresses of the range had another MAC address, so the lowest is used.
        (Some([4; 6]), "10.5.0.2/24"),
    ] {
        let chosen = ChosenAddresses { mac, ..ChosenAddresses::default() };
        let allocated = allocator.allocate(&subnets, NO_IPV6, &chosen, &BTreeSet::new());
        assert_eq!(address_texts(&allocated.unwrap()), [expected], "{mac:?}");
    }
}

#[test]
fn next_subnet_of_a_family_follows_an_exhausted_range() {
    let mut allocator = LocalSubnets::default();
    let subnets = [
        subnet("10.5.0.0/24", "10.5.0.16/30"),
        subnet("fd05::/64", "fd05::/64"),
        subnet("10.6.0.0/24", "10.6.0.0/24"),
    ];
    let mut taken = BTreeSet::new();
    let mut rounds = Vec::new();
    for _ in 0..5 {
        let allocated =
            allocator.allocate(&subnets, WITH_IPV6, &ChosenAddresses::default(), &taken).unwrap();
        taken.extend(allocated.iter().map(|(_, address)| address.addr()));
        rounds.push(address_texts(&allocated));
    }
    // The first range has four addresses.
    assert_eq!(rounds[0], ["10.5.0.16/24", "fd05::2/64"]);
    assert_eq!(rounds[4], ["10.6.0.2/24", "fd05::6/64"]);
    let only_ipv4 =
        allocator.allocate(&subnets, NO_IPV6, &ChosenAddresses::default(), &taken).unwrap();
    assert_eq!(only_ipv4.len(), 1);
}

#[test]
fn unused_outbound_bridge_gets_another_subnet() {
    let mut allocator = LocalSubnets::default();
    let mut choose = |is_used, taken: &[IpNet]| {
        allocator.retain(|_| is_used); // Releases the subnet of an unused bridge.
        let node = NodeId::from_number(1);
        allocator.choose(SubnetPurpose::Outbound, node, taken).unwrap();
        allocator.outbound()[0].subnet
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
    let mut allocator = LocalSubnets::default();
    let subnets = [subnet("10.5.0.0/29", "10.5.0.0/29"), subnet("fd05::/64", "fd05::/64")];
    let taken = BTreeSet::from(["10.5.0.3".parse().unwrap()]);
    for (ips, expected) in [
        ("10.5.0.5", "10.5.0.5/29"),
        // A chosen IPv6 address is allocated even with `NO_IPV6`.
        ("10.5.0.5 fd05::9", "10.5.0.5/29 fd05::9/64"),
        ("fd05::9", "10.5.0.2/29 fd05::9/64"),
        ("10.5.0.3", "address 10.5.0.3 is already in use"),
        ("10.5.0.1", "address 10.5.0.1 is already in use"),
        ("10.5.0.7", "10.5.0.7 is not a host address"),
        ("10.6.0.2", "10.6.0.2 is not a host address"),
    ] {
        let chosen = ChosenAddresses {
            ips: ips.split(' ').map(|text| text.parse().unwrap()).collect(),
            ..ChosenAddresses::default()
        };
        let allocated = allocator.allocate(&subnets, NO_IPV6, &chosen, &taken);
        let shown = match allocated {
            Ok(allocated) => address_texts(&allocated).join(" "),
            Err(error) => error.to_string(),
        };
        assert!(shown.starts_with(expected), "{chosen:?}: {shown}");
    }
}

#[test]
fn subnet_of_a_size_is_the_first_free_part_of_a_pool() {
    let taken = [net("172.17.0.0/16"), net("172.18.0.0/27")];
    let free = |size| free_of_size(net(size), NodeId::from_number(1), &taken).ok();
    assert_eq!(free("0.0.0.0/26"), Some(net("172.18.0.64/26")));
    assert_eq!(free("0.0.0.0/16"), Some(net("172.19.0.0/16")));
    assert_eq!(free("0.0.0.0/8"), None);
    assert_eq!(free("::/80").unwrap().prefix_len(), 80);
}
