//! The two sides of a service: which of them works, and which changes belong to both.
//!
//! As in a trial, any deployment has two sides: the spec, and the previous spec, whose tasks have
//! worked. A change that replaces tasks is a new version, and only concerns the spec: a new image,
//! or a route's new *target*, the port and protocol with which it reaches a task. Other changes are
//! shared: after a scale from 2 to 5, both specs have 5 replicas, so a rollback does not undo it.

use std::sync::Arc;
use std::time::Duration;

use super::labels::{ROUTE, UPDATE_PREFIX};
use super::{Service, ServiceSpec};
use crate::deployment::{Event, Outcome, Phase, Rollout, Stage, Working};
use crate::network::{PublishMode, PublishedPort};
use crate::route::Route;
use crate::task::TaskCause;
use crate::trial::TrialState;
use crate::update::UpdateState;
use crate::{Task, TaskSpec, TaskState};

/// The limit of [`Service::longer_watch`]: the default interval of a health check.
const LONGER_WATCH_MAX: Duration = Duration::from_secs(30);
/// The same while the checks of the task fail, so that they have time to end it.
const FAILING_WATCH: Duration = Duration::from_mins(5);

impl Service {
    /// The state of its deployment. For a service that was stored without one, it is
    /// derived from the trial (canary deployment) and the update status.
    #[must_use]
    pub fn rollout(&self) -> Rollout {
        if let Some(stored) = self.rollout {
            return stored;
        }
        let working = match (self.trial, self.update_state()) {
            (Some(trial), _) if trial.state == TrialState::RolledBack => Working::Spec,
            (Some(_), _) | (_, Some(UpdateState::Updating | UpdateState::Paused)) => {
                if self.previous_spec.is_some() { Working::Previous } else { Working::Neither }
            }
            (None, Some(_)) => Working::Spec,
            (None, None) => Working::Neither,
        };
        let outcome = match self.update_state() {
            Some(UpdateState::Paused | UpdateState::RollbackPaused) => Outcome::Failed,
            Some(_) if !self.is_changing() => Outcome::Succeeded,
            Some(_) | None => Outcome::Unfinished,
        };
        Rollout {
            outcome,
            working,
            previous_number: self.present_deployment().number.saturating_sub(1),
            ..Rollout::default()
        }
    }

    /// The state of its deployment as a column of the table of effects.
    #[must_use]
    pub fn phase(&self) -> Phase {
        let rollout = self.rollout();
        let is_rollback = self.update_state() == Some(UpdateState::RollbackStarted);
        match self.trial {
            Some(trial) if trial.state == TrialState::Paused => Phase::TrialPaused,
            Some(trial) if trial.share == 100 => Phase::Switched, // Percent of the connections.
            Some(trial) if trial.is_open() => Phase::Trial,
            _ if self.is_paused() => Phase::Paused,
            _ if rollout.stage == Stage::Waiting && rollout.working == Working::Previous => {
                Phase::Waiting
            }
            // The spec already counts as working: it is restored, or it serves all clients.
            _ if rollout.has_taken_over && is_rollback => Phase::Returning,
            _ if rollout.has_taken_over => Phase::Switched,
            _ if rollout.working == Working::Spec && self.is_changing() => Phase::Returning,
            _ if rollout.working == Working::Previous || self.is_changing() => Phase::Rolling,
            _ => Phase::Idle,
        }
    }

    /// The spec of the working version, to which the service can fall back during a deployment.
    #[must_use]
    pub fn fallback(&self) -> Option<&ServiceSpec> {
        let previous = self.previous_spec.as_ref()?;
        (self.rollout().working == Working::Previous).then_some(previous)
    }

    /// The shortest monitor period of a task. An early health check lets a new version replace the
    /// one that works within seconds, so a crash counts until its first regular check. If that check
    /// fails, the watch continues until the task has recovered or ended.
    #[must_use]
    pub fn longer_watch(&self, task: &Task) -> Duration {
        let is_returning = matches!(
            self.update_state(),
            Some(UpdateState::RollbackStarted | UpdateState::RollbackCompleted)
        );
        match &task.status.container_status {
            Some(container) if self.fallback().is_some() && !is_returning => {
                let is_failing = match task.status.state {
                    TaskState::Running => !task.status.err.is_empty(),
                    _ => task.status.cause == Some(TaskCause::Unhealthy),
                };
                if is_failing && !container.regular_check_after.is_zero() {
                    FAILING_WATCH
                } else {
                    container.regular_check_after.min(LONGER_WATCH_MAX)
                }
            }
            Some(_) | None => Duration::ZERO,
        }
    }

