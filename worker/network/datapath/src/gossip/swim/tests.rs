//! Clusters in virtual time: failures are detected soon, packet loss causes no false detection,
//! healed partitions converge.

use std::collections::BinaryHeap;

use rand::RngExt;
use test_machine::short_or_long;

use super::*;

const SECOND_US: u64 = 1_000_000;

struct Event {
    at_us: u64,
    /// Keeps events with equal times in the order of their creation.
    order: u64,
    kind: EventKind,
}

enum EventKind {
    Arrival { to: usize, content: Vec<u8> },
    Alarm { node: usize, epoch: u32, alarm: TimerEvent },
}

impl PartialEq for Event {
    fn eq(&self, other: &Self) -> bool {
        (self.at_us, self.order) == (other.at_us, other.order)
    }
}

impl Eq for Event {}

impl PartialOrd for Event {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Event {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        // Reversed, so that the heap returns the earliest event first.
        (other.at_us, other.order).cmp(&(self.at_us, self.order))
    }
}

/// A cluster and its network.
struct Cluster {
    now_us: u64,
    last_order: u64,
    events: BinaryHeap<Event>,
    /// `None` for a node that was killed.
    nodes: Vec<Option<Swim>>,
    /// Counts the starts and kills of each node, so that timers of an earlier process are ignored.
    epochs: Vec<u32>,
    /// The state of the peers on each node.
    states: Vec<PeerStates>,
    random: StdRng,
    loss_probability: f64,
    delay_max_us: u64,
    /// Whether packets from one node reach another.
    reaches: Box<dyn Fn(usize, usize) -> bool>,
    packets: u64,
    /// Number of timer events that would wake a real process, because they cannot be delayed.
    wake_ups: u64,
}

fn id(node: usize) -> NodeId {
    NodeId::from_number(node as u128 + 1)
}

fn address(node: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, (node >> 8) as u8, node as u8], 7946))
}

impl Cluster {
    fn new(size: usize, seed: u64) -> Self {
        let mut cluster = Self {
            now_us: 0,
            last_order: 0,
            events: BinaryHeap::new(),
            nodes: (0..size).map(|_| None).collect(),
            epochs: vec![0; size],
            states: vec![PeerStates::new(); size],
            random: StdRng::seed_from_u64(seed),
            loss_probability: 0.0,
            delay_max_us: 3000,
            reaches: Box::new(|_, _| true),
            packets: 0,
            wake_ups: 0,
        };
        for node in 0..size {
            cluster.start(node);
        }
        cluster
    }

    fn start(&mut self, node: usize) {
        // Like the real generation, this is a Unix time in milliseconds, so it grows with restarts.
        let generation = 1_000_000_000_000 + self.now_us / 1000;
        let identity = Identity::new(id(node), generation, address(node));
        let mut swim = Swim::new(identity, self.random.random());
        let peers: Vec<_> = (0..self.nodes.len())
            .map(|peer| Peer { node: id(peer), address: address(peer) })
            .collect();
        swim.set_peers(&peers);
        self.epochs[node] += 1;
        self.states[node] = swim.states();
        self.nodes[node] = Some(swim);
        self.execute_effects(node);
    }

    fn kill(&mut self, node: usize) {
        self.epochs[node] += 1;
        self.nodes[node] = None;
    }

    fn push(&mut self, at_us: u64, kind: EventKind) {
        self.last_order += 1;
        self.events.push(Event { at_us, order: self.last_order, kind });
    }

    fn execute_effects(&mut self, node: usize) {
        let Some(swim) = &mut self.nodes[node] else { return };
        for effect in swim.take_effects() {
            match effect {
                Effect::Send(to, content) => {
                    self.packets += 1;
                    let to = (0..self.nodes.len())
                        .find(|peer| address(*peer) == to)
                        .expect("packets go to nodes");
                    let delay_us = self.random.random_range(100..self.delay_max_us);
                    if (self.reaches)(node, to) && !self.random.random_bool(self.loss_probability) {
                        self.push(self.now_us + delay_us, EventKind::Arrival { to, content });
                    }
                }
                Effect::Schedule(after, alarm) => {
                    // Schedulers add a small delay.
                    let late_us = self.random.random_range(0..2000);
                    let after_us = u64::try_from(after.as_micros()).unwrap() + late_us;
                    let epoch = self.epochs[node];
                    let kind = EventKind::Alarm { node, epoch, alarm };
                    self.push(self.now_us + after_us, kind);
                }
            }
        }
    }

    fn run_for(&mut self, duration_us: u64) {
        self.run_until(duration_us, |_| false);
    }

