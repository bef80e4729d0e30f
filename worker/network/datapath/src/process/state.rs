//! State of the process, and the requests that change it. A *sandbox* is the network namespace of a
//! container, and a *set* has the DNS records of one *owner*: a service or a single container.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashSet};
use std::os::fd::OwnedFd;

use anyhow::{Context, Result, bail};
use datapath_client::message::{
    Bound, Empty, Network, Owners, Peers, Request, RequestKind, ResponseKind, Retain, Sandbox, Set,
    Status, Tunnel,
};
use datapath_client::{GossipView, Liveness, NetworkRecords, PeerStates, SandboxId};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use types::NetworkId;

use crate::dns::{Server, Sockets};
use crate::encryption::Encryption;
use crate::gossip::Gossip;

/// State of the process, and the connection that may change it.
pub(super) struct ProcessState {
    dns: Server,
    gossip: RefCell<Option<Gossip>>,
    encryption: Encryption,
    gossip_tasks: TaskTracker,
    /// Digest of the executable.
    release: String,
    peers: watch::Sender<PeerStates>,
    /// Number of the latest connection of a daemon, the only one that may change the state.
    latest_daemon: Cell<u64>,
    is_replaced: Cell<bool>,
    end: CancellationToken,
}

impl ProcessState {
    pub(super) fn new(dns: Server, release: String) -> Self {
        Self {
            dns,
            gossip: RefCell::default(),
            encryption: Encryption::default(),
            gossip_tasks: TaskTracker::new(),
            release,
            peers: watch::Sender::new(PeerStates::new()),
            latest_daemon: Cell::new(0),
            is_replaced: Cell::new(false),
            end: CancellationToken::new(),
        }
    }

    pub(super) fn release(&self) -> &str {
        &self.release
    }

    /// Makes the caller the only connection that may change the state, and returns its number.
    pub(super) fn register_daemon(&self) -> u64 {
        self.latest_daemon.set(self.latest_daemon.get() + 1);
        self.latest_daemon.get()
    }

    pub(super) fn is_latest_daemon(&self, connection_number: u64) -> bool {
        self.latest_daemon.get() == connection_number
    }

    pub(super) fn peers(&self) -> watch::Receiver<PeerStates> {
        self.peers.subscribe()
    }

    /// Whether containers need the process.
    pub(super) fn is_needed(&self) -> bool {
        !self.dns.sandboxes().is_empty() || self.encryption.is_running()
    }

    /// Requests the exit of the process, which completes [`Self::ended`].
    pub(super) fn end(&self) {
        self.end.cancel();
    }

    pub(super) fn end_as_replaced(&self) {
        self.is_replaced.set(true);
        self.end();
    }

    pub(super) fn is_replaced(&self) -> bool {
        self.is_replaced.get()
    }

    pub(super) async fn ended(&self) {
        self.end.cancelled().await;
    }

    /// Keeps DNS informed about the nodes that gossip considers dead.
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

    /// Stops gossip, the tunnel and DNS, and waits until the received queries are answered.
    pub(super) async fn finish(&self) {
        drop(self.gossip.take());
        drop(self.encryption.take());
        for id in self.dns.sandboxes() {
            self.dns.remove(&id);
        }
        self.dns.finish().await;
    }

