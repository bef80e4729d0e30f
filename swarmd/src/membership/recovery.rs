//! Disaster recovery: a new Raft group after a permanent loss of quorum, backups, and clusters that
//! are restored from them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use failure::chain;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use manager::RestoredState;
use manager::store::backups::Continuation;
use proto::daemon as wire;
use transport::Tls;
use transport::identity::Identity;
use transport::tls::{DialOptions, ExpectRole};
use types::node::ManagerStatus;
use types::{Node, NodeId, NodeRole, System, Timestamp};

use crate::Error;
use crate::address::advertise::Addresses;
use crate::address::{self, interfaces};
use crate::backups::state::{Backup, saturating_u32};
use crate::local_status::LocalNodeState;
use crate::membership::Membership;
use crate::node::running_manager::{self, Bootstrap};
use crate::node::{ManagerHandle, NodeHandle, Start};
use crate::state_dir::Settings;
use crate::state_dir::machine_identity::MachineIdentity;

/// How long a recovery waits for the present manager of this node, if that is still starting.
const START_TIMEOUT: Duration = Duration::from_secs(10);
const START_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Time limit for finding managers that still work.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);

/// Parameters for replacing lost managers.
#[derive(Clone, Debug, Default)]
pub(crate) struct ForceNewCluster {
    /// Only return the consequences.
    pub(crate) is_dry_run: bool,
    /// Proceed even if the managers still have a quorum.
    pub(crate) force: bool,
    /// Addresses that are set replace those of the node.
    pub(crate) addresses: Addresses,
}

impl Membership {
    /// Makes this manager the only one of its cluster. Containers keep running.
    ///
    /// # Errors
    /// If this node is not an unlocked manager, or the managers have a quorum. Nothing is changed
    /// then.
    #[boxed::future]
    pub(crate) async fn force_new_cluster(
        &self,
        request: ForceNewCluster,
    ) -> Result<wire::ForceNewClusterResponse, Error> {
        let mut current = self.node.lock().await;
        let environment = &self.environment;
        let subject = environment.files.subject()?.ok_or(Error::NotMember)?;
        if subject.role != NodeRole::Manager {
            return Err(Error::WorkerRecovery);
        }
        if environment.files.is_locked()? {
            return Err(Error::Locked);
        }
        let identity = environment.files.load()?.ok_or(Error::NotMember)?;
        let old_settings = environment.state_dir.settings()?.unwrap_or_default();
        let is_copied_state = MachineIdentity::read().is_copy_of(&old_settings.machine);
        let node = current.as_ref().filter(|node| !node.has_ended());
        let manager = match node {
            Some(node) => self.started_manager(node).await,
            None => None,
        };
        let mut response = match &manager {
            Some(manager) => preview_recovery(manager, subject.node_id, request.force).await?,
            // The state directory was copied to this machine, and its node does not start here.
            None if is_copied_state => {
                require_original_is_gone(&identity, &old_settings, request.force).await?;
                wire::ForceNewClusterResponse::default()
            }
            None => {
                return Err(Error::NoManagerToRecover(self.status().borrow().error.clone()));
            }
        };
        let mut settings = request.addresses.change(old_settings, is_copied_state)?;
        response.node_id = subject.node_id.to_string();
        response.advertise_addr.clone_from(&settings.advertise_addr);
        if request.is_dry_run {
            return Ok(response);
        }
        // The handle would keep the Raft log open, which is replaced next.
        drop(manager);
        if let Some(node) = current.take() {
            node.stop().await;
        }
        environment.status.send_modify(|status| status.state = LocalNodeState::Pending);
        settings.recovered_at = Timestamp::now().0;
        let written = self.replace_group(&identity, &settings).await;
        // The node starts again even if the new group could not be written.
        self.resume_into(&mut current).await;
        written?;
        tracing::warn!(node = %subject.node_id, "this node is now the only manager of the swarm");
        self.wait_until_ready().await?;
        Ok(response)
    }

