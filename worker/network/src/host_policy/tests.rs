//! Interfaces on which VXLAN packets are accepted.

use super::*;
use crate::state::LinkName;

/// The VXLAN interfaces of a fixed machine for these data path addresses, separated by spaces. An
/// empty list means all interfaces, and `None` that no interface has such an address.
fn vxlan_interfaces(data_path: &str) -> Option<Vec<String>> {
    let link_address = |(text, link): (&str, &str)| LinkAddress {
        address: text.parse().unwrap(),
        link: LinkName::existing(link),
        mtu: 1500,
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
        .map(link_address)
        .to_vec(),
        loopbacks: ["lo", "dummy0"].map(LinkName::existing).into(),
        ..Observed::default()
    };
    let addresses: Vec<IpAddr> =
        data_path.split_ascii_whitespace().map(|address| address.parse().unwrap()).collect();
    receiving_interfaces(&addresses, &observed).map(Vec::from_iter)
}

#[test]
fn vxlan_interfaces_follow_the_data_path_address() {
    for (data_path, expected) in [
        ("198.51.100.1", Some(vec!["eth2"])),
        // `eth1` is in the same subnet. So is `sw-out`, but the daemon's own links never count.
        ("192.0.2.1 2001:db8::1", Some(vec!["eth0", "eth1", "eth2"])),
        // `dummy0` counts as a loopback device, for whose addresses packets arrive anywhere.
        ("203.0.113.1", Some(vec![])),
        ("192.0.2.1 203.0.113.1", Some(vec![])),
        ("203.0.113.7", None),
        ("", None),
    ] {
        let expected = expected.map(|names| names.into_iter().map(str::to_owned).collect());
        assert_eq!(vxlan_interfaces(data_path), expected, "{data_path}");
    }
}
