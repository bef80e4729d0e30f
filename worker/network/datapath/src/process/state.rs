//! State of the datapath process, and the requests that change it. A *sandbox* is the network
//! namespace of a container, and its *view* is its DNS settings. A *set* has the DNS records of one
//! *owner*: a service or a single container.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashSet};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use datapath_client::message::{
    Bound, Empty, Network, Owners, Peers, Request, RequestKind, ResponseKind, Retain, Sandbox, Set,
    Status, Tunnel,
};
use datapath_client::{GossipView, Liveness, NetworkRecords, PeerStates, SandboxId};
use tokio::sync::{Mutex, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use types::NetworkId;

use crate::dns::{Server, Sockets};
use crate::encryption::Encryption;
use crate::gossip::Gossip;

/// A request that recreates a part of the state in a successor process, with its descriptors.
pub(super) type HandoverItem = (Request, Vec<OwnedFd>);

pub(super) struct ProcessState {
    dns: Server,
    gossip: RefCell<Option<Gossip>>,
    /// It is locked while another thread changes it.
    encryption: Arc<Mutex<Encryption>>,
    gossip_tasks: TaskTracker,
    /// Checksum of the executable, by which a daemon recognizes a process of another release.
    release: String,
    /// Liveness of the other nodes, which gossip updates.
    peers: watch::Sender<PeerStates>,
    /// Number of the latest connection of a daemon, the only one that may change the state.
    latest_connection: Cell<u64>,
    /// Whether a successor process has taken over, and so owns the socket.
    is_replaced: Cell<bool>,
    exit: CancellationToken,
}

impl ProcessState {
    pub(super) fn new(dns: Server, release: String) -> Self {
        Self {
            dns,
            gossip: RefCell::default(),
            encryption: Arc::default(),
            gossip_tasks: TaskTracker::new(),
            release,
            peers: watch::Sender::new(PeerStates::new()),
            latest_connection: Cell::new(0),
            is_replaced: Cell::new(false),
            exit: CancellationToken::new(),
        }
    }

    pub(super) fn release(&self) -> &str {
        &self.release
    }

    /// Makes the caller the only connection that may change the state, and returns its number.
    pub(super) fn register_daemon(&self) -> u64 {
        self.latest_connection.set(self.latest_connection.get() + 1);
        self.latest_connection.get()
    }

    pub(super) fn is_latest_daemon(&self, connection_number: u64) -> bool {
        self.latest_connection.get() == connection_number
    }

    pub(super) fn peers(&self) -> watch::Receiver<PeerStates> {
        self.peers.subscribe()
    }

    /// Whether containers need the process.
    pub(super) fn is_needed(&self) -> bool {
        !self.dns.sandboxes().is_empty()
            || self.encryption.try_lock().map_or(true, |encryption| encryption.is_running())
    }

    pub(super) fn request_exit(&self) {
        self.exit.cancel();
    }

    pub(super) fn exit_as_replaced(&self) {
        self.is_replaced.set(true);
        self.request_exit();
    }

    pub(super) fn is_replaced(&self) -> bool {
        self.is_replaced.get()
    }

    pub(super) async fn exit_requested(&self) {
        self.exit.cancelled().await;
    }

    /// Passes the nodes that are down to DNS, which leaves their tasks out of its answers.
    pub(super) async fn watch_peers(&self) {
        let mut peers = self.peers.subscribe();
        while peers.changed().await.is_ok() {
            let states = peers.borrow_and_update();
            let down = states
                .iter()
                .filter(|(_, state)| **state == Liveness::Down)
                .map(|(node, _)| *node)
                .collect();
            self.dns.zone().borrow_mut().set_down(down);
        }
    }

    /// Stops gossip, encryption and DNS, and waits until the received queries are answered.
    pub(super) async fn finish(&self) {
        drop(self.gossip.take());
        // This stops the tunnel of the encrypted networks. The drop closes its devices.
        drop(self.encryption.lock().await.take());
        for id in self.dns.sandboxes() {
            self.dns.remove(&id);
        }
        self.dns.finish().await;
    }

    pub(super) async fn handle_request(
        &self,
        kind: RequestKind,
        descriptors: Vec<OwnedFd>,
    ) -> Result<ResponseKind> {
        match kind {
            RequestKind::SetSandbox(sandbox) => return self.set_sandbox(sandbox, descriptors),
            RequestKind::RemoveSandbox(id) => self.dns.remove(&id.parse()?),
            RequestKind::SetNetwork(network) => self.set_network(network)?,
            RequestKind::RemoveNetwork(network) => {
                let network = network.parse()?;
                self.dns.zone().borrow_mut().remove_network(network);
            }
            RequestKind::SetGossip(gossip) => {
                let inherited_socket = descriptors.into_iter().next();
                self.set_gossip(gossip.parse()?, inherited_socket)?;
            }
            RequestKind::SetTunnel(tunnel) => {
                // A new device waits for the kernel's lock of all networks. On this thread, that
                // would stall DNS, and gossip would let the node seem dead.
                let mut encryption = Arc::clone(&self.encryption).lock_owned().await;
                tokio::task::spawn_blocking(move || encryption.set(tunnel.parse()?)).await??;
            }
            RequestKind::AdoptDevice(name) => {
                let device =
                    descriptors.into_iter().next().context("the device's descriptor is missing")?;
                self.encryption.lock().await.adopt(name, device);
            }
            RequestKind::Retain(retain) => self.retain(&retain)?,
            RequestKind::Status(_) => return Ok(ResponseKind::Status(self.status().await)),
            RequestKind::Ping(_) => {}
            RequestKind::End(_) => self.request_exit(),
            RequestKind::Hello(_) | RequestKind::HandOver(_) | RequestKind::TakenOver(_) => {
                bail!("this message is only valid at the start of a connection")
            }
        }
        Ok(ResponseKind::Done(Empty {}))
    }

    /// Serves a sandbox. `descriptors` has its namespace, and in a handover also its DNS sockets.
    fn set_sandbox(&self, sandbox: Sandbox, descriptors: Vec<OwnedFd>) -> Result<ResponseKind> {
        let (id, view) = sandbox.parse()?;
        let mut descriptors = descriptors.into_iter();
        let namespace = descriptors.next().context("the sandbox's namespace is missing")?;
        let bound = match (descriptors.next(), descriptors.next()) {
            (Some(udp), Some(tcp)) => {
                let sockets = Sockets { udp: udp.into(), tcp: tcp.into() };
                self.dns.serve_with_sockets(id.clone(), view, namespace, sockets)
            }
            (None, _) | (_, None) => self.dns.serve(id.clone(), view, namespace),
        };
        let ports = bound.with_context(|| format!("failed to start DNS in sandbox {id}"))?;
        Ok(ResponseKind::Bound(Bound { udp: u32::from(ports.udp), tcp: u32::from(ports.tcp) }))
    }

    /// Applies a change: adds its sets, and removes those of the owners that it names in `removed`
    /// or omits from `retain`.
    fn set_network(&self, mut message: Network) -> Result<()> {
        let removed = std::mem::take(&mut message.removed);
        let retain = message.retain.take();
        let records = message.parse()?;
        let network = records.network;
        let mut zone = self.dns.zone().borrow_mut();
        zone.insert_records(records);
        zone.remove_owners(network, &removed);
        if let Some(Owners { owners }) = retain {
            zone.retain_owners(network, &owners.into_iter().collect());
        }
        Ok(())
    }

    /// Configures gossip, with the socket of a previous process if there is one.
    fn set_gossip(&self, view: GossipView, socket: Option<OwnedFd>) -> Result<()> {
        let mut gossip = self.gossip.borrow_mut();
        if let Some(running) = &mut *gossip
            && running.can_change_to(&view)
        {
            return Ok(running.change(view)?);
        }
        // If only the node's ID or advertised address has changed, the socket can be reused.
        let current_socket = match &*gossip {
            Some(running) if running.view().listen == view.listen => Some(running.socket()?),
            Some(_) | None => None,
        };
        let mut gossip_seed = [0; 32];
        getrandom::fill(&mut gossip_seed)?;
        let peer_states = self.peers.clone();
        let socket = socket.or(current_socket);
        let started = Gossip::start(view, socket, gossip_seed, peer_states, &self.gossip_tasks)?;
        *gossip = Some(started);
        Ok(())
    }

    /// Removes the sandboxes and networks that are not listed, and stops gossip unless it is kept.
    fn retain(&self, retain: &Retain) -> Result<()> {
        let sandboxes: HashSet<SandboxId> = parse_all(&retain.sandboxes)?;
        let networks: HashSet<NetworkId> = parse_all(&retain.networks)?;
        for id in self.dns.sandboxes() {
            if !sandboxes.contains(&id) {
                self.dns.remove(&id);
            }
        }
        if !retain.gossip {
            drop(self.gossip.take());
            self.peers.send_replace(PeerStates::new());
        }
        let mut zone = self.dns.zone().borrow_mut();
        zone.retain_networks(|network| networks.contains(&network));
        Ok(())
    }

    async fn status(&self) -> Status {
        let tunnel = self.encryption.lock().await.status();
        let counts = self.dns.counts();
        let networks = self.dns.zone().borrow().fingerprints();
        let set_status = |(owner, fingerprint)| Set { owner, fingerprint, ..Set::default() };
        let network_status = |(id, sets): (NetworkId, BTreeMap<String, u64>)| Network {
            id: id.to_string(),
            sets: sets.into_iter().map(set_status).collect(),
            ..Network::default()
        };
        let peers = Peers::from(&*self.peers.borrow());
        Status {
            sandboxes: self.dns.sandboxes().iter().map(ToString::to_string).collect(),
            networks: networks.into_iter().map(network_status).collect(),
            peers: Some(peers),
            answered: counts.answered.get(),
            forwarded: counts.forwarded.get(),
            failed: counts.failed.get(),
            tunnel,
        }
    }

    /// Stops serving, and returns the requests and descriptors that recreate this state elsewhere.
    pub(super) async fn hand_over(&self) -> Result<Vec<HandoverItem>> {
        let mut encryption = self.encryption.lock().await;
        let mut items = Vec::new();
        let mut add = |kind: RequestKind, descriptors: Vec<OwnedFd>| {
            // The ID is unused, because the successor does not respond to these requests.
            items.push((Request { id: 0, kind: Some(kind) }, descriptors));
        };
        for records in self.dns.zone().borrow().records() {
            // Each set gets its own message, because a whole network could exceed the size limit.
            let NetworkRecords { network: id, name, sets } = records;
            let message = |sets| Network {
                id: id.to_string(),
                name: name.clone(),
                sets,
                ..Network::default()
            };
            // The first message creates the network, even if it has no sets.
            add(RequestKind::SetNetwork(message(Vec::new())), Vec::new());
            for set in &sets {
                add(RequestKind::SetNetwork(message(vec![Set::from(set)])), Vec::new());
            }
        }
        for sandbox in self.dns.hand_over()? {
            let kind = RequestKind::SetSandbox(Sandbox::new(&sandbox.id, &sandbox.view));
            add(kind, sandbox.descriptors.into());
        }
        if let Some((desired, devices)) = encryption.take() {
            // The devices come first, so that `SetTunnel` uses them instead of creating new ones.
            for (name, device) in devices {
                add(RequestKind::AdoptDevice(name), vec![device]);
            }
            add(RequestKind::SetTunnel(Tunnel::from(&desired)), Vec::new());
        }
        if let Some(gossip) = self.gossip.take() {
            add(RequestKind::SetGossip(gossip.view().into()), vec![gossip.socket()?]);
        }
        Ok(items)
    }
}

fn parse_all<T: std::str::FromStr + Eq + std::hash::Hash>(texts: &[String]) -> Result<HashSet<T>>
where
    T::Err: std::error::Error + Send + Sync + 'static,
{
    texts.iter().map(|text| Ok(text.parse::<T>()?)).collect()
}
