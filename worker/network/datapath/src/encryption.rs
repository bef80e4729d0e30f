//! Lifecycle of the tunnel for encrypted networks.

use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context, Result, bail};
use datapath_client::TunnelStatus;
use tunnel::{DesiredTunnels, Tunnel};

/// Owner of the tunnel of the encrypted networks. Dropping it stops the tunnel's threads and
/// removes its devices, so the traffic of these networks can no longer leave the node.
#[derive(Default)]
pub struct Encryption {
    running: Option<Running>,
    /// Devices that the previous process has handed over, by name, until [`Self::set`] uses them.
    adopted: Vec<(String, OwnedFd)>,
}

struct Running {
    tunnel: Tunnel,
    desired: DesiredTunnels,
}

impl Encryption {
    /// Applies the configuration. The tunnel only runs while a network or a mesh needs it. Blocks
    /// while the kernel creates or deletes devices.
    ///
    /// # Errors
    /// If the port is in use, or if a device cannot be created. The failure of one device does not
    /// affect the other networks.
    pub fn set(&mut self, desired: DesiredTunnels) -> Result<()> {
        if !desired.is_needed() {
            *self = Self::default();
            return Ok(());
        }
        // The node may have joined a swarm with another port while its tunnel was running.
        self.running.take_if(|running| running.desired.port() != desired.port());
        let running = match &mut self.running {
            Some(running) => running,
            None => self.running.insert(Running {
                tunnel: Tunnel::start(desired.port())
                    .context("failed to start tunnels for encrypted networks")?,
                desired: DesiredTunnels::default(),
            }),
        };
        for (name, device) in self.adopted.drain(..) {
            running.tunnel.adopt(name, device);
        }
        let errors = running.tunnel.update(&desired);
        running.desired = desired;
        let errors: Vec<_> =
            errors.into_iter().map(|error| format!("{:#}", anyhow::Error::new(error))).collect();
        if !errors.is_empty() {
            bail!("{}", errors.join("; "));
        }
        Ok(())
    }

    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Adopts a device of the previous process.
    pub fn adopt(&mut self, name: String, device: OwnedFd) {
        self.adopted.push((name, device));
    }

    /// Stops the tunnel and returns its configuration and devices, so that another process can
    /// adopt them with their queued frames. WireGuard's sessions cannot move, and start again.
    pub fn take(&mut self) -> Option<(DesiredTunnels, Vec<(String, OwnedFd)>)> {
        let Running { tunnel, mut desired } = self.running.take()?;
        // A peer behind NAT only receives the first handshake at the port that its router has chosen.
        for peer in &mut desired.peers {
            if let Some(endpoint) = tunnel.learned_endpoint(peer.index) {
                peer.seen_address = Some(endpoint.ip());
                peer.port = endpoint.port();
            }
        }
        // If the devices cannot be extracted, the successor creates new ones and loses the frames.
        Some((desired, tunnel.into_devices().unwrap_or_default()))
    }

    /// State of the tunnel; `None` if it does not run.
    pub fn status(&self) -> Option<TunnelStatus> {
        let Running { tunnel, desired } = self.running.as_ref()?;
        let mut ready = Vec::new();
        let mut unready = Vec::new();
        for (peer, is_ready) in tunnel.peers() {
            let list = if is_ready { &mut ready } else { &mut unready };
            list.push(peer);
        }
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let counters = tunnel.counters();
        Some(TunnelStatus {
            vnis: desired.networks.iter().map(|network| network.vni).collect(),
            ready,
            unready,
            sealed: count(&counters.sealed),
            opened: count(&counters.opened),
            unknown: count(&counters.unknown),
            spoofed: count(&counters.spoofed),
            failed: count(&counters.failed),
            indirect: tunnel.indirect_peers(),
        })
    }
}
