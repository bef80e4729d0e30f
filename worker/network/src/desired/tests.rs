//! Desired kernel state for given inputs.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use types::endpoint_table::{EndpointTable, NetworkSettings, Peer, TaskEndpoint};
use types::network::endpoint_mac;
use types::network::{NetworkAttachment, NetworkSpec, Subnet};
use types::{Meta, NodeId, ServiceId, TaskId};

use super::*;

/// The value of `is_ipv6` for a VXLAN device that runs over IPv4.
const OVER_IPV4: bool = false;

/// The inputs of node 1, with these tasks on a network of two subnets (VNIs 4096 and 4097). Node 2
/// has IPv4 and IPv6, node 3 only IPv6.
fn node_inputs(spec: NetworkSpec, tasks: &[TaskEndpoint]) -> NetworkInputs {
    let id = NetworkId::from_number(1);
    let subnet = |range: &str, vni| {
        let subnet: ipnet::IpNet = range.parse().unwrap();
        Subnet { subnet, gateway: subnet.hosts().next().unwrap(), vni }
    };
    let subnets = vec![subnet("10.0.1.0/24", 4096), subnet("10.0.2.0/24", 4097)];
    let network = Network { id, meta: Meta::default(), spec, subnets };
    let peer = |number: u32, data_path: &str| {
        let node = NodeId::from_number(u128::from(number));
        let peer = Peer {
            node,
            index: number,
            data_path: data_path.split(' ').map(|text| text.parse().unwrap()).collect(),
            wireguard_keys: vec![],
            alive: true,
        };
        (node, Arc::new(peer))
    };
    let endpoints = EndpointTable {
        settings: Some(NetworkSettings {
            index: 1,
            data_path_port: 4789,
            proxy: None,
            gossip_keys: vec![],
        }),
        networks: BTreeMap::from([(id, Arc::new(network))]),
        peers: BTreeMap::from([
            peer(1, "192.0.2.1 2001:db8::1"),
            peer(2, "192.0.2.2 2001:db8::2"),
            peer(3, "2001:db8::3"),
        ]),
        tasks: tasks.iter().map(|task| (task.task, Arc::new(task.clone()))).collect(),
        ..EndpointTable::default()
    };
    let data_path = vec!["192.0.2.1".parse().unwrap(), "2001:db8::1".parse().unwrap()];
    NetworkInputs::new(NodeId::from_number(1), data_path, Arc::new(endpoints))
}

/// A serving task with this number, on the node with the number `node`.
fn task(number: u128, node: u128, address: &str) -> TaskEndpoint {
    TaskEndpoint {
        task: TaskId::from_number(number),
        service: ServiceId::from_number(1),
        slot: 1,
        node: NodeId::from_number(node),
        name: "web.1".to_owned(),
        hostname: String::new(),
        attachments: vec![NetworkAttachment {
            network: NetworkId::from_number(1),
            addresses: vec![address.parse().unwrap()],
            aliases: vec![],
        }],
        serving: true,
        weight: 1,
        other_routes: vec![],
        is_candidate: false,
    }
}

fn state(inputs: &NetworkInputs) -> KernelState {
    state_with(inputs, &EncryptionState::default())
}

fn state_with(inputs: &NetworkInputs, encryption: &EncryptionState) -> KernelState {
    desired(context(inputs, encryption))
}

fn context<'a>(inputs: &'a NetworkInputs, encryption: &'a EncryptionState) -> NodeContext<'a> {
    static LOCAL: LazyLock<LocalSubnets> = LazyLock::new(LocalSubnets::default);
    static GUARDED: LazyLock<BTreeSet<u32>> = LazyLock::new(|| [4096, 4097].into());
    NodeContext {
        inputs,
        sandboxes: &[],
        local_subnets: &LOCAL,
        underlay: Underlay::default(),
        encryption,
        guarded_vnis: &GUARDED,
    }
}

/// The ingress network, which a node has even without containers.
fn ingress() -> NetworkSpec {
    NetworkSpec { ingress: true, ..NetworkSpec::default() }
}

#[test]
fn network_without_local_containers_has_no_links() {
    let inputs = node_inputs(NetworkSpec::default(), &[task(1, 2, "10.0.1.5/24")]);
    assert_eq!(state(&inputs), KernelState::default());
}

