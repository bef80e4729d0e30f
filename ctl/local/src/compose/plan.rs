//! The first half of `up`: finds the containers that must change, and creates their replacements.
//! Nothing stops yet, so a missing image or an invalid setting does no harm.

use std::collections::{BTreeMap, BTreeSet};

use compose::{Container, Service};
use ctl_client::error::Error;
use ctl_client::output::object;
use proto::local;
use types::container_spec::{Mount, MountKind};
use types::local::{LocalSpec, NetworkMode};

use super::application::{Application, NEW_SUFFIX, Timeout, all_local_containers, number_of};
use super::{labels, volumes};
use crate::container::ls::is_running;
use crate::container::new::Image;

#[derive(Debug, Default)]
pub(super) struct UpOptions {
    /// Whether containers are replaced although their settings are unchanged.
    pub(super) always_replaces: bool,
    /// Whether existing containers stay although their settings have changed.
    pub(super) never_replaces: bool,
    /// Whether services start without waiting for dependencies that this `up` does not start.
    pub(super) skips_dependencies: bool,
    /// Whether the progress of image downloads is hidden.
    pub(super) is_quiet: bool,
    pub(super) timeout: Timeout,
    /// Containers of removed services. They stop first, to free their ports and names.
    pub(super) orphans: Vec<local::Container>,
}

/// The change of one container.
pub(super) struct Step<'a> {
    pub(super) service: &'a Service,
    /// Whether this `up` is for the service. Otherwise, only a change of a dependency affects it.
    pub(super) is_selected: bool,
    pub(super) old: Option<local::Container>,
    pub(super) action: Action,
}

pub(super) enum Action {
    /// The old container stays, and is started unless it runs.
    Keep,
    Restart,
    Remove,
    Create(NewContainer),
}

/// A container that has not run yet.
pub(super) struct NewContainer {
    pub(super) id: String,
    /// Its number in the service, from 1.
    pub(super) number: u64,
    /// The name that it must have when it starts.
    pub(super) name: String,
    /// Whether it already has that name. Otherwise, its name ends with [`NEW_SUFFIX`].
    pub(super) has_final_name: bool,
    /// Whether it has a writable volume or bind mount, or the volumes of another container.
    pub(super) has_writable_data: bool,
}

impl Step<'_> {
    pub(super) fn new_container(&self) -> Option<&NewContainer> {
        match &self.action {
            Action::Create(new) => Some(new),
            Action::Keep | Action::Restart | Action::Remove => None,
        }
    }

    pub(super) fn adds_writable_data(&self) -> bool {
        self.new_container().is_some_and(|new| new.has_writable_data)
    }

    pub(super) fn was_running(&self) -> bool {
        self.old.as_ref().is_some_and(is_running)
    }

    /// Whether the `other` service joins a namespace (network, PID or IPC) of this step's service.
    pub(super) fn owns_namespaces_of(&self, other: &Service) -> bool {
        other.namespace_owners().any(|name| name == self.service.name)
    }

    /// Whether a later service must be replaced, because it refers to the container that this step
    /// replaces. A reference such as `volumes_from` always means container number 1 of a service.
    fn outdates(&self, other: &Service) -> bool {
        self.new_container().is_some_and(|new| new.number == 1)
            && other.references().any(|name| name == self.service.name)
    }

    /// Whether the running containers of a later service must restart because of this step.
    pub(super) fn restarts(&self, other: &Service) -> bool {
        match self.action {
            // A stopped container gets new namespaces when it starts.
            Action::Keep => !self.was_running() && self.owns_namespaces_of(other),
            Action::Remove => false,
            Action::Restart | Action::Create(_) => {
                self.old.is_some() && other.restarts_with(&self.service.name)
            }
        }
    }
}

