//! Tests of `plan`. `sw-o1` is a bridge, `sw-x1` its VXLAN device, and `sw-01` a container's veth.

use types::network::{DATA_PATH_PORT_DEFAULT, node_mac};

use super::*;
use crate::state::{BridgePort, LinkKind};

const MTU: u32 = 1450;
const VNI: u32 = 4096;

fn name(text: &str) -> LinkName {
    LinkName::existing(text)
}

fn bridge(mtu: u32) -> Link {
    Link { kind: LinkKind::Bridge, mac: Some(node_mac(1)), mtu, is_up: true, port: None }
}

fn veth(bridge_name: &str) -> Link {
    let port = Some(BridgePort::container(name(bridge_name)));
    Link { kind: LinkKind::Veth, mac: None, mtu: MTU, is_up: true, port }
}

fn tunnel(vni: u32, bridge_name: &str) -> Link {
    let local = "10.0.0.1".parse().unwrap();
    let kind = LinkKind::Vxlan { vni, port: DATA_PATH_PORT_DEFAULT, local };
    let port = Some(BridgePort::tunnel(name(bridge_name)));
    Link { kind, mac: None, mtu: MTU, is_up: true, port }
}

const LOCAL_MAC: Mac = [2, 0x42, 10, 0, 1, 5];
const REMOTE_MAC: Mac = [2, 0x42, 10, 0, 1, 6];

/// A network with a local and a remote container.
fn full_state() -> KernelState {
    let mut state = KernelState::default();
    state.links.insert(name("sw-o1"), bridge(MTU));
    state.links.insert(name("sw-x1"), tunnel(VNI, "sw-o1"));
    state.links.insert(name("sw-01"), veth("sw-o1"));
    state.addresses.insert((name("sw-o1"), "10.0.1.1/24".parse().unwrap()));
    state.port_macs.insert((name("sw-01"), LOCAL_MAC));
    state.port_macs.insert((name("sw-x1"), REMOTE_MAC));
    state.tunnel_macs.insert((name("sw-x1"), REMOTE_MAC), "10.0.0.2".parse().unwrap());
    state.neighbors.insert((name("sw-o1"), "10.0.1.5".parse().unwrap()), LOCAL_MAC);
    state.neighbors.insert((name("sw-o1"), "10.0.1.6".parse().unwrap()), REMOTE_MAC);
    state
}

fn planned(desired: &KernelState, observed: &KernelState) -> Vec<String> {
    plan(desired, observed).iter().map(ToString::to_string).collect()
}

#[test]
fn equal_states_need_no_changes() {
    assert_eq!(planned(&full_state(), &full_state()), Vec::<String>::new());
}

#[test]
fn changes_are_ordered_by_dependency() {
    let changes = planned(&full_state(), &KernelState::default());
    assert_eq!(
        changes,
        [
            "add link sw-o1",
            "add link sw-01",
            "add link sw-x1",
            "add address 10.0.1.1/24 dev sw-o1",
            "add FDB entry 02:42:0a:00:01:05 dev sw-01",
            "add FDB entry 02:42:0a:00:01:06 dev sw-x1",
            "add FDB entry 02:42:0a:00:01:06 dst 10.0.0.2 dev sw-x1",
            "add neighbor 10.0.1.5 lladdr 02:42:0a:00:01:05 dev sw-o1",
            "add neighbor 10.0.1.6 lladdr 02:42:0a:00:01:06 dev sw-o1",
        ]
    );
}

#[test]
fn removed_links_remove_their_entries() {
    let expected = ["remove link sw-01", "remove link sw-o1", "remove link sw-x1"];
    assert_eq!(planned(&KernelState::default(), &full_state()), expected);
}

