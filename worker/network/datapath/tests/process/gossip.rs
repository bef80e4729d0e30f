//! Gossip between real processes, each in its own namespace, on one bridge.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use datapath_client::{Datapath, GossipKey, GossipView, Liveness, Peer, PeerStates};
use rustix::process::{Signal, kill_process};
use test_machine::network::Subnet;
use test_machine::{Namespace, Network, TIMEOUT, has_namespaces};
use tokio::sync::{oneshot, watch};
use types::NodeId;

use crate::machine::Machine;

/// A node's daemon, running on its own thread in the node's namespace.
struct Node {
    machine: Machine,
    handle: Datapath,
    peers: watch::Receiver<PeerStates>,
    /// Dropping it ends the thread.
    end: Option<oneshot::Sender<()>>,
    thread: Option<std::thread::JoinHandle<anyhow::Result<()>>>,
}

/// Nodes on one network.
struct Cluster {
    network: Network,
    nodes: Vec<Node>,
}

/// Nodes are counted from 0 in this file, but their IDs, addresses and machines from 1.
fn id(node: usize) -> NodeId {
    NodeId::from_number(node as u128 + 1)
}

fn address(node: usize) -> SocketAddr {
    let number = u8::try_from(node).unwrap() + 1;
    (Subnet::NODES.address(number), 7946).into()
}

fn key(byte: u8) -> GossipKey {
    GossipKey(vec![byte; 16].into())
}

impl Node {
    fn start(namespace: &Namespace) -> Self {
        let machine = Machine::new();
        let (sender, receiver) = std::sync::mpsc::sync_channel(1);
        let (end, ended) = oneshot::channel();
        let options = datapath_client::Options {
            program: datapath_client::ProgramSource::Path(crate::machine::PROGRAM.into()),
            socket: machine.socket(),
        };
        let thread = namespace.spawn(move || {
            // The threads of this runtime, and the process they start, are in the namespace too.
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(async {
                let (handle, service) = Datapath::new(options);
                sender.send(handle).unwrap();
                tokio::select! {
                    () = service.run(tokio_util::sync::CancellationToken::new()) => {}
                    _ = ended => {}
                }
            });
            Ok(())
        });
        let handle = receiver.recv().unwrap();
        Self { machine, peers: handle.peers(), handle, end: Some(end), thread: Some(thread) }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        drop(self.end.take());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl Cluster {
    fn new(size: usize) -> Self {
        let network = Network::new().unwrap();
        let start = |node| {
            let number = u8::try_from(node).unwrap() + 1;
            Node::start(&network.machine(number).unwrap())
        };
        let nodes = (0..size).map(start).collect();
        Self { network, nodes }
    }

    /// The gossip configuration of a node, with all other nodes as its peers.
    fn view(&self, node: usize, keys: &[u8]) -> GossipView {
        let peers = (0..self.nodes.len()).filter(|peer| *peer != node);
        GossipView {
            node: id(node),
            listen: address(node),
            advertise: address(node),
            peers: peers.map(|peer| Peer { node: id(peer), address: address(peer) }).collect(),
            keys: keys.iter().copied().map(key).collect(),
        }
    }

    /// Configures gossip on a node. Each number in `keys` stands for one key; the first encrypts.
    async fn set_keys(&self, node: usize, keys: &[u8]) {
        let view = self.view(node, keys);
        self.nodes[node].handle.set_gossip(view).await.unwrap();
    }

    /// Waits until all `observers` see `subject` in this state. Returns how long it took.
    async fn wait(&mut self, subject: usize, observers: &[usize], liveness: Liveness) -> Duration {
        let start = Instant::now();
        for observer in observers {
            let seen = |states: &PeerStates| states.get(&id(subject)) == Some(&liveness);
            let wait = self.nodes[*observer].peers.wait_for(seen);
            let waited = tokio::time::timeout(TIMEOUT, wait).await;
            assert!(waited.is_ok(), "{subject} is not {liveness:?} for {observer}");
        }
        start.elapsed()
    }

    async fn wait_all_up(&mut self) {
        for subject in 0..self.nodes.len() {
            let observers: Vec<_> =
                (0..self.nodes.len()).filter(|observer| *observer != subject).collect();
            self.wait(subject, &observers, Liveness::Up).await;
        }
    }
}

#[tokio::test]
async fn nodes_detect_failure_and_recovery() {
    if !has_namespaces() {
        return;
    }
    let mut cluster = Cluster::new(4);
    for node in 0..4 {
        cluster.set_keys(node, &[1]).await;
    }
    cluster.wait_all_up().await;
    // Disconnect node 3. It is machine 4 of the network, whose link to the bridge is `v4`.
    cluster.network.hub().ip("link set v4 down").unwrap();
    let took = cluster.wait(3, &[0, 1, 2], Liveness::Down).await;
    println!("a disconnected node was detected after {took:?}");
    cluster.wait(0, &[3], Liveness::Down).await;
    cluster.network.hub().ip("link set v4 up").unwrap();
    cluster.wait_all_up().await;
    // Kill the process; its daemon starts another one.
    let pid = cluster.nodes[2].machine.process().unwrap();
    kill_process(pid, Signal::KILL).unwrap();
    cluster.wait_all_up().await;
    // Nodes without the right keys are ignored and considered dead.
    cluster.set_keys(1, &[9]).await;
    cluster.wait(1, &[0, 2, 3], Liveness::Down).await;
    cluster.set_keys(1, &[1]).await;
    cluster.wait_all_up().await;
}

#[tokio::test]
async fn key_rotation_keeps_all_nodes_alive() {
    if !has_namespaces() {
        return;
    }
    let mut cluster = Cluster::new(3);
    for node in 0..3 {
        cluster.set_keys(node, &[1]).await;
    }
    cluster.wait_all_up().await;
    // Each of these tasks ends when its node considers a peer dead.
    let mut watching = tokio::task::JoinSet::new();
    for mut watch in cluster.nodes.iter().map(|node| node.peers.clone()) {
        watching.spawn(async move {
            let is_down =
                |states: &PeerStates| states.values().any(|state| *state == Liveness::Down);
            let _ = watch.wait_for(is_down).await;
        });
    }
    // Each list is [primary, previous, next]. The nodes receive it at different times.
    for keys in [[1, 1, 2], [2, 1, 3], [3, 2, 4], [4, 3, 5]] {
        for node in 0..3 {
            cluster.set_keys(node, &keys).await;
            // Not a wait for a condition: nodes stay one step apart for a while.
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
    }
    assert!(watching.try_join_next().is_none(), "no node is considered dead");
    // The last keys are in use: a node with only the first ones is ignored.
    cluster.set_keys(0, &[1]).await;
    cluster.wait(0, &[1, 2], Liveness::Down).await;
}

#[tokio::test]
async fn address_of_another_host_is_rejected() {
    if !has_namespaces() {
        return;
    }
    let cluster = Cluster::new(1);
    let mut view = cluster.view(0, &[1]);
    view.listen = "10.98.0.1:7946".parse().unwrap();
    let error = cluster.nodes[0].handle.set_gossip(view.clone()).await.unwrap_err();
    assert!(error.to_string().contains("10.98.0.1:7946"), "{error}");
    view.listen = address(0);
    view.keys = vec![GossipKey(vec![1; 3].into())];
    let error = cluster.nodes[0].handle.set_gossip(view).await.unwrap_err();
    assert!(error.to_string().contains("3 bytes"), "{error}");
    // A valid configuration is still accepted.
    cluster.set_keys(0, &[1]).await;
}
