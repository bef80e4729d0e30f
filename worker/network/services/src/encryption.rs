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

/// Time limit for a change in the process.
const TIMEOUT: Duration = Duration::from_secs(5);

/// How long a task waits for the tunnels of its networks, several attempts.
const READY_TIMEOUT: Duration = Duration::from_secs(10);

/// Delay before a failed change is repeated.
const RETRY: Duration = Duration::from_secs(2);

/// Interval for comparing the kernel's WireGuard device, which other programs can change.
const KERNEL_PERIOD: Duration = Duration::from_secs(30);

type PublicKeys = Vec<[u8; 32]>;

/// Result of the changes.
#[derive(Default)]
struct TunnelState {
    /// Identifiers of the networks with a tunnel device.
    vnis: BTreeSet<u32>,
    /// Error of the last change.
    problem: Option<String>,
}

/// Encrypted networks of this node.
pub(crate) struct Encryption {
    keys: watch::Receiver<PublicKeys>,
    /// Last reported public keys.
    described: Mutex<PublicKeys>,
    /// Public keys that the managers know.
    known: watch::Sender<PublicKeys>,
    /// Number of swarms that the node has left.
    left: watch::Sender<u64>,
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
        let ring = file.read().unwrap_or_else(|| {
            let ring = WireguardKeys::new(PrivateKey::generate(), Timestamp::now());
            keep(&file, &ring);
            ring
        });
        let (published, keys) = watch::channel(public(&ring));
        let (known, known_keys) = watch::channel(PublicKeys::new());
        let (left, leaves) = watch::channel(0);
        let (state_tx, state) = watch::channel(TunnelState::default());
        let sync = DatapathSync {
            tunnels: network.encryption(),
            connections: datapath.connections(),
            network,
            datapath,
            wireguard,
            file,
            ring,
            timing,
            published,
            known: known_keys,
            left: leaves,
            state: state_tx,
            connection: 0,
            sent: None,
            has_failed: false,
        };
        tasks.spawn_endless("keys of encrypted networks", sync.run());
        Self { keys, described: Mutex::default(), known, left, state }
    }

    /// Public keys for other nodes, the preferred one first.
    pub(crate) fn describe(&self) -> PublicKeys {
        let keys = self.keys.borrow().clone();
        self.described.lock().clone_from(&keys);
        keys
    }

    /// Waits for changed keys.
    pub(crate) async fn description_changed(&self) {
        let mut keys = self.keys.clone();
        let is_new = |keys: &PublicKeys| *keys != *self.described.lock();
        let is_over = keys.wait_for(is_new).await.is_err();
        if is_over {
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
        self.left.send_modify(|count| *count += 1);
    }
}

fn public(ring: &WireguardKeys) -> PublicKeys {
    ring.public().into_iter().map(|key| key.0).collect()
}

fn keep(file: &WireguardKeyFile, ring: &WireguardKeys) {
    if let Err(error) = file.write(ring) {
        // The keys work until the daemon restarts; the next one generates others.
        tracing::error!(%error, "failed to save WireGuard keys");
    }
}

/// Applies the desired tunnels.
struct DatapathSync {
    network: NetworkHandle,
    datapath: Datapath,
    wireguard: Wireguard,
    file: WireguardKeyFile,
    ring: WireguardKeys,
    timing: KeyTiming,
    tunnels: watch::Receiver<Option<Arc<DesiredTunnels>>>,
    published: watch::Sender<PublicKeys>,
    known: watch::Receiver<PublicKeys>,
    left: watch::Receiver<u64>,
    state: watch::Sender<TunnelState>,
    connections: watch::Receiver<u64>,
    /// Number of the last connection to the process.
    connection: u64,
    /// Applied tunnels; `None` if unknown.
    sent: Option<DesiredTunnels>,
    /// Whether the last change failed.
    has_failed: bool,
}

