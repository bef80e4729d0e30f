//! Lookup table of the tunnel threads, replaced on each change. A node's *index* is its number in
//! the cluster, and it has several keys during a rotation. A [`Link`] has the WireGuard sessions
//! for one key of each of two nodes, and its *slot* is the number by which packets identify it.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use parking_lot::Mutex;
use types::network::Mac;

use crate::device::Device;
use crate::path::{Path, Traffic};
use crate::peers::{Link, OwnKey, Peer, PrivateKey, PublicKey};
use crate::{DesiredTunnels, EncryptedNetwork, Error, MESH_DEVICE, PeerNode, mesh, tunnel_address};

/// WireGuard's receiver index has 24 bits for the slot, and 8 for the session of the link.
const SLOTS_MAX: u32 = 1 << 24;

#[derive(Default)]
pub(crate) struct Table {
    pub(crate) own_index: u32,
    /// The keys of this node, the preferred one first.
    pub(crate) keys: Vec<Arc<OwnKey>>,
    /// By node index.
    pub(crate) peers: BTreeMap<u32, Peer>,
    /// By [`Link::slot`].
    pub(crate) links: BTreeMap<u32, Arc<Link>>,
    /// The same links by this node's key and the peer's key.
    by_keys: HashMap<(PublicKey, PublicKey), Arc<Link>>,
    /// By VXLAN network identifier.
    pub(crate) segments: BTreeMap<u32, Arc<Segment>>,
    pub(crate) is_mesh: bool,
    /// `None` without a mesh, or if the device could not be created.
    pub(crate) mesh_device: Option<Arc<Device>>,
    /// The indices of the peers that forward packets, in ascending order.
    pub(crate) relays: Vec<u32>,
    next_slot: u32,
}

/// Unused devices of a previous process, by name.
pub(crate) type AdoptedDevices = HashMap<String, OwnedFd>;

/// A VXLAN segment with its TAP device.
pub(crate) struct Segment {
    pub(crate) vni: u32,
    pub(crate) device_name: String,
    pub(crate) device: Arc<Device>,
    /// Index of the node that owns each MAC address; `None` for this node.
    neighbors: BTreeMap<Mac, Option<u32>>,
    remote_macs: HashMap<IpAddr, Mac>,
}

impl Segment {
    /// The index of the other node that owns a MAC address.
    pub(crate) fn peer_of(&self, mac: Mac) -> Option<u32> {
        self.neighbors.get(&mac).copied().flatten()
    }

    /// The MAC address of an IP address on another node.
    pub(crate) fn resolve(&self, address: IpAddr) -> Option<Mac> {
        self.remote_macs.get(&address).copied()
    }
}

impl Table {
    /// Creates the table for `desired` and keeps links and devices that are still needed. Returns
    /// errors for devices that could not be created.
    pub(crate) fn updated_for(
        &self,
        desired: &DesiredTunnels,
        devices: &mut AdoptedDevices,
    ) -> (Self, Vec<Error>) {
        let mut next =
            Self { own_index: desired.index, next_slot: self.next_slot, ..Self::default() };
        next.keys = desired.keys.iter().map(|key| self.reuse_or_create_key(key)).collect();
        for peer in &desired.peers {
            let known = self.peers.get(&peer.index);
            let path = known.map(|known| known.path.clone()).unwrap_or_default();
            let seen = peer.seen_address.filter(|seen| *seen != peer.address);
            let addresses = seen.into_iter().chain([peer.address]);
            let endpoints = addresses.map(|address| SocketAddr::new(address, peer.port));
            path.lock().configure(endpoints.collect(), peer.is_relay);
            let links = next.add_links_to(peer, &path, self);
            next.peers.insert(peer.index, Peer { links, path });
            next.relays.extend(peer.is_relay.then_some(peer.index));
        }
        next.relays.sort_unstable();
        next.is_mesh = desired.is_mesh;
        let mut errors = vec![];
        if desired.is_mesh {
            match self.build_mesh_device(desired.index, devices) {
                Ok(device) => next.mesh_device = Some(device),
                Err(source) => errors.push(Error::Device { name: MESH_DEVICE.to_owned(), source }),
            }
        }
        for network in &desired.networks {
            match self.build_segment(network, devices) {
                Ok(segment) => _ = next.segments.insert(network.vni, Arc::new(segment)),
                Err(source) => errors.push(Error::Device { name: network.device.clone(), source }),
            }
        }
        (next, errors)
    }