    /// The spec of the tasks that have passed their trial, or needed none. It is the previous one
    /// during a trial, and also after yet another spec has replaced the one on trial.
    #[must_use]
    pub fn stable_spec(&self) -> &ServiceSpec {
        match (self.trial, &self.previous_spec) {
            (Some(trial), Some(previous))
                if trial.is_open() || trial.state == TrialState::Replaced =>
            {
                previous
            }
            _ => &self.spec,
        }
    }

    /// The routes whose target an update has changed since this task was created, each with the old
    /// target. For example, a task from before `port=81` still gets its requests on port 80.
    #[must_use]
    pub fn other_routes(&self, task: &Task) -> Vec<Route> {
        if task.spec_version == self.spec_version || !self.spec.labels.contains_key(ROUTE) {
            return vec![];
        }
        // The task has not recorded routes that were added later, and none at all if it was stored
        // before tasks had routes. The routes of the working version fill the gaps, unless their
        // targets contradict those of the task.
        let working_routes = self
            .fallback()
            .map(ServiceSpec::task_routes)
            .filter(|routes| !has_other_target(routes, &task.routes))
            .unwrap_or_default();
        let routes = self.spec.task_routes();
        let as_in_task = |route: &Route| {
            find_by_name(&task.routes, route).or_else(|| find_by_name(&working_routes, route))
        };
        let with_task_target = |route: &Route| {
            // For an unknown route, the task uses the port of a known route with the same target.
            let mut same_target = routes.iter().filter(|other| other.has_target_of(route));
            let old = as_in_task(route).or_else(|| same_target.find_map(as_in_task))?;
            (!old.has_target_of(route)).then(|| route.clone().with_target_of(old))
        };
        routes.iter().filter_map(with_task_target).collect()
    }

    /// Whether a deployment is in progress, and `spec` runs the same tasks as the working version.
    /// Writing such a spec gives up the deployment.
    pub(super) fn is_working_version(&self, spec: &ServiceSpec) -> bool {
        self.fallback().is_some_and(|working| !working.needs_other_tasks(spec))
    }

    /// Classifies the write of the spec `new`.
    pub(super) fn event_of(&self, new: &ServiceSpec) -> Event {
        let old = &self.spec;
        // Rotating secrets is no new version, so `old` gets these rotations before the comparison.
        let mut old_with_new_secrets = old.clone();
        old_with_new_secrets.task = with_rotated_secrets(&old.task, &old.task, &new.task);
        // If the deployment itself rotates a secret, a further rotation of it is not shared with
        // the working version, which may be unable to use the new content.
        let rotates_deployed_secret = self.fallback().is_some_and(|working| {
            let is_rotated_again =
                |id| old.task.later_secrets(&new.task).any(|(other, _)| other == id);
            working.task.later_secrets(&old.task).any(|(id, _version)| is_rotated_again(id))
        });
        // Adding the first route or ingress port replaces the tasks, which then need the ingress
        // network. During a deployment it is not a new version, because both sides need it.
        let is_version = match self.fallback() {
            Some(_) => old_with_new_secrets.is_other_version(new),
            None => old_with_new_secrets.needs_other_tasks(new),
        };
        if new == old {
            Event::SameSpec
        } else if rotates_deployed_secret || is_version {
            Event::NewVersion
        } else if new.update_config != old.update_config
            || !update_labels(new).eq(update_labels(old))
        {
            Event::NewSettings
        } else {
            Event::OtherChange
        }
    }
}

impl ServiceSpec {
    /// Whether the tasks of this spec may have to be replaced for `new`.
    #[must_use]
    pub fn needs_other_tasks(&self, new: &Self) -> bool {
        self.is_other_version(new) || (new.needs_ingress() && !self.needs_ingress())
    }

    /// Like [`Self::needs_other_tasks`], but a new need for the ingress network does not count.
    fn is_other_version(&self, new: &Self) -> bool {
        self.task != new.task
            || has_other_target(&self.task_routes(), &new.task_routes())
            || !host_ports(self).eq(host_ports(new))
    }

    /// Whether both specs serve clients in the same way, so that a trial of one is valid for the
    /// other. They may differ in placement and in `force_update`.
    #[must_use]
    pub fn is_same_release(&self, other: &Self) -> bool {
        let mut other_task = TaskSpec::clone(&other.task);
        other_task.force_update = self.task.force_update;
        // `is_same_work` ignores the placement.
        other_task.is_same_work(&self.task)
            && !has_other_target(&self.task_routes(), &other.task_routes())
    }