#[test]
fn each_subnet_and_address_family_has_a_tunnel() {
    let inputs = node_inputs(ingress(), &[task(1, 2, "10.0.1.5/24"), task(2, 3, "10.0.2.6/24")]);
    let state = state(&inputs);
    // `sw-in` is the ingress bridge. `sw-xVNI` is a VXLAN device over IPv4, `sw-yVNI` over IPv6.
    let names: Vec<_> = state.links.keys().map(ToString::to_string).collect();
    assert_eq!(names, ["sw-in", "sw-x4096", "sw-x4097", "sw-y4096", "sw-y4097"]);
    assert_eq!(state.links[&LinkName::ingress()].mac, Some(node_mac(1)));
    // Each entry has the tunnel, two bytes of a MAC address, and the node. The bytes are 42 and the
    // end of the IP address for a task, or 4e and the index for a node.
    let tunnels: Vec<_> = state
        .tunnel_macs
        .iter()
        .map(|((link, mac), node)| format!("{link} {:02x}{:02x} {node}", mac[1], mac[5]))
        .collect();
    assert_eq!(
        tunnels,
        [
            "sw-x4096 4205 192.0.2.2",
            "sw-x4096 4e02 192.0.2.2",
            "sw-y4096 4e03 2001:db8::3",
            "sw-y4097 4206 2001:db8::3",
        ]
    );
    assert_eq!(state.neighbors.len(), 2);
    assert_eq!(state.addresses.len(), 2, "the gateways");
}

#[test]
fn shared_address_belongs_to_the_serving_task() {
    let draining = TaskEndpoint { serving: false, ..task(2, 3, "10.0.1.5/24") };
    let inputs = node_inputs(ingress(), &[task(1, 2, "10.0.1.5/24"), draining]);
    let state = state(&inputs);
    let mac = endpoint_mac("10.0.1.5".parse().unwrap());
    let ports: Vec<_> = state.port_macs.iter().filter(|(_, found)| *found == mac).collect();
    assert_eq!(ports, [&(LinkName::tunnel(4096, OVER_IPV4), mac)]);
}

#[test]
fn encrypted_network_has_no_plaintext_tunnel() {
    let inputs =
        node_inputs(NetworkSpec { encrypted: true, ..ingress() }, &[task(1, 2, "10.0.1.5/24")]);
    let state = state(&inputs);
    assert_eq!(state.links.keys().collect::<Vec<_>>(), [&LinkName::ingress()]);
    assert_eq!(state.links[&LinkName::ingress()].mtu, 1390);
    assert!(state.tunnel_macs.is_empty() && state.port_macs.is_empty());
}

/// An encrypted network with endpoints on two other nodes.
fn encrypted_inputs() -> NetworkInputs {
    let spec = NetworkSpec { encrypted: true, ..ingress() };
    node_inputs(spec, &[task(1, 2, "10.0.1.5/24"), task(2, 3, "10.0.2.6/24")])
}

/// First the packet filter blocks plaintext, then the datapath process gets the neighbor entries
/// and creates the device, and then the device becomes a port of the bridge.
#[test]
fn encrypted_network_is_connected_after_guard_and_tunnel_exist() {
    let inputs = encrypted_inputs();
    let tunnels_for = |encryption: &EncryptionState| {
        crate::encrypted::desired_tunnels(context(&inputs, encryption))
    };
    assert_eq!(tunnels_for(&EncryptionState::default()).networks, []);
    let vnis = crate::encrypted::encrypted_vnis(&inputs);
    assert_eq!(vnis, BTreeSet::from([4096, 4097]));
    let mut encryption = EncryptionState { blocked_vnis: vnis, ..EncryptionState::default() };
    let desired = tunnels_for(&encryption);
    let devices: Vec<_> = desired.networks.iter().map(|network| network.device.as_str()).collect();
    assert_eq!(devices, ["sw-t4096", "sw-t4097"]);
    for network in &desired.networks {
        let neighbors: Vec<_> = network
            .neighbors
            .iter()
            .map(|neighbor| (neighbor.mac[1], neighbor.mac[5], neighbor.peer))
            .collect();
        // Each VNI has all endpoints, because containers send to the other subnets too. An entry
        // has the second and the last byte of a MAC address, and the index of the remote node.
        let task = 0x42;
        let node = 0x4e;
        let expected = [
            (task, 5, Some(2)),
            (task, 6, Some(3)),
            (node, 1, None),
            (node, 2, Some(2)),
            (node, 3, Some(3)),
        ];
        assert_eq!(neighbors, expected);
        assert_eq!(network.mtu, 1390);
    }
    let peers: Vec<_> =
        desired.peers.iter().map(|peer| (peer.index, peer.address.to_string())).collect();
    let expected = [(2, "192.0.2.2"), (3, "2001:db8::3")].map(|(index, ip)| (index, ip.to_owned()));
    assert_eq!(peers, expected);
    // Plaintext is blocked, but without a device the bridge has no port and no FDB entry.
    let without_device = state_with(&inputs, &encryption);
    assert_eq!(without_device.links.len(), 1);
    assert!(without_device.port_macs.is_empty());
    encryption.vnis_with_device.insert(4097);
    let state = state_with(&inputs, &encryption);
    let names: Vec<_> = state.links.keys().map(ToString::to_string).collect();
    assert_eq!(names, ["sw-in", "sw-t4097"]);
    assert_eq!(state.links[&LinkName::encrypted(4097)].kind, LinkKind::Tap);
    let mac = endpoint_mac("10.0.2.6".parse().unwrap());
    assert_eq!(state.port_macs, BTreeSet::from([(LinkName::encrypted(4097), mac)]));
    assert!(state.tunnel_macs.is_empty());
}

