//! Gossip between real processes, each in its own namespace, on one bridge.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use datapath::gossip::seal::KEY_BYTES_MIN;
use datapath::gossip::swim::PROBE_PERIOD;
use datapath_client::{Datapath, GossipKey, GossipView, Liveness, Peer, PeerStates};
use rustix::process::{Signal, kill_process};
use test_machine::network::Subnet;
use test_machine::{Namespace, Network, TIMEOUT, has_namespaces};
use tokio::sync::{oneshot, watch};
use types::NodeId;
use types::network::GOSSIP_PORT;

use crate::machine::Machine;

/// A node's daemon, running on its own thread in the node's namespace.
struct Node {
    /// Has the socket of the node's datapath process, and kills that process when dropped.
    machine: Machine,
    datapath: Datapath,
    peers: watch::Receiver<PeerStates>,
    /// Dropping it ends the thread.
    stop_sender: Option<oneshot::Sender<()>>,
    thread: Option<std::thread::JoinHandle<anyhow::Result<()>>>,
}

/// Nodes on one network.
struct Cluster {
    network: Network,
    nodes: Vec<Node>,
}

/// Nodes are counted from 0 in this file, but their IDs, addresses and namespaces from 1.
fn number(node: usize) -> u8 {
    u8::try_from(node).unwrap() + 1
}

fn id(node: usize) -> NodeId {
    NodeId::from_number(number(node).into())
}

fn address(node: usize) -> SocketAddr {
    (Subnet::NODES.address(number(node)), GOSSIP_PORT).into()
}

fn key(byte: u8) -> GossipKey {
    GossipKey(vec![byte; KEY_BYTES_MIN].into())
}

impl Node {
    fn start(namespace: &Namespace) -> Self {
        let machine = Machine::new();
        let (handle_sender, handle_receiver) = std::sync::mpsc::sync_channel(1);
        let (stop_sender, stop_receiver) = oneshot::channel();
        let options = datapath_client::Options {
            program: datapath_client::ProgramSource::Path(crate::machine::PROGRAM.into()),
            socket: machine.socket(),
        };
        let thread = namespace.spawn(move || {
            // This thread is in the namespace, and so is the datapath process that it starts.
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(async {
                let (handle, service) = Datapath::new(options);
                handle_sender.send(handle).unwrap();
                tokio::select! {
                    () = service.run(tokio_util::sync::CancellationToken::new()) => {}
                    _ = stop_receiver => {}
                }
            });
            Ok(())
        });
        let datapath = handle_receiver.recv().unwrap();
        let peers = datapath.peers();
        Self { machine, datapath, peers, stop_sender: Some(stop_sender), thread: Some(thread) }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        drop(self.stop_sender.take());
        if let Some(thread) = self.thread.take() {
            // A panic in `drop` would abort the process if the test has already failed.
            let _ = thread.join();
        }
    }
}

impl Cluster {
    fn new(size: usize) -> Self {
        let network = Network::new().unwrap();
        let start = |node| Node::start(&network.machine(number(node)).unwrap());
        let nodes = (0..size).map(start).collect();
        Self { network, nodes }
    }

    /// Creates a cluster in which all nodes use key 1 and see each other.
    async fn started(size: usize) -> Self {
        let mut cluster = Self::new(size);
        for node in 0..size {
            cluster.configure(node, &[1]).await;
        }
        cluster.wait_all_up().await;
        cluster
    }

    /// The gossip configuration of a node. Each number in `keys` is one key; the first encrypts.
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

    async fn configure(&self, node: usize, keys: &[u8]) {
        let view = self.view(node, keys);
        self.nodes[node].datapath.set_gossip(view).await.unwrap();
    }

    /// Waits until all `observers` see `subject` in this state. Returns how long it took.
    async fn wait_for(&mut self, subject: usize, observers: &[usize], state: Liveness) -> Duration {
        let start = Instant::now();
        for observer in observers {
            let seen = |states: &PeerStates| states.get(&id(subject)) == Some(&state);
            let change = self.nodes[*observer].peers.wait_for(seen);
            let is_seen = matches!(tokio::time::timeout(TIMEOUT, change).await, Ok(Ok(_)));
            assert!(is_seen, "{subject} is not {state:?} for {observer}");
        }
        start.elapsed()
    }

    async fn wait_all_up(&mut self) {
        for subject in 0..self.nodes.len() {
            let observers: Vec<_> =
                (0..self.nodes.len()).filter(|observer| *observer != subject).collect();
            self.wait_for(subject, &observers, Liveness::Up).await;
        }
    }
}

#[tokio::test]
async fn nodes_detect_failure_and_recovery() {
    if !has_namespaces() {
        return;
    }
    let mut cluster = Cluster::started(4).await;
    // Disconnect node 3. It is machine 4 of the network, whose link to the bridge is `v4`.
    cluster.network.hub().ip("link set v4 down").unwrap();
    let took = cluster.wait_for(3, &[0, 1, 2], Liveness::Down).await;
    println!("a disconnected node was detected after {took:?}");
    cluster.wait_for(0, &[3], Liveness::Down).await;
    cluster.network.hub().ip("link set v4 up").unwrap();
    cluster.wait_all_up().await;
    // Kill a process. Its daemon starts another one, which takes part in the following steps.
    let pid = cluster.nodes[2].machine.datapath_pid().unwrap();
    kill_process(pid, Signal::KILL).unwrap();
    cluster.wait_all_up().await;
    // Nodes without the right keys are ignored and considered dead.
    cluster.configure(1, &[9]).await;
    cluster.wait_for(1, &[0, 2, 3], Liveness::Down).await;
    cluster.configure(1, &[1]).await;
    cluster.wait_all_up().await;
}

#[tokio::test]
async fn key_rotation_keeps_all_nodes_alive() {
    if !has_namespaces() {
        return;
    }
    let mut cluster = Cluster::started(3).await;
    // Each of these tasks ends when its node considers a peer dead, or has stopped.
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
            cluster.configure(node, &keys).await;
            // Nodes stay one step apart for longer than a probe takes.
            tokio::time::sleep(PROBE_PERIOD * 3 / 2).await;
        }
    }
    assert!(watching.try_join_next().is_none(), "no node is considered dead");
    // The last keys are in use: a node with only key 1 is ignored.
    cluster.configure(0, &[1]).await;
    cluster.wait_for(0, &[1, 2], Liveness::Down).await;
}

#[tokio::test]
async fn foreign_address_and_short_key_are_rejected() {
    if !has_namespaces() {
        return;
    }
    let cluster = Cluster::new(1);
    let mut view = cluster.view(0, &[1]);
    let foreign_address = "10.98.0.1:7946";
    view.listen = foreign_address.parse().unwrap();
    let error = cluster.nodes[0].datapath.set_gossip(view.clone()).await.unwrap_err();
    assert!(error.to_string().contains(foreign_address), "{error}");
    view.listen = address(0);
    view.keys = vec![GossipKey(vec![1; 3].into())];
    let error = cluster.nodes[0].datapath.set_gossip(view).await.unwrap_err();
    assert!(error.to_string().contains("3 bytes"), "{error}");
    // A valid configuration is still accepted.
    cluster.configure(0, &[1]).await;
}
