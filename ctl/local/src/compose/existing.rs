//! The containers that an application has, for commands that create none.

use std::collections::BTreeMap;

use compose::{Hooks, Project};
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::output;
use futures::future::join_all;
use proto::local::{Container, KillRequest};

use super::application::{Application, Timeout, number_of, service_containers, service_of, stop};
use super::hooks;
use super::project::{ProjectFlags, is_selected};
use crate::container::ls::is_running;

pub(super) struct Existing {
    pub(super) connection: Connection,
    /// The containers in start order. Those of one level only depend on earlier levels.
    levels: Vec<Vec<Container>>,
    /// The hooks of each service; empty without the files.
    hooks: BTreeMap<String, Hooks>,
}

impl Existing {
    /// The containers of the named services, or of all if `services` is empty.
    pub(super) async fn find(
        host: &Host,
        flags: &ProjectFlags,
        services: &[String],
    ) -> Result<Self, Error> {
        let (all, _project) = Self::with_project(host, flags, services).await?;
        Ok(all.only(services))
    }

    /// The containers of all enabled services, and the project if its files can be read. With
    /// `--project-name` and no flag that selects files, all service containers with that project's
    /// label count, because the files in the directory can belong to another project.
    pub(super) async fn with_project(
        host: &Host,
        flags: &ProjectFlags,
        services: &[String],
    ) -> Result<(Self, Option<Project>), Error> {
        let name = flags.explicit_name(host).await?;
        let opened = flags.open_without_secrets(host, services).await;
        let Some(name) = name.filter(|_| !flags.has_file_flags()) else {
            let application = opened?;
            return Ok((Self::of(&application).await?, Some(application.project)));
        };
        let (connection, project) = match opened {
            Ok(application) => (application.connection, Some(application.project)),
            Err(_) => (host.connect().await?, None),
        };
        let mut remaining = service_containers(&connection, &name).await?;
        let exists = |service: &str| {
            remaining.iter().any(|container| service_of(container) == Some(service))
        };
        let unknown = services.iter().find(|service| !exists(service));
        if let (Some(service), None) = (unknown, &project) {
            return Err(Error::Usage(format!(
                "project {name} has no container of a service {service:?}"
            )));
        }
        let mut levels = match &project {
            Some(project) => take_in_start_order(project, &mut remaining),
            None => vec![],
        };
        // Without files, the order of creation is a valid start order: a container is created after
        // those whose namespaces it shares.
        remaining.sort_by_key(|container| container.created);
        levels.push(remaining);
        let hooks = project.as_ref().map(hooks_by_service).unwrap_or_default();
        Ok((Self { connection, levels, hooks }, project))
    }

    /// The containers of all enabled services: those without a profile, or with an active one.
    pub(super) async fn of(application: &Application) -> Result<Self, Error> {
        let connection = application.connection.clone();
        let project = &application.project;
        let mut all = service_containers(&connection, &project.name).await?;
        let levels = take_in_start_order(project, &mut all);
        Ok(Self { connection, levels, hooks: hooks_by_service(project) })
    }

    /// Keeps the containers of the named services, or all of them if `services` is empty.
    pub(super) fn only(mut self, services: &[String]) -> Self {
        for level in &mut self.levels {
            level.retain(|item| is_selected(services, service_of(item).unwrap_or_default()));
        }
        self
    }

    /// The containers, in the order in which they start.
    pub(super) fn containers(&self) -> impl Iterator<Item = &Container> {
        self.levels.iter().flatten()
    }

    /// The container with this number in a service, or its first one.
    pub(super) fn container(&self, service: &str, index: Option<u64>) -> Result<&Container, Error> {
        let matching = self.containers().filter(|container| {
            service_of(container) == Some(service)
                && (index.is_none() || number_of(container) == index)
        });
        let first = matching.min_by_key(|container| number_of(container));
        first.ok_or_else(|| {
            Error::Failed(format!(
                "service {service:?} has no container {}: run \"swarmctl compose up -d {service}\"",
                index.unwrap_or(1)
            ))
        })
    }

    /// Stops the running containers, dependents first. A failure does not prevent the other stops.
    pub(super) async fn stop(&self, timeout: Timeout) -> Result<(), Error> {
        let mut errors = vec![];
        for level in self.levels.iter().rev() {
            let running = level.iter().filter(|container| is_running(container));
            let stops = running.map(|container| self.stop_one(container, timeout));
            errors.extend(join_all(stops).await.into_iter().filter_map(Result::err));
        }
        Error::join(errors)
    }

    pub(super) fn hooks_of(&self, container: &Container) -> Option<&Hooks> {
        self.hooks.get(service_of(container)?)
    }

    async fn stop_one(&self, container: &Container, timeout: Timeout) -> Result<(), Error> {
        hooks::pre_stop(&self.connection, self.hooks_of(container), container).await;
        stop(&self.connection, &container.id, timeout).await?;
        output::note(format_args!("Container {} stopped", container.name));
        Ok(())
    }

    /// Sends a signal to the running containers.
    pub(super) async fn kill(&self, signal: &str) -> Result<(), Error> {
        let client = self.connection.local_containers()?;
        if !self.containers().any(is_running) {
            output::note("No container to kill");
        }
        let mut errors = vec![];
        for container in self.containers().filter(|container| is_running(container)) {
            let request = KillRequest { key: container.id.clone(), signal: signal.to_owned() };
            match client.kill(request).await {
                Ok(_) => output::note(format_args!("Container {} killed", container.name)),
                Err(status) => errors.push(status.into()),
            }
        }
        Error::join(errors)
    }
}

fn hooks_by_service(project: &Project) -> BTreeMap<String, Hooks> {
    project.services.iter().map(|service| (service.name.clone(), service.hooks.clone())).collect()
}

/// Moves the containers of the enabled services out of `all`, grouped into levels in start order.
pub(super) fn take_in_start_order(
    project: &Project,
    all: &mut Vec<Container>,
) -> Vec<Vec<Container>> {
    let mut levels = vec![];
    for level in project.start_levels() {
        let is_in_level = |name: &str| level.iter().any(|service| service.name == name);
        let in_level =
            all.extract_if(.., |container| service_of(container).is_some_and(is_in_level));
        levels.push(in_level.collect());
    }
    levels
}
