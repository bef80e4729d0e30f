//! Membership of this machine in a swarm: creates, joins, resumes and leaves it.

pub(crate) mod departure;
pub(crate) mod leave;
pub(crate) mod recovery;

use std::net::SocketAddr;
use std::sync::Arc;

use failure::chain;
use manager::InitialState;
use manager::control_api::Stopping;
use proto::departures::{DepartRequest, DepartResponse};
use tokio::net::TcpListener;
use tokio::sync::{Mutex, MutexGuard, oneshot, watch};
use tokio_util::sync::CancellationToken;
use transport::identity::{FilesError, JoinToken, KeyFileError, UnlockKey};
use types::finding::{Check, Finding};
use types::node::Availability;
use types::{ClusterSpec, NodeId, NodeRole, System};
use worker::Files;
use worker_api::containers::ListOptions;

use crate::address::advertise::{self, Addresses, bind_listener, manager_port};
use crate::address::closed_ports::NodeTraffic;
use crate::address::list::{self, OwnAddresses};
use crate::address::nat::JoinAddresses;
use crate::address::{
    InterfaceAddress, interfaces, manager_choice, pools, port_probe, wireguard_port,
};
use crate::environment::Environment;
use crate::local_status::LocalNodeState;
use crate::node::certificate::{self, Issued, JOIN_TIMEOUT};
use crate::node::running_manager::Bootstrap;
use crate::node::{NodeHandle, Start};
use crate::state_dir::Settings;
use crate::state_dir::machine_identity::MachineIdentity;
use crate::{Error, LocalNodeStatus, address};

/// Parameters of a new swarm.
#[derive(Clone, Debug, Default)]
pub struct Init {
    /// Listen address; empty means all addresses, port 2377.
    pub listen_addr: String,
    /// Advertise address; empty means the machine's only address.
    pub advertise_addr: String,
    /// Address or interface for container traffic; empty means the advertise address and its
    /// interface's address of the other family.
    pub data_path_addr: String,
    pub own_addresses: OwnAddresses,
    pub availability: Availability,
    /// Settings of the swarm.
    pub spec: ClusterSpec,
}

/// Result of creating a swarm.
#[derive(Clone, Debug)]
pub struct Initialized {
    pub node_id: NodeId,
    pub advertise_addr: String,
    /// The token with which workers join.
    pub worker_token: String,
    /// Empty without autolock.
    pub unlock_key: String,
    pub wireguard_port: u16,
    /// Set if the node has not become ready in time, or if another program has WireGuard's port.
    pub warning: Option<Finding>,
}

/// Parameters for joining a swarm.
#[derive(Clone, Debug, Default)]
pub struct Join {
    /// `host:port` of a manager.
    pub remote_addr: String,
    /// Addresses of managers that are tried if `remote_addr` does not respond.
    pub other_remote_addrs: Vec<String>,
    pub token: String,
    /// Listen address as a manager; empty means all addresses, port 2377.
    pub listen_addr: String,
    /// Advertise address; empty means the source address of connections to the manager.
    pub advertise_addr: String,
    /// As for [`Init`].
    pub data_path_addr: String,
    /// Further addresses for the list of this node.
    pub other_addrs: Vec<String>,
    pub own_addresses: OwnAddresses,
    pub availability: Availability,
}

/// Result of joining a swarm.
pub(crate) struct Joined {
    pub(crate) node_id: NodeId,
    pub(crate) traffic: NodeTraffic,
    pub(crate) warning: Option<Finding>,
}

/// This machine's node, if it is in a swarm.
pub(crate) struct Membership {
    pub(crate) environment: Arc<Environment>,
    /// Locked while the node joins, leaves or stops.
    pub(crate) node: Mutex<Option<NodeHandle>>,
    /// Whether the attempt to resume the node of an earlier start has ended.
    pub(crate) has_resumed: watch::Sender<bool>,
}

impl Membership {
    pub(crate) fn new(environment: Arc<Environment>) -> Self {
        Self { environment, node: Mutex::default(), has_resumed: watch::Sender::new(false) }
    }

    pub(crate) fn status(&self) -> watch::Receiver<LocalNodeStatus> {
        self.environment.status.subscribe()
    }

