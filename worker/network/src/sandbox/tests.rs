//! Tests `plan`, which decides on the interfaces in the network namespace of a task.

use types::Meta;
use types::network::{NetworkSpec, Subnet};

use super::*;

fn network(number: u128, driver: NetworkDriver, subnets: &[&str]) -> Network {
    let parse_subnet = |text: &&str| {
        let subnet: IpNet = text.parse().unwrap();
        let any_vni = 4096;
        Subnet { subnet, gateway: subnet.hosts().next().unwrap(), vni: any_vni }
    };
    Network {
        id: NetworkId::from_number(number),
        meta: Meta::default(),
        spec: NetworkSpec { driver, ..NetworkSpec::default() },
        subnets: subnets.iter().map(parse_subnet).collect(),
    }
}

fn attachment(network: &Network, addresses: &[&str]) -> NetworkAttachment {
    NetworkAttachment {
        network: network.id,
        addresses: addresses.iter().map(|address| address.parse().unwrap()).collect(),
        aliases: vec![],
    }
}

/// An address that the node has allocated, with its subnet, whose first host is the gateway.
fn allocated(text: &str) -> (LocalSubnet, IpNet) {
    let address: IpNet = text.parse().unwrap();
    let subnet = address.trunc();
    (LocalSubnet { subnet, range: subnet, gateway: crate::first_host(subnet) }, address)
}

/// An attachment for which neither the node nor the user has chosen addresses.
fn planned<'a>(network: &'a Network, attachment: &'a NetworkAttachment) -> PlannedAttachment<'a> {
    PlannedAttachment { network, attachment, local: &[], chosen: None }
}

/// The name and addresses, the further on-link subnets, and the default gateways (`via`).
fn show(interface: &Interface) -> String {
    fn join<T: ToString>(all: &[T]) -> String {
        let texts: Vec<String> = all.iter().map(ToString::to_string).collect();
        texts.join(",")
    }
    format!(
        "{} {} on_link={} via={}",
        interface.name,
        join(&interface.addresses),
        join(&interface.on_link),
        join(&interface.gateways)
    )
}

#[test]
fn user_networks_come_first_then_ingress_then_outbound() {
    let mut ingress = network(1, NetworkDriver::Overlay, &["10.0.0.0/24"]);
    ingress.spec.ingress = true;
    let subnets = ["10.0.1.0/24", "10.0.2.0/24", "fd00:1::/64"];
    let web = network(2, NetworkDriver::Overlay, &subnets);
    let bridge = network(3, NetworkDriver::Bridge, &[]);
    let on_ingress = attachment(&ingress, &["10.0.0.7/24"]);
    let on_web = attachment(&web, &["10.0.1.5/24"]);
    let on_bridge = attachment(&bridge, &[]);
    let bridge_addresses = [allocated("10.5.0.9/24")];
    let attachments = [
        planned(&ingress, &on_ingress),
        planned(&web, &on_web),
        PlannedAttachment { local: &bridge_addresses, ..planned(&bridge, &on_bridge) },
    ];
    // The addresses on the bridge through which overlay networks reach the outside.
    let outbound = [allocated("172.17.0.2/16"), allocated("fd00::2/64")];
    let task = TaskId::from_number(9);
    let sandbox = plan(task, &attachments, &outbound).unwrap();
    let shown: Vec<_> = sandbox.interfaces.iter().map(show).collect();
    assert_eq!(
        shown,
        [
            // IPv6 subnets are omitted without an IPv6 address.
            "eth0 10.0.1.5/24 on_link=10.0.2.0/24 via=",
            "eth1 10.5.0.9/24 on_link= via=10.5.0.1",
            "eth2 10.0.0.7/24 on_link= via=",
            // Another network already provides the IPv4 default route.
            "eth3 172.17.0.2/16,fd00::2/64 on_link= via=fd00::1",
        ]
    );
    assert_eq!(sandbox.own_addresses(), ["10.0.1.5".parse::<IpAddr>().unwrap()]);
    assert_eq!(sandbox.ingress().unwrap().name, "eth2");
    // Each interface has an end on the node, whose name Linux limits to 15 bytes.
    let ports: Vec<_> = sandbox.interfaces.iter().filter_map(Interface::port).collect();
    assert_eq!(ports.len(), 4);
    assert!(ports.iter().all(|port| port.as_str().len() <= 15 && port.has_our_prefix()));
}

#[test]
fn invalid_attachments_are_reported() {
    let overlay = network(1, NetworkDriver::Overlay, &["10.0.1.0/24"]);
    let host = network(2, NetworkDriver::Host, &[]);
    let macvlan = network(3, NetworkDriver::Macvlan, &[]);
    // The networks of the test have empty names.
    for (network, expected_error) in [
        (&overlay, "waiting for its address on network \"\", which another task still has"),
        (&host, "network \"\" of driver host has no interfaces"),
        (&macvlan, "network \"\" has no parent interface: create it with --opt parent=INTERFACE"),
    ] {
        let without_addresses = attachment(network, &[]);
        let attachments = [planned(network, &without_addresses)];
        let error = plan(TaskId::from_number(1), &attachments, &[]).unwrap_err();
        assert_eq!(error.to_string(), expected_error);
    }
}