/// The steps of an `up`, in their order.
pub(super) struct Plan<'a> {
    pub(super) steps: Vec<Step<'a>>,
    application: &'a Application,
    options: &'a UpOptions,
    /// The IDs that the names of containers will have after these steps.
    ids_by_name: BTreeMap<String, String>,
    /// Names that old containers and orphans still have, so that a new container needs a suffix.
    occupied_names: BTreeSet<String>,
}

impl<'a> Plan<'a> {
    pub(super) fn new(application: &'a Application, options: &'a UpOptions) -> Self {
        Self {
            steps: vec![],
            application,
            options,
            ids_by_name: BTreeMap::new(),
            occupied_names: options.orphans.iter().map(|orphan| orphan.name.clone()).collect(),
        }
    }

    /// Adds steps for the `selected` services, and for running containers of others that they
    /// affect. After an error, `steps` has the containers created so far, for their removal.
    pub(super) async fn add_steps(&mut self, selected: &[&Service]) -> Result<(), Error> {
        let all = all_local_containers(&self.application.connection).await?;
        self.ids_by_name = all.into_iter().map(|local| (local.name, local.id)).collect();
        for service in self.application.project.start_order() {
            let existing = self.application.containers_of(&service.name).await?;
            self.occupied_names.extend(existing.iter().map(|container| container.name.clone()));
            if selected.iter().any(|other| other.name == service.name) {
                self.add_selected(service, existing).await?;
            } else {
                self.add_affected(service, existing).await?;
            }
        }
        Ok(())
    }

    async fn add_selected(
        &mut self,
        service: &'a Service,
        mut existing: Vec<local::Container>,
    ) -> Result<(), Error> {
        let is_outdated = self.steps.iter().any(|step| step.outdates(service));
        let must_restart = self.steps.iter().any(|step| step.restarts(service));
        let image = self.application.image(service, self.options.is_quiet)?;
        if service.scale() > 0 {
            image.pull_by_policy().await?;
        }
        for number in 1..=service.scale() {
            let index = existing.iter().position(|old| number_of(old) == Some(number));
            let old = index.map(|index| existing.swap_remove(index));
            let wanted = self.wanted_container(service, number)?;
            let is_kept = match &old {
                Some(_) if self.options.never_replaces => true,
                Some(old) if !is_outdated && !self.options.always_replaces => {
                    self.is_current(service, old, &wanted, &image).await?
                }
                Some(_) | None => false,
            };
            let action = if !is_kept {
                self.create(service, wanted, number, old.as_ref(), &image).await?
            } else if must_restart && old.as_ref().is_some_and(is_running) {
                Action::Restart
            } else {
                Action::Keep
            };
            self.steps.push(Step { service, is_selected: true, old, action });
        }
        for surplus in existing {
            let old = Some(surplus);
            self.steps.push(Step { service, is_selected: true, old, action: Action::Remove });
        }
        Ok(())
    }

    /// Adds steps for a service that is not selected, if earlier steps affect its containers.
    async fn add_affected(
        &mut self,
        service: &'a Service,
        existing: Vec<local::Container>,
    ) -> Result<(), Error> {
        let is_outdated = self.steps.iter().any(|step| step.outdates(service));
        let must_restart = self.steps.iter().any(|step| step.restarts(service));
        for old in existing.into_iter().filter(is_running) {
            let action = match number_of(&old) {
                Some(number) if is_outdated && !self.options.never_replaces => {
                    let image = self.application.image(service, self.options.is_quiet)?;
                    image.pull_by_policy().await?;
                    let wanted = self.wanted_container(service, number)?;
                    self.create(service, wanted, number, Some(&old), &image).await?
                }
                _ if must_restart => Action::Restart,
                _ => continue,
            };
            self.steps.push(Step { service, is_selected: false, old: Some(old), action });
        }
        Ok(())
    }

    fn wanted_container(&self, service: &Service, number: u64) -> Result<Container, Error> {
        let project = &self.application.project;
        let mut container = project.container(service, number);
        labels::add_contents_and_labels(project, service, &mut container)?;
        Ok(container)
    }

