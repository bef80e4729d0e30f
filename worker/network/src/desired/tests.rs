//! Desired kernel state for given inputs.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use types::endpoint_table::{EarlyClients, EndpointTable, NetworkSettings, Peer, TaskEndpoint};
use types::network::{NetworkAttachment, NetworkSpec, Subnet, endpoint_mac};
use types::{Meta, NodeId, ServiceId, TaskId};

use super::*;

const VXLAN_PORT: u16 = 4789;
/// The VXLAN network identifiers of the two subnets.
const VNIS: [u32; 2] = [4096, 4097];
/// 1500 bytes without the headers of WireGuard (60) and VXLAN (50).
const ENCRYPTED_MTU: u32 = 1390;

/// The inputs of node 1, with these tasks on a network of two subnets. Node 2 has IPv4 and IPv6,
/// node 3 only IPv6.
pub(crate) fn node_inputs(spec: NetworkSpec, tasks: &[TaskEndpoint]) -> NetworkInputs {
    let id = NetworkId::from_number(1);
    let subnet = |range: &str, vni| {
        let subnet: ipnet::IpNet = range.parse().unwrap();
        Subnet { subnet, gateway: subnet.hosts().next().unwrap(), vni }
    };
    let subnets = vec![subnet("10.0.1.0/24", VNIS[0]), subnet("10.0.2.0/24", VNIS[1])];
    let network = Network { id, meta: Meta::default(), spec, subnets };
    let peer_entry = |number: u32, data_path: &[&str]| {
        let node = NodeId::from_number(u128::from(number));
        let peer = Peer {
            node,
            index: number,
            data_path: data_path.iter().map(|text| text.parse().unwrap()).collect(),
            wireguard_keys: vec![],
            alive: true,
            seen_address: None,
            is_relay: false,
        };
        (node, Arc::new(peer))
    };
    let endpoints = EndpointTable {
        settings: Some(NetworkSettings {
            index: 1,
            data_path_port: VXLAN_PORT,
            proxy: None,
            is_mesh: false,
            obeys_firewall: true,
            wireguard_port: None,
            protected_nodes: vec![],
            gossip_keys: vec![],
        }),
        networks: BTreeMap::from([(id, Arc::new(network))]),
        peers: BTreeMap::from([
            peer_entry(1, &["192.0.2.1", "2001:db8::1"]),
            peer_entry(2, &["192.0.2.2", "2001:db8::2"]),
            peer_entry(3, &["2001:db8::3"]),
        ]),
        tasks: tasks.iter().map(|task| (task.task, Arc::new(task.clone()))).collect(),
        ..EndpointTable::default()
    };
    let data_path = vec!["192.0.2.1".parse().unwrap(), "2001:db8::1".parse().unwrap()];
    NetworkInputs::new(NodeId::from_number(1), data_path, Arc::new(endpoints))
}

/// A serving task of service 1 on network 1, which runs on the node with the number `node`.
pub(crate) fn task(number: u128, node: u128, address: &str) -> TaskEndpoint {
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
        early_clients: EarlyClients::None,
        weight: 1,
        may_have_rival: false,
        is_listed_early: false,
        shared_address: None,
        other_routes: vec![],
        is_candidate: false,
    }
}

fn desired_state(inputs: &NetworkInputs) -> KernelState {
    state_with(inputs, &EncryptionState::default())
}

fn state_with(inputs: &NetworkInputs, encryption: &EncryptionState) -> KernelState {
    desired(context(inputs, encryption), &KernelState::default())
}

pub(crate) fn context<'a>(
    inputs: &'a NetworkInputs,
    encryption: &'a EncryptionState,
) -> NodeContext<'a> {
    static NO_SUBNETS: LazyLock<LocalSubnets> = LazyLock::new(LocalSubnets::default);
    // The packet filter already checks the senders of both VNIs, so they get VXLAN devices.
    static GUARDED: LazyLock<BTreeSet<u32>> = LazyLock::new(|| VNIS.into());
    NodeContext {
        inputs,
        sandboxes: &[],
        local_subnets: &NO_SUBNETS,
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
    assert_eq!(desired_state(&inputs), KernelState::default());
}

