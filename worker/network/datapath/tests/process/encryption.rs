//! Encrypted networks: replacing the daemon or its datapath process, and failures of their setup.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::sync::Arc;

use datapath_client::TunnelStatus;
use rustix::process::{Signal, kill_process, test_kill_process};
use test_machine::network::Subnet;
use test_machine::{Namespace, Network, has_namespaces, until};
use tunnel::{DesiredTunnels, EncryptedNetwork, NeighborEntry, PeerNode, PrivateKey, Tunnel};

use crate::machine::{Daemon, Machine};

const VNI: u32 = 4097;
const DEVICE: &str = "sw-t4097";

// Numbers of the node that runs the datapath process under test, and of its peer.
const TESTED: u8 = 1;
const PEER: u8 = 2;

/// Two connected nodes.
struct NodePair {
    tested: Namespace,
    peer: Namespace,
    _network: Network,
}

impl NodePair {
    fn new() -> Self {
        let network = Network::new().unwrap();
        Self {
            tested: network.machine(TESTED).unwrap(),
            peer: network.machine(PEER).unwrap(),
            _network: network,
        }
    }

    fn has_device(&self) -> bool {
        self.device().is_some()
    }

    /// Index and name of the tunnel's device. Equal results prove that it was not recreated.
    fn device(&self) -> Option<String> {
        let link = self.tested.ip(&format!("-o link show dev {DEVICE}")).ok()?;
        let (index_and_name, _flags) = link.split_once('<')?;
        Some(index_and_name.to_owned())
    }
}

/// Runs `work` and everything it starts in a namespace.
fn run_in(namespace: &Namespace, work: impl AsyncFnOnce() + Send) {
    let inside = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(work());
        Ok(())
    };
    namespace.inside(inside).unwrap();
}

/// Desired tunnels of `node`, with the other node as its only peer.
fn desired(node: u8, keys: &[PrivateKey; 2]) -> DesiredTunnels {
    let other = if node == TESTED { PEER } else { TESTED };
    let key = |owner: u8| if owner == TESTED { &keys[0] } else { &keys[1] };
    let neighbor = |owner: u8| NeighborEntry {
        mac: [2, 0x42, 10, 0, 1, owner],
        addresses: vec![[10, 0, 1, owner].into()],
        // The node's own addresses are not behind a peer.
        peer: (owner != node).then_some(u32::from(owner)),
    };
    DesiredTunnels {
        index: node.into(),
        keys: vec![key(node).clone()],
        peers: vec![PeerNode {
            index: other.into(),
            address: Subnet::NODES.address(other).into(),
            port: tunnel::PORT,
            seen_address: None,
            is_relay: false,
            keys: vec![key(other).public()],
        }],
        is_mesh: false,
        port: None,
        networks: vec![EncryptedNetwork {
            vni: VNI,
            device: DEVICE.to_owned(),
            mtu: 1390,
            neighbors: vec![neighbor(TESTED), neighbor(PEER)],
        }],
    }
}

/// The status of the tunnels; `None` while the process is unreachable or has no tunnels.
async fn status(daemon: &Daemon) -> Option<TunnelStatus> {
    daemon.handle.status().await.ok()??.tunnel
}

/// Whether a WireGuard session with the peer exists.
async fn is_ready(daemon: &Daemon) -> bool {
    status(daemon).await.is_some_and(|status| status.ready == [u32::from(PEER)])
}

/// Starts the tunnel of the other node.
fn start_peer(nodes: &NodePair, keys: &[PrivateKey; 2]) -> Tunnel {
    let start = || {
        let tunnel = Tunnel::start(tunnel::PORT)?;
        let errors = tunnel.update(&desired(PEER, keys));
        assert!(errors.is_empty());
        Ok(tunnel)
    };
    nodes.peer.inside(start).unwrap()
}

#[test]
fn encrypted_networks_survive_process_replacement() {
    if !has_namespaces() {
        return;
    }
    let nodes = NodePair::new();
    run_in(&nodes.tested, async || replace_each_process(&nodes).await);
}

async fn replace_each_process(nodes: &NodePair) {
    let keys = [PrivateKey::generate(), PrivateKey::generate()];
    let _peer_tunnel = start_peer(nodes, &keys);
    let machine = Machine::new();
    let daemon = machine.daemon();
    daemon.handle.set_tunnel(Arc::new(desired(TESTED, &keys))).await.unwrap();
    until("a session", async || is_ready(&daemon).await).await;
    assert!(nodes.has_device());
    assert_eq!(status(&daemon).await.unwrap().vnis, [VNI]);
    let pid = machine.datapath_pid().unwrap();
    daemon.stop().await;
    // A new daemon finds the running process, and removes unknown settings with `complete`. The
    // tunnels must stay, because a daemon learns them only later.
    let daemon = machine.daemon();
    daemon.handle.complete().await.unwrap();
    assert!(is_ready(&daemon).await);
    assert!(nodes.has_device());
    daemon.handle.set_tunnel(Arc::new(desired(TESTED, &keys))).await.unwrap();
    assert!(is_ready(&daemon).await);
    assert_eq!(machine.datapath_pid(), Some(pid));

    // A killed process leaves nothing behind, and its successor starts from scratch.
    kill_process(pid, Signal::KILL).unwrap();
    until("the next process", async || {
        machine.datapath_pid().is_some_and(|current| current != pid) && is_ready(&daemon).await
    })
    .await;
    assert!(nodes.has_device());
    daemon.stop().await;

    // A changed program counts as a new release, whose process takes over the device.
    let old_pid = machine.datapath_pid().unwrap();
    let device = nodes.device();
    let daemon = machine.daemon_with_program(&machine.write_release("next"));
    until("the successor", async || {
        machine.datapath_pid().is_some_and(|current| current != old_pid) && is_ready(&daemon).await
    })
    .await;
    // `test_kill_process` sends no signal, and only checks that the process exists.
    until("the previous process to exit", async || test_kill_process(old_pid).is_err()).await;
    assert_eq!(nodes.device(), device, "the same device in its namespace");

    // Without networks, the tunnel stops and removes its device.
    daemon.handle.set_tunnel(Arc::new(DesiredTunnels::default())).await.unwrap();
    assert_eq!(status(&daemon).await, None);
    assert!(!nodes.has_device());
}

#[test]
fn invalid_device_fails_one_network_and_occupied_port_all() {
    if !has_namespaces() {
        return;
    }
    let nodes = NodePair::new();
    run_in(&nodes.tested, async || {
        let keys = [PrivateKey::generate(), PrivateKey::generate()];
        let machine = Machine::new();
        let daemon = machine.daemon();
        let mut two_networks = desired(TESTED, &keys);
        let mut invalid = two_networks.networks[0].clone();
        invalid.vni = VNI + 1;
        invalid.device = "name-with-more-than-15-bytes".to_owned();
        two_networks.networks.push(invalid);
        let set_tunnel = |tunnels| daemon.handle.set_tunnel(Arc::new(tunnels));
        let error = set_tunnel(two_networks).await.unwrap_err();
        assert!(error.to_string().contains("name-with-more-than-15-bytes"), "{error}");
        assert!(nodes.has_device());
        // Stop the tunnel, and occupy its port.
        set_tunnel(DesiredTunnels::default()).await.unwrap();
        let _taken = std::net::UdpSocket::bind(("0.0.0.0", tunnel::PORT)).unwrap();
        let error = set_tunnel(desired(TESTED, &keys)).await.unwrap_err();
        assert!(error.to_string().contains(&format!("UDP port {}", tunnel::PORT)), "{error}");
        assert!(!nodes.has_device());
    });
}