    pub(crate) fn link_between(&self, own: PublicKey, peer: PublicKey) -> Option<&Arc<Link>> {
        self.by_keys.get(&(own, peer))
    }

    /// The link that carries a packet for the peer with this index: its own or, in a mesh while the
    /// direct path is broken, that of the first relay that answers.
    pub(crate) fn next_hop(&self, index: u32, traffic: Traffic) -> Option<&Arc<Link>> {
        let peer = self.peers.get(&index)?;
        if !self.is_mesh {
            return peer.sending_link();
        }
        let relays = self.relays.iter().filter_map(|index| self.peers.get(index));
        let working = std::iter::once(peer).chain(relays).find(|hop| {
            let mut path = hop.path.lock();
            path.note_sent(traffic);
            path.is_working()
        });
        working.unwrap_or(peer).sending_link()
    }

    fn build_mesh_device(
        &self,
        index: u32,
        devices: &mut AdoptedDevices,
    ) -> std::io::Result<Arc<Device>> {
        let device = match (&self.mesh_device, devices.remove(MESH_DEVICE)) {
            (Some(device), _) => device.clone(),
            (None, Some(fd)) => Arc::new(Device::adopt(fd)),
            (None, None) => Arc::new(Device::create_tun(MESH_DEVICE)?),
        };
        Device::bring_up(MESH_DEVICE, tunnel_address(index), mesh::MTU)?;
        Ok(device)
    }

    fn reuse_or_create_key(&self, key: &PrivateKey) -> Arc<OwnKey> {
        let public = key.public();
        let known = self.keys.iter().find(|own| own.public == public);
        known.cloned().unwrap_or_else(|| Arc::new(OwnKey::new(key.clone())))
    }

    /// Adds and returns the links to a peer for all pairs of keys, in the order of both key lists.
    fn add_links_to(
        &mut self,
        peer: &PeerNode,
        path: &Arc<Mutex<Path>>,
        previous: &Self,
    ) -> Vec<Arc<Link>> {
        let mut links = vec![];
        for peer_key in &peer.keys {
            for own_key in self.keys.clone() {
                let known = previous.link_between(own_key.public, *peer_key);
                // A key can reappear with another index, when its node has joined again.
                let link = match known.filter(|link| link.peer_index == peer.index) {
                    Some(link) => link.clone(),
                    None => {
                        let slot = self.free_slot(previous);
                        Arc::new(Link::new(slot, &own_key, *peer_key, peer.index, path.clone()))
                    }
                };
                self.links.insert(link.slot, link.clone());
                self.by_keys.insert((link.own_key, link.peer_key), link.clone());
                links.push(link);
            }
        }
        links
    }

    /// Avoids the slots of the previous table too, because their packets can still arrive.
    fn free_slot(&mut self, previous: &Self) -> u32 {
        loop {
            let slot = self.next_slot;
            self.next_slot = (slot + 1) % SLOTS_MAX;
            if !self.links.contains_key(&slot) && !previous.links.contains_key(&slot) {
                return slot;
            }
        }
    }

    fn build_segment(
        &self,
        network: &EncryptedNetwork,
        devices: &mut AdoptedDevices,
    ) -> std::io::Result<Segment> {
        let previous = self.segments.get(&network.vni);
        let device = match previous.filter(|previous| previous.device_name == network.device) {
            Some(previous) => previous.device.clone(),
            None => Arc::new(match devices.remove(&network.device) {
                Some(fd) => Device::adopt(fd),
                None => Device::create(&network.device)?,
            }),
        };
        let remote = network.neighbors.iter().filter(|entry| entry.peer.is_some());
        Ok(Segment {
            vni: network.vni,
            device_name: network.device.clone(),
            device,
            neighbors: network.neighbors.iter().map(|entry| (entry.mac, entry.peer)).collect(),
            remote_macs: remote
                .flat_map(|entry| entry.addresses.iter().map(|address| (*address, entry.mac)))
                .collect(),
        })
    }
}
