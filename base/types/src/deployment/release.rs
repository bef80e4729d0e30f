//! The return of a failed release. Here, a *release* is the services that one deployment of a stack
//! has put into its sequence, whatever it has changed in them.
//!
//! Under Compose's rules, each of them [may return](super::Rollout::may_return) until the release has
//! a result, even after its own update has succeeded. The leader stores that result for all at once:
//!
//! ```text
//! web         worker      db
//! updating    updating    updating     all three may return
//! succeeded   crashing    succeeded    the release has failed
//! returning   returning   stays        the new version of db may have changed its data
//! ```

use super::progress::Progress;
use super::verdict::{Goal, Verdict, is_optional, judge};
use super::{Outcome, Stage};
use crate::container_spec::{Mount, MountKind};
use crate::network::PublishMode;
use crate::node::resources::Resources;
use crate::{Service, ServiceSpec, Timestamp};

/// The settings of a service's updates that the files of its stack leave to the managers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UpdateDefaults {
    /// They have no failure action, or `rollback`.
    pub returns: bool,
    /// They have no order for updates.
    pub selects_order: bool,
    /// They have no order for updates, and none for rollbacks.
    pub selects_rollback_order: bool,
}

impl ServiceSpec {
    /// Whether it takes requests, and nothing in its spec keeps two tasks of a slot from running
    /// side by side.
    #[must_use]
    pub fn suits_start_first(&self) -> bool {
        let task = &self.task;
        let is_exclusive = |mount: &Mount| match mount.kind {
            // A new task replaces the files of the project, and only another start returns them.
            MountKind::Volume if task.is_project_path(mount) => true,
            MountKind::Volume => !mount.read_only && !mount.source.is_empty(),
            MountKind::Bind => !mount.read_only,
            MountKind::Tmpfs | MountKind::Image => false,
        };
        let has_own_network = task.sidecar().is_none()
            && !task.is_sidecar()
            && !task.is_on_host_network()
            && !task.has_fixed_address()
            && self.endpoint.ports.iter().all(|port| port.mode == PublishMode::Ingress);
        let needs_scarce_resource = !task.container.devices.is_empty()
            || task.compose.as_ref().is_some_and(|options| options.privileged)
            || task.resources.reservations != Resources::default()
            || task.placement.max_replicas > 0;
        self.needs_ingress()
            && !self.mode.is_job()
            && has_own_network
            && !needs_scarce_resource
            && !task.container.mounts.iter().any(is_exclusive)
    }
}

impl Service {
    #[must_use]
    pub fn may_return(&self) -> bool {
        self.rollout.is_some_and(|rollout| rollout.may_return)
    }

    #[must_use]
    pub fn is_in_release_of(&self, other: &Self) -> bool {
        let queued = other.rollout().queued();
        queued.time.is_set() && self.rollout().queued() == queued
    }
}

/// The service among those of a `stack` that makes the release of `member` fail.
#[must_use]
pub fn culprit<'p>(
    member: &Service,
    stack: &[&'p Progress],
    now: Timestamp,
) -> Option<&'p Progress> {
    let has_failed = |progress: &&Progress| {
        let service = &progress.service;
        if !service.is_in_release_of(member)
            || service.spec.schedule.is_some()
            || is_optional(progress, stack)
        {
            return false;
        }
        let rollout = service.rollout();
        let has_returned = service.deployment.as_ref().is_some_and(|deployment| {
            deployment.is_automatic && !rollout.queued().is_after(deployment.moment())
        });
        // A paused trial still serves with its stable tasks, and a promotion can resume it.
        let is_open = rollout.outcome != Outcome::Succeeded && service.open_trial().is_none();
        let verdict = || judge(progress, stack, Goal::OtherChange, rollout.queued_at, now).verdict;
        has_returned || (is_open && matches!(verdict(), Verdict::Failed(_)))
    };
    let failed = stack.iter().copied().filter(has_failed);
    failed.min_by_key(|progress| progress.service.stage() == Stage::Blocked)
}
