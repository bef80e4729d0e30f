//! The containers of an application on this node: which ones exist, and which ones must change.

use compose::{
    Container, NUMBER_LABEL, ONE_OFF_LABEL, PROJECT_LABEL, Project, Pull, SERVICE_LABEL, Service,
};
use prost::Message as _;
use proto::daemon::ListVolumesRequest;
use proto::local;
use proto::local::{CreateRequest, ListRequest, RemoveRequest, StopRequest};
use types::container_spec::MountKind;

use super::{contents, network};
use crate::connect::Connection;
use crate::container::foreground;
use crate::container::ls::is_running;
use crate::container::new::{Image, PullPolicy};
use crate::error::Error;
use crate::object;
use crate::output;

/// Label with a digest of the settings of a container, as in Docker Compose.
const HASH_LABEL: &str = "com.docker.compose.config-hash";

/// A project and the daemon that runs it.
pub(super) struct Application {
    pub(super) connection: Connection,
    pub(super) project: Project,
}

/// Options of `up` that affect each container.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct UpOptions {
    pub(super) is_forced: bool,
    pub(super) is_quiet: bool,
}

impl Application {
    /// Checks that external volumes exist, because a container would create an empty one. Then creates the
    /// networks.
    pub(super) async fn prepare(&self) -> Result<(), Error> {
        let external = self.project.external_volumes();
        if !external.is_empty() {
            let mut volumes = self.connection.volumes()?;
            let listed = volumes.list(ListVolumesRequest::default()).await?;
            let volumes = listed.into_inner().volumes;
            let is_missing = |name: &&String| volumes.iter().all(|it| it.name != **name);
            if let Some(name) = external.iter().find(is_missing) {
                return Err(Error::Failed(format!(
                    "volume {name:?} does not exist: create it with \"swarmctl volume create {name}\""
                )));
            }
        }
        network::create(&self.connection, &self.project).await
    }

    /// Makes the containers of a service match the files, and starts them.
    pub(super) async fn up(&self, service: &Service, options: UpOptions) -> Result<(), Error> {
        for dependency in service.dependencies() {
            self.wait_for(dependency).await?;
        }
        let mut existing = self.containers_of(&service.name).await?;
        for number in 1..=service.scale() {
            let number_text = number.to_string();
            let is_same = |it: &local::Container| it.labels.get(NUMBER_LABEL) == Some(&number_text);
            let found = existing.iter().position(is_same);
            let found = found.map(|index| existing.swap_remove(index));
            let container = self.project.container(service, number);
            Box::pin(self.ensure(service, container, found, options)).await?;
        }
        for surplus in existing {
            self.remove(&surplus, false).await?;
        }
        Ok(())
    }

    async fn ensure(
        &self,
        service: &Service,
        mut container: Container,
        found: Option<local::Container>,
        options: UpOptions,
    ) -> Result<(), Error> {
        contents::write(&self.project.name, &mut container)?;
        let hash = set_hash(&mut container);
        let mut image = self.image(service, &container, options)?;
        if let Some(found) = found {
            image.pull_always().await?;
            let current = image.inspect().await?;
            let is_same_image = current.is_some_and(|it| it["Id"] == found.image_id.as_str());
            let is_same = found.labels.get(HASH_LABEL) == Some(&hash) && is_same_image;
            if is_same && !options.is_forced {
                if is_running(&found) {
                    output::note(format_args!("Container {} is up to date", found.name));
                    return Ok(());
                }
                return self.start(&found.id, &found.name).await;
            }
            self.keep_volumes(&found.id, &mut container).await?;
            self.remove(&found, false).await?;
        } else {
            image.pull_always().await?;
        }
        let created = self.create(&mut image, container).await?;
        self.start(&created.id, &created.name).await
    }

    pub(super) fn image(
        &self,
        service: &Service,
        container: &Container,
        options: UpOptions,
    ) -> Result<Image, Error> {
        let policy = match service.pull {
            Pull::Missing => PullPolicy::Missing,
            Pull::Always => PullPolicy::Always,
            Pull::Never => PullPolicy::Never,
        };
        let name = &container.spec.task.container.image;
        Image::new(&self.connection, name, policy, options.is_quiet)
    }

    pub(super) async fn create(
        &self,
        image: &mut Image,
        container: Container,
    ) -> Result<local::CreateResponse, Error> {
        let request = CreateRequest {
            name: container.name,
            spec: Some((&container.spec).into()),
        };
        image.create(&self.connection, request).await
    }

