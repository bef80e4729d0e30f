//! Configures encrypted networks in the kernel or in the datapath process, with this node's keys.
//!
//! [`TunnelSync`] generates a key, and the node describes it to the managers. Once they report it
//! back as known, the rotation continues, and each step is applied to the tunnels.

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

const DATAPATH_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a task waits for the tunnels of its networks: long enough for several retries.
const READY_TIMEOUT: Duration = Duration::from_secs(10);

const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Interval for restoring the kernel's WireGuard device, which other programs can change.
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

pub(crate) struct Encryption {
    pub(crate) wireguard: Wireguard,
    public_keys: watch::Receiver<PublicKeys>,
    /// Public keys in the latest description of the node for the managers.
    described: Mutex<PublicKeys>,
    /// Public keys that the managers know.
    known: watch::Sender<PublicKeys>,
    /// Increases when the node leaves a swarm, which makes [`TunnelSync`] replace all keys.
    leave_count: watch::Sender<u64>,
    state: watch::Receiver<TunnelState>,
}

impl Encryption {
    /// Reads the keys in `run_dir`, or generates them if that fails. Requires an async runtime.
    pub(crate) fn start(
        network: NetworkHandle,
        datapath: Datapath,
        wireguard: Wireguard,
        run_dir: &Path,
        timing: KeyTiming,
        tasks: &TaskGroup,
    ) -> Self {
        let file = WireguardKeyFile::in_dir(run_dir);
        let own_keys = file.read().unwrap_or_else(|| {
            let own_keys = WireguardKeys::new(PrivateKey::generate(), Timestamp::now());
            save_keys(&file, &own_keys);
            own_keys
        });
        let (public_keys_tx, public_keys) = watch::channel(public_keys_of(&own_keys));
        let (known, known_rx) = watch::channel(PublicKeys::new());
        let (leave_count, leave_count_rx) = watch::channel(0);
        let (state_tx, state) = watch::channel(TunnelState::default());
        let sync = TunnelSync {
            tunnels: network.encryption(),
            connections: datapath.connections(),
            network,
            datapath,
            wireguard,
            file,
            own_keys,
            timing,
            public_keys: public_keys_tx,
            known: known_rx,
            leave_count: leave_count_rx,
            state: state_tx,
            handled_connections: 0,
            applied: None,
            last_change_failed: false,
        };
        tasks.spawn_endless("keys of encrypted networks", sync.run());
        Self { wireguard, public_keys, described: Mutex::default(), known, leave_count, state }
    }

    /// Public keys for other nodes, the preferred one first. Remembers them as described.
    pub(crate) fn describe(&self) -> PublicKeys {
        let keys = self.public_keys.borrow().clone();
        self.described.lock().clone_from(&keys);
        keys
    }

    /// Waits until the keys differ from those that [`Self::describe`] last returned.
    pub(crate) async fn description_changed(&self) {
        let mut keys = self.public_keys.clone();
        let is_new = |keys: &PublicKeys| *keys != *self.described.lock();
        let has_stopped = keys.wait_for(is_new).await.is_err();
        if has_stopped {
            std::future::pending::<()>().await; // The keys can no longer change.
        }
    }

    pub(crate) fn set_known(&self, keys: PublicKeys) {
        self.known.send_if_modified(|known| {
            let is_new = *known != keys;
            *known = keys;
            is_new
        });
    }