#[test]
fn each_difference_causes_only_the_necessary_changes() {
    type Damage = fn(&mut KernelState);
    let cases: [(Damage, &[&str]); 9] = [
        (
            |state| {
                state.tunnel_macs.insert((name("sw-x1"), REMOTE_MAC), "10.0.0.3".parse().unwrap());
            },
            &["add FDB entry 02:42:0a:00:01:06 dst 10.0.0.2 dev sw-x1"],
        ),
        (
            |state| {
                state.port_macs.remove(&(name("sw-01"), LOCAL_MAC));
            },
            &["add FDB entry 02:42:0a:00:01:05 dev sw-01"],
        ),
        (
            |state| {
                state.port_macs.insert((name("sw-01"), REMOTE_MAC));
            },
            &["remove FDB entry 02:42:0a:00:01:06 dev sw-01"],
        ),
        (
            |state| {
                state.neighbors.insert((name("sw-o1"), "10.0.1.9".parse().unwrap()), LOCAL_MAC);
            },
            &["remove neighbor 10.0.1.9 dev sw-o1"],
        ),
        (
            |state| {
                state.addresses.insert((name("sw-o1"), "10.0.9.1/24".parse().unwrap()));
            },
            &["remove address 10.0.9.1/24 dev sw-o1"],
        ),
        (|state| state.links.get_mut(&name("sw-01")).unwrap().mtu = 1400, &["set up link sw-01"]),
        (
            |state| {
                let link = state.links.get_mut(&name("sw-01")).unwrap();
                link.port.as_mut().unwrap().learns = true;
            },
            &["set up link sw-01"],
        ),
        (|state| drop(state.links.insert(name("sw-b2"), bridge(1500))), &["remove link sw-b2"]),
        // A port that left its bridge has lost its FDB entries.
        (
            |state| state.links.get_mut(&name("sw-01")).unwrap().port = None,
            &["set up link sw-01", "add FDB entry 02:42:0a:00:01:05 dev sw-01"],
        ),
    ];
    for (damage, expected) in cases {
        let mut observed = full_state();
        damage(&mut observed);
        assert_eq!(planned(&full_state(), &observed), expected);
    }
}

#[test]
fn neighbor_entries_are_added_again_after_link_was_down() {
    let mut observed = full_state();
    observed.links.get_mut(&name("sw-o1")).unwrap().is_up = false;
    let changes = planned(&full_state(), &observed);
    assert_eq!(changes[0], "set up link sw-o1");
    assert_eq!(changes.iter().filter(|change| change.starts_with("add neighbor")).count(), 2);
}

#[test]
fn tunnel_with_other_settings_is_replaced() {
    let mut observed = full_state();
    observed.links.insert(name("sw-x1"), tunnel(VNI + 1, "sw-o1"));
    assert_eq!(
        planned(&full_state(), &observed),
        [
            "remove link sw-x1",
            "add link sw-x1",
            "add FDB entry 02:42:0a:00:01:06 dev sw-x1",
            "add FDB entry 02:42:0a:00:01:06 dst 10.0.0.2 dev sw-x1",
        ]
    );
}

#[test]
fn all_ports_are_added_to_a_recreated_bridge() {
    let mut observed = full_state();
    observed.links.remove(&name("sw-o1"));
    for port in ["sw-x1", "sw-01"] {
        observed.links.get_mut(&name(port)).unwrap().port = None;
    }
    let changes = planned(&full_state(), &observed);
    assert_eq!(changes[..3], ["add link sw-o1", "set up link sw-01", "set up link sw-x1"]);
    // Three links, an address, two FDB entries and two neighbor entries.
    assert_eq!(changes.len(), 3 + 1 + 2 + 2, "{changes:?}");
}

/// The datapath process creates and removes the TAP device, and can recreate it under its name.
#[test]
fn device_of_encrypted_network_is_neither_created_nor_removed() {
    let mut with_tap = full_state();
    let device = name("sw-t1");
    let link = Link { kind: LinkKind::Tap, ..tunnel(VNI, "sw-o1") };
    with_tap.links.insert(device.clone(), link);
    with_tap.port_macs.insert((device.clone(), REMOTE_MAC));
    let expected = ["set up link sw-t1", "add FDB entry 02:42:0a:00:01:06 dev sw-t1"];
    assert_eq!(planned(&with_tap, &full_state()), expected);
    let mut recreated = with_tap.clone();
    recreated.links.get_mut(&device).unwrap().port = None;
    assert_eq!(planned(&with_tap, &recreated), expected);
    assert_eq!(planned(&full_state(), &with_tap), Vec::<String>::new());
}