    /// Waits for the manager of the node to start. `None` after an error or a timeout.
    async fn started_manager(&self, node: &NodeHandle) -> Option<ManagerHandle> {
        let started = async {
            loop {
                let manager = node.manager().await;
                if manager.is_some() || !self.status().borrow().error.is_empty() {
                    return manager;
                }
                tokio::time::sleep(START_CHECK_INTERVAL).await;
            }
        };
        tokio::time::timeout(START_TIMEOUT, started).await.ok().flatten()
    }

    /// Writes the new Raft group and the settings of its only manager.
    async fn replace_group(&self, identity: &Identity, settings: &Settings) -> Result<(), Error> {
        let environment = &self.environment;
        let files = &environment.files;
        let raft_dir = environment.state_dir.raft();
        let options =
            running_manager::raft_options(files, raft_dir, environment.raft_timing).await?;
        let node_id = identity.node_id();
        let addr = settings.advertise_addr.clone();
        let member_addr = addr.clone();
        // The first entry of the new log records in the store that this is the only manager.
        let first_entry = move |raft_id| {
            let member = ManagerStatus { raft_id, addr: member_addr };
            manager::recovery(node_id, member, &System::host())
        };
        manager::raft::force_new_group(options, addr, Box::new(first_entry)).await?;
        // The settings are saved last. After a crash before that, the new group only has a wrong
        // address, which the manager corrects.
        Ok(environment.state_dir.save_settings(settings)?)
    }

    /// The state of the cluster, confirmed by a quorum.
    #[boxed::future]
    pub(crate) async fn backup(&self) -> Result<Backup, Error> {
        let running = match self.node.lock().await.as_ref() {
            Some(node) if !node.has_ended() => node.manager().await,
            Some(_) | None => None,
        };
        let manager = running.ok_or(Error::NoManagerToBackUp)?;
        manager.raft.read_barrier().await.map_err(|_| Error::UnconfirmedBackup)?;
        let own_id = self.status().borrow().member.as_ref().map(|own| own.node_id);
        Backup::of(manager.store.state(), own_id.ok_or(Error::NoManagerToBackUp)?).await
    }

    /// Creates a cluster from the state of a backup, with this machine as its only manager.
    ///
    /// # Errors
    /// If the node is already in a swarm, an address is invalid, or the state is unusable. Nothing
    /// is changed then.
    #[boxed::future]
    pub(crate) async fn restore(
        &self,
        addresses: Addresses,
        snapshot: Vec<u8>,
        continuation: Continuation,
    ) -> Result<wire::RestoreResponse, Error> {
        let mut current = self.lock_without_swarm().await?;
        let (listener, settings) = addresses.bind()?;
        let cert_expiry_min = self.environment.cert_expiry_min;
        let hostname = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let volumes = self.environment.machine.volumes.describe().await;
        let decode = move || {
            let mut restored =
                RestoredState::new(snapshot, &hostname, &volumes, cert_expiry_min, System::host())?;
            restored.continue_backups(continuation).map(|()| restored)
        };
        let restored = tokio::task::spawn_blocking(decode).await.map_err(|_| Error::Stopping)??;
        let response = wire::RestoreResponse {
            node_id: restored.identity.node_id().to_string(),
            cluster_id: restored.cluster_id.to_string(),
            local_volumes: restored.local_volumes(),
            advertise_addr: settings.advertise_addr.clone(),
        };
        let start = Start {
            identity: restored.identity.clone(),
            settings,
            manager: Some((Bootstrap::Restore(Box::new(restored)), listener)),
        };
        *current = Some(self.start_new_node(start).await?);
        let node = &response.node_id;
        let cluster = &response.cluster_id;
        tracing::warn!(node, cluster, "swarm restored from a backup");
        self.wait_until_ready().await?;
        Ok(response)
    }
}

