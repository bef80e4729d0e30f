//! Configures encrypted networks in the kernel or in the datapath process, with this node's keys.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use background::TaskGroup;
use datapath_client::Datapath;
use network::NetworkHandle;
use network::wireguard::{self, Wireguard};
use parking_lot::Mutex;
use tokio::sync::watch;
use tunnel::{DesiredTunnels, PrivateKey};
use types::Timestamp;

use crate::wireguard_keys::{KeyTiming, WireguardKeyFile, WireguardKeys};

/// Time limit for a change in the datapath process.
const TIMEOUT: Duration = Duration::from_secs(5);

/// How long a task waits for the tunnels of its networks: long enough for several retries.
const READY_TIMEOUT: Duration = Duration::from_secs(10);

/// Delay before a failed change is repeated.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Interval for comparing the kernel's WireGuard device, which other programs can change.
const KERNEL_CHECK_PERIOD: Duration = Duration::from_secs(30);

type PublicKeys = Vec<[u8; 32]>;

/// The tunnels that are in effect.
#[derive(Default)]
struct TunnelState {
    /// VXLAN network identifiers of the networks with a tunnel device.
    vnis: BTreeSet<u32>,
    /// Error of the last change.
    problem: Option<String>,
}

/// Encrypted networks of this node.
pub(crate) struct Encryption {
    /// Current public keys of this node.
    keys: watch::Receiver<PublicKeys>,
    /// Public keys in the latest description of the node for the managers.
    described: Mutex<PublicKeys>,
    /// Public keys that the managers know.
    known: watch::Sender<PublicKeys>,
    /// Increases when the node leaves a swarm, which makes [`TunnelSync`] replace all keys.
    leave_count: watch::Sender<u64>,
    state: watch::Receiver<TunnelState>,
}

impl Encryption {
    /// Reads the keys in `run_dir`, or generates them. Requires an async runtime.
    pub(crate) fn start(
        network: NetworkHandle,
        datapath: Datapath,
        wireguard: Wireguard,
        run_dir: &Path,
        timing: KeyTiming,
        tasks: &TaskGroup,
    ) -> Self {
        let file = WireguardKeyFile::in_dir(run_dir);
        let key_ring = file.read().unwrap_or_else(|| {
            let key_ring = WireguardKeys::new(PrivateKey::generate(), Timestamp::now());
            save_keys(&file, &key_ring);
            key_ring
        });
        let (published, keys) = watch::channel(public_keys(&key_ring));
        let (known, known_keys) = watch::channel(PublicKeys::new());
        let (leave_count, leave_count_rx) = watch::channel(0);
        let (state_tx, state) = watch::channel(TunnelState::default());
        let sync = TunnelSync {
            tunnels: network.encryption(),
            connections: datapath.connections(),
            network,
            datapath,
            wireguard,
            file,
            key_ring,
            timing,
            published,
            known: known_keys,
            leave_count: leave_count_rx,
            state: state_tx,
            handled_connections: 0,
            sent: None,
            has_failed: false,
        };
        tasks.spawn_endless("keys of encrypted networks", sync.run());
        Self { keys, described: Mutex::default(), known, leave_count, state }
    }

    /// Public keys for other nodes, the preferred one first.
    pub(crate) fn describe(&self) -> PublicKeys {
        let keys = self.keys.borrow().clone();
        self.described.lock().clone_from(&keys);
        keys
    }

    /// Waits until the keys differ from those that [`Self::describe`] last returned.
    pub(crate) async fn description_changed(&self) {
        let mut keys = self.keys.clone();
        let is_new = |keys: &PublicKeys| *keys != *self.described.lock();
        let has_stopped = keys.wait_for(is_new).await.is_err();
        if has_stopped {
            std::future::pending::<()>().await;
        }
    }

    /// Sets the keys that the managers know.
    pub(crate) fn set_known(&self, keys: PublicKeys) {
        self.known.send_if_modified(|known| {
            let is_new = *known != keys;
            *known = keys;
            is_new
        });
    }

    /// Waits until networks with these identifiers have a tunnel device. Without one, they have no
    /// connection to other nodes.
    pub(crate) async fn ready(&self, vnis: &BTreeSet<u32>) -> Result<(), String> {
        let mut state = self.state.clone();
        let is_ready = |state: &TunnelState| vnis.is_subset(&state.vnis);
        match tokio::time::timeout(READY_TIMEOUT, state.wait_for(is_ready)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => {
                let problem = self.state.borrow().problem.clone();
                Err(problem.unwrap_or_else(|| "the tunnel device is missing".to_owned()))
            }
        }
    }

    /// Replaces all keys, because the node leaves its swarm.
    pub(crate) fn leave(&self) {
        self.leave_count.send_modify(|count| *count += 1);
    }
}

fn public_keys(key_ring: &WireguardKeys) -> PublicKeys {
    key_ring.public().into_iter().map(|key| key.0).collect()
}

fn save_keys(file: &WireguardKeyFile, key_ring: &WireguardKeys) {
    if let Err(error) = file.write(key_ring) {
        // The keys still work from memory, but the next daemon will not have them.
        tracing::error!(%error, "failed to save WireGuard keys");
    }
}

/// The background task that rotates the keys and applies the desired tunnels. It has the other
/// ends of the channels of [`Encryption`]; `published` sends to its `keys`.
struct TunnelSync {
    network: NetworkHandle,
    datapath: Datapath,
    wireguard: Wireguard,
    file: WireguardKeyFile,
    key_ring: WireguardKeys,
    timing: KeyTiming,
    /// The desired tunnels, without this node's keys; `None` until they are known.
    tunnels: watch::Receiver<Option<Arc<DesiredTunnels>>>,
    published: watch::Sender<PublicKeys>,
    known: watch::Receiver<PublicKeys>,
    leave_count: watch::Receiver<u64>,
    state: watch::Sender<TunnelState>,
    /// Number of connections to the datapath process so far, and its value when last handled.
    connections: watch::Receiver<u64>,
    handled_connections: u64,
    /// Applied tunnels; `None` if unknown.
    sent: Option<DesiredTunnels>,
    /// Whether the last change failed.
    has_failed: bool,
}

