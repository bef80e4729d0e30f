//! The two sides of a service: which of them works, and which changes belong to both.
//!
//! During a deployment, one side is the spec and the other one the previous spec. A new image is a
//! version, and only concerns the spec. A new scale, route or version of a secret is shared, so
//! that a rollback does not undo it.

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
    /// The state of its deployment. If an earlier version has stored the service, it follows from
    /// the status.
    #[must_use]
    pub fn rollout(&self) -> Rollout {
        if let Some(stored) = self.rollout {
            return stored;
        }
        let working = match (self.trial, self.update_state()) {
            (Some(trial), _) if trial.state == TrialState::RolledBack => Working::Spec,
            (Some(_), _) | (_, Some(UpdateState::Updating | UpdateState::Paused)) => {
                let previous = self.previous_spec.as_ref();
                previous.map_or(Working::Neither, |_| Working::Previous)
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
        let previous = self.previous_spec.as_ref();
        previous.filter(|_| self.rollout().working == Working::Previous)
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
        // A route can be newer than the task, or than the version of swarmd that has created it.
        let fallback = self
            .fallback()
            .map(ServiceSpec::routes)
            .filter(|routes| !has_other_target(routes, &task.routes));
        let own = || task.routes.iter().chain(fallback.iter().flatten());
        let routes = self.spec.routes();
        let known = |route: &Route| own().find(|own| own.has_name_of(route));
        let other = |route: &Route| {
            // A route that the task does not know can be a further name for a port that it knows.
            let mut siblings = routes.iter().filter(|other| other.has_target_of(route));
            let own = known(route).or_else(|| siblings.find_map(known))?;
            (!own.has_target_of(route)).then(|| route.clone().with_target_of(own))
        };
        routes.iter().filter_map(other).collect()
    }

    /// Whether this spec gives up the deployment in progress for the tasks before it.
    pub(super) fn is_working_version(&self, spec: &ServiceSpec) -> bool {
        self.fallback().is_some_and(|working| !working.needs_other_tasks(spec))
    }

    /// The kind of a write of this spec.
    pub(super) fn event_of(&self, new: &ServiceSpec) -> Event {
        let old = &self.spec;
        let mut with_secrets = old.clone();
        with_secrets.task = rotated(&old.task, &old.task, &new.task);
        // The version that works may not be able to use a secret that is being deployed.
        let is_deployed_secret = self.fallback().is_some_and(|working| {
            let mut deployed = working.task.later_secrets(&old.task);
            deployed.any(|(id, _)| old.task.later_secrets(&new.task).any(|(other, _)| other == id))
        });
        // A first route or port replaces tasks, like a restart. During a deployment, both sides
        // need it.
        let is_version = match self.fallback() {
            Some(_) => with_secrets.is_other_version(new),
            None => with_secrets.needs_other_tasks(new),
        };
        if new == old {
            Event::Same
        } else if is_deployed_secret || is_version {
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
        self.is_other_version(new) || new.needs_ingress() && !self.needs_ingress()
    }

    fn is_other_version(&self, new: &Self) -> bool {
        self.task != new.task
            || has_other_target(&self.routes(), &new.routes())
            || !host_ports(self).eq(host_ports(new))
    }

    /// Whether visitors get the same from both, so that a trial of one also speaks for the other.
    #[must_use]
    pub fn is_same_release(&self, other: &Self) -> bool {
        let unforced =
            TaskSpec { force_update: self.task.force_update, ..TaskSpec::clone(&other.task) };
        unforced.is_same_work(&self.task) && !has_other_target(&self.routes(), &other.routes())
    }

    /// Applies the differences between `old` and `new` that are neither a version nor settings of
    /// its deployment.
    pub(super) fn share(&mut self, old: &Self, new: &Self) {
        fn follow<T: Clone + PartialEq>(own: &mut T, old: &T, new: &T) {
            if old != new {
                own.clone_from(new);
            }
        }
        self.task = rotated(&self.task, &old.task, &new.task);
        follow(&mut self.mode, &old.mode, &new.mode);
        follow(&mut self.depends_on, &old.depends_on, &new.depends_on);
        let config = &mut self.rollback_config;
        follow(config, &old.rollback_config, &new.rollback_config);
        let endpoint = &mut self.endpoint;
        follow(&mut endpoint.mode, &old.endpoint.mode, &new.endpoint.mode);
        let affinity = &mut endpoint.affinity;
        follow(affinity, &old.endpoint.affinity, &new.endpoint.affinity);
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
        let is_changed = |route: &Route| find(old, route) != find(new, route);
        let kept = own.iter().filter(|route| !is_changed(route));
        let mut routes: Vec<Route> = kept.cloned().collect();
        for route in new.iter().filter(|route| is_changed(route)) {
            // A further name for a port of the other side leads to the corresponding one of this
            // side.
            let mut siblings = old.iter().filter(|other| other.has_target_of(route));
            let like = find(&own, route).or_else(|| siblings.find_map(|other| find(&own, other)));
            for other in routes.iter_mut().filter(|other| other.host == route.host) {
                other.tls = route.tls.clone();
            }
            routes.push(route.clone().with_target_of(like.unwrap_or(route)));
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

fn find<'r>(routes: &'r [Route], like: &Route) -> Option<&'r Route> {
    routes.iter().find(|route| route.has_name_of(like))
}

/// Whether a route is in both lists, with another port or protocol.
fn has_other_target(routes: &[Route], others: &[Route]) -> bool {
    let differs = |route| find(others, route).is_some_and(|other| !other.has_target_of(route));
    routes.iter().any(differs)
}

/// `own` with the secrets of which `new` has a later version than `old`.
fn rotated(own: &Arc<TaskSpec>, old: &TaskSpec, new: &TaskSpec) -> Arc<TaskSpec> {
    let mut own = Arc::clone(own);
    for (id, version) in old.later_secrets(new) {
        let secrets = Arc::make_mut(&mut own).container.secrets.iter_mut();
        for secret in secrets.filter(|secret| secret.secret_id == id) {
            secret.version = version;
        }
    }
    own
}

/// Adds and removes published ports. Each side keeps its own target of a port that stays.
fn share_ports(own: &mut Vec<PublishedPort>, old: &[PublishedPort], new: &[PublishedPort]) {
    let has = |ports: &[PublishedPort], port: &PublishedPort| {
        ports.iter().any(|other| match port.published_port {
            0 => other == port,
            number => other.published_port == number && other.protocol == port.protocol,
        })
    };
    own.retain(|port| has(new, port) || !has(old, port));
    for port in new {
        if !has(old, port) && !has(own, port) {
            own.push(port.clone());
        }
    }
}

#[cfg(test)]
mod tests;
