//! Facts on which the lifecycle of a node depends, and how the results of actions change them.

use std::time::Duration;

use types::{NodeRole, Timestamp};

use crate::node::dialer::Rejection;

/// The pause after an attempt starts at the minimum, and doubles up to the maximum.
pub(super) const PAUSE_MIN: Duration = Duration::from_millis(100);
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(30);

/// Everything that [`decide`](super::decide::decide) considers.
#[derive(Clone, Debug, Default)]
pub(super) struct Facts {
    /// A pending request of the user or the daemon to end the node.
    pub(super) request: Option<Request>,
    /// `None` while the key file is encrypted by autolock, until the user unlocks it.
    pub(super) certificate: Option<Certificate>,
    /// The certificate that was replaced before it became valid.
    pub(super) kept_certificate: Option<Certificate>,
    /// The managers require another role or root CA than those of the certificate.
    pub(super) is_renewal_requested: bool,
    /// The private key was readable on disk and must be replaced.
    pub(super) is_key_exposed: bool,
    /// The latest rejection by a manager, until the certificate is renewed.
    pub(super) rejection: Option<Rejection>,
    /// A quorum of the managers has confirmed that the node was removed from the cluster.
    pub(super) is_removed: bool,
    /// The leader has refused this machine, because another one is connected as its node.
    pub(super) is_copy: bool,
    pub(super) membership: Membership,
    pub(super) manager: ManagerState,
    /// The machine has lost the address of this node, and its interface has another one.
    pub(super) has_new_address: bool,
    /// The node was a worker, and its manager does not serve users yet.
    pub(super) is_promoted: bool,
    /// Whether a Raft log may exist on disk. Even a failed start of the manager can leave one.
    pub(super) has_raft_log: bool,
    /// Whether the agent was started.
    pub(super) has_agent: bool,
    /// Whether the managers have the node's description. Users refer to nodes by hostname, so a
    /// node is not ready before that.
    pub(super) is_registered: bool,
    /// Error of the last renewal, until one succeeds.
    pub(super) renewal_error: Option<RenewalError>,
    /// Error of the manager in this process, until it starts or stops.
    pub(super) manager_error: Option<String>,
    /// Attempts to renew the certificate.
    pub(super) renewals: Attempts,
    /// Attempts to replace a certificate that does not suit the clock, without other managers.
    pub(super) redatings: Attempts,
    /// Attempts to start the manager, and to delete or move its files.
    pub(super) role_changes: Attempts,
    pub(super) agent_failures: Attempts,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Request {
    /// Leave the swarm. The user has confirmed the consequences.
    Leave,
    /// Stop, because the daemon stops.
    Stop,
}

/// Properties of the node's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Certificate {
    pub(super) role: NodeRole,
    pub(super) not_before: Timestamp,
    pub(super) not_after: Timestamp,
    pub(super) renew_at: Timestamp,
}

impl Certificate {
    pub(super) fn is_expired(&self, now: Timestamp) -> bool {
        now >= self.not_after
    }

    pub(super) fn is_valid(&self, now: Timestamp) -> bool {
        (self.not_before..self.not_after).contains(&now)
    }
}

/// Whether this node's Raft member belongs to the group, according to the committed state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Membership {
    /// The node has no member, or the member has not received the state yet.
    #[default]
    Unknown,
    /// It belongs to the group, and the node object contains its ID.
    Member,
    /// It was removed. Its ID can never be used again.
    Removed,
}

/// State of the manager in this process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ManagerState {
    #[default]
    Stopped,
    Running {
        /// Whether users can access the cluster through it.
        is_api_open: bool,
        /// Whether another manager is the leader.
        is_follower: bool,
        /// Whether the Raft group has other voters.
        has_peers: bool,
    },
    /// Its Raft member was removed or has failed.
    Ended,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RenewalError {
    pub(super) reason: String,
    pub(super) cause: RenewalCause,
}

/// Why a renewal has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RenewalCause {
    /// The cluster does not know the node, which a later attempt rarely changes.
    NodeUnknown,
    /// No manager has renewed the certificate, for another reason.
    Managers,
    /// This node has failed to issue its own certificate, or to save the new one.
    ThisNode,
}

/// Limits how often an action is repeated. Each attempt doubles the pause before the next one,
/// whether it succeeds or not, because its cause can return at once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Attempts {
    /// Earliest time of the next attempt.
    pub(super) next_at: Timestamp,
    pause: Duration,
}

impl Attempts {
    /// Records an attempt that ended at `now`.
    pub(super) fn record(&mut self, now: Timestamp) {
        let is_after_quiet_period = now >= self.next_at.plus(PAUSE_MAX);
        self.pause = if is_after_quiet_period {
            PAUSE_MIN
        } else {
            (self.pause * 2).clamp(PAUSE_MIN, PAUSE_MAX)
        };
        self.next_at = now.plus(self.pause);
    }