impl TunnelSync {
    async fn run(mut self) {
        if self.wireguard == Wireguard::UserSpace {
            // A WireGuard device that an earlier daemon left in the kernel would occupy the port.
            let removed = apply_in_kernel(DesiredTunnels::default()).await;
            if let Err(error) = removed {
                tracing::warn!(error, "failed to remove the kernel's WireGuard device");
            }
        }
        loop {
            let now = Timestamp::now();
            if self.leave_count.has_changed().unwrap_or(false) {
                self.leave_count.mark_unchanged();
                self.key_ring = WireguardKeys::new(PrivateKey::generate(), now);
                self.save_and_publish_keys();
            }
            let known = self.known.borrow_and_update().clone();
            if self.key_ring.advance(now, &known, self.timing, PrivateKey::generate) {
                self.save_and_publish_keys();
                tracing::info!(keys = ?self.key_ring.public(), "WireGuard keys rotated");
            }
            let connections = *self.connections.borrow_and_update();
            if std::mem::replace(&mut self.handled_connections, connections) != connections {
                // The connection may lead to a new process with other devices.
                self.sent = None;
                if self.wireguard == Wireguard::Kernel {
                    // Tunnels that an earlier daemon started in the process would occupy the port.
                    let stopped = self.apply_in_process(DesiredTunnels::default()).await;
                    stopped.unwrap_or_else(|error| tracing::warn!(error, "failed to stop tunnels"));
                }
            }
            let tunnels = self.tunnels.borrow_and_update().clone();
            // Tunnels of a previous daemon continue until the desired ones are known.
            if let Some(tunnels) = tunnels {
                self.apply(&tunnels).await;
            }
            let due = self.key_ring.due_at(self.timing).map(|at| at.since(Timestamp::now()));
            let retry = self.has_failed.then_some(RETRY_PAUSE);
            let check = (self.wireguard == Wireguard::Kernel).then_some(KERNEL_CHECK_PERIOD);
            let next = due.into_iter().chain(retry).chain(check).min();
            tokio::select! {
                changed = self.tunnels.changed() => if changed.is_err() {
                    return;
                },
                changed = self.known.changed() => if changed.is_err() {
                    return;
                },
                changed = self.leave_count.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    // Waiting has marked the change as seen, but the next iteration must see it.
                    self.leave_count.mark_changed();
                }
                changed = self.connections.changed() => if changed.is_err() {
                    return;
                },
                () = tokio::time::sleep(next.unwrap_or_default()), if next.is_some() => {}
            }
        }
    }

    /// Saves the keys and then publishes them, so that the next daemon has every published key.
    fn save_and_publish_keys(&self) {
        save_keys(&self.file, &self.key_ring);
        self.published.send_replace(public_keys(&self.key_ring));
    }

    async fn apply(&mut self, tunnels: &DesiredTunnels) {
        let desired = DesiredTunnels { keys: self.key_ring.secrets(), ..tunnels.clone() };
        let is_same = self.sent.as_ref() == Some(&desired);
        let applied = match self.wireguard {
            Wireguard::UserSpace if is_same => return,
            Wireguard::UserSpace => {
                self.apply_in_process(desired.clone()).await.map(|()| KernelDevice::Kept)
            }
            Wireguard::Kernel => apply_in_kernel(desired.clone()).await,
        };
        if let Err(problem) = &applied
            && !self.has_failed
        {
            tracing::warn!(reason = problem, "encrypted networks have no tunnel to other nodes");
        }
        self.has_failed = applied.is_err();
        let device = match applied {
            Ok(device) => device,
            Err(problem) => return self.state.send_modify(|state| state.problem = Some(problem)),
        };
        let vnis_of = |tunnels: &DesiredTunnels| -> Vec<u32> {
            tunnels.networks.iter().map(|network| network.vni).collect()
        };
        let previous = self.sent.replace(desired.clone());
        let vnis_changed = Some(vnis_of(&desired)) != previous.as_ref().map(vnis_of);
        if (vnis_changed || device == KernelDevice::Created)
            && let Err(error) = self.network.reconcile_now().await
        {
            tracing::warn!(%error, "failed to attach tunnel devices, retrying");
        }
        self.state.send_replace(TunnelState {
            vnis: vnis_of(&desired).into_iter().collect(),
            problem: None,
        });
    }

    async fn apply_in_process(&self, desired: DesiredTunnels) -> Result<(), String> {
        let sent = self.datapath.set_tunnel(Arc::new(desired));
        match tokio::time::timeout(TIMEOUT, sent).await {
            Ok(sent) => sent.map_err(|error| error.to_string()),
            Err(_) => Err("the datapath process does not respond".to_owned()),
        }
    }
}

/// The effect of a change on the WireGuard device in the kernel.
#[derive(PartialEq, Eq)]
enum KernelDevice {
    Created,
    Kept,
}

async fn apply_in_kernel(desired: DesiredTunnels) -> Result<KernelDevice, String> {
    let apply = tokio::task::spawn_blocking(move || wireguard::apply(&desired));
    let applied = apply.await.map_err(|error| error.to_string())?;
    let is_created = applied.map_err(|error| failure::chain(&error))?;
    Ok(if is_created { KernelDevice::Created } else { KernelDevice::Kept })
}
