//! The two sides of a service: which of them works, and which changes belong to both.
//!
//! During a deployment, one side is the spec, and the other one the previous spec, whose tasks have
//! worked. A change that replaces tasks, such as a new image, is a new version and only concerns
//! the spec. A new scale, route or rotated secret is shared, so that a rollback does not undo it.
//! The target of a route is the port and protocol with which it reaches a task.

use std::sync::Arc;

use super::labels::{ROUTE, UPDATE_PREFIX};
use super::{Service, ServiceSpec};
use crate::deployment::{Event, Outcome, Phase, Rollout, Working};
use crate::network::{PublishMode, PublishedPort};
use crate::route::Route;
use crate::trial::TrialState;
use crate::update::UpdateState;
use crate::{Task, TaskSpec};

impl Service {
    /// The state of its deployment. Older daemons do not store it, so for their services it is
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
            _ if self.is_paused() => Outcome::Failed,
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

    #[must_use]
    pub fn phase(&self) -> Phase {
        let rollout = self.rollout();
        match (self.trial, rollout.working) {
            (Some(trial), _) if trial.state == TrialState::Paused => Phase::TrialPaused,
            (Some(trial), _) if trial.share == 100 => Phase::Switched,
            (Some(trial), _) if trial.is_open() => Phase::Trial,
            _ if self.is_paused() => Phase::Paused,
            _ if rollout.has_taken_over => match self.update_state() {
                Some(UpdateState::RollbackStarted) => Phase::Returning,
                _ => Phase::Switched,
            },
            (_, Working::Spec) if self.is_changing() => Phase::Returning,
            (_, Working::Previous) => Phase::Rolling,
            _ if self.is_changing() => Phase::Rolling,
            _ => Phase::Idle,
        }
    }

    /// The spec of the version that works, while another one is being deployed.
    #[must_use]
    pub fn fallback(&self) -> Option<&ServiceSpec> {
        let previous = self.previous_spec.as_ref()?;
        (self.rollout().working == Working::Previous).then_some(previous)
    }

    /// The spec of the tasks that have passed their trial, or needed none.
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

    /// The routes of the service for which a task has another port or protocol, each with the port
    /// and protocol of the task.
    #[must_use]
    pub fn other_routes(&self, task: &Task) -> Vec<Route> {
        if task.spec_version == self.spec_version || !self.spec.labels.contains_key(ROUTE) {
            return vec![];
        }
        // The task has not recorded routes that were added later, and none at all if an older
        // daemon has created it. The routes of the working version fill the gaps, unless their
        // targets contradict those of the task.
        let working_routes = self
            .fallback()
            .map(ServiceSpec::routes)
            .filter(|routes| !has_other_target(routes, &task.routes))
            .unwrap_or_default();
        let routes = self.spec.routes();
        let in_task = |route: &Route| {
            task.routes.iter().chain(&working_routes).find(|own| own.has_name_of(route))
        };
        let with_task_target = |route: &Route| {
            // For an unknown route, the task uses the port of a known route with the same target.
            let mut siblings = routes.iter().filter(|other| other.has_target_of(route));
            let own = in_task(route).or_else(|| siblings.find_map(in_task))?;
            (!own.has_target_of(route)).then(|| route.clone().with_target_of(own))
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
        let mut old_with_new_secrets = old.clone();
        old_with_new_secrets.task = with_rotated_secrets(&old.task, &old.task, &new.task);
        // If the deployment itself rotates a secret, a further rotation of it is not shared with
        // the working version, which may be unable to use the new content.
        let rotates_deployed_secret = self.fallback().is_some_and(|working| {
            let mut deployed = working.task.later_secrets(&old.task);
            deployed.any(|(id, _)| old.task.later_secrets(&new.task).any(|(other, _)| other == id))
        });
        // The first route or ingress port replaces the tasks, because they need the ingress
        // network. During a deployment it is nevertheless not a new version, because both sides
        // need it.
        let is_version = match self.fallback() {
            Some(_) => old_with_new_secrets.is_other_version(new),
            None => old_with_new_secrets.needs_other_tasks(new),
        };
        if new == old {
            Event::Same
        } else if rotates_deployed_secret || is_version {
            Event::Version
        } else if new.update_config != old.update_config
            || !update_labels(new).eq(update_labels(old))
        {
            Event::Settings
        } else {
            Event::Other
        }
    }
}

impl ServiceSpec {
    /// Whether the tasks of this spec may have to be replaced for `new`.
    #[must_use]
    pub fn needs_other_tasks(&self, new: &Self) -> bool {
        self.is_other_version(new) || (new.needs_ingress() && !self.needs_ingress())
    }

    fn is_other_version(&self, new: &Self) -> bool {
        self.task != new.task
            || has_other_target(&self.routes(), &new.routes())
            || !host_ports(self).eq(host_ports(new))
    }

    /// Whether both specs serve clients in the same way, so that a trial of one is valid for the
    /// other. They may differ in placement and in `force_update`.
    #[must_use]
    pub fn is_same_release(&self, other: &Self) -> bool {
        let unforced =
            TaskSpec { force_update: self.task.force_update, ..TaskSpec::clone(&other.task) };
        unforced.is_same_work(&self.task) && !has_other_target(&self.routes(), &other.routes())
    }

    /// Applies to this spec the changes from `old` to `new` that both sides share: all except a new
    /// version and the update settings.
    pub(super) fn share(&mut self, old: &Self, new: &Self) {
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
        for key in old.labels.keys().chain(new.labels.keys()) {
            match new.labels.get(key) {
                value if value == old.labels.get(key) || key.starts_with(UPDATE_PREFIX) => {}
                _ if key == ROUTE => self.share_routes(&old.routes(), &new.routes()),
                Some(value) => drop(self.labels.insert(key.clone(), value.clone())),
                None => drop(self.labels.remove(key)),
            }
        }
    }

    /// Applies the differences between `old` and `new` to the routes of this spec. Each side keeps
    /// its own ports and protocols.
    fn share_routes(&mut self, old: &[Route], new: &[Route]) {
        let own = self.routes();
        let is_changed = |route: &Route| find_by_name(old, route) != find_by_name(new, route);
        let kept = own.iter().filter(|route| !is_changed(route));
        let mut routes: Vec<Route> = kept.cloned().collect();
        for route in new.iter().filter(|route| is_changed(route)) {
            // A new route with the same target as an existing route gets the target that the
            // existing route has on this side.
            let mut siblings = old.iter().filter(|other| other.has_target_of(route));
            let matching = find_by_name(&own, route)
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
    let labels = spec.labels.iter();
    labels.filter(|(key, _)| key.starts_with(UPDATE_PREFIX))
}

fn host_ports(spec: &ServiceSpec) -> impl Iterator<Item = &PublishedPort> {
    let ports = spec.endpoint.ports.iter();
    ports.filter(|port| port.mode == PublishMode::Host)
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

/// `own`, in which each secret that has a later version in `new` than in `old` gets that version.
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
