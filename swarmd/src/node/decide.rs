//! Decides what a node does next: the whole lifecycle as a pure function of [`Facts`].

use std::time::Duration;

use types::{NodeRole, Timestamp};

use super::facts::{Attempts, Facts, ManagerState, Membership, RenewalCause, Request};
use crate::error::LOCKED;
use crate::local_status::LocalNodeState;
use crate::node::dialer::Rejection;

/// Maximum time until the next decision, because the clock can change.
const WAIT_MAX: Duration = Duration::from_secs(3600);

pub(super) const COPY: &str = "another machine is connected as this node, because one disk is a \
    copy of the other, so this machine runs no tasks: run `swarmctl leave --force` on the copy and \
    add it as a new node; if this is the original, then restart swarmd here";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Start the agent, which runs the node's tasks.
    StartAgent,
    /// Start a manager, which joins the Raft group if necessary.
    StartManager,
    StopManager,
    /// Give local users access to the cluster through the manager.
    OpenControlApi,
    /// Stop agent and manager, and use the machine's new address from now on.
    ChangeAddress,
    /// Delete the log of a Raft group that the node has left.
    DeleteRaftLog,
    /// Request a certificate from the managers.
    RenewCertificate,
    /// Issue a certificate with the manager in this process.
    IssueOwnCertificate,
    /// Return to the kept certificate if that is valid, or else issue one for the present date.
    RedateCertificate,
    /// Let the leader remove this manager from the Raft group.
    LeaveRaftGroup,
    /// Stop, remove all containers and delete the state of the swarm. The node's life ends.
    DeleteState,
    /// Like `DeleteState`, but keep a copy of the state.
    ArchiveState,
    /// Stop, and keep containers and state. The node's life ends.
    Stop,
    /// Do nothing until this time, or until facts change.
    Wait(Timestamp),
}

/// Returns the next actions, in order. Only a locked node gets none, and waits without a deadline.
pub(super) fn decide(facts: &Facts, now: Timestamp) -> Vec<Action> {
    match (facts.request, facts.manager) {
        (Some(Request::Stop), _) => return vec![Action::Stop],
        (Some(Request::Leave), ManagerState::Running { has_peers: true, .. }) if !facts.is_copy => {
            return vec![Action::LeaveRaftGroup, Action::DeleteState];
        }
        (Some(Request::Leave), _) => return vec![Action::DeleteState],
        (None, _) => {}
    }
    let Some(certificate) = facts.certificate else {
        // The certificate is unknown while the keys are locked. Only the user can unlock them.
        return vec![];
    };
    let mut next = NextActions::new(now);
    if facts.is_copy {
        // A Raft member, a new address or a new key would replace those of the other machine.
        if facts.manager != ManagerState::Stopped {
            return vec![Action::StopManager];
        }
        return next.finish();
    }
    if facts.is_removed {
        next.attempt(Action::ArchiveState, &facts.role_changes);
        return next.finish();
    }
    if facts.has_new_address {
        return vec![Action::ChangeAddress];
    }
    if facts.can_redate(now) {
        next.attempt(Action::RedateCertificate, &facts.redatings);
        if !next.actions.is_empty() {
            return next.finish();
        }
    }
    if facts.must_issue_own(now) {
        return vec![Action::IssueOwnCertificate];
    }
    let must_renew = facts.must_renew(now);
    if must_renew && certificate.is_expired(now) && facts.renewals.is_due(now) {
        // Other nodes reject an expired certificate, so it is renewed before anything starts.
        return vec![Action::RenewCertificate];
    }
    next.reconcile_manager(facts);
    if !facts.has_agent {
        next.attempt(Action::StartAgent, &facts.agent_failures);
    }
    // A renewal waits for the other actions. One that is already due needs no pause after them.
    if must_renew && next.actions.is_empty() {
        next.attempt(Action::RenewCertificate, &facts.renewals);
    } else {
        next.wake_by(certificate.renew_at.max(now));
    }
    next.finish()
}