    /// Applies to this spec the changes from `old` to `new` that both sides share: all except a new
    /// version and the update settings.
    pub(super) fn copy_shared_changes(&mut self, old: &Self, new: &Self) {
        fn copy_if_changed<T: Clone + PartialEq>(own: &mut T, old: &T, new: &T) {
            if old != new {
                own.clone_from(new);
            }
        }
        self.task = with_rotated_secrets(&self.task, &old.task, &new.task);
        copy_if_changed(&mut self.mode, &old.mode, &new.mode);
        copy_if_changed(&mut self.depends_on, &old.depends_on, &new.depends_on);
        copy_if_changed(&mut self.rollback_config, &old.rollback_config, &new.rollback_config);
        let endpoint = &mut self.endpoint;
        copy_if_changed(&mut endpoint.mode, &old.endpoint.mode, &new.endpoint.mode);
        copy_if_changed(&mut endpoint.affinity, &old.endpoint.affinity, &new.endpoint.affinity);
        share_ports(&mut endpoint.ports, &old.endpoint.ports, &new.endpoint.ports);
        // A key of both specs is visited twice, and the second time changes nothing.
        for key in old.labels.keys().chain(new.labels.keys()) {
            if key.starts_with(UPDATE_PREFIX) || old.labels.get(key) == new.labels.get(key) {
                continue;
            }
            if key == ROUTE {
                self.share_routes(&old.routes(), &new.routes());
            } else if let Some(value) = new.labels.get(key) {
                self.labels.insert(key.clone(), value.clone());
            } else {
                self.labels.remove(key);
            }
        }
    }

    /// Applies the changes from `old` to `new` to the routes of this spec, which keep their target.
    fn share_routes(&mut self, old: &[Route], new: &[Route]) {
        let own = self.routes();
        let is_changed = |route: &Route| find_by_name(old, route) != find_by_name(new, route);
        let kept = own.iter().filter(|route| !is_changed(route));
        let mut routes: Vec<Route> = kept.cloned().collect();
        for route in new.iter().filter(|route| is_changed(route)) {
            // A new route with the same target as an existing route gets the target that the
            // existing route has on this side.
            let mut siblings =
                old.iter().filter(|other| other.redirect.is_none() && other.has_target_of(route));
            let matching = find_by_name(&own, route)
                .filter(|known| known.redirect.is_none())
                .or_else(|| siblings.find_map(|other| find_by_name(&own, other)));
            // All routes of a host must have the same TLS setting.
            for other in routes.iter_mut().filter(|other| other.host == route.host) {
                other.tls = route.tls.clone();
            }
            routes.push(route.clone().with_target_of(matching.unwrap_or(route)));
        }
        self.set_routes(&routes);
    }
}

fn update_labels(spec: &ServiceSpec) -> impl Iterator<Item = (&String, &String)> {
    spec.labels.iter().filter(|(key, _)| key.starts_with(UPDATE_PREFIX))
}

fn host_ports(spec: &ServiceSpec) -> impl Iterator<Item = &PublishedPort> {
    spec.endpoint.ports.iter().filter(|port| port.mode == PublishMode::Host)
}

fn find_by_name<'r>(routes: &'r [Route], wanted: &Route) -> Option<&'r Route> {
    routes.iter().find(|route| route.has_name_of(wanted))
}

/// Whether a route is in both lists, with another port or protocol.
fn has_other_target(routes: &[Route], others: &[Route]) -> bool {
    let differs =
        |route| find_by_name(others, route).is_some_and(|other| !other.has_target_of(route));
    routes.iter().any(differs)
}

/// Returns `own` with the rotations of secrets from `old` to `new` applied.
fn with_rotated_secrets(own: &Arc<TaskSpec>, old: &TaskSpec, new: &TaskSpec) -> Arc<TaskSpec> {
    let mut own = Arc::clone(own);
    for (id, version) in old.later_secrets(new) {
        let secrets = Arc::make_mut(&mut own).container.secrets.iter_mut();
        for secret in secrets.filter(|secret| secret.secret_id == id) {
            secret.version = version;
        }
    }
    own
}

/// Applies to `own` the ports that were added or removed between `old` and `new`. A port that stays
/// keeps its container port in `own`.
fn share_ports(own: &mut Vec<PublishedPort>, old: &[PublishedPort], new: &[PublishedPort]) {
    let contains = |ports: &[PublishedPort], port: &PublishedPort| {
        ports.iter().any(|other| match port.published_port {
            // Without a number, only a port with equal settings is the same one.
            0 => other == port,
            number => other.published_port == number && other.protocol == port.protocol,
        })
    };
    own.retain(|port| contains(new, port) || !contains(old, port));
    for port in new {
        if !contains(old, port) && !contains(own, port) {
            own.push(port.clone());
        }
    }
}

#[cfg(test)]
mod tests;