    async fn start(&self, id: &str, name: &str) -> Result<(), Error> {
        let started = foreground::start(&self.connection, id).await;
        // The error of a program has an exit code that is only meaningful for a single container.
        started.map_err(|error| Error::Failed(format!("container {name}: {error}")))?;
        output::note(format_args!("Container {name} started"));
        Ok(())
    }

    /// Gives a container the unnamed volumes of the one that it replaces, because they have its data.
    async fn keep_volumes(&self, id: &str, container: &mut Container) -> Result<(), Error> {
        let document = object::container(&mut self.connection.container(id)?, false).await?;
        let task = std::sync::Arc::make_mut(&mut container.spec.task);
        let mounts = &mut task.container.mounts;
        for old in document["Mounts"].as_array().into_iter().flatten() {
            let text = |key: &str| old[key].as_str().unwrap_or_default();
            let target = types::container_spec::plain_path(text("Destination"));
            if text("Type") != "volume" || text("Name").is_empty() {
                continue;
            }
            let mut given = mounts.iter_mut();
            match given.find(|it| types::container_spec::plain_path(&it.target) == target) {
                Some(mount) if mount.kind == MountKind::Volume && mount.source.is_empty() => {
                    text("Name").clone_into(&mut mount.source);
                }
                Some(_) => {}
                None => mounts.push(types::container_spec::Mount {
                    kind: MountKind::Volume,
                    source: text("Name").to_owned(),
                    target: target.into(),
                    ..types::container_spec::Mount::default()
                }),
            }
        }
        Ok(())
    }

    async fn remove(&self, container: &local::Container, with_volumes: bool) -> Result<(), Error> {
        remove(&self.connection, container, with_volumes).await
    }

    /// The containers of a service, without those of `compose run`.
    pub(super) async fn containers_of(
        &self,
        service: &str,
    ) -> Result<Vec<local::Container>, Error> {
        let mut all = containers(&self.connection, &self.project.name).await?;
        all.retain(|container| service_of(container) == Some(service));
        Ok(all)
    }

    /// Removes containers of services that the files no longer have, or reports them.
    pub(super) async fn remove_orphans(&self, is_removed: bool) -> Result<(), Error> {
        for container in containers(&self.connection, &self.project.name).await? {
            let is_known = |service: &str| self.project.has_service(service);
            if service_of(&container).is_none_or(is_known) {
                continue;
            }
            if is_removed {
                self.remove(&container, false).await?;
                continue;
            }
            output::note(format_args!(
                "warning: container {} belongs to no service of the files: use --remove-orphans",
                container.name
            ));
        }
        Ok(())
    }
}

/// The service of a container, unless it is one of `compose run`.
pub(super) fn service_of(container: &local::Container) -> Option<&str> {
    let is_one_off = container
        .labels
        .get(ONE_OFF_LABEL)
        .is_some_and(|it| it == "True");
    let service = container.labels.get(SERVICE_LABEL)?;
    (!is_one_off).then_some(service)
}

/// Adds a digest of the settings to the labels, and returns it.
fn set_hash(container: &mut Container) -> String {
    let spec = local::ContainerSpec::from(&container.spec);
    let hash = oci::Digest::of(&spec.encode_to_vec()).hex();
    let task = std::sync::Arc::make_mut(&mut container.spec.task);
    task.container
        .labels
        .insert(HASH_LABEL.to_owned(), hash.clone());
    hash
}

/// All containers of a project, running or not, sorted by name.
pub(super) async fn containers(
    connection: &Connection,
    project: &str,
) -> Result<Vec<local::Container>, Error> {
    let request = ListRequest {
        all: true,
        with_size: false,
    };
    let listed = connection.local_containers()?.list(request).await?;
    let mut containers = listed.into_inner().containers;
    let is_own =
        |it: &local::Container| it.labels.get(PROJECT_LABEL).is_some_and(|it| it == project);
    containers.retain(|container| !container.is_task && is_own(container));
    containers.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(containers)
}

/// Stops and removes a container.
pub(super) async fn remove(
    connection: &Connection,
    container: &local::Container,
    with_volumes: bool,
) -> Result<(), Error> {
    let mut containers = connection.local_containers()?;
    let stop = StopRequest {
        key: container.id.clone(),
        ..StopRequest::default()
    };
    containers.stop(stop).await?;
    let remove = RemoveRequest {
        key: container.id.clone(),
        force: true,
        with_volumes,
        ..RemoveRequest::default()
    };
    containers.remove(remove).await?;
    output::note(format_args!("Container {} removed", container.name));
    Ok(())
}