    /// Advances the time until `is_met` is true, by at most `limit_us`. Returns whether it is met.
    fn run_until(&mut self, limit_us: u64, mut is_met: impl FnMut(&Self) -> bool) -> bool {
        let end_us = self.now_us + limit_us;
        if is_met(self) {
            return true;
        }
        while let Some(event) = self.events.pop() {
            if event.at_us > end_us {
                self.events.push(event);
                break;
            }
            self.now_us = event.at_us;
            let node = match event.kind {
                EventKind::Arrival { to, content } => {
                    if let Some(swim) = &mut self.nodes[to] {
                        swim.receive(&content);
                    }
                    to
                }
                EventKind::Alarm { node, epoch, alarm } => {
                    if let Some(swim) = &mut self.nodes[node]
                        && self.epochs[node] == epoch
                    {
                        let can_wait = swim.can_wait(&alarm);
                        self.wake_ups += u64::from(!can_wait);
                        swim.on_timer(alarm);
                        let sends =
                            swim.effects.iter().any(|effect| matches!(effect, Effect::Send(..)));
                        assert!(!(can_wait && sends), "a packet would be late");
                    }
                    node
                }
            };
            self.execute_effects(node);
            let changes = self.nodes[node].as_mut().and_then(Swim::take_changes);
            if let Some(states) = changes {
                self.states[node] = states;
                if is_met(self) {
                    return true;
                }
            }
        }
        self.now_us = end_us;
        false
    }

    fn liveness(&self, subject: usize, observer: usize) -> Liveness {
        self.states[observer].get(&id(subject)).copied().unwrap_or_default()
    }

    /// Whether each running node considers exactly the other running nodes up.
    fn agrees(&self) -> bool {
        let size = self.nodes.len();
        (0..size).all(|observer| {
            self.nodes[observer].is_none()
                || (0..size).filter(|subject| *subject != observer).all(|subject| {
                    let is_running = self.nodes[subject].is_some();
                    is_running == (self.liveness(subject, observer) == Liveness::Up)
                })
        })
    }

    /// Waits until all nodes have found each other.
    fn settle(&mut self, within_us: u64) {
        assert!(self.run_until(within_us, Self::agrees), "no agreement in time");
    }
}

#[test]
fn nodes_discover_each_other() {
    for size in [1, 2, 5, 30] {
        let mut cluster = Cluster::new(size, 7);
        cluster.settle(3 * SECOND_US);
    }
}

#[test]
fn crash_is_detected_within_a_second() {
    let mut times_ms = Vec::new();
    for seed in 0..100 {
        let mut cluster = Cluster::new(5, seed);
        cluster.settle(3 * SECOND_US);
        // The moment of the crash varies relative to the probes.
        cluster.run_for(SECOND_US + seed * 13_000);
        let killed_at_us = cluster.now_us;
        cluster.kill(4);
        let sees_down =
            |cluster: &Cluster, node: usize| cluster.liveness(4, node) == Liveness::Down;
        let one_has_noticed = |cluster: &Cluster| (0..4).any(|node| sees_down(cluster, node));
        assert!(cluster.run_until(3 * SECOND_US, one_has_noticed));
        times_ms.push((cluster.now_us - killed_at_us) / 1000);
        let all_have_noticed = |cluster: &Cluster| (0..4).all(|node| sees_down(cluster, node));
        assert!(cluster.run_until(SECOND_US, all_have_noticed));
        cluster.start(4);
        cluster.settle(3 * SECOND_US);
    }
    times_ms.sort_unstable();
    println!("median {} ms, worst {} ms", times_ms[50], times_ms[99]);
    // The worst case takes a few additional probes.
    assert!(times_ms[90] <= 1000 && times_ms[99] <= 1500, "{times_ms:?}");
}

/// Overloaded nodes declare each other dead, and several rejoin with a new identity at once.
#[test]
fn crash_is_detected_after_an_overload() {
    for seed in 0..short_or_long(50, 2000) {
        for size in [2, 3] {
            let mut cluster = Cluster::new(size, seed);
            cluster.settle(3 * SECOND_US);
            let usual_delay_us = std::mem::replace(&mut cluster.delay_max_us, SECOND_US);
            cluster.run_for(5 * SECOND_US);
            cluster.delay_max_us = usual_delay_us;
            cluster.run_for(seed % 4 * SECOND_US);
            cluster.kill(0);
            cluster.run_for(5 * SECOND_US);
            assert!(cluster.agrees(), "seed {seed}: {:?}", cluster.states);
        }
    }
}

#[test]
fn packet_loss_causes_no_false_detection() {
    for (size, seconds) in short_or_long([(5, 180), (30, 20)], [(5, 1800), (30, 120)]) {
        let mut cluster = Cluster::new(size, 11);
        cluster.settle(3 * SECOND_US);
        cluster.loss_probability = 0.1;
        let mut disagreements = 0;
        for _ in 0..seconds {
            if cluster.run_until(SECOND_US, |cluster| !cluster.agrees()) {
                disagreements += 1;
            }
        }
        println!("{size} nodes: {disagreements} moments of disagreement in {seconds} s");
        assert_eq!(disagreements, 0, "{size} nodes");
    }
}