    /// Waits until the attempt to resume the node of an earlier start has ended.
    pub(crate) async fn wait_until_resumed(&self) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.has_resumed.subscribe().wait_for(|has_resumed| *has_resumed).await;
    }

    /// Shows the status `Pending` until the node has started, if this machine is in a swarm.
    pub(crate) fn set_pending_if_member(&self) {
        if self.may_have_identity() {
            self.environment.status.send_modify(|status| status.state = LocalNodeState::Pending);
        }
    }

    /// Whether the key file of a node exists. An unreadable one counts too.
    fn may_have_identity(&self) -> bool {
        !matches!(self.environment.files.key_file(), Ok(None))
    }

    /// Runs a change of the node to its end, even if the client disconnects: the node could
    /// otherwise remain stopped, or exist only in part.
    pub(crate) async fn run_to_end<T: Send + 'static>(
        &self,
        change: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Result<T, Error> {
        let tasks = &self.environment.tasks;
        let stopping = tasks.stopping();
        let (done, result) = oneshot::channel();
        tasks.spawn("change of the node", async move {
            if let Some(changed) = stopping.run_until_cancelled(change).await {
                // The client may have disconnected.
                drop(done.send(changed));
            }
            Ok(())
        });
        result.await.map_err(|_| Error::Stopping)?
    }

    /// Resumes the node of the state directory, if any, into `current`. Errors go to the status.
    pub(crate) async fn resume_into(&self, current: &mut Option<NodeHandle>) {
        match self.try_resume().await {
            Ok(Some(node)) => *current = Some(node),
            Ok(None) => {
                let resumed = self.environment.engine.resume_without_swarm().await;
                if let Err(error) = resumed {
                    tracing::error!(%error, "failed to resume the networks of containers");
                }
                self.environment.status.send_replace(LocalNodeStatus::default());
            }
            Err(error) => {
                let text = chain(&error);
                tracing::error!(error = text, "failed to start swarm node");
                self.environment.status.send_modify(|status| {
                    status.state = LocalNodeState::Error;
                    status.error = text;
                    status.is_copy = matches!(error, Error::Copied(_));
                });
            }
        }
    }

    async fn try_resume(&self) -> Result<Option<NodeHandle>, Error> {
        let settings = self.environment.state_dir.settings()?.unwrap_or_default();
        if settings.is_incomplete {
            tracing::warn!("removing a swarm whose creation was interrupted");
            self.environment.erase().await?;
            return Ok(None);
        }
        let identity = if self.environment.files.is_locked()? {
            tracing::warn!("this manager is locked: waiting for `swarmctl swarm unlock`");
            None
        } else if let Some(identity) = self.environment.files.load()? {
            Some(identity)
        } else {
            // This machine is in no swarm, so tasks can only remain from an interrupted leave.
            if let Err(error) = self.environment.engine.clear().await {
                tracing::error!(%error, "failed to remove the containers of earlier tasks");
            }
            return Ok(None);
        };
        // The certificate is readable while the key is locked, so the networks need not wait.
        if let Some(subject) = self.environment.files.subject()? {
            self.environment.engine.networks.set_public_address(settings.public_addr);
            self.environment.engine.use_with_saved_networks(
                subject.node_id,
                advertise::data_path(&settings),
                manager_port(&settings),
                &Files::in_dir(self.environment.state_dir.agent()),
            );
            // A cloned machine must not run as the same node.
            if MachineIdentity::read().is_copy_of(&settings.machine)
                || recovery::original_responds(identity.as_ref(), subject.node_id, &settings).await
            {
                return Err(Error::Copied(subject.node_id));
            }
        }
        NodeHandle::resume(self.environment.clone(), identity, settings).await.map(Some)
    }

    /// Locks the node for joining or creating a swarm; fails if there is one.
    pub(crate) async fn lock_without_swarm(
        &self,
    ) -> Result<MutexGuard<'_, Option<NodeHandle>>, Error> {
        let node = self.node.lock().await;
        let is_member = node.as_ref().is_some_and(|node| !node.has_ended());
        if self.environment.files.is_locked()? {
            return Err(Error::Locked);
        }
        if is_member || self.environment.files.key_file()?.is_some() {
            return Err(Error::AlreadyMember);
        }
        Ok(node)
    }

    pub(crate) async fn init(&self, mut request: Init) -> Result<Initialized, Error> {
        let mut current = self.lock_without_swarm().await?;
        self.check_file_system()?;
        let cert_expiry_min = self.environment.cert_expiry_min;
        manager::control_api::validate::cluster_spec(&request.spec, cert_expiry_min)?;
        pools::check(&request.spec.network.pools)?;
        if request.spec.network.mesh {
            self.check_supports_mesh()?;
        }
        if request.spec.network.encrypt_all {
            let alternative = "or decline encryption with `swarmctl init --no-encrypt-all`";
            wireguard_port::check_device(self.environment.wireguard, alternative)?;
        }
        let taken_port = wireguard_port::choose(&mut request.spec.network).await?;
        let wireguard_port = request.spec.network.wireguard_port();
        let addresses = Addresses {
            listen: request.listen_addr,
            advertise: request.advertise_addr,
            data_path: request.data_path_addr,
            own: request.own_addresses,
        };
        let (listener, settings) = addresses.bind()?;
        let advertise = settings.advertise_addr.clone();
        let InitialState { identity, cluster, node } = InitialState::generate(
            request.spec,
            request.availability,
            cert_expiry_min,
            &System::host(),
        )?;
        let node_id = node.id;
        let worker_token = cluster.root_ca.worker_token.clone();
        let unlock_key = cluster.lock.unlock_key.clone();
        let bootstrap = Bootstrap::Create(Box::new((cluster, node)));
        let start = Start { identity, settings, manager: Some((bootstrap, listener)) };
        *current = Some(self.start_new_node(start).await?);
        tracing::info!(node = %node_id, addr = advertise, "swarm initialized");
        // This is no error, because the swarm exists, and its status shows the progress.
        let unready = self.wait_until_ready().await.is_err().then(|| {
            tracing::warn!("timed out waiting for the first node to become ready");
            let problem = format!("the node has not reached its own manager at {advertise} yet");
            Finding::warning(Check::Node, problem, "run `swarmctl doctor`")
        });
        let warning = unready.or(taken_port);
        Ok(Initialized {
            node_id,
            advertise_addr: advertise,
            worker_token,
            unlock_key,
            wireguard_port,
            warning,
        })
    }

    fn check_file_system(&self) -> Result<(), Error> {
        let disk = self.environment.engine.disk();
        disk.map_or(Ok(()), |disk| disk.check().map_err(Error::FileSystem))
    }

    fn check_supports_mesh(&self) -> Result<(), Error> {
        if self.environment.wireguard != Some(worker::Wireguard::Kernel) {
            return Ok(());
        }
        let problem = "it needs WireGuard in user space: start swarmd without --kernel-wireguard";
        Err(Error::Field { field: "mesh", problem: problem.to_owned() })
    }

    /// Joins a swarm, unless `canceled` before a manager has accepted this node.
    pub(crate) async fn join(
        &self,
        request: Join,
        canceled: &CancellationToken,
    ) -> Result<Joined, Error> {
        let mut current = self.lock_without_swarm().await?;
        self.check_file_system()?;
        let token: JoinToken = request.token.parse()?;
        let choosing = canceled.run_until_cancelled(choose_manager(&request, &token));
        let manager_addr = choosing.await.ok_or(Error::Stopping)??;
        let machine = interfaces::interface_addresses().unwrap_or_default();
        let (listener, bound, addresses) = bind_for_join(&request, manager_addr, &machine)?;
        let other_addrs = list::parse(&request.other_addrs, bound.port(), &machine)?;
        let check = |response: &proto::ca::GetRootCertificateResponse| {
            if response.is_mesh {
                self.check_supports_mesh()?;
            }
            addresses.check(response)?;
            if response.encrypt_all {
                wireguard_port::check_device(self.environment.wireguard, "then join again")?;
            }
            // The workers of a mesh need no open port, and behind a NAT no port can be reached.
            let needs_port = response.encrypt_all
                && !response.is_mesh
                && self.environment.wireguard.is_some()
                && addresses.warning(response, &machine).is_none();
            Ok(needs_port.then(|| port_probe::Target {
                port: NodeTraffic::from(response).wireguard_port,
                settings: addresses.settings(bound, response, &machine),
                manager: manager_addr.ip(),
            }))
        };
        let remote = manager_addr.to_string();
        let joining = certificate::join(&remote, &token, request.availability, &check);
        let issued = canceled.run_until_cancelled(joining).await.ok_or(Error::Stopping)?;
        let (Issued { identity, mut managers, manager_addresses }, response) = issued?;
        if !managers.contains(&remote) {
            managers.push(remote);
        }
        let node_id = identity.node_id();
        let role = identity.role();
        let mut settings = Settings {
            other_addrs,
            managers: managers.clone(),
            manager_addresses,
            ..addresses.settings(bound, &response, &machine)
        };
        if request.own_addresses.are_listed(&request.advertise_addr, bound) {
            let translated = addresses.translated(&response, &machine);
            settings.other_addrs.extend(translated.map(|ip| SocketAddr::new(ip, bound.port())));
            list::add_own_addresses(&mut settings, &machine);
        }
        let manager = match role {
            NodeRole::Worker => None,
            NodeRole::Manager => Some((Bootstrap::Join(managers), listener?)),
        };
        let traffic = NodeTraffic::from(&response);
        let taken_port = wireguard_port::warning(traffic.wireguard_port).await;
        let node = self.start_new_node(Start { identity, settings, manager }).await?;
        tracing::info!(node = %node_id, %role, "joined a swarm");
        *current = Some(node);
        self.wait_until_ready().await?;
        Ok(Joined {
            node_id,
            traffic,
            warning: addresses.warning(&response, &machine).or(taken_port),
        })
    }

    /// Waits until the node is no longer `Pending`, so that the next command can use it.
    pub(crate) async fn wait_until_ready(&self) -> Result<(), Error> {
        let mut status = self.status();
        let settled = status.wait_for(|status| status.state != LocalNodeState::Pending);
        let is_settled = tokio::time::timeout(JOIN_TIMEOUT, settled).await.is_ok();
        if is_settled { Ok(()) } else { Err(Error::StillJoining { after: JOIN_TIMEOUT }) }
    }

    /// Saves the identity and starts the node. Removes the identity again on errors.
    pub(crate) async fn start_new_node(&self, start: Start) -> Result<NodeHandle, Error> {
        let environment = self.environment.clone();
        // The new swarm does not receive the earlier events of this machine.
        environment.events.outgoing.forget().await;
        let identity = start.identity.clone();
        let bootstrap = start.manager.as_ref().map(|(bootstrap, _)| bootstrap);
        // A new swarm only exists once its Raft log does. `NodeHandle::start` then clears the mark.
        let settings = Settings {
            is_incomplete: matches!(bootstrap, Some(Bootstrap::Create(_) | Bootstrap::Restore(_))),
            ..start.settings.clone()
        };
        let save = move || -> Result<(), Error> {
            // The identity is written last, because it makes this machine a node.
            environment.state_dir.remove_membership()?;
            environment.state_dir.save_settings(&settings)?;
            environment.files.save(&identity)?;
            Ok(())
        };
        let saved = tokio::task::spawn_blocking(save).await.map_err(|_| Error::Stopping)?;
        let started = match saved {
            Ok(()) => NodeHandle::start(self.environment.clone(), start).await,
            Err(error) => Err(error),
        };
        if started.is_err() {
            self.environment.remove_swarm_state().await?;
            self.environment.status.send_replace(LocalNodeStatus::default());
        }
        started
    }

    /// Decrypts the keys of a locked manager and starts it.
    pub(crate) async fn unlock(&self, text: &str) -> Result<(), Error> {
        let current = self.node.lock().await;
        if !self.environment.files.is_locked()? {
            return Err(Error::NotLocked);
        }
        let key: UnlockKey =
            text.parse().map_err(|error| Error::InvalidKey(format!("invalid key: {error}")))?;
        let unlocked = match current.as_ref() {
            Some(node) => node.unlock(key).await,
            // Without a node, as on a copied machine, the keys are only decrypted, for a recovery.
            None => Ok(self.environment.files.unlock(&key)?),
        };
        match unlocked {
            Err(Error::Files(FilesError::KeyFile {
                source: source @ KeyFileError::WrongKey { .. },
                ..
            })) => {
                tracing::warn!("unlock failed: wrong unlock key");
                Err(Error::InvalidKey(source.to_string()))
            }
            unlocked => unlocked,
        }
    }

    /// Asks the managers what would happen to the tasks if this node left.
    pub(crate) async fn plan_leave(&self) -> Result<DepartResponse, Error> {
        let current = self.node.lock().await;
        let managers = current.as_ref().ok_or(Error::NotMember)?.managers().await?;
        drop(current);
        managers.send(DepartRequest { dry_run: true }).await
    }

    /// Whether a task runs here. An engine that cannot list its containers runs none.
    async fn runs_tasks(&self) -> bool {
        let options = ListOptions { all: false, with_size: false, with_details: false };
        let listed = self.environment.machine.containers.list(options).await;
        listed.is_ok_and(|containers| containers.iter().any(|container| container.is_task))
    }

    /// Leaves the swarm. A manager, and a node that has failed to start, require `force`. Without it, a
    /// worker with tasks needs the permission of the managers, unless it stops them anyway.
    pub(crate) async fn leave(&self, force: bool, stopping: Stopping) -> Result<(), Error> {
        let mut current = self.node.lock().await;
        if let Some(node) = current.as_ref().filter(|node| !node.has_ended()) {
            if !force
                && stopping == Stopping::IfSafe
                && self.runs_tasks().await
                && node.manager().await.is_none()
            {
                node.managers().await?.send(DepartRequest { dry_run: false }).await?;
            }
            let left = node.leave(force).await;
            if node.has_ended() {
                *current = None;
            }
            return left;
        }
        *current = None;
        // A failed node may still have an identity.
        if !self.may_have_identity() {
            return Err(Error::NotMember);
        }
        if !force {
            return Err(Error::LeaveNeedsForce(
                "this node failed to start and cannot notify the managers: use --force".to_owned(),
            ));
        }
        let erased = self.environment.erase().await;
        // The state of the swarm is gone even if some containers remain.
        if matches!(erased, Ok(()) | Err(Error::ContainersRemain(_))) {
            self.environment.status.send_replace(LocalNodeStatus::default());
        }
        erased
    }
}