/// Describes what a recovery would change. Fails if a quorum responds, unless `force` is set.
async fn preview_recovery(
    manager: &ManagerHandle,
    node_id: NodeId,
    force: bool,
) -> Result<wire::ForceNewClusterResponse, Error> {
    let search = tokio::time::timeout(SEARCH_TIMEOUT, manager.raft.responding_voters()).await;
    let group = manager.raft.current_status();
    // One member that hangs delays the search. After a timeout, the last known reachability counts.
    let responding = search.unwrap_or_else(|_| {
        let members = group.members.iter();
        let others = members.filter(|member| member.voter && member.id != group.member_id);
        others.filter(|other| other.reachable && group.leader.is_some()).cloned().collect()
    });
    let voters = group.members.iter().filter(|member| member.voter).count();
    let is_responding = |id: u64| responding.iter().any(|member| member.id == id);
    // `responding` does not include this manager.
    let has_quorum = responding.len() + 1 > voters / 2;
    if has_quorum && !force {
        let managers = responding.into_iter().map(|member| member.addr).collect();
        return Err(Error::QuorumExists(managers));
    }
    let state = manager.store.state();
    if state.cluster().is_none() {
        let reason = "it has not received the state of the swarm yet";
        return Err(Error::NoManagerToRecover(reason.to_owned()));
    }
    let other_managers =
        state.nodes().filter(|node| node.id != node_id && node.spec.role == NodeRole::Manager);
    let lost_manager = |node: &Arc<Node>| {
        let member = node.manager_status.clone().unwrap_or_default();
        wire::LostManager {
            hostname: node.hostname(),
            is_reachable: is_responding(member.raft_id),
            addr: member.addr,
        }
    };
    let last_change = state
        .nodes()
        .map(|node| node.meta.updated_at)
        .chain(state.services().map(|service| service.meta.updated_at))
        .chain(state.tasks().map(|task| task.meta.updated_at))
        .max();
    Ok(wire::ForceNewClusterResponse {
        lost_managers: other_managers.map(lost_manager).collect(),
        nodes: saturating_u32(state.nodes().count()),
        services: saturating_u32(state.services().count()),
        last_change_at: last_change.unwrap_or_default().0,
        ..wire::ForceNewClusterResponse::default()
    })
}

/// Whether another machine runs as this manager, at an address that this machine has lost. A copy of
/// a disk can have the identifiers of its original, and that of an only manager has no leader to ask.
pub(super) async fn original_responds(
    identity: Option<&Identity>,
    node: NodeId,
    settings: &Settings,
) -> bool {
    let Ok(addr) = settings.advertise_addr.parse::<SocketAddr>() else { return false };
    // The address of a NAT gateway was never on an interface, and may lead back to this machine.
    let is_lost = !settings.advertise_interface.is_empty()
        && interfaces::interface_addresses().is_ok_and(|own| address::is_foreign(addr.ip(), &own));
    if !is_lost || identity.is_none() {
        return false;
    }
    let Ok(tls) = Tls::new(identity.cloned()) else { return false };
    let options = DialOptions { connect_timeout: SEARCH_TIMEOUT, ..DialOptions::default() };
    tls.connect(&settings.advertise_addr, ExpectRole::ManagerNode(node), &options).await.is_ok()
}

/// Fails if managers respond, including the one whose state was copied, unless `force` is set.
async fn require_original_is_gone(
    identity: &Identity,
    old: &Settings,
    force: bool,
) -> Result<(), Error> {
    let tls = &Tls::new(Some(identity.clone()))?;
    let options = DialOptions { connect_timeout: SEARCH_TIMEOUT, ..DialOptions::default() };
    let mut addrs = old.managers.clone();
    if !addrs.contains(&old.advertise_addr) {
        addrs.push(old.advertise_addr.clone());
    }
    let probe = |addr: String| async move {
        let connected = tls.connect(&addr, ExpectRole::Manager, &options).await;
        connected.is_ok().then_some(addr)
    };
    let calls: FuturesUnordered<_> = addrs.into_iter().map(probe).collect();
    let responding: Vec<String> = calls.filter_map(std::future::ready).collect().await;
    if responding.is_empty() || force { Ok(()) } else { Err(Error::QuorumExists(responding)) }
}

impl From<manager::RestoreError> for Error {
    fn from(error: manager::RestoreError) -> Self {
        Self::Restore(chain(&error))
    }
}