#[test]
fn idle_cluster_sends_few_packets() {
    let mut cluster = Cluster::new(5, 3);
    cluster.settle(3 * SECOND_US);
    cluster.run_for(10 * SECOND_US);
    let packets_before = cluster.packets;
    let wake_ups_before = cluster.wake_ups;
    cluster.run_for(10 * SECOND_US);
    // Per second and node: five probes, five responses and no further packets.
    let each_second = (cluster.packets - packets_before) / 10 / 5;
    assert!(each_second <= 11, "{each_second} packets a second and node");
    let each_second = (cluster.wake_ups - wake_ups_before) / 10 / 5;
    assert!(each_second <= 5, "{each_second} timers a second and node");
}

/// All partitions of five nodes into groups, each as the group number of every node.
fn partitions() -> Vec<[u8; 5]> {
    let mut all = Vec::new();
    // Each digit of `code` in base 5 is the group of one node.
    for code in 0..5_u32.pow(5) {
        let group = |index: u32| u8::try_from(code / 5_u32.pow(index) % 5).unwrap();
        let groups: [u8; 5] = std::array::from_fn(|index| group(u32::try_from(index).unwrap()));
        // To skip duplicates, groups must be numbered in the order of their first members.
        let mut next = 0;
        let is_canonical = groups.iter().all(|group| {
            let fits = *group <= next;
            next = next.max(group + 1);
            fits
        });
        if is_canonical {
            all.push(groups);
        }
    }
    all
}

#[test]
fn every_partition_heals() {
    let all = partitions();
    assert_eq!(all.len(), 52, "the Bell number of five");
    for (index, groups) in all.into_iter().enumerate().step_by(short_or_long(5, 1)) {
        for loss in [0.0, 0.1] {
            let mut cluster = Cluster::new(5, index as u64);
            cluster.settle(3 * SECOND_US);
            cluster.reaches = Box::new(move |from, to| groups[from] == groups[to]);
            cluster.loss_probability = loss;
            cluster.run_for(5 * SECOND_US);
            for (peer, node) in (0..5).flat_map(|peer| (0..5).map(move |node| (peer, node))) {
                if groups[peer] != groups[node] {
                    let liveness = cluster.liveness(peer, node);
                    assert_eq!(liveness, Liveness::Down, "{groups:?}: {peer} seen by {node}");
                }
            }
            cluster.reaches = Box::new(|_, _| true);
            assert!(cluster.run_until(10 * SECOND_US, Cluster::agrees), "{groups:?}");
            let disagrees = |cluster: &Cluster| !cluster.agrees();
            cluster.loss_probability = 0.0;
            cluster.run_for(3 * SECOND_US);
            assert!(!cluster.run_until(5 * SECOND_US, disagrees), "{groups:?} again");
        }
    }
}

#[test]
fn cluster_recovers_from_asymmetric_partitions_and_restarts() {
    for from in 0..5 {
        for to in (0..5).filter(|to| *to != from) {
            let mut cluster = Cluster::new(5, 17 + (from * 5 + to) as u64);
            cluster.settle(3 * SECOND_US);
            // Only `from` cannot send to `to`. Indirect probes succeed, so no node counts as dead.
            cluster.reaches = Box::new(move |sender, receiver| (sender, receiver) != (from, to));
            cluster.run_for(3 * SECOND_US);
            assert!(cluster.agrees(), "{from} to {to}");
            // Now all packets of `from` are lost, and `to` restarts in the meantime.
            cluster.reaches = Box::new(move |sender, _| sender != from);
            cluster.run_for(3 * SECOND_US);
            cluster.kill(to);
            cluster.run_for(SECOND_US);
            cluster.start(to);
            cluster.reaches = Box::new(|_, _| true);
            cluster.settle(10 * SECOND_US);
            // News from the time of the partition may still be on its way.
            cluster.run_for(SECOND_US / 5);
            assert!(!cluster.run_until(5 * SECOND_US, |cluster| !cluster.agrees()));
        }
    }
}

#[test]
fn removed_peer_is_not_reported() {
    let mut cluster = Cluster::new(3, 1);
    cluster.settle(3 * SECOND_US);
    let peers = [Peer { node: id(1), address: address(1) }];
    cluster.kill(2);
    for node in [0, 1] {
        cluster.nodes[node].as_mut().unwrap().set_peers(&peers);
    }
    let states = cluster.nodes[0].as_ref().unwrap().states();
    assert_eq!(states.into_iter().collect::<Vec<_>>(), [(id(1), Liveness::Up)]);
}

#[test]
fn removed_peer_stays_alive_for_other_nodes() {
    let mut cluster = Cluster::new(3, 5);
    cluster.settle(3 * SECOND_US);
    let peers = [Peer { node: id(1), address: address(1) }];
    cluster.nodes[0].as_mut().unwrap().set_peers(&peers);
    let has_changes = |cluster: &Cluster| {
        cluster.liveness(2, 1) != Liveness::Up || cluster.liveness(0, 2) != Liveness::Up
    };
    assert!(!cluster.run_until(5 * SECOND_US, has_changes));
    // When node 0 gets node 2 back as a peer, all nodes agree without rediscovery.
    let all = [1, 2].map(|peer| Peer { node: id(peer), address: address(peer) });
    cluster.nodes[0].as_mut().unwrap().set_peers(&all);
    cluster.settle(SECOND_US);
}
