//! Configures gossip, which detects dead nodes and runs in the datapath process.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use background::TaskGroup;
use datapath_client::{Datapath, GossipKey, GossipView, Liveness, Peer, PeerStates};
use executor::DeadPeers;
use tokio::sync::watch;
use types::NodeId;
use types::endpoint_table::EndpointTable;
use types::network::{GOSSIP_PORT, unspecified};
use zeroize::Zeroizing;

/// Delay before a rejected configuration is resent: the port may be in use, or the address missing.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DesiredGossip {
    /// Keeps the gossip that the datapath process runs, because no configuration is known yet.
    Unchanged,
    /// Off: the node is in no cluster.
    Off,
    On(GossipView),
}

/// Passes the gossip configuration to the datapath process, and publishes the states of peers.
pub(crate) struct Gossip {
    desired: watch::Sender<DesiredGossip>,
    /// `None` while gossip is off.
    dead_peers: watch::Receiver<DeadPeers>,
    peers: watch::Receiver<PeerStates>,
}

impl Gossip {
    /// Calls `on_change` when the set of dead peers changes. Requires an async runtime.
    pub(crate) fn start(
        datapath: Datapath,
        tasks: &TaskGroup,
        on_change: impl Fn(Arc<BTreeSet<NodeId>>) + Send + Sync + 'static,
    ) -> Self {
        let (desired, desired_rx) = watch::channel(DesiredGossip::Unchanged);
        let (dead_peers, dead_peers_rx) = watch::channel(None);
        let peers = datapath.peers();
        tasks.spawn_endless("gossip", async move {
            let sender = send_configuration(&datapath, desired_rx, &dead_peers);
            let publisher = publish_dead_peers(&datapath, &dead_peers, on_change);
            tokio::join!(sender, publisher);
        });
        Self { desired, dead_peers: dead_peers_rx, peers }
    }

    /// Sets the desired state. `Unchanged` keeps the previous state.
    pub(crate) fn set(&self, desired: DesiredGossip) {
        self.desired.send_if_modified(|current| {
            let is_new = desired != DesiredGossip::Unchanged && desired != *current;
            if is_new {
                *current = desired;
            }
            is_new
        });
    }

    pub(crate) fn dead_peers(&self) -> watch::Receiver<DeadPeers> {
        self.dead_peers.clone()
    }

    /// Whether a peer is alive. `None` if gossip has never reached it.
    pub(crate) fn is_alive(&self, node: NodeId) -> Option<bool> {
        match self.peers.borrow().get(&node)? {
            Liveness::Unknown => None,
            Liveness::Up => Some(true),
            Liveness::Down => Some(false),
        }
    }
}

/// Derives the desired state from the endpoint table and `data_path`, this node's addresses for
/// traffic between nodes. Without keys, as after a restart, gossip continues unchanged.
///
/// Uses one socket with one address family: IPv4 if the node has it, as for all other traffic
/// between nodes. Peers without an address of that family are omitted. Behind a one-to-one NAT,
/// they reach this node at its `public_address`. In a mesh, all use their addresses in the tunnel.
pub(crate) fn desired(
    node: Option<NodeId>,
    data_path: &[IpAddr],
    public_address: Option<IpAddr>,
    endpoints: &EndpointTable,
) -> DesiredGossip {
    let Some(settings) = &endpoints.settings else { return DesiredGossip::Off };
    let ipv4 = data_path.iter().find(|address| address.is_ipv4());
    let Some(&own) = ipv4.or(data_path.first()) else { return DesiredGossip::Unchanged };
    let Some(node) = node else { return DesiredGossip::Unchanged };
    if settings.gossip_keys.is_empty() {
        return DesiredGossip::Unchanged;
    }
    let in_tunnel = |index| (index != 0).then(|| IpAddr::from(tunnel::tunnel_address(index)));
    let address_of = |peer: &types::endpoint_table::Peer| {
        if settings.is_mesh {
            return in_tunnel(peer.index);
        }
        peer.data_path.iter().copied().find(|address| address.is_ipv4() == own.is_ipv4())
    };
    let (listen, advertise) = if settings.is_mesh {
        let Some(address) = in_tunnel(settings.index) else { return DesiredGossip::Unchanged };
        // The address only exists once the tunnel runs, so the socket cannot be bound to it.
        (unspecified(address), address)
    } else {
        (own, public_address.unwrap_or(own))
    };
    let peers: Vec<Peer> = endpoints
        .peers
        .values()
        .filter(|peer| peer.node != node)
        .filter_map(|peer| {
            let address = SocketAddr::new(address_of(peer)?, GOSSIP_PORT);
            Some(Peer { node: peer.node, address })
        })
        .collect();
    let to_gossip_key = |key: &types::SecretBytes| GossipKey(Zeroizing::new(key.bytes().to_vec()));
    DesiredGossip::On(GossipView {
        node,
        listen: SocketAddr::new(listen, GOSSIP_PORT),
        advertise: SocketAddr::new(advertise, GOSSIP_PORT),
        peers,
        keys: settings.gossip_keys.iter().map(to_gossip_key).collect(),
    })
}