#[test]
fn wireguard_of_the_kernel_carries_vxlan_between_tunnel_addresses() {
    let inputs = encrypted_inputs();
    let mut encryption = EncryptionState {
        wireguard: Wireguard::Kernel,
        has_wireguard_device: true,
        ..EncryptionState::default()
    };
    let links = |encryption: &EncryptionState| state_with(&inputs, encryption).links.len();
    assert_eq!(links(&encryption), 1, "plaintext is not blocked yet");
    encryption.blocked_vnis = crate::encrypted::encrypted_vnis(&inputs);
    encryption.has_wireguard_device = false;
    assert_eq!(links(&encryption), 1, "packets are not encrypted yet");
    encryption.has_wireguard_device = true;
    let state = state_with(&inputs, &encryption);
    assert_eq!(state.links.len(), 3);
    let address = |last| IpAddr::from([240, 0, 0, last]);
    for vni in [4096, 4097] {
        let kind = LinkKind::Vxlan { vni, port: 4789, local: address(1) };
        assert_eq!(state.links[&LinkName::tunnel(vni, OVER_IPV4)].kind, kind);
    }
    let mac = endpoint_mac("10.0.2.6".parse().unwrap());
    let node = state.tunnel_macs[&(LinkName::tunnel(4097, OVER_IPV4), mac)];
    assert_eq!(node, address(3));
    // Nodes send to all subnets of the network.
    let senders = crate::encrypted::tunnel_senders(context(&inputs, &encryption));
    for vni in [4096, 4097] {
        assert_eq!(senders[&vni].len(), 4, "two nodes with one endpoint each");
        assert!(senders[&vni].contains(&([240, 0, 0, 3].into(), mac)));
    }
}

/// A container on the network of [`node_inputs`].
fn container(number: u128, address: &str) -> Sandbox {
    let task = TaskId::from_number(number);
    let address: ipnet::IpNet = address.parse().unwrap();
    let interface = crate::sandbox::Interface {
        name: "eth0".to_owned(),
        network: Some(NetworkId::from_number(1)),
        is_ingress: true,
        base: InterfaceKind::Bridge {
            bridge: LinkName::ingress(),
            port: LinkName::port(task, 0),
            is_isolated: false,
        },
        mac: endpoint_mac(address.addr()),
        addresses: vec![address],
        link_local: vec![],
        on_link: vec![],
        gateways: vec![],
        mesh_gateways: vec![],
        proxy_address: None,
        requested_mtu: None,
        sysctls: BTreeMap::new(),
    };
    Sandbox::new(task, vec![interface])
}

#[test]
fn additions_complete_the_state_or_are_refused() {
    let inputs = node_inputs(ingress(), &[task(9, 2, "10.0.1.9/24")]);
    let encryption = EncryptionState::default();
    let first = container(1, "10.0.1.5/24");
    let base = context(&inputs, &encryption);
    for (name, new, only_adds) in [
        ("new address", container(2, "10.0.2.6/24"), true),
        ("address of a local container", container(2, "10.0.1.5/24"), false),
        ("address on another node", container(2, "10.0.1.9/24"), false),
        ("attached again", container(1, "10.0.2.6/24"), false),
    ] {
        let all = [&first, &new];
        let context_with = |sandboxes| NodeContext { sandboxes, ..base };
        assert_eq!(additions(context_with(&all[1..]), &KernelState::default()), None, "no bridge");
        let mut known = desired(context_with(&all[..1]));
        let added = additions(context_with(&all[1..]), &known);
        assert_eq!(added.is_some(), only_adds, "{name}");
        if let Some(added) = added {
            known.policy.senders.extend(added.policy.senders.clone());
            known.policy.ingress_ports.extend(added.policy.ingress_ports.clone());
            known.add_ports(added);
            assert_eq!(known, desired(context_with(&all)));
        }
    }
}