    pub(super) fn handle_request(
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
                self.set_gossip(gossip.parse()?, descriptors.into_iter().next())?;
            }
            RequestKind::SetTunnel(tunnel) => self.encryption.set(tunnel.parse()?)?,
            RequestKind::AdoptDevice(name) => {
                let device =
                    descriptors.into_iter().next().context("the device's descriptor is missing")?;
                self.encryption.adopt(name, device);
            }
            RequestKind::Retain(retain) => self.retain(&retain)?,
            RequestKind::Status(_) => return Ok(ResponseKind::Status(self.status())),
            RequestKind::End(_) => self.end(),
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
                self.dns.add(id.clone(), view, namespace, sockets)
            }
            (None, _) | (_, None) => self.dns.set(id.clone(), view, namespace),
        };
        let ports = bound.with_context(|| format!("failed to start DNS in sandbox {id}"))?;
        Ok(ResponseKind::Bound(Bound { udp: u32::from(ports.udp), tcp: u32::from(ports.tcp) }))
    }

    fn set_network(&self, mut message: Network) -> Result<()> {
        let removed = std::mem::take(&mut message.removed);
        let retain = message.retain.take();
        let records = message.parse()?;
        let network = records.network;
        let mut zone = self.dns.zone().borrow_mut();
        zone.set(records);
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
        let mut seed = [0; 32];
        getrandom::fill(&mut seed)?;
        let states = self.peers.clone();
        let started =
            Gossip::start(view, socket.or(current_socket), seed, states, &self.gossip_tasks)?;
        *gossip = Some(started);
        Ok(())
    }

    /// Removes the sandboxes and networks that are not listed, and stops gossip if requested.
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

    fn status(&self) -> Status {
        let (answered, forwarded, failed) = self.dns.counts();
        let networks = self.dns.zone().borrow().status();
        let set = |(owner, fingerprint)| Set { owner, fingerprint, ..Set::default() };
        let network = |(id, sets): (NetworkId, BTreeMap<String, u64>)| Network {
            id: id.to_string(),
            sets: sets.into_iter().map(set).collect(),
            ..Network::default()
        };
        let peers = Peers::from(&*self.peers.borrow());
        Status {
            sandboxes: self.dns.sandboxes().iter().map(ToString::to_string).collect(),
            networks: networks.into_iter().map(network).collect(),
            peers: Some(peers),
            answered,
            forwarded,
            failed,
            tunnel: self.encryption.status(),
        }
    }

    /// Stops serving, and returns the requests and descriptors that recreate this state elsewhere.
    pub(super) fn hand_over(&self) -> Result<Vec<(Request, Vec<OwnedFd>)>> {
        // The ID is unused, because the successor does not respond to these requests.
        let request = |kind| Request { id: 0, kind: Some(kind) };
        let mut items = Vec::new();
        for records in self.dns.zone().borrow().records() {
            // Each set gets its own message, because a whole network could exceed the size limit.
            let NetworkRecords { network, name, sets } = records;
            let message = |sets| Network {
                id: network.to_string(),
                name: name.clone(),
                sets,
                ..Network::default()
            };
            // The first message creates the network, even if it has no sets.
            items.push((request(RequestKind::SetNetwork(message(Vec::new()))), Vec::new()));
            for set in &sets {
                let kind = RequestKind::SetNetwork(message(vec![Set::from(set)]));
                items.push((request(kind), Vec::new()));
            }
        }
        for sandbox in self.dns.hand_over()? {
            let kind = RequestKind::SetSandbox(Sandbox::new(&sandbox.id, &sandbox.view));
            items.push((request(kind), sandbox.descriptors.into()));
        }
        if let Some((desired, devices)) = self.encryption.take() {
            for (name, device) in devices {
                items.push((request(RequestKind::AdoptDevice(name)), vec![device]));
            }
            let kind = RequestKind::SetTunnel(Tunnel::from(&desired));
            items.push((request(kind), Vec::new()));
        }
        if let Some(gossip) = self.gossip.take() {
            let kind = RequestKind::SetGossip(gossip.view().into());
            items.push((request(kind), vec![gossip.socket()?]));
        }
        Ok(items)
    }
}

fn parse_all<T: std::str::FromStr + Eq + std::hash::Hash>(texts: &[String]) -> Result<HashSet<T>>
where
    T::Err: std::error::Error + Send + Sync + 'static,
{
    let parsed: Result<_, _> = texts.iter().map(|text| text.parse()).collect();
    Ok(parsed?)
}
