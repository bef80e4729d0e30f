//! Immutable lookup table of the tunnel threads, replaced on each change. A node's *index* is its
//! number in the cluster. A [`Link`] has the sessions for one pair of keys, and its *slot* is the
//! number by which received packets identify it.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use types::network::Mac;

use crate::device::Device;
use crate::peers::{Link, OwnKey, Peer, PrivateKey, PublicKey};
use crate::{DesiredTunnels, EncryptedNetwork, Error, PeerNode};

/// Maximum number of links: packets have 32 bits for the slot and the session, which needs 8.
const SLOTS: u32 = 1 << 24;

#[derive(Default)]
pub(crate) struct Table {
    /// Index of this node.
    pub(crate) index: u32,
    pub(crate) keys: Vec<Arc<OwnKey>>,
    /// By node index.
    pub(crate) peers: HashMap<u32, Peer>,
    /// By [`Link::slot`].
    pub(crate) links: HashMap<u32, Arc<Link>>,
    /// The same links by this node's key and the peer's key.
    by_keys: HashMap<(PublicKey, PublicKey), Arc<Link>>,
    /// By VXLAN network identifier.
    pub(crate) segments: HashMap<u32, Arc<Segment>>,
    next_slot: u32,
}

/// Unused devices of a previous process, by name.
pub(crate) type Devices = HashMap<String, OwnedFd>;

/// A VXLAN segment with its TAP device.
pub(crate) struct Segment {
    pub(crate) vni: u32,
    pub(crate) device_name: String,
    pub(crate) device: Arc<Device>,
    /// Index of the node that owns each MAC address; `None` for this node.
    neighbors: HashMap<Mac, Option<u32>>,
    /// MAC addresses for IP addresses on other nodes.
    remote: HashMap<IpAddr, Mac>,
}

impl Segment {
    /// The index of the other node that owns a MAC address.
    pub(crate) fn peer_of(&self, mac: Mac) -> Option<u32> {
        self.neighbors.get(&mac).copied().flatten()
    }

    /// The MAC address of an IP address on another node.
    pub(crate) fn resolve(&self, address: IpAddr) -> Option<Mac> {
        self.remote.get(&address).copied()
    }
}

impl Table {
    /// Creates the table for `desired` and keeps links and devices that are still needed. Returns
    /// errors for devices that could not be created.
    pub(crate) fn next(
        &self,
        desired: &DesiredTunnels,
        devices: &mut Devices,
    ) -> (Self, Vec<Error>) {
        let mut next = Self { index: desired.index, next_slot: self.next_slot, ..Self::default() };
        next.keys = desired.keys.iter().map(|key| self.own_key(key)).collect();
        for peer in &desired.peers {
            let links = next.add_links_to(peer, self);
            next.peers.insert(peer.index, Peer { links });
        }
        let mut errors = vec![];
        for network in &desired.networks {
            match self.segment(network, devices) {
                Ok(segment) => {
                    next.segments.insert(network.vni, Arc::new(segment));
                }
                Err(source) => errors.push(Error::Device { name: network.device.clone(), source }),
            }
        }
        (next, errors)
    }

    pub(crate) fn link_between(&self, ours: PublicKey, theirs: PublicKey) -> Option<&Arc<Link>> {
        self.by_keys.get(&(ours, theirs))
    }

    fn own_key(&self, key: &PrivateKey) -> Arc<OwnKey> {
        let public = key.public();
        let known = self.keys.iter().find(|own| own.public == public);
        known.cloned().unwrap_or_else(|| Arc::new(OwnKey::new(key.clone())))
    }

    /// Adds and returns the links to a peer for all pairs of keys, the preferred pair first.
    fn add_links_to(&mut self, peer: &PeerNode, previous: &Self) -> Vec<Arc<Link>> {
        let endpoint = SocketAddr::new(peer.address, peer.port);
        let mut links = vec![];
        for theirs in &peer.keys {
            for ours in self.keys.clone() {
                let known = previous.link_between(ours.public, *theirs);
                let link = match known.filter(|link| link.peer == peer.index) {
                    Some(link) => {
                        link.endpoint.store(Arc::new(endpoint));
                        link.clone()
                    }
                    None => {
                        let slot = self.free_slot(previous);
                        Arc::new(Link::new(slot, &ours, *theirs, peer.index, endpoint))
                    }
                };
                self.links.insert(link.slot, link.clone());
                self.by_keys.insert((link.ours, link.theirs), link.clone());
                links.push(link);
            }
        }
        links
    }

    fn free_slot(&mut self, previous: &Self) -> u32 {
        loop {
            let slot = self.next_slot % SLOTS;
            self.next_slot = (slot + 1) % SLOTS;
            if !self.links.contains_key(&slot) && !previous.links.contains_key(&slot) {
                return slot;
            }
        }
    }

    fn segment(
        &self,
        network: &EncryptedNetwork,
        devices: &mut Devices,
    ) -> std::io::Result<Segment> {
        let previous = self.segments.get(&network.vni);
        let device = match previous.filter(|previous| previous.device_name == network.device) {
            Some(previous) => previous.device.clone(),
            None => Arc::new(match devices.remove(&network.device) {
                Some(fd) => Device::adopt(fd),
                None => Device::create(&network.device)?,
            }),
        };
        let neighbors = network.neighbors.iter();
        let remote = network.neighbors.iter().filter(|entry| entry.peer.is_some());
        Ok(Segment {
            vni: network.vni,
            device_name: network.device.clone(),
            device,
            neighbors: neighbors.map(|entry| (entry.mac, entry.peer)).collect(),
            remote: remote
                .flat_map(|entry| entry.addresses.iter().map(|address| (*address, entry.mac)))
                .collect(),
        })
    }
}