    /// Whether a container has the wanted name, settings and image, and still refers to the current
    /// containers for shared namespaces and `volumes_from`.
    async fn is_current(
        &self,
        service: &Service,
        old: &local::Container,
        wanted: &Container,
        image: &Image,
    ) -> Result<bool, Error> {
        let image_json = image.inspect().await?.unwrap_or_default();
        let mut spec = self.with_ids(wanted.spec.clone());
        if old.name != wanted.name
            || image_json["Id"] != old.image_id.as_str()
            || !labels::has_settings(self.application, service, old, &spec).await?
        {
            return Ok(false);
        }
        // If `with_ids` has changed nothing, the spec refers to no other container.
        if spec == wanted.spec {
            return Ok(true);
        }
        let client = self.application.connection.container(&old.id)?;
        let host_config = object::described(&client).await?.host_config;
        // Only for `namespace_owners`, which needs `mut` because it also serves to change the keys.
        let mut old_modes = LocalSpec {
            network_mode: NetworkMode::new(&host_config.network_mode),
            pid_mode: host_config.pid_mode.parse().unwrap_or_default(),
            ipc_mode: host_config.ipc_mode.parse().unwrap_or_default(),
            ..LocalSpec::default()
        };
        let mut old_owner_ids = old_modes.namespace_owners();
        // `with_ids` has replaced all names, so each key is a container's ID or a prefix of it.
        let has_same_owners = spec
            .namespace_owners()
            .all(|key| old_owner_ids.next().is_some_and(|id| id.starts_with(key.as_str())));
        // A stored container can have names instead of IDs in `volumes_from`.
        let sources = host_config.volumes_from.iter().map(|source| self.name_to_id(source));
        Ok(has_same_owners && sources.eq(spec.volumes_from))
    }

    /// Replaces the names of other containers by IDs, because the names can still belong to old
    /// containers. Links keep their names, because they follow a name to its new container.
    fn with_ids(&self, mut spec: LocalSpec) -> LocalSpec {
        for key in spec.namespace_owners() {
            *key = self.name_to_id(key);
        }
        for source in &mut spec.volumes_from {
            *source = self.name_to_id(source);
        }
        spec
    }

    /// Replaces the name in `NAME[:MODE]` by the ID of that container, if it is known.
    fn name_to_id(&self, text: &str) -> String {
        let (name, mode_suffix) = text.split_at(text.find(':').unwrap_or(text.len()));
        format!("{}{mode_suffix}", self.ids_by_name.get(name).map_or(name, String::as_str))
    }

    async fn create(
        &mut self,
        service: &Service,
        mut container: Container,
        number: u64,
        old: Option<&local::Container>,
        image: &Image,
    ) -> Result<Action, Error> {
        container.spec = self.with_ids(container.spec);
        let image_json = image.inspect().await?.unwrap_or_default();
        let image_id = image_json["Id"].as_str().unwrap_or_default();
        labels::add_for_docker(&self.application.project, service, &mut container, image_id);
        if let Some(old) = old {
            let connection = &self.application.connection;
            volumes::inherit(connection, &old.id, &mut container.spec, image).await?;
        }
        let is_data = |mount: &Mount| {
            matches!(mount.kind, MountKind::Volume | MountKind::Bind) && !mount.read_only
        };
        let spec = &container.spec;
        let has_writable_data =
            spec.task.container.mounts.iter().any(is_data) || !spec.volumes_from.is_empty();
        let name = container.name.clone();
        let has_final_name = !self.occupied_names.contains(&name);
        if !has_final_name {
            container.name.push_str(NEW_SUFFIX);
        }
        let id = Box::pin(self.application.create(image, container))
            .await
            .map_err(|error| Error::Failed(format!("container {name}: {error}")))?
            .id;
        self.ids_by_name.insert(name.clone(), id.clone());
        Ok(Action::Create(NewContainer { id, number, name, has_final_name, has_writable_data }))
    }
}