#[test]
fn each_subnet_and_address_family_has_a_tunnel() {
    let inputs = node_inputs(ingress(), &[task(1, 2, "10.0.1.5/24"), task(2, 3, "10.0.2.6/24")]);
    let state = desired_state(&inputs);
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
    assert_eq!(state.neighbors.len(), 2, "the tasks");
    assert_eq!(state.addresses.len(), 2, "the gateways");
}

#[test]
fn shared_address_belongs_to_the_serving_task() {
    let draining = TaskEndpoint { serving: false, ..task(2, 3, "10.0.1.5/24") };
    let inputs = node_inputs(ingress(), &[task(1, 2, "10.0.1.5/24"), draining]);
    let state = desired_state(&inputs);
    let mac = endpoint_mac("10.0.1.5".parse().unwrap());
    let ports: Vec<_> = state.port_macs.iter().filter(|(_, found)| *found == mac).collect();
    assert_eq!(ports, [&(LinkName::vxlan_v4(VNIS[0]), mac)]);
}

#[test]
fn kept_address_belongs_to_the_task_in_the_table_and_not_to_a_superseded_local_one() {
    let holder = TaskEndpoint { may_have_rival: true, ..task(2, 2, "10.0.1.5/24") };
    let inputs = node_inputs(NetworkSpec::default(), &[holder]);
    let encryption = EncryptionState::default();
    let superseded = container(1, "10.0.1.5/24");
    let context = NodeContext { sandboxes: &[&superseded], ..context(&inputs, &encryption) };
    let state = desired(context, &KernelState::default());
    let ports: Vec<_> = state.port_macs.iter().map(|(port, _)| port.clone()).collect();
    assert_eq!(ports, [LinkName::vxlan_v4(VNIS[0])]);
}

#[test]
fn encrypted_network_has_no_plaintext_tunnel() {
    let inputs =
        node_inputs(NetworkSpec { encrypted: true, ..ingress() }, &[task(1, 2, "10.0.1.5/24")]);
    let state = desired_state(&inputs);
    assert_eq!(state.links.keys().collect::<Vec<_>>(), [&LinkName::ingress()]);
    assert_eq!(state.links[&LinkName::ingress()].mtu, ENCRYPTED_MTU);
    assert!(state.tunnel_macs.is_empty() && state.port_macs.is_empty());
}

/// An encrypted network with endpoints on two other nodes.
fn encrypted_inputs() -> NetworkInputs {
    let spec = NetworkSpec { encrypted: true, ..ingress() };
    node_inputs(spec, &[task(1, 2, "10.0.1.5/24"), task(2, 3, "10.0.2.6/24")])
}

