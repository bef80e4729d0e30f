//! Interfaces on which VXLAN packets are accepted.

use ipnet::IpNet;

use super::*;
use crate::state::LinkName;

/// The VXLAN interfaces of a fixed machine for these data path addresses, separated by spaces. An
/// empty list means all interfaces, and `None` that no interface has such an address.
fn interfaces(data_path: &str) -> Option<Vec<String>> {
    let address = |(address, link): (&str, &str)| {
        let address: IpNet = address.parse().unwrap();
        let mtu = 1500;
        (address, LinkName::existing(link), mtu)
    };
    let observed = Observed {
        addresses: [
            ("127.0.0.1/8", "lo"),
            ("192.0.2.1/24", "eth0"),
            ("192.0.2.9/24", "eth1"),
            ("198.51.100.1/24", "eth2"),
            ("2001:db8::1/64", "eth2"),
            ("203.0.113.1/32", "dummy0"),
            ("192.0.0.1/16", "sw-out"),
        ]
        .map(address)
        .to_vec(),
        loopbacks: ["lo", "dummy0"].map(LinkName::existing).into(),
        ..Observed::default()
    };
    let addresses: Vec<IpAddr> =
        data_path.split_ascii_whitespace().map(|address| address.parse().unwrap()).collect();
    let interfaces = receiving_interfaces(&addresses, &observed)?;
    Some(interfaces.into_iter().collect())
}

#[test]
fn vxlan_interfaces_follow_the_data_path_address() {
    for (data_path, expected) in [
        ("198.51.100.1", Some(vec!["eth2"])),
        ("192.0.2.1 2001:db8::1", Some(vec!["eth0", "eth1", "eth2"])),
        // Packets for an address of no particular interface arrive on any.
        ("203.0.113.1", Some(vec![])),
        ("192.0.2.1 203.0.113.1", Some(vec![])),
        ("203.0.113.7", None),
        ("", None),
    ] {
        let expected = expected.map(|names| names.into_iter().map(str::to_owned).collect());
        assert_eq!(interfaces(data_path), expected, "{data_path}");
    }
}
