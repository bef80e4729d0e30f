//! Carries out the actions that `decide` chooses, and records their results in the facts from which
//! it chooses the next ones.

use std::sync::Arc;
use std::time::Duration;

use background::blocking;
use failure::chain;
use manager::store::{self, Propose as _};
use tokio::net::TcpListener;
use transport::identity::{Identity, RootBundle};
use types::{Node, NodeRole, System, Timestamp};
use worker::backup::{self, Backups};
use worker::{ContainerPermissions, Files, VolumeMoves, Worker};

use super::actor::NodeActor;
use super::decide::Action;
use super::facts::{Certificate, ManagerState, Membership, PAUSE_MIN, RenewalCause, RenewalError};
use super::repair;
use crate::Error;
use crate::address::advertise::{self, bind_listener};
use crate::node::certificate::{self, Issued, RenewError};
use crate::node::dialer::{AgentDialer, reachable_addr};
use crate::node::disk;
use crate::node::running_manager::{Bootstrap, RunningManager};
use crate::peers::Services;
use crate::router::PermittedContainers;
use crate::state_dir::Settings;

/// How long a leaving manager waits for its removal from the Raft group.
const LEAVE_GROUP_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether a node that stops will return.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Absence {
    Temporary,
    /// The node leaves the swarm, so the managers do not wait for it.
    Permanent,
}

impl NodeActor {
    /// Carries out an action that does not stop or erase the node. Each needs an identity, and
    /// `decide` chooses none while the keys are locked.
    pub(super) async fn carry_out(&mut self, action: Action) {
        match action {
            Action::StartAgent => self.start_agent(),
            Action::StartManager => self.resume_manager().await,
            Action::StopManager => self.stop_manager().await,
            Action::OpenControlApi => self.open_control_api(),
            Action::DeleteRaftLog => self.delete_raft_log().await,
            Action::RenewCertificate => self.renew().await,
            Action::IssueOwnCertificate => self.issue_own_certificate().await,
            Action::RedateCertificate => self.redate_certificate().await,
            Action::LeaveRaftGroup => self.leave_raft_group().await,
            Action::ChangeAddress => self.change_address().await,
            // `NodeActor::step` handles these itself.
            Action::DeleteState | Action::ArchiveState | Action::Stop | Action::Wait(_) => {}
        }
    }

    fn agent_dialer(&self) -> Arc<AgentDialer> {
        Arc::new(AgentDialer {
            tls: self.tls.clone(),
            settings: self.settings.clone(),
            rejected: self.rejected.clone(),
        })
    }

    fn start_agent(&mut self) {
        let Ok(identity) = self.identity() else { return };
        self.facts.has_agent = true;
        let environment = &self.environment;
        let permissions = ContainerPermissions::default();
        let dialer = self.agent_dialer();
        let engine = &environment.engine;
        engine.networks.set_public_address(self.settings.public_addr);
        let data_path = advertise::data_path(&self.settings);
        let port = advertise::manager_port(&self.settings);
        engine.networks.set_node_addresses(identity.node_id(), data_path, port);
        let options = worker::Options {
            node_id: identity.node_id(),
            boot_id: crate::state_dir::machine_identity::boot_id(),
            refused_as_copy: self.refused_as_copy.clone(),
            managers: self.manager_addrs(),
            announcements: self.announcements_tx.clone(),
            dialer: dialer.clone(),
            executor: engine.executor.clone(),
            networks: engine.networks.clone(),
            state: Files::in_dir(environment.state_dir.agent()),
            records: Files::in_dir(environment.state_dir.task_records()),
            notices: self.notices_tx.clone(),
            permissions: permissions.clone(),
            events: environment.events.outgoing.clone(),
            connected: environment.connected.clone(),
            activity: environment.agent_activity.clone(),
            tls: self.tls_info.subscribe(),
            system: System::host(),
        };
        let worker = Worker::start(options, engine.containers.as_ref());
        let peers = environment.peers.clone();
        let stop = worker.tasks().stopping();
        let volumes = VolumeMoves::new(
            identity.node_id(),
            (engine, &environment.volumes),
            self.notices_tx.subscribe(),
            Arc::new(peers.clone()),
        );
        worker.tasks().spawn_endless("volume moves", volumes.clone().run());
        if let Some((containers, restic)) = engine.containers.clone().zip(engine.restic.clone()) {
            let backups = Backups::new(backup::Parts {
                node: identity.node_id(),
                swarm: identity.cluster_id(),
                containers,
                restic,
                notices: self.notices_tx.subscribe(),
                dialer,
                peers: Arc::new(peers.clone()),
                system: System::host(),
            });
            worker.tasks().spawn_endless("backups", backups.run());
        }
        let services = Services {
            images: environment.image_service.clone(),
            volumes,
            announcements: self.announcements_tx.clone(),
            containers: PermittedContainers {
                containers: environment.containers.own_node().clone(),
                permissions,
                stop: stop.clone(),
            },
        };
        // Despite its name, this task serves all `services`. Its future is large, and so is boxed.
        let serving = Box::pin(peers.run(self.tls.clone(), services, stop));
        worker.tasks().spawn("image transfers", async move {
            serving.await;
            Ok(())
        });
        self.worker = Some(worker);
    }

