//! Updates the facts of the node from its agent and manager, and waits for them to change.

use std::time::Duration;

use failure::chain;
use futures::FutureExt as _;
use manager::raft::MemberState;
use tokio::sync::mpsc;
use tokio::time::Instant;
use types::Timestamp;
use worker::NodeNotice;

use super::Command;
use super::act::Absence;
use super::actor::{NodeActor, Waiter};
use super::facts::{ManagerState, Membership};
use crate::running_manager::RunningManager;
use crate::{address_change, interfaces};

/// Interval for checking the addresses of this machine.
const ADDRESS_PERIOD: Duration = Duration::from_secs(5);

impl NodeActor {
    /// Reads the states of worker and manager, the leader's latest notice about this node, and the
    /// latest rejection by a manager.
    pub(super) async fn observe(&mut self) {
        if self.notices.has_changed().unwrap_or(false) {
            let notice = self.notices.borrow_and_update().clone();
            if let Some(notice) = notice {
                self.handle_notice(notice).await;
            }
        }
        if Instant::now() >= self.next_address_check {
            self.next_address_check = Instant::now() + ADDRESS_PERIOD;
            self.new_settings = interfaces::interface_addresses()
                .ok()
                .and_then(|machine| address_change::follow(&self.settings, &machine));
            self.facts.has_new_address = self.new_settings.is_some();
        }
        if self.facts.rejection.is_none() {
            self.facts.rejection = *self.rejected.borrow();
            if let Some(rejection) = self.facts.rejection {
                tracing::info!(?rejection, "manager rejected this node");
            }
        }
        let failed = self.worker.as_ref().and_then(|worker| worker.failed().now_or_never());
        if let Some(reason) = failed {
            tracing::error!(reason, "the agent has failed; containers keep running");
            self.stop_agent(Absence::Temporary).await;
            self.facts.agent_failed(Timestamp::now());
        }
        if self.manager.as_ref().is_some_and(|manager| *manager.joined().borrow()) {
            self.facts.membership = Membership::Member;
        }
        // After a recovery of the cluster, a replaced manager is still a member of its old group.
        // Only the announcements of the new managers reveal that, so they override the above.
        self.observe_announcements();
        let Some(manager) = &self.manager else { return };
        // `None` while the manager works. A failed background task ends it too.
        let end_state = manager.ended().now_or_never();
        let status = manager.inner().raft().current_status();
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

    async fn handle_notice(&mut self, notice: NodeNotice) {
        if let Err(error) = self.adopt_roots(&notice.root_bundle_pem).await {
            tracing::error!(error = chain(&error), "rejected root CA certificates sent by manager");
        }
        if !notice.managers.is_empty() && notice.managers != self.settings.managers {
            self.settings.managers.clone_from(&notice.managers);
            if let Err(error) = self.environment.state_dir.save_settings(&self.settings) {
                tracing::error!(error = chain(&error), "failed to save manager addresses");
            }
        }
        let role = notice.node.spec.role;
        let renew_now = notice.node.certificate.renew_now;
        self.facts.notice_received(role, renew_now);
        if self.facts.is_renewal_requested {
            tracing::info!(%role, renew_now, "managers requested a new certificate");
        }
    }

    /// Waits until facts may have changed, or `until`. Handles a command if one arrives.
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
        let manager_ended = async {
            match manager {
                Some(manager) => drop(manager.ended().await),
                None => std::future::pending().await,
            }
        };
        let worker = self.worker.as_ref();
        let agent_failed = async {
            match worker {
                Some(worker) => drop(worker.failed().await),
                None => std::future::pending().await,
            }
        };
        let joined = async {
            match manager.map(RunningManager::joined) {
                Some(mut joined) if !is_known_member => {
                    if joined.wait_for(|has_joined| *has_joined).await.is_err() {
                        std::future::pending::<()>().await;
                    }
                }
                Some(_) | None => std::future::pending().await,
            }
        };
        let key_exposed = async {
            match manager {
                Some(manager) => manager.key_exposed().await,
                None => std::future::pending().await,
            }
        };
        let alarm = async {
            match until {
                Some(until) => tokio::time::sleep(until.since(Timestamp::now())).await,
                None => std::future::pending().await,
            }
        };
        let command = tokio::select! {
            command = commands.recv() => command.unwrap_or(Command::HandleDropped),
            Ok(_) = rejected.wait_for(Option::is_some), if !is_rejected => return,
            // `changed` marks the value as seen, but `observe` must still find it new.
            Ok(()) = self.notices.changed() => return self.notices.mark_changed(),
            Ok(()) = self.announcements.changed() => return self.announcements.mark_changed(),
            () = manager_ended => return,
            () = agent_failed => return,
            () = joined => return,
            () = key_exposed => {
                self.facts.is_key_exposed = true;
                return;
            }
            () = alarm => return,
            () = tokio::time::sleep_until(self.next_address_check) => return,
        };
        self.handle(command, waiter).await;
    }
}
