//! Updates the facts, from which the node's actions are decided, and waits for them to change.

use std::time::Duration;

use failure::chain;
use futures::FutureExt as _;
use futures::future::OptionFuture;
use manager::Manager;
use manager::raft::MemberState;
use tokio::sync::mpsc;
use tokio::time::Instant;
use types::Timestamp;
use worker::NodeNotice;

use super::Command;
use super::act::Absence;
use super::actor::{NodeActor, Waiter};
use super::decide::COPY;
use super::facts::{ManagerState, Membership, Request};
use crate::address::{change, former, list};
use crate::node::running_manager::RunningManager;

/// Interval for checking the addresses of this machine.
const ADDRESS_PERIOD: Duration = Duration::from_secs(5);

impl NodeActor {
    /// Reads the leader's latest notice about this node, the machine's addresses, the latest
    /// rejection by a manager, and the states of agent and manager.
    pub(super) async fn observe(&mut self) {
        // The channel cannot be closed, because the actor keeps a sender.
        if self.notices.has_changed().unwrap_or(false) {
            let notice = self.notices.borrow_and_update().clone();
            if let Some(notice) = notice {
                self.handle_notice(notice).await;
            }
        }
        if Instant::now() >= self.next_address_check {
            self.observe_addresses();
        }
        if self.facts.rejection.is_none() {
            self.facts.rejection = *self.rejected.borrow();
            if let Some(rejection) = self.facts.rejection {
                tracing::info!(?rejection, "manager rejected this node");
            }
        }
        if self.refused_as_copy.is_cancelled() && !self.facts.is_copy {
            tracing::error!("{COPY}");
            self.facts.is_copy = true;
        }
        let failed = self.worker.as_ref().and_then(|worker| worker.failed().now_or_never());
        if let Some(reason) = failed {
            tracing::error!(reason, "the agent has failed; containers keep running");
            self.stop_agent(Absence::Temporary).await;
            self.facts.record_agent_failure(Timestamp::now());
        }
        if self.manager.as_ref().is_some_and(|manager| *manager.joined().borrow()) {
            self.facts.membership = Membership::Member;
        }
        // A manager that was replaced in a forced recovery still belongs to its old group. The new
        // managers announce themselves to all nodes, which overrides that membership.
        self.observe_announcements();
        self.observe_manager();
    }

    /// Compares the settings with the addresses of this machine, and updates the list of the node.
    pub(super) fn observe_addresses(&mut self) {
        self.next_address_check = Instant::now() + ADDRESS_PERIOD;
        // If the interfaces cannot be listed, nothing counts as lost, and the next check tries again.
        let machine = self.machine_addresses.current();
        self.new_settings = change::updated_settings(&self.settings, machine);
        self.facts.has_new_address = self.new_settings.is_some();
        self.listed_addrs = list::current(&self.settings, machine);
        self.environment.engine.networks.set_listed_addrs(self.listed_addrs.clone());
    }

    fn observe_manager(&mut self) {
        let Some(manager) = &self.manager else { return };
        // `None` while the manager works, so `Running` does not occur. A failed task ends it too.
        let end_state = manager.ended().now_or_never();
        let status = manager.raft().current_status();
        // Only `Action::OpenControlApi` changes this flag, so it is carried over.
        let is_api_open =
            matches!(self.facts.manager, ManagerState::Running { is_api_open: true, .. });
        self.facts.manager = ManagerState::Running {
            is_api_open,
            is_follower: status.leader.is_some_and(|leader| leader != status.member_id),
            has_peers: status.members.iter().filter(|member| member.voter).count() > 1,
        };
        match end_state {
            None | Some(MemberState::Running) => return,
            Some(MemberState::Stopped) => {}
            Some(MemberState::Removed) => {
                if self.facts.membership != Membership::Removed {
                    tracing::info!("left the Raft group");
                }
                self.facts.membership = Membership::Removed;
            }
            Some(MemberState::Failed { reason }) => {
                tracing::error!(reason, "manager failed; tasks keep running");
                self.facts.manager_error = Some(format!("the manager has failed: {reason}"));
            }
        }
        self.facts.manager = ManagerState::Ended;
    }