/// First the guard in the packet filter blocks plaintext, then the datapath process gets the
/// neighbor entries and creates the device, and then the device becomes a port of the bridge.
#[test]
fn encrypted_network_is_connected_after_guard_and_tunnel_exist() {
    let inputs = encrypted_inputs();
    let tunnels_for = |encryption: &EncryptionState| {
        crate::encrypted::desired_tunnels(context(&inputs, encryption))
    };
    assert_eq!(tunnels_for(&EncryptionState::default()).networks, []);
    let vnis = crate::encrypted::encrypted_vnis(&inputs);
    assert_eq!(vnis, BTreeSet::from(VNIS));
    let mut encryption = EncryptionState { blocked_vnis: vnis, ..EncryptionState::default() };
    let tunnels = tunnels_for(&encryption);
    let devices: Vec<_> = tunnels.networks.iter().map(|network| network.device.as_str()).collect();
    assert_eq!(devices, ["sw-t4096", "sw-t4097"]);
    for network in &tunnels.networks {
        let neighbors: Vec<_> =
            network.neighbors.iter().map(|entry| (entry.mac, entry.peer)).collect();
        // Each VNI has all endpoints, because containers send to the other subnets too. An entry
        // has a MAC address, and the index of its node unless that is this node.
        let expected = [
            (endpoint_mac([10, 0, 1, 5].into()), Some(2)),
            (endpoint_mac([10, 0, 2, 6].into()), Some(3)),
            (node_mac(1), None),
            (node_mac(2), Some(2)),
            (node_mac(3), Some(3)),
        ];
        assert_eq!(neighbors, expected);
        assert_eq!(network.mtu, ENCRYPTED_MTU);
    }
    let peers: Vec<_> =
        tunnels.peers.iter().map(|peer| (peer.index, peer.address.to_string())).collect();
    let expected = [(2, "192.0.2.2"), (3, "2001:db8::3")].map(|(index, ip)| (index, ip.to_owned()));
    assert_eq!(peers, expected);
    // Plaintext is blocked, but without a device the bridge has no port and no FDB entry.
    let without_device = state_with(&inputs, &encryption);
    assert_eq!(without_device.links.len(), 1);
    assert!(without_device.port_macs.is_empty());
    encryption.vnis_with_device.insert(VNIS[1]);
    let state = state_with(&inputs, &encryption);
    let names: Vec<_> = state.links.keys().map(ToString::to_string).collect();
    assert_eq!(names, ["sw-in", "sw-t4097"]);
    assert_eq!(state.links[&LinkName::encrypted(VNIS[1])].kind, LinkKind::Tap);
    let mac = endpoint_mac("10.0.2.6".parse().unwrap());
    assert_eq!(state.port_macs, BTreeSet::from([(LinkName::encrypted(VNIS[1]), mac)]));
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
    assert_eq!(state.links.len(), 3, "the bridge and two VXLAN devices");
    let tunnel_address = |node_index| IpAddr::from([240, 0, 0, node_index]);
    for vni in VNIS {
        let kind = LinkKind::Vxlan { vni, port: VXLAN_PORT, local: tunnel_address(1) };
        assert_eq!(state.links[&LinkName::vxlan_v4(vni)].kind, kind);
    }
    let mac = endpoint_mac("10.0.2.6".parse().unwrap());
    let node = state.tunnel_macs[&(LinkName::vxlan_v4(VNIS[1]), mac)];
    assert_eq!(node, tunnel_address(3));
    // Nodes send to all subnets of the network.
    let senders = crate::encrypted::tunnel_senders(context(&inputs, &encryption));
    for vni in VNIS {
        assert_eq!(senders[&vni].len(), 4, "two nodes and their two tasks");
        assert!(senders[&vni].contains(&([240, 0, 0, 3].into(), mac)));
    }
}

/// A container on the network of [`node_inputs`].
pub(crate) fn container(number: u128, address: &str) -> Sandbox {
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
fn fast_path_for_a_new_container_gives_the_full_state_or_is_refused() {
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
        let both = [&first, &new];
        let (only_first, only_new) = both.split_at(1);
        let context_with = |sandboxes| NodeContext { sandboxes, ..base };
        let without_bridge = KernelState::default();
        assert_eq!(additions(context_with(only_new), &without_bridge), None);
        let mut known = desired(context_with(only_first), &without_bridge);
        let added = additions(context_with(only_new), &known);
        assert_eq!(added.is_some(), only_adds, "{name}");
        if let Some(added) = added {
            // `merge` ignores the policy, which the reconciler keeps elsewhere.
            known.policy.senders.extend(added.policy.senders.clone());
            known.policy.ingress_ports.extend(added.policy.ingress_ports.clone());
            known.merge(added);
            assert_eq!(known, desired(context_with(&both), &without_bridge));
        }
    }
}