impl DatapathSync {
    async fn run(mut self) {
        if self.wireguard == Wireguard::UserSpace {
            // An earlier daemon may have used the kernel's WireGuard, whose device has the same
            // port.
            let removed = apply_in_kernel(DesiredTunnels::default()).await;
            if let Err(error) = removed {
                tracing::warn!(error, "failed to remove the kernel's WireGuard device");
            }
        }
        loop {
            let now = Timestamp::now();
            if self.left.has_changed().unwrap_or(false) {
                self.left.mark_unchanged();
                self.ring = WireguardKeys::new(PrivateKey::generate(), now);
                self.keep();
            }
            let known = self.known.borrow_and_update().clone();
            if self.ring.advance(now, &known, self.timing, PrivateKey::generate) {
                self.keep();
                tracing::info!(keys = ?self.ring.public(), "WireGuard keys rotated");
            }
            let connection = *self.connections.borrow_and_update();
            if std::mem::replace(&mut self.connection, connection) != connection {
                // The connection may lead to a new process with other devices.
                self.sent = None;
                if self.wireguard == Wireguard::Kernel {
                    // A process that an earlier daemon has configured uses the same port.
                    let none = self.apply_in_process(DesiredTunnels::default()).await;
                    none.unwrap_or_else(|error| tracing::warn!(error, "failed to stop tunnels"));
                }
            }
            let tunnels = self.tunnels.borrow_and_update().clone();
            // Tunnels of a previous daemon continue until the desired ones are known.
            if let Some(tunnels) = tunnels {
                self.send(&tunnels).await;
            }
            let due = self.ring.due_at(self.timing).map(|at| at.since(Timestamp::now()));
            let retry = self.has_failed.then_some(RETRY);
            let check = (self.wireguard == Wireguard::Kernel).then_some(KERNEL_PERIOD);
            let next = due.into_iter().chain(retry).chain(check).min();
            tokio::select! {
                changed = self.tunnels.changed() => if changed.is_err() {
                    return;
                },
                changed = self.known.changed() => if changed.is_err() {
                    return;
                },
                changed = self.left.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    self.left.mark_changed();
                }
                changed = self.connections.changed() => if changed.is_err() {
                    return;
                },
                () = tokio::time::sleep(next.unwrap_or_default()), if next.is_some() => {}
            }
        }
    }

    /// Saves the keys and then publishes them, so that the next daemon has every published key.
    fn keep(&self) {
        keep(&self.file, &self.ring);
        self.published.send_replace(public(&self.ring));
    }

    async fn send(&mut self, tunnels: &DesiredTunnels) {
        let desired = DesiredTunnels { keys: self.ring.secrets(), ..tunnels.clone() };
        let is_same = self.sent.as_ref() == Some(&desired);
        let applied = match self.wireguard {
            Wireguard::UserSpace if is_same => return,
            Wireguard::UserSpace => self.apply_in_process(desired.clone()).await.map(|()| false),
            Wireguard::Kernel => apply_in_kernel(desired.clone()).await,
        };
        if let Err(problem) = &applied
            && !self.has_failed
        {
            tracing::warn!(reason = problem, "encrypted networks have no tunnel to other nodes");
        }
        self.has_failed = applied.is_err();
        let is_recreated = match applied {
            Ok(is_recreated) => is_recreated,
            Err(problem) => return self.state.send_modify(|state| state.problem = Some(problem)),
        };
        let devices = |of: &DesiredTunnels| -> Vec<u32> {
            of.networks.iter().map(|network| network.vni).collect()
        };
        let before = self.sent.replace(desired.clone());
        let has_new = Some(devices(&desired)) != before.as_ref().map(devices);
        if (has_new || is_recreated)
            && let Err(error) = self.network.reconcile_now().await
        {
            tracing::warn!(%error, "failed to attach tunnel devices, retrying");
        }
        self.state.send_replace(TunnelState {
            vnis: devices(&desired).into_iter().collect(),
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

/// Returns whether the WireGuard device was created.
async fn apply_in_kernel(desired: DesiredTunnels) -> Result<bool, String> {
    let apply = tokio::task::spawn_blocking(move || wireguard::apply(&desired));
    match apply.await {
        Ok(applied) => applied.map_err(|error| failure::chain(&error)),
        Err(error) => Err(error.to_string()),
    }
}