/// Chooses the addresses of a joining node, and binds its port. Returns the listener with its
/// address. An error of the listener only counts if the node becomes a manager.
fn bind_for_join(
    request: &Join,
    manager: SocketAddr,
    machine: &[InterfaceAddress],
) -> Result<(Result<TcpListener, Error>, SocketAddr, JoinAddresses), Error> {
    let advertise = &request.advertise_addr;
    let data_path = address::parse_data_path(&request.data_path_addr, machine)?;
    let requested = address::parse_listen(&request.listen_addr, machine)?;
    let choose =
        |listen| JoinAddresses::choose(advertise, data_path.clone(), listen, manager, machine);
    let chosen = choose(requested)?.advertise;
    let listen = request.own_addresses.listen_for(advertise, chosen, requested, machine);
    let listener = bind_listener(&listen.to_string());
    let bound = match &listener {
        Ok(listener) => listener.local_addr().unwrap_or(listen),
        Err(_) => listen,
    };
    Ok((listener, bound, choose(bound)?))
}

/// The address through which a machine joins. A single one is not probed, because the join itself
/// retries it, and explains its failure better.
async fn choose_manager(request: &Join, token: &JoinToken) -> Result<SocketAddr, Error> {
    let mut texts = vec![request.remote_addr.clone()];
    texts.extend_from_slice(&request.other_remote_addrs);
    let addrs = manager_choice::resolve_all(&texts).await?;
    if addrs.len() == 1 {
        return Ok(addrs[0]);
    }
    let has_root = |introduction: &proto::ca::GetRootCertificateResponse| {
        token.matches_bundle(introduction.bundle_pem.as_bytes())
    };
    Ok(manager_choice::responding(&addrs, &has_root).await.unwrap_or(addrs[0]))
}