    pub(super) async fn stop_agent(&mut self, absence: Absence) {
        if let Some(worker) = self.worker.take() {
            let is_leaving = absence == Absence::Permanent;
            worker.stop(is_leaving).await;
        }
        self.environment.connected.send_replace(false);
    }

    /// Saves the new addresses of this machine, and uses them. Containers keep running.
    async fn change_address(&mut self) {
        self.facts.has_new_address = false;
        let Some(settings) = self.new_settings.take() else { return };
        tracing::warn!(
            from = self.settings.advertise_addr,
            to = settings.advertise_addr,
            data_path = ?settings.data_path,
            "node address changed"
        );
        if let Err(error) = self.environment.state_dir.save_settings(&settings) {
            tracing::error!(error = chain(&error), "failed to save new node address");
        }
        // The old address is gone, so the new one is used even if it could not be saved.
        self.restart_with(settings).await;
    }

    /// Stops agent and manager, which the actor then starts again with these settings.
    pub(super) async fn restart_with(&mut self, settings: Settings) {
        self.stop(Absence::Temporary).await;
        self.facts.has_agent = false;
        self.settings = settings;
        self.observe_addresses();
    }

    async fn renew(&mut self) {
        let to_dial = |addr: &String| reachable_addr(addr, &self.tls, &self.settings);
        let mut managers: Vec<String> = self.manager_addrs().iter().map(to_dial).collect();
        // Without a valid certificate, a connection only tries the address that it is given.
        let is_expired = self.identity().is_ok_and(|own| own.is_expired(Timestamp::now()));
        if is_expired || self.facts.rejection.is_some() {
            let others = self.settings.manager_addresses.iter().flat_map(|manager| &manager.others);
            managers.extend(others.map(ToString::to_string));
        }
        match certificate::renew(&self.tls, &managers).await {
            Ok(issued) => self.adopt_issued(issued).await,
            Err(RenewError::Removed(reason)) => {
                tracing::warn!(
                    reason,
                    "this node was removed from the swarm: removing its containers"
                );
                self.facts.is_removed = true;
            }
            Err(RenewError::Unknown(reason)) => {
                self.record_failed_renewal(reason, RenewalCause::NodeUnknown)
            }
            Err(RenewError::NotNow(reason)) => {
                self.record_failed_renewal(reason, RenewalCause::Managers)
            }
        }
    }

    async fn issue_own_certificate(&mut self) {
        let (Ok(identity), Some(manager)) = (self.identity(), &self.manager) else { return };
        match certificate::reissue_self(&identity, manager.signer()).await {
            Ok(issued) => self.adopt_issued(issued).await,
            Err(error) => self.record_failed_renewal(chain(&error), RenewalCause::ThisNode),
        }
    }

    async fn redate_certificate(&mut self) {
        if let Err(error) = self.try_to_redate().await {
            tracing::info!(error = chain(&error), "failed to adapt the certificate to the clock");
        }
        self.facts.redatings.record(Timestamp::now());
    }

    async fn try_to_redate(&mut self) -> Result<(), Error> {
        let current = self.identity()?;
        let is_valid = |identity: &Identity| certificate_facts(identity).is_valid(Timestamp::now());
        let kept = self.environment.files.kept(&current)?.filter(is_valid);
        let identity = match (kept, &self.manager) {
            (Some(kept), _) => kept,
            (None, Some(manager)) => {
                certificate::reissue_self(&current, manager.signer()).await?.identity
            }
            (None, None) => return Ok(()),
        };
        // An external CA uses its own clock, so its next certificate may be no better.
        if is_valid(&identity) {
            let redated = certificate_facts(&identity);
            self.adopt(identity).await?;
            tracing::warn!(
                from = %current.not_before(),
                until = %current.not_after(),
                "replaced a certificate that is not valid now: the clock is wrong, or was wrong"
            );
            self.rejected.send_replace(None);
            self.facts.record_redating(redated);
        }
        Ok(())
    }

