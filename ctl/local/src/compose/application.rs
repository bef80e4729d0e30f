//! The containers of an application on this node.
//!
//! An orphan is a container of a service that the compose files no longer have. A one-off container
//! comes from `compose run`. To replace a container, `up` creates the new one under a temporary
//! name, stops and renames the old one, and removes it once the new one runs ([`super::change`]).

use std::fs::{File, TryLockError};
use std::time::Duration;

use clap::Args;
use compose::{
    Hooks, NUMBER_LABEL, ONE_OFF_LABEL, PROJECT_LABEL, Project, Pull, SERVICE_LABEL, Service,
};
use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::output;
use proto::local;
use proto::local::{
    CreateRequest, ListRequest, RemoveRequest, RenameRequest, RestartRequest, StopRequest,
};
use syntax::duration::grace_period;

use super::{hooks, network, volumes};
use crate::build::project::{BuiltServices, build, needs_build};
use crate::container::new::{Image, PullPolicy};
use crate::volume::paths::{writing_tasks, written_paths};

/// Suffix of a new container while the old container still has its name. The new one has never run.
pub(super) const NEW_SUFFIX: &str = ".replacement";
/// Suffix of an old, stopped container until the new one runs.
pub(super) const OLD_SUFFIX: &str = ".replaced";

const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The time that containers have to stop.
#[derive(Args, Clone, Copy, Debug, Default)]
pub(super) struct Timeout {
    /// Seconds to wait before killing a container (-1 = forever) [default: its stop_grace_period]
    #[arg(short, long, value_name = "SECONDS", value_parser = grace_period, allow_hyphen_values = true)]
    timeout: Option<Duration>,
}

impl Timeout {
    fn nanos(self) -> Option<u64> {
        self.timeout.map(|timeout| u64::try_from(timeout.as_nanos()).unwrap_or(u64::MAX))
    }
}

/// A project and the daemon that runs it.
pub(super) struct Application {
    pub(super) connection: Connection,
    pub(super) project: Project,
}

impl Application {
    /// Fails if one of these services would mount a volume that a service of the swarm owns. Warns of
    /// the bind mounts that tasks use.
    pub(super) async fn check_volume_owners(&self, services: &[&Service]) -> Result<(), Error> {
        let tasks: Vec<_> =
            services.iter().map(|service| self.project.container(service, 1).spec.task).collect();
        let paths = written_paths(tasks.iter().map(|task| &**task));
        output::warnings(&writing_tasks(&self.connection, &paths).await?);
        let mounts = tasks.iter().flat_map(|task| &task.container.mounts);
        let mounted = mounts.map(|mount| mount.source.clone()).collect();
        volumes::check_owners(&self.connection, Some(&self.project), &mounted).await
    }

    pub(super) async fn check_volumes_and_create_networks(&self) -> Result<(), Error> {
        volumes::check_external(&self.connection, &self.project).await?;
        network::create(&self.connection, &self.project).await
    }

    pub(super) fn image(&self, service: &Service, is_quiet: bool) -> Result<Image, Error> {
        self.named_image(service.image(), service.pull, is_quiet)
    }

    pub(super) fn named_image(
        &self,
        name: &str,
        pull: Pull,
        is_quiet: bool,
    ) -> Result<Image, Error> {
        let (policy, age_max) = match pull {
            Pull::Missing => (PullPolicy::Missing, None),
            Pull::After(age) => (PullPolicy::Missing, Some(age)),
            Pull::Always => (PullPolicy::Always, None),
            Pull::Never => (PullPolicy::Never, None),
        };
        Ok(Image::new(&self.connection, name, policy, is_quiet)?.with_age_max(age_max))
    }

    pub(super) async fn create(
        &self,
        image: &Image,
        container: compose::Container,
    ) -> Result<local::CreateResponse, Error> {
        let request = CreateRequest { name: container.name, spec: Some((&container.spec).into()) };
        image.create_container(&self.connection, request).await
    }

    /// Builds the images of services. A service whose sources are missing uses its existing image,
    /// unless `requires_sources` makes that an error.
    pub(super) async fn build_images(
        &self,
        services: &[&Service],
        requires_sources: bool,
        is_quiet: bool,
    ) -> Result<(), Error> {
        let flags: &[&str] = if is_quiet { &["--quiet"] } else { &[] };
        let mut built = BuiltServices::default();
        for service in services {
            if requires_sources || needs_build(&self.connection, service).await? {
                build(&self.connection, &self.project, service, flags, &mut built).await?;
            }
        }
        Ok(())
    }