    /// Stores the addresses of the managers in the leader's notice, and those that have worked.
    fn store_managers(&mut self, notice: &NodeNotice) {
        let lists = former::keep_until_replaced(
            &self.settings.manager_addresses,
            &notice.manager_addresses,
            &self.tls.take_reached_managers(),
        );
        let is_same =
            notice.managers == self.settings.managers && lists == self.settings.manager_addresses;
        if is_same || notice.managers.is_empty() {
            return;
        }
        self.settings.managers.clone_from(&notice.managers);
        self.settings.manager_addresses.clone_from(&lists);
        self.tls.set_manager_addresses(lists);
        if let Err(error) = self.environment.state_dir.save_settings(&self.settings) {
            tracing::error!(error = chain(&error), "failed to save manager addresses");
        }
    }

    /// Carries out each order once. The leader repeats it until the node has another boot ID.
    async fn reboot_if_ordered(&mut self, notice: &NodeNotice) {
        let is_ordered = notice.ending_boot.is_some()
            && notice.ending_boot == crate::state_dir::machine_identity::boot_id();
        let was_ordered = std::mem::replace(&mut self.has_reboot_order, is_ordered);
        if is_ordered
            && !was_ordered
            && let Err(status) = crate::maintenance::reboot().await
        {
            tracing::error!(error = status.message(), "failed to reboot");
        }
    }

    async fn handle_notice(&mut self, notice: NodeNotice) {
        if let Err(error) = self.adopt_roots(&notice.root_bundle_pem).await {
            tracing::error!(error = chain(&error), "rejected root CA certificates sent by manager");
        }
        self.store_managers(&notice);
        self.reboot_if_ordered(&notice).await;
        let role = notice.node.spec.role;
        let renew_now = notice.node.certificate.renew_now;
        self.facts.record_notice(role, renew_now);
        if self.facts.is_renewal_requested {
            tracing::info!(%role, renew_now, "managers requested a new certificate");
        }
    }

    /// Waits until facts may have changed, or `until`. Handles a command if one arrives, and keeps
    /// the response channel of a request to leave or stop in `waiter`.
    pub(super) async fn wait(
        &mut self,
        commands: &mut mpsc::Receiver<Command>,
        until: Option<Timestamp>,
        waiter: &mut Waiter,
    ) {
        let manager = self.manager.as_ref();
        let is_known_member = self.facts.membership == Membership::Member;
        let is_rejected = self.facts.rejection.is_some();
        let mut rejected = self.rejected.subscribe();
        let manager_ended = OptionFuture::from(self.manager.as_deref().map(Manager::ended));
        let agent_failed = OptionFuture::from(self.worker.as_ref().map(|worker| worker.failed()));
        let joined = manager.filter(|_| !is_known_member).map(wait_until_joined);
        let private_key_exposed = OptionFuture::from(manager.map(RunningManager::key_exposed));
        let alarm = until.map(|time| tokio::time::sleep(time.since(Timestamp::now())));
        let command = tokio::select! {
            command = commands.recv() => command,
            Ok(_) = rejected.wait_for(Option::is_some), if !is_rejected => return,
            // `changed` marks the value as seen, but `observe` must still find it new.
            Ok(()) = self.notices.changed() => return self.notices.mark_changed(),
            Ok(()) = self.announcements.changed() => return self.announcements.mark_changed(),
            Some(_) = manager_ended => return,
            Some(_) = agent_failed => return,
            () = self.refused_as_copy.cancelled(), if !self.facts.is_copy => return,
            Some(true) = OptionFuture::from(joined) => return,
            Some(()) = private_key_exposed => {
                self.facts.is_key_exposed = true;
                return;
            }
            Some(()) = OptionFuture::from(alarm) => return,
            () = tokio::time::sleep_until(self.next_address_check) => return,
        };
        match command {
            Some(command) => self.handle(command, waiter).await,
            // The daemon has dropped its handle to the node.
            None => self.facts.request = Some(Request::Stop),
        }
    }
}

/// Returns false if the manager ends first, for which the caller waits separately.
async fn wait_until_joined(manager: &RunningManager) -> bool {
    manager.joined().wait_for(|has_joined| *has_joined).await.is_ok()
}