    /// Saves and uses a newly issued certificate, and records the renewal or its failure.
    pub(super) async fn adopt_issued(&mut self, issued: Issued) {
        let was_expired =
            self.identity().is_ok_and(|identity| identity.is_expired(Timestamp::now()));
        let mut renewed = certificate_facts(&issued.identity);
        if was_expired {
            // An expired certificate is reissued for its old key. Another renewal follows at once,
            // which the new certificate authenticates, and replaces the key.
            renewed.renew_at = Timestamp::now();
        }
        if let Err(error) = self.adopt(issued.identity).await {
            let reason = format!("failed to save the new certificate: {}", chain(&error));
            return self.record_failed_renewal(reason, RenewalCause::ThisNode);
        }
        tracing::info!(role = %renewed.role, until = %renewed.not_after, "certificate renewed");
        self.rejected.send_replace(None);
        self.facts.record_renewal(renewed, Timestamp::now());
    }

    fn record_failed_renewal(&mut self, reason: String, cause: RenewalCause) {
        tracing::info!(reason, "failed to renew certificate, retrying");
        self.facts.record_failed_renewal(RenewalError { reason, cause }, Timestamp::now());
    }

    /// Adopts the root CAs from a notice of the leader, if it contains any and they have changed.
    pub(super) async fn adopt_roots(&mut self, bundle_pem: &str) -> Result<(), Error> {
        let identity = self.identity()?;
        if bundle_pem.is_empty() || bundle_pem.as_bytes() == identity.roots().pem() {
            return Ok(());
        }
        let roots = RootBundle::from_pem(bundle_pem)?;
        self.adopt(identity.with_roots(roots)?).await
    }

    /// Saves a new identity and uses it.
    async fn adopt(&mut self, identity: Identity) -> Result<(), Error> {
        let files = self.environment.files.clone();
        let to_save = identity.clone();
        let premature = self.tls.identity().filter(|old| Timestamp::now() < old.not_before());
        let saving = blocking(move || -> Result<_, Error> {
            if let Some(old) = premature {
                files.keep(&old)?;
            }
            let kept = files.kept(&to_save)?;
            files.save(&to_save)?;
            Ok(kept)
        });
        self.facts.kept_certificate = saving.await?.as_ref().map(certificate_facts);
        let tls_info = identity.tls_info();
        self.tls.swap(identity)?;
        self.tls_info.send_replace(tls_info);
        Ok(())
    }

    /// Carries out `Action::StartManager`, and replaces a Raft log that is obsolete or damaged.
    async fn resume_manager(&mut self) {
        if self.facts.has_raft_log && self.has_missed_recovery().await {
            // Another manager was forced to form a new Raft group, which replaces this one's.
            self.leave_old_group();
            return;
        }
        let environment = &self.environment;
        let paused =
            disk::pause_containers_if_full(environment.state_dir.path(), &environment.engine);
        let mut started = self.bind_and_start_manager().await;
        if let Err(error) = &started
            && repair::is_damaged(error)
        {
            started = match self.discard_damaged_log(error).await {
                Ok(()) => self.bind_and_start_manager().await,
                Err(error) => Err(error),
            };
        }
        drop(paused);
        let result = started.map_err(|error| chain(&error));
        if let Err(error) = &result {
            tracing::error!(error, "failed to start manager");
        }
        self.facts.record_manager_start(result, Timestamp::now());
    }

    /// Starts a manager with its log, or as a new member without one.
    async fn bind_and_start_manager(&mut self) -> Result<(), Error> {
        let listener = bind_listener(&self.settings.listen_addr)?;
        let bootstrap = Bootstrap::Join(self.manager_addrs());
        self.start_manager(bootstrap, listener).await
    }

    pub(super) async fn start_manager(
        &mut self,
        bootstrap: Bootstrap,
        listener: TcpListener,
    ) -> Result<(), Error> {
        let node_id = self.identity()?.node_id();
        let Self { environment, tls, settings, .. } = &*self;
        let manager =
            RunningManager::start(environment, node_id, tls, settings, listener, bootstrap).await?;
        self.facts.has_raft_log = true;
        if manager.is_member() {
            self.facts.membership = Membership::Member;
        }
        let monitor = Arc::new(manager.monitor());
        self.environment.monitor.store(Some(monitor));
        let access = manager.access(&self.tls);
        self.environment.manager_access.send_replace(Some(access));
        self.manager = Some(manager);
        Ok(())
    }