    /// Applies `--pull` to all services. For an image that is built here, `always` becomes
    /// `missing`, so that a download does not replace the result of the build.
    pub(super) fn set_pull_policy(&mut self, policy: PullPolicy) {
        for service in &mut self.project.services {
            service.pull = match policy {
                PullPolicy::Always if service.build.is_none() => Pull::Always,
                PullPolicy::Always | PullPolicy::Missing => Pull::Missing,
                PullPolicy::Never => Pull::Never,
            };
        }
    }

    pub(super) async fn restart(
        &self,
        container: &local::Container,
        timeout: Timeout,
    ) -> Result<(), Error> {
        self.pre_stop(container).await;
        let request = RestartRequest {
            key: container.id.clone(),
            grace_period: timeout.nanos(),
            ..RestartRequest::default()
        };
        self.connection.local_containers()?.restart(request).await?;
        output::note(format_args!("Container {} restarted", container.name));
        let commands =
            hooks_of(&self.project, container).map_or(&[][..], |hooks| &hooks.post_start);
        hooks::post_start(&self.connection, commands, &container.id, &container.name).await
    }

    pub(super) async fn pre_stop(&self, container: &local::Container) {
        hooks::pre_stop(&self.connection, hooks_of(&self.project, container), container).await;
    }

    pub(super) async fn rename(&self, id: &str, name: &str) -> Result<(), Error> {
        let request = RenameRequest { key: id.to_owned(), name: name.to_owned() };
        self.connection.local_containers()?.rename(request).await?;
        Ok(())
    }

    /// The containers of a service, without those of `compose run`.
    pub(super) async fn containers_of(
        &self,
        service: &str,
    ) -> Result<Vec<local::Container>, Error> {
        let mut containers = service_containers(&self.connection, &self.project.name).await?;
        containers.retain(|container| service_of(container) == Some(service));
        Ok(containers)
    }

    /// Locks the project directory, so that only one command at a time replaces containers, and
    /// cleans up after a command that was killed. The lock lasts until the returned file is closed.
    /// If the directory cannot be opened or locked, the command continues without a lock.
    pub(super) async fn lock_project(&self) -> Result<Option<File>, Error> {
        let directory = File::open(&self.project.directory).ok();
        // Takes the lock if it is free, and returns true if another command holds it.
        let try_lock_is_blocked =
            |file: &File| matches!(file.try_lock(), Err(TryLockError::WouldBlock));
        if directory.as_ref().is_some_and(try_lock_is_blocked) {
            output::note("Waiting for another compose command in this directory");
            while directory.as_ref().is_some_and(try_lock_is_blocked) {
                tokio::time::sleep(LOCK_RETRY_INTERVAL).await;
            }
        }
        self.recover().await?;
        Ok(directory)
    }

    /// Removes the leftovers of an interrupted `up`. Old containers that it had renamed, but not
    /// yet replaced, get their names back.
    async fn recover(&self) -> Result<(), Error> {
        let all = project_containers(&self.connection, &self.project.name).await?;
        for container in all.iter().filter(|container| service_of(container).is_some()) {
            if is_leftover(container, &all) {
                remove(&self.connection, container, AnonymousVolumes::Keep).await?;
            } else if let Some(original) = container.name.strip_suffix(OLD_SUFFIX) {
                // `up` also renames orphans, and another service can have taken such a name since.
                let name = if all.iter().any(|other| other.name == original) {
                    displaced_name(original, &container.id)
                } else {
                    original.to_owned()
                };
                self.rename(&container.id, &name).await?;
            }
        }
        Ok(())
    }

    /// The containers of services that the files do not have, in any profile.
    pub(super) async fn orphans(&self) -> Result<Vec<local::Container>, Error> {
        let mut all = project_containers(&self.connection, &self.project.name).await?;
        let is_unknown = |service: &str| !self.project.has_service(service);
        all.retain(|container| service_of(container).is_some_and(is_unknown));
        Ok(all)
    }
}

/// A new name, with 8 digits of its ID, for an orphan whose name another container has taken. It
/// cannot stay `NAME.replaced`, because the other container gets that name when it is replaced.
pub(super) fn displaced_name(name: &str, id: &str) -> String {
    format!("{name}.{id:.8}")
}

pub(super) fn warn_of_orphan(container: &local::Container) {
    output::note(format_args!(
        "warning: container {} belongs to no service of the files: use --remove-orphans",
        container.name
    ));
}