/// Sends the desired state until the process accepts it. `dead_peers` is `Some` while gossip runs.
async fn send_configuration(
    datapath: &Datapath,
    mut desired_rx: watch::Receiver<DesiredGossip>,
    dead_peers: &watch::Sender<DeadPeers>,
) {
    let mut is_running = false;
    while desired_rx.changed().await.is_ok() {
        loop {
            let desired = desired_rx.borrow_and_update().clone();
            let result = match desired {
                DesiredGossip::Unchanged => Ok(()),
                DesiredGossip::Off => {
                    is_running = false;
                    dead_peers.send_replace(None);
                    datapath.clear_gossip().await
                }
                // A node without peers needs no gossip, so no process is started for it.
                DesiredGossip::On(view) if view.peers.is_empty() && !is_running => Ok(()),
                DesiredGossip::On(view) => {
                    let sent = datapath.set_gossip(view).await;
                    if sent.is_ok() {
                        is_running = true;
                        dead_peers.send_if_modified(|current| {
                            let was_off = current.is_none();
                            if was_off {
                                *current = Some(dead_nodes(&datapath.peers().borrow()));
                            }
                            was_off
                        });
                    }
                    sent
                }
            };
            let Err(error) = result else { break };
            tracing::warn!(%error, "failed to configure gossip, retrying");
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

/// Passes each new set of dead peers to `on_change`, and to `dead_peers` while gossip is on.
async fn publish_dead_peers(
    datapath: &Datapath,
    dead_peers: &watch::Sender<DeadPeers>,
    on_change: impl Fn(Arc<BTreeSet<NodeId>>),
) {
    let mut peers = datapath.peers();
    let mut published = Arc::default();
    let mut logged_counts = (0, 0); // Peers that are up, and dead ones.
    loop {
        let states = peers.borrow_and_update().clone();
        let dead = dead_nodes(&states);
        let up = states.values().filter(|state| **state == Liveness::Up).count();
        if logged_counts != (up, dead.len()) {
            logged_counts = (up, dead.len());
            tracing::info!(up, lost = dead.len(), "gossip membership changed");
        }
        if dead != published {
            published = Arc::clone(&dead);
            on_change(Arc::clone(&dead));
            dead_peers.send_if_modified(|current| {
                let is_on = current.is_some();
                if is_on {
                    *current = Some(dead);
                }
                is_on
            });
        }
        if peers.changed().await.is_err() {
            return;
        }
    }
}

fn dead_nodes(states: &PeerStates) -> Arc<BTreeSet<NodeId>> {
    let down = states.iter().filter(|(_, state)| **state == Liveness::Down);
    Arc::new(down.map(|(node, _)| *node).collect())
}

#[cfg(test)]
mod tests {
    use types::SecretBytes;
    use types::endpoint_table::{NetworkSettings, Peer as PeerRecord};

    use super::*;

    /// Each peer is the number of its node ID and its addresses, separated by spaces. The indexes
    /// and the port are arbitrary.
    fn endpoints(keys: Vec<SecretBytes>, peers: &[(u128, &str)]) -> EndpointTable {
        let peer = |(number, addresses): &(u128, &str)| {
            let node = NodeId::from_number(*number);
            let record = PeerRecord {
                node,
                index: 7,
                data_path: addresses.split(' ').map(|text| text.parse().unwrap()).collect(),
                wireguard_keys: vec![],
                alive: true,
                seen_address: None,
                is_relay: false,
            };
            (node, Arc::new(record))
        };
        EndpointTable {
            settings: Some(NetworkSettings {
                index: 1,
                data_path_port: 4789,
                proxy: None,
                is_mesh: false,
                obeys_firewall: true,
                wireguard_port: None,
                protected_nodes: vec![],
                gossip_keys: keys,
            }),
            peers: peers.iter().map(peer).collect(),
            ..EndpointTable::default()
        }
    }

    #[test]
    fn gossip_uses_peers_of_same_address_family() {
        let node = Some(NodeId::from_number(1));
        let dual_stack = ["2001:db8::1".parse().unwrap(), "192.0.2.1".parse().unwrap()];
        let keys = vec![SecretBytes::new(vec![7; 32]), SecretBytes::new(vec![8; 32])];
        let peers = [(1, "192.0.2.1"), (2, "2001:db8::2 192.0.2.2"), (3, "2001:db8::3")];
        let table = endpoints(keys.clone(), &peers);
        let DesiredGossip::On(view) = desired(node, &dual_stack, None, &table) else {
            panic!("gossip must be on, because the table has keys");
        };
        assert_eq!(view.listen, "192.0.2.1:7946".parse().unwrap());
        assert_eq!(view.peers.len(), 1, "only peer 2 is another node with IPv4");
        assert_eq!(view.peers[0].address, "192.0.2.2:7946".parse().unwrap());
        let first_key: &[u8] = &view.keys[0].0;
        assert_eq!((first_key, view.keys.len()), (keys[0].bytes(), 2));
        let only_ipv6 = &dual_stack[..1];
        let DesiredGossip::On(view) = desired(node, only_ipv6, None, &table) else {
            panic!("gossip must be on, because the table has keys");
        };
        assert_eq!(view.peers.len(), 2, "the peers 2 and 3 have IPv6");
    }

    #[test]
    fn gossip_stops_only_without_settings() {
        let node = Some(NodeId::from_number(1));
        let data_path = ["192.0.2.1".parse().unwrap()];
        let peers = [(2, "192.0.2.2")];
        assert_eq!(
            desired(node, &data_path, None, &endpoints(vec![], &peers)),
            DesiredGossip::Unchanged
        );
        let table = endpoints(vec![SecretBytes::new(vec![7; 32])], &peers);
        assert_eq!(desired(node, &[], None, &table), DesiredGossip::Unchanged);
        assert_eq!(desired(node, &data_path, None, &EndpointTable::default()), DesiredGossip::Off);
    }
}