    /// Waits up to [`READY_TIMEOUT`] until networks with these identifiers have a tunnel device.
    /// Without one, they have no connection to other nodes.
    pub(crate) async fn wait_ready(&self, vnis: &BTreeSet<u32>) -> Result<(), String> {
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

fn public_keys_of(own_keys: &WireguardKeys) -> PublicKeys {
    own_keys.public().into_iter().map(|key| key.0).collect()
}

fn save_keys(file: &WireguardKeyFile, own_keys: &WireguardKeys) {
    if let Err(error) = file.write(own_keys) {
        // The keys still work from memory, but the next daemon will not have them.
        tracing::error!(%error, "failed to save WireGuard keys");
    }
}

/// The background task that rotates the keys and applies the desired tunnels. It has the other
/// ends of the channels of [`Encryption`], under the same names.
struct TunnelSync {
    network: NetworkHandle,
    datapath: Datapath,
    wireguard: Wireguard,
    file: WireguardKeyFile,
    own_keys: WireguardKeys,
    timing: KeyTiming,
    /// The desired tunnels, without this node's keys; `None` until they are known.
    tunnels: watch::Receiver<Option<Arc<DesiredTunnels>>>,
    public_keys: watch::Sender<PublicKeys>,
    known: watch::Receiver<PublicKeys>,
    leave_count: watch::Receiver<u64>,
    state: watch::Sender<TunnelState>,
    /// Number of connections to the datapath process so far.
    connections: watch::Receiver<u64>,
    handled_connections: u64,
    /// `None` if it is unknown which tunnels are in effect.
    applied: Option<DesiredTunnels>,
    last_change_failed: bool,
}

impl TunnelSync {
    async fn run(mut self) {
        if self.wireguard == Wireguard::UserSpace {
            // A WireGuard device that an earlier daemon left in the kernel would occupy the port.
            if let Err(error) = apply_in_kernel(DesiredTunnels::default()).await {
                tracing::warn!(error, "failed to remove the kernel's WireGuard device");
            }
        }
        loop {
            let now = Timestamp::now();
            if self.leave_count.has_changed().is_ok_and(|has_left| has_left) {
                self.leave_count.mark_unchanged();
                self.own_keys = WireguardKeys::new(PrivateKey::generate(), now);
                self.save_and_publish_keys();
            }
            let known = self.known.borrow_and_update().clone();
            if self.own_keys.advance(now, &known, self.timing, PrivateKey::generate) {
                self.save_and_publish_keys();
                tracing::info!(keys = ?self.own_keys.public(), "WireGuard keys rotated");
            }
            let connections = *self.connections.borrow_and_update();
            if connections != self.handled_connections {
                self.handled_connections = connections;
                // The connection may lead to a new process with other devices.
                self.applied = None;
                // Tunnels that an earlier daemon started in the process would occupy the port.
                if self.wireguard == Wireguard::Kernel
                    && let Err(error) = self.apply_in_process(DesiredTunnels::default()).await
                {
                    tracing::warn!(error, "failed to stop tunnels");
                }
            }
            let tunnels = self.tunnels.borrow_and_update().clone();
            // Tunnels of a previous daemon continue until the desired ones are known.
            if let Some(tunnels) = tunnels {
                self.apply(&tunnels).await;
            }
            if self.wait_for_work().await.is_err() {
                return;
            }
        }
    }

    /// Waits for a changed input, or until a rotation, retry or check is due. Fails at shutdown.
    async fn wait_for_work(&mut self) -> Result<(), watch::error::RecvError> {
        let rotation = self.own_keys.due_at(self.timing).map(|at| at.since(Timestamp::now()));
        let retry = self.last_change_failed.then_some(RETRY_PAUSE);
        let check = (self.wireguard == Wireguard::Kernel).then_some(KERNEL_CHECK_PERIOD);
        let delay = [rotation, retry, check].into_iter().flatten().min();
        tokio::select! {
            changed = self.tunnels.changed() => changed,
            changed = self.known.changed() => changed,
            // Waiting marks the change as seen, but `run` must still see it.
            changed = self.leave_count.changed() => {
                changed.map(|()| self.leave_count.mark_changed())
            }
            changed = self.connections.changed() => changed,
            () = tokio::time::sleep(delay.unwrap_or_default()), if delay.is_some() => Ok(()),
        }
    }

    /// Saves the keys and then publishes them, so that the next daemon has every published key.
    fn save_and_publish_keys(&self) {
        save_keys(&self.file, &self.own_keys);
        self.public_keys.send_replace(public_keys_of(&self.own_keys));
    }

    async fn apply(&mut self, tunnels: &DesiredTunnels) {
        let desired = DesiredTunnels { keys: self.own_keys.secrets(), ..tunnels.clone() };
        let result = match self.wireguard {
            Wireguard::UserSpace if self.applied.as_ref() == Some(&desired) => return,
            Wireguard::UserSpace => {
                self.apply_in_process(desired.clone()).await.map(|()| KernelDevice::NotCreated)
            }
            // Also without a change, because other programs can alter the kernel's device.
            Wireguard::Kernel => apply_in_kernel(desired.clone()).await,
        };
        let had_failed = std::mem::replace(&mut self.last_change_failed, result.is_err());
        let device = match result {
            Ok(device) => device,
            Err(problem) => {
                if !had_failed {
                    tracing::warn!(
                        reason = problem,
                        "encrypted networks have no tunnel to other nodes"
                    );
                }
                self.state.send_modify(|state| state.problem = Some(problem));
                return;
            }
        };
        let vnis_of = |tunnels: &DesiredTunnels| -> Vec<u32> {
            tunnels.networks.iter().map(|network| network.vni).collect()
        };
        let previous = self.applied.replace(desired.clone());
        let vnis_changed = Some(vnis_of(&desired)) != previous.as_ref().map(vnis_of);
        // A tunnel that moves to another port creates its devices again.
        let has_moved = previous.is_some_and(|previous| previous.port() != desired.port());
        // The network thread attaches new devices to their bridges, and retries by itself.
        if (vnis_changed || has_moved || device == KernelDevice::Created)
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
        let sending = self.datapath.set_tunnel(Arc::new(desired));
        match tokio::time::timeout(DATAPATH_TIMEOUT, sending).await {
            Ok(result) => result.map_err(|error| error.to_string()),
            Err(_) => Err("the datapath process does not respond".to_owned()),
        }
    }
}

/// The effect of a change on the WireGuard device in the kernel.
#[derive(PartialEq, Eq)]
enum KernelDevice {
    Created,
    NotCreated,
}

async fn apply_in_kernel(desired: DesiredTunnels) -> Result<KernelDevice, String> {
    let thread = tokio::task::spawn_blocking(move || wireguard::apply(&desired));
    let applied = thread.await.map_err(|error| error.to_string())?;
    let is_created = applied.map_err(|error| failure::chain(&error))?;
    Ok(if is_created { KernelDevice::Created } else { KernelDevice::NotCreated })
}
