//! Encrypted networks survive a replacement of the daemon or its datapath process, and can end.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::io::Write;
use std::sync::Arc;

use datapath_client::TunnelStatus;
use rustix::process::{Signal, kill_process, test_kill_process};
use test_machine::network::Subnet;
use test_machine::{Namespace, Network, has_namespaces, until};
use tunnel::{DesiredTunnels, EncryptedNetwork, NeighborEntry, PeerNode, PrivateKey, Tunnel};

use crate::machine::{Daemon, Machine, PROGRAM};

const DEVICE: &str = "sw-t4097";

/// Two connected nodes: node 1 runs the datapath process under test, and node 2 is its peer.
struct NodePair {
    tested: Namespace,
    peer: Namespace,
    _network: Network,
}

impl NodePair {
    fn new() -> Self {
        let network = Network::new().unwrap();
        Self {
            tested: network.machine(1).unwrap(),
            peer: network.machine(2).unwrap(),
            _network: network,
        }
    }

    fn has_device(&self) -> bool {
        self.device().is_some()
    }

    /// Interface index and name of the tunnel's device, if it exists. Recreating changes the index.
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

/// Desired tunnels of node 1 or 2, with the other node as its only peer.
fn desired(index: u32, keys: &[PrivateKey; 2]) -> DesiredTunnels {
    let other = 3 - index;
    let last_octet = |index| u8::try_from(index).unwrap();
    let key = |index: u32| &keys[usize::from(last_octet(index)) - 1];
    let neighbor = |owner: u32| NeighborEntry {
        mac: [2, 0x42, 10, 0, 1, last_octet(owner)],
        addresses: vec![[10, 0, 1, last_octet(owner)].into()],
        peer: (owner != index).then_some(owner),
    };
    DesiredTunnels {
        index,
        keys: vec![key(index).clone()],
        peers: vec![PeerNode {
            index: other,
            address: Subnet::NODES.address(last_octet(other)).into(),
            port: tunnel::PORT,
            keys: vec![key(other).public()],
        }],
        networks: vec![EncryptedNetwork {
            vni: 4097,
            device: DEVICE.to_owned(),
            mtu: 1390,
            neighbors: vec![neighbor(1), neighbor(2)],
        }],
    }
}

async fn status(daemon: &Daemon) -> Option<TunnelStatus> {
    daemon.handle.status().await.ok()??.tunnel
}

/// Whether a session with node 2 exists.
async fn is_ready(daemon: &Daemon) -> bool {
    status(daemon).await.is_some_and(|status| status.ready == [2])
}

#[test]
fn encrypted_networks_survive_process_replacement() {
    if !has_namespaces() {
        return;
    }
    let nodes = NodePair::new();
    run_in(&nodes.tested, async || replace_each_process(&nodes).await);
}

/// Starts the tunnel of the other node.
fn start_peer(nodes: &NodePair, keys: &[PrivateKey; 2]) -> Tunnel {
    let start = || {
        let tunnel = Tunnel::start(tunnel::PORT)?;
        let errors = tunnel.update(&desired(2, keys));
        assert!(errors.is_empty());
        Ok(tunnel)
    };
    nodes.peer.inside(start).unwrap()
}

async fn replace_each_process(nodes: &NodePair) {
    let keys = [PrivateKey::generate(), PrivateKey::generate()];
    let peer_tunnel = start_peer(nodes, &keys);
    let machine = Machine::new();
    let daemon = machine.daemon();
    daemon.handle.set_tunnel(Arc::new(desired(1, &keys))).await.unwrap();
    until("a session", async || is_ready(&daemon).await).await;
    assert!(nodes.has_device());
    assert_eq!(status(&daemon).await.unwrap().vnis, [4097]);
    let pid = machine.process().unwrap();
    daemon.stop().await;
    // `complete` removes the settings that a new daemon has not repeated. The tunnels must stay,
    // because a daemon learns them only later.
    let daemon = machine.daemon();
    daemon.handle.complete().await.unwrap();
    assert!(is_ready(&daemon).await && nodes.has_device());
    daemon.handle.set_tunnel(Arc::new(desired(1, &keys))).await.unwrap();
    assert!(is_ready(&daemon).await);
    assert_eq!(machine.process(), Some(pid));

    // A killed process leaves nothing behind, and its successor starts from scratch.
    kill_process(pid, Signal::KILL).unwrap();
    until("the next process", async || {
        machine.process().is_some_and(|now| now != pid) && is_ready(&daemon).await
    })
    .await;
    assert!(nodes.has_device());
    daemon.stop().await;

    // A changed program counts as a new release, whose process takes over the device.
    let old_pid = machine.process().unwrap();
    let device = nodes.device();
    let program = machine.path("next");
    std::fs::copy(PROGRAM, &program).unwrap();
    let mut file = std::fs::File::options().append(true).open(&program).unwrap();
    writeln!(file, "next release").unwrap();
    drop(file);
    let daemon = machine.daemon_with(&program);
    until("the successor", async || {
        machine.process().is_some_and(|now| now != old_pid) && is_ready(&daemon).await
    })
    .await;
    until("the previous process to exit", async || test_kill_process(old_pid).is_err()).await;
    assert_eq!(nodes.device(), device, "the same device in its namespace");

    // Without networks, the tunnel stops and removes its device.
    daemon.handle.set_tunnel(Arc::new(DesiredTunnels::default())).await.unwrap();
    assert_eq!(status(&daemon).await, None);
    assert!(!nodes.has_device());
    drop(peer_tunnel);
}

#[test]
fn failed_encrypted_network_does_not_affect_others() {
    if !has_namespaces() {
        return;
    }
    let nodes = NodePair::new();
    run_in(&nodes.tested, async || {
        let keys = [PrivateKey::generate(), PrivateKey::generate()];
        let machine = Machine::new();
        let daemon = machine.daemon();
        let mut two_networks = desired(1, &keys);
        let mut invalid = two_networks.networks[0].clone();
        invalid.vni = 4098;
        invalid.device = "name-with-more-than-15-bytes".to_owned();
        two_networks.networks.push(invalid);
        let set = |desired| daemon.handle.set_tunnel(Arc::new(desired));
        let error = set(two_networks).await.unwrap_err();
        assert!(error.to_string().contains("name-with-more-than-15-bytes"), "{error}");
        assert!(nodes.has_device());
        // Stop the tunnel, and occupy its port.
        set(DesiredTunnels::default()).await.unwrap();
        let _taken = std::net::UdpSocket::bind(("0.0.0.0", tunnel::PORT)).unwrap();
        let error = set(desired(1, &keys)).await.unwrap_err();
        assert!(error.to_string().contains("UDP port 51820"), "{error}");
        assert!(!nodes.has_device());
    });
}