/// The service of a container, unless it is one of `compose run`.
pub(super) fn service_of(container: &local::Container) -> Option<&str> {
    let service = container.labels.get(SERVICE_LABEL)?;
    (!is_one_off(container)).then_some(service)
}

/// The hooks of a container; `None` if it belongs to no service of the project.
pub(super) fn hooks_of<'p>(
    project: &'p Project,
    container: &local::Container,
) -> Option<&'p Hooks> {
    let name = service_of(container)?;
    project.services.iter().find(|service| service.name == name).map(|service| &service.hooks)
}

/// Whether `compose run` has created a container. Docker Compose writes the value with a capital.
pub(super) fn is_one_off(container: &local::Container) -> bool {
    container.labels.get(ONE_OFF_LABEL).is_some_and(|value| value == "True")
}

/// The number of a container in its service, from 1.
pub(super) fn number_of(container: &local::Container) -> Option<u64> {
    container.labels.get(NUMBER_LABEL)?.parse().ok()
}

/// Whether a container is a by-product of a replacement: a new container that never got its name,
/// or an old one whose successor has taken over.
fn is_leftover(container: &local::Container, all: &[local::Container]) -> bool {
    let is_successor = |other: &local::Container| {
        (service_of(other), number_of(other)) == (service_of(container), number_of(container))
            && !other.name.ends_with(OLD_SUFFIX)
            && !other.name.ends_with(NEW_SUFFIX)
    };
    container.name.ends_with(NEW_SUFFIX)
        || (container.name.ends_with(OLD_SUFFIX) && all.iter().any(is_successor))
}

/// All containers of this node without a task, running or not, sorted by name.
pub(super) async fn all_local_containers(
    connection: &Connection,
) -> Result<Vec<local::Container>, Error> {
    let request = ListRequest { all: true, ..ListRequest::default() };
    let mut containers = connection.local_containers()?.list(request).await?.containers;
    containers.retain(|container| !container.is_task);
    containers.sort_by(|left, right| left.name.cmp(&right.name));
    Ok(containers)
}

pub(super) async fn project_containers(
    connection: &Connection,
    project: &str,
) -> Result<Vec<local::Container>, Error> {
    let mut containers = all_local_containers(connection).await?;
    containers.retain(|container| is_of_project(project, container.labels.get(PROJECT_LABEL)));
    Ok(containers)
}

/// The containers of all services of a project, without those of `compose run`.
pub(super) async fn service_containers(
    connection: &Connection,
    project: &str,
) -> Result<Vec<local::Container>, Error> {
    let all = project_containers(connection, project).await?;
    let current = all
        .iter()
        .filter(|container| service_of(container).is_some() && !is_leftover(container, &all));
    Ok(current.cloned().collect())
}

/// Whether `label`, the value of [`PROJECT_LABEL`] on an object, is the name of `project`.
pub(super) fn is_of_project(project: &str, label: Option<&String>) -> bool {
    label.is_some_and(|name| name == project)
}

pub(super) async fn stop(connection: &Connection, id: &str, timeout: Timeout) -> Result<(), Error> {
    let request =
        StopRequest { key: id.to_owned(), grace_period: timeout.nanos(), ..StopRequest::default() };
    connection.local_containers()?.stop(request).await?;
    Ok(())
}

/// Whether the anonymous volumes of a container are removed with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AnonymousVolumes {
    Keep,
    Remove,
}

impl AnonymousVolumes {
    /// The meaning of the flag `--volumes`.
    pub(super) fn of_flag(is_set: bool) -> Self {
        if is_set { Self::Remove } else { Self::Keep }
    }
}

pub(super) async fn remove_silently(
    connection: &Connection,
    id: &str,
    anonymous: AnonymousVolumes,
) -> Result<(), Error> {
    stop(connection, id, Timeout::default()).await?;
    let with_volumes = anonymous == AnonymousVolumes::Remove;
    let request =
        RemoveRequest { key: id.to_owned(), force: true, with_volumes, ..RemoveRequest::default() };
    connection.local_containers()?.remove(request).await?;
    Ok(())
}

/// Stops and removes a container, and prints a message.
pub(super) async fn remove(
    connection: &Connection,
    container: &local::Container,
    anonymous: AnonymousVolumes,
) -> Result<(), Error> {
    remove_silently(connection, &container.id, anonymous).await?;
    output::note(format_args!("Container {} removed", container.name));
    Ok(())
}