    async fn stop_manager(&mut self) {
        self.facts.manager = ManagerState::Stopped;
        // The group can remove a stopped manager, so the next start must confirm its membership.
        if self.facts.membership == Membership::Member {
            self.facts.membership = Membership::Unknown;
        }
        if let Some(manager) = self.manager.take() {
            self.environment.control.close();
            self.environment.monitor.store(None);
            self.environment.manager_access.send_replace(None);
            manager.stop().await;
        }
    }

    fn open_control_api(&mut self) {
        if let (Some(manager), ManagerState::Running { is_api_open, .. }) =
            (&self.manager, &mut self.facts.manager)
        {
            self.environment.control.open(manager.api().clone());
            let saving = crate::backups::keep_schedule(
                Arc::downgrade(&self.environment),
                manager.api().clone(),
            );
            manager.tasks().spawn_endless("backups of the swarm", saving);
            *is_api_open = true;
            self.facts.is_promoted = false;
        }
    }

    /// Deletes the Raft log and its key, after archiving them if `must_archive_log` is set.
    pub(super) async fn delete_raft_log(&mut self) {
        let copied = if self.must_archive_log { self.copy_state().await } else { Ok(()) };
        let environment = self.environment.clone();
        let deleted = blocking(move || -> Result<_, Error> {
            copied?;
            environment.state_dir.remove_raft()?;
            environment.files.update_headers(|file| {
                file.forget_log();
                Ok(())
            })?;
            Ok(())
        });
        let result = deleted.await.map_err(|error| chain(&error));
        match &result {
            Ok(()) => self.must_archive_log = false,
            Err(error) => tracing::error!(error, "failed to delete the Raft log"),
        }
        self.facts.record_log_deletion(result, Timestamp::now());
    }

    async fn leave_raft_group(&self) {
        let (Ok(identity), Some(manager)) = (self.identity(), &self.manager) else { return };
        let leaving = demote(&identity, manager);
        if tokio::time::timeout(LEAVE_GROUP_TIMEOUT, leaving).await.is_err() {
            tracing::warn!("timed out leaving the Raft group, leaving anyway");
        }
    }

    /// Stops everything except containers.
    pub(super) async fn stop(&mut self, absence: Absence) {
        self.stop_agent(absence).await;
        self.stop_manager().await;
    }

    /// Stops everything, removes the containers and the state of the swarm.
    pub(super) async fn erase(&mut self) -> Result<(), Error> {
        self.stop(Absence::Permanent).await;
        self.environment.erase().await
    }

    /// Like [`NodeActor::erase`], but keeps a copy of the state. Returns `None` and removes nothing
    /// if that fails.
    pub(super) async fn archive_state(&mut self) -> Option<Result<(), Error>> {
        self.stop(Absence::Permanent).await;
        if let Err(error) = self.copy_state().await {
            let error = chain(&error);
            tracing::error!(error, "failed to archive swarm state");
            // Users see the error, and the next attempt waits for a pause.
            self.facts.manager_error = Some(error);
            self.facts.role_changes.record(Timestamp::now());
            return None;
        }
        Some(self.environment.erase().await)
    }
}

/// Demotes this node, and waits until the leader has removed it from the Raft group. It retries
/// forever, so the caller sets a timeout.
async fn demote(identity: &Identity, manager: &RunningManager) {
    let proposer = manager.proposer();
    loop {
        let state = manager.store().state();
        let Some(node) = state.node(identity.node_id()) else { return };
        let mut changed = Node::clone(node);
        changed.spec.role = NodeRole::Worker;
        match proposer.propose(vec![store::Action::Update(changed.into())]).await {
            Ok(_) => break,
            Err(error) => tracing::info!(%error, "failed to demote this node, retrying"),
        }
        tokio::time::sleep(PAUSE_MIN).await;
    }
    manager.ended().await;
}

/// Properties of an identity's certificate. The renewal time is random, so that nodes do not renew
/// at the same time. Without randomness, it is the middle of the permitted period.
pub(super) fn certificate_facts(identity: &Identity) -> Certificate {
    Certificate {
        role: identity.role(),
        not_before: identity.not_before(),
        not_after: identity.not_after(),
        renew_at: identity.renew_at(getrandom::u32().unwrap_or(u32::MAX / 2)),
    }
}