/// Actions that are due, and the time of the next one.
struct NextActions {
    now: Timestamp,
    actions: Vec<Action>,
    wake_at: Timestamp,
}

impl NextActions {
    fn new(now: Timestamp) -> Self {
        Self { now, actions: vec![], wake_at: now.plus(WAIT_MAX) }
    }

    /// Adds an action unless `attempts` still requires a pause; then plans to wake up after it.
    fn attempt(&mut self, action: Action, attempts: &Attempts) {
        if attempts.is_due(self.now) {
            self.actions.push(action);
        } else {
            self.wake_by(attempts.next_at);
        }
    }

    fn wake_by(&mut self, time: Timestamp) {
        self.wake_at = self.wake_at.min(time);
    }

    /// Starts or stops the manager according to certificate and membership.
    fn reconcile_manager(&mut self, facts: &Facts) {
        let should_run_manager = facts.should_run_manager();
        match facts.manager {
            ManagerState::Ended => self.actions.push(Action::StopManager),
            ManagerState::Running { .. } if !should_run_manager => {
                self.actions.push(Action::StopManager);
            }
            ManagerState::Running { is_api_open, .. } => {
                // The API stays closed while a manager joins, because its store is empty or old.
                if !is_api_open && facts.membership == Membership::Member {
                    self.actions.push(Action::OpenControlApi);
                }
            }
            ManagerState::Stopped if should_run_manager => {
                self.attempt(Action::StartManager, &facts.role_changes);
            }
            ManagerState::Stopped if facts.has_raft_log => {
                self.attempt(Action::DeleteRaftLog, &facts.role_changes);
            }
            ManagerState::Stopped => {}
        }
    }

    fn finish(self) -> Vec<Action> {
        if self.actions.is_empty() { vec![Action::Wait(self.wake_at)] } else { self.actions }
    }
}

/// The state of the node for users, and the text of its error, which is empty without one.
pub(super) fn status(facts: &Facts, now: Timestamp) -> (LocalNodeState, String) {
    let Some(certificate) = facts.certificate else {
        return (LocalNodeState::Locked, LOCKED.to_owned());
    };
    if facts.is_copy {
        return (LocalNodeState::Error, COPY.to_owned());
    }
    if let Some(error) = facts.manager_error.clone().or_else(|| certificate_error(facts, now)) {
        return (LocalNodeState::Error, error);
    }
    let is_ready = match facts.manager {
        ManagerState::Running { is_api_open, .. } => is_api_open && facts.should_run_manager(),
        ManagerState::Stopped => certificate.role == NodeRole::Worker,
        ManagerState::Ended => false,
    };
    let is_active = facts.is_registered && is_ready;
    (if is_active { LocalNodeState::Active } else { LocalNodeState::Pending }, String::new())
}

/// Describes a failed renewal. `None` while the certificate is usable.
fn certificate_error(facts: &Facts, now: Timestamp) -> Option<String> {
    let certificate = facts.certificate?;
    let error = facts.renewal_error.as_ref()?;
    let reason = &error.reason;
    if certificate.is_expired(now) {
        let until = certificate.not_after;
        return Some(format!("node certificate expired at {until} (local time {now}): {reason}"));
    }
    if now < certificate.not_before {
        let from = certificate.not_before;
        return Some(format!(
            "node certificate is not valid before {from} (local time {now}): {reason}"
        ));
    }
    if error.cause == RenewalCause::NodeUnknown {
        return Some(reason.clone());
    }
    match facts.rejection {
        Some(Rejection::Certificate) => {
            Some(format!("mutual TLS with the managers failed: {reason}"))
        }
        Some(Rejection::Node) => Some(format!(
            "a manager reports that this node was removed, which no quorum has confirmed: {reason}"
        )),
        None => None,
    }
}

#[cfg(test)]
mod tests;