    /// Whether the next attempt is permitted.
    pub(super) fn is_due(&self, now: Timestamp) -> bool {
        // A longer pause means that the clock was set back.
        now >= self.next_at || self.next_at > now.plus(PAUSE_MAX)
    }
}

impl Facts {
    /// Records the role that the leader has sent, and whether it demands a new certificate.
    pub(super) fn record_notice(&mut self, role: NodeRole, renew_now: bool) {
        self.is_registered = true;
        let is_requested =
            self.certificate.is_some_and(|certificate| certificate.role != role || renew_now);
        if is_requested && !self.is_renewal_requested {
            // A new request of the managers does not wait for the pause after earlier attempts.
            self.renewals = Attempts::default();
        }
        self.is_renewal_requested = is_requested;
    }

    pub(super) fn record_renewal(&mut self, certificate: Certificate, now: Timestamp) {
        // If the reason for this renewal can recur at once, the pause keeps growing.
        let may_recur = self.rejection.is_some()
            || self.membership == Membership::Removed
            || certificate.renew_at <= now;
        if may_recur {
            self.renewals.record(now);
        } else {
            self.renewals = Attempts::default();
        }
        // The certificate can have a new role, which takes effect without a pause.
        self.role_changes = Attempts::default();
        let was_worker = self.certificate.is_some_and(|old| old.role == NodeRole::Worker);
        self.is_promoted =
            certificate.role == NodeRole::Manager && (was_worker || self.is_promoted);
        self.certificate = Some(certificate);
        // The new certificate reflects a newer state than the notice that requested it.
        self.is_renewal_requested = false;
        self.is_key_exposed = false;
        self.rejection = None;
        self.renewal_error = None;
        // The next Raft member of this node has a new ID, unless it starts from the old log.
        if !self.has_raft_log || certificate.role == NodeRole::Worker {
            self.membership = Membership::Unknown;
        }
    }

    /// Unlike a renewal, this changes neither key nor role, so requests for those remain.
    pub(super) fn record_redating(&mut self, certificate: Certificate) {
        self.certificate = Some(certificate);
        self.rejection = None;
        self.renewal_error = None;
    }

    pub(super) fn record_failed_renewal(&mut self, error: RenewalError, now: Timestamp) {
        self.renewals.record(now);
        self.renewal_error = Some(error);
    }

    /// Records a start of the manager, or its failure.
    pub(super) fn record_manager_start(&mut self, result: Result<(), String>, now: Timestamp) {
        self.role_changes.record(now);
        self.has_raft_log = true;
        self.manager_error = result.err();
    }

    /// Records the deletion of the Raft log, or its failure.
    pub(super) fn record_log_deletion(&mut self, result: Result<(), String>, now: Timestamp) {
        self.role_changes.record(now);
        self.has_raft_log = result.is_err();
        self.manager_error = result.err();
    }

    pub(super) fn record_agent_failure(&mut self, now: Timestamp) {
        self.has_agent = false;
        self.agent_failures.record(now);
    }

    pub(super) fn should_run_manager(&self) -> bool {
        let role = self.certificate.map(|certificate| certificate.role);
        role == Some(NodeRole::Manager) && self.membership != Membership::Removed
    }

    /// Whether a node that runs its tasks starts or stops its manager because of a new role.
    pub(super) fn is_changing_role(&self) -> bool {
        let is_demoted = self.membership == Membership::Removed
            || (self.manager != ManagerState::Stopped && !self.should_run_manager());
        self.is_registered && (self.is_promoted || is_demoted)
    }

    /// Whether the certificate must be renewed now.
    pub(super) fn must_renew(&self, now: Timestamp) -> bool {
        self.is_renewal_requested
            || self.is_key_exposed
            || self.rejection.is_some()
            || self.membership == Membership::Removed
            || self.certificate.is_some_and(|certificate| now >= certificate.renew_at)
    }

    /// Whether the node can adapt its certificate to a step of the clock by itself: it has kept one
    /// that is valid now, or it has the signing key and its certificate lies in the future. Workers
    /// and followers renew such a certificate when the leader rejects it.
    pub(super) fn can_redate(&self, now: Timestamp) -> bool {
        let Some(invalid) = self.certificate.filter(|own| !own.is_valid(now)) else { return false };
        self.kept_certificate.is_some_and(|kept| kept.is_valid(now))
            || (now < invalid.not_before && self.has_no_other_leader())
    }

    fn has_no_other_leader(&self) -> bool {
        matches!(self.manager, ManagerState::Running { is_follower: false, .. })
    }

    /// Whether this manager must issue its own certificate. If all managers were off until their
    /// certificates expired, no quorum can form to renew them.
    pub(super) fn must_issue_own(&self, now: Timestamp) -> bool {
        let is_expired = self.certificate.is_some_and(|certificate| certificate.is_expired(now));
        // The node first tries the other managers, and does so again after its own attempt fails.
        let have_managers_failed =
            self.renewal_error.as_ref().is_some_and(|error| error.cause != RenewalCause::ThisNode);
        is_expired && self.has_no_other_leader() && have_managers_failed
    }
}
