//! Creates containers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use background::blocking;
use containers::container_id;
use image::{Digest, ImageConfig, ImageId};
use types::bandwidth::Bandwidth;
use types::container_spec::{Mount, MountKind, SelinuxContext, Signal, clean_path, plain_path};
use types::id::OsRandom;
use types::image::ImageName;
use types::local::{HostMode, IpcMode, LocalSpec, NetworkMode, PidMode, RestartCondition};
use types::volume::ANONYMOUS_LABEL;
use types::{TaskId, TaskSpec, Text};
use volume::NewVolume;

use crate::container::{Goal, LocalContainer};
use crate::entry::Entry;
use crate::limits::check_limits;
use crate::owned_volumes::written_volumes;
use crate::run::retry_temporary;
use crate::sharing::independent_options;
use crate::step::crash_point;
use crate::{Error, LocalContainers, names};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Created {
    /// Docker's ID.
    pub id: String,
    pub name: String,
    pub warnings: Vec<String>,
}

impl LocalContainers {
    /// Creates a container with its files and volumes. An empty name selects a random one.
    ///
    /// # Errors
    /// If the image does not exist, the name is in use or a setting is invalid. Nothing remains
    /// then except named volumes.
    pub async fn create(&self, name: &str, spec: LocalSpec) -> Result<Created, Error> {
        let name = match name {
            "" => None,
            name => Some(names::parse(name)?),
        };
        let this = self.clone();
        self.run_to_completion(async move { this.try_create(name, spec).await }).await
    }

    async fn try_create(
        &self,
        name: Option<String>,
        mut spec: LocalSpec,
    ) -> Result<Created, Error> {
        check_spec(&spec)?;
        let id = TaskId::generate(&mut OsRandom);
        let images = self.shared.executor.images().clone();
        let image_name = spec.task.container.image.clone();
        let lookup = blocking(move || {
            let image = images
                .resolve(&image_name)
                .map_err(|_| Error::NoSuchImage(with_tag(&image_name)))?;
            let config =
                images.config(&image).map_err(|error| Error::Invalid(failure::chain(&error)))?;
            Ok::<_, Error>((image, config))
        });
        let (image, config) = lookup.await?;
        let verified = self.shared.executor.verify_local(&spec.task.container, image).await;
        verified.map_err(|error| Error::Invalid(error.to_string()))?;
        // The settings of a service are compared without those that its image adds.
        let project_volumes = self.project_volumes(&spec).await?;
        let inherited = self.mounts_of(&spec.volumes_from).map_err(as_invalid_setting)?;
        complete_spec(id, &mut spec, &config, inherited);
        self.resolve_sharing(&mut spec).map_err(as_invalid_setting)?;
        self.resolve_links(&mut spec)?;
        self.shared.executor.networks().check_addresses(&spec)?;
        // The name is set below, after all checks have passed.
        let mut container = LocalContainer::new(id, String::new(), image, spec);
        container.mounted_images = self.mounted_images(&container.spec).await;
        let mut warnings = warnings(&container.spec);
        warnings
            .extend(written_volumes(&container.spec).filter_map(|mount| self.owner_warning(mount)));
        let networks = self.shared.executor.networks();
        warnings.extend(networks.advise_on_ports(container.spec.ports.clone()).await);
        let discarded = self.discard_unsupported(&mut container).await?;
        warnings.extend(discarded.iter().map(|limit| format!("{limit}: the limit is discarded")));
        let name = self.reserve_name(name, id)?;
        container.name.clone_from(&name);
        if let Err(error) = self.store(container, &mut warnings).await {
            self.index().names.remove(&name);
            return Err(error);
        }
        let store = self.shared.executor.volumes().clone();
        let record = move || project_volumes.iter().try_for_each(|volume| volume.record(&store));
        warnings.extend(blocking(record).await.err().map(|error| failure::chain(&error)));
        Ok(Created { id: container_id(id), name, warnings })
    }

    /// Resolves the images of image mounts, so that the container keeps them when their tags move.
    /// A later step reports missing images.
    async fn mounted_images(&self, spec: &LocalSpec) -> BTreeMap<String, ImageId> {
        let mounts =
            spec.task.container.mounts.iter().filter(|mount| mount.kind == MountKind::Image);
        let names: Vec<String> = mounts.map(|mount| mount.source.clone()).collect();
        if names.is_empty() {
            return BTreeMap::new();
        }
        let images = self.shared.executor.images().clone();
        let resolve = move |name: String| images.resolve(&name).ok().map(|id| (name, id));
        blocking(move || names.into_iter().filter_map(resolve).collect()).await
    }

    /// Reserves the name for container `id` and returns it. `None` reserves a random name.
    pub(crate) fn reserve_name(&self, name: Option<String>, id: TaskId) -> Result<String, Error> {
        let names = &mut self.index().names;
        let name =
            name.unwrap_or_else(|| names::generate(&mut OsRandom, |name| names.contains_key(name)));
        if let Some(other) = names.get(&name) {
            return Err(Error::NameInUse { id: container_id(*other), name });
        }
        names.insert(name.clone(), id);
        Ok(name)
    }

    /// Creates the container's file, directories and volumes, and rolls back after an error.
    async fn store(
        &self,
        container: LocalContainer,
        warnings: &mut Vec<String>,
    ) -> Result<(), Error> {
        let id = container.id;
        let path = self.path(id);
        let task = Arc::new(container.task());
        let networks = container.networks()?;
        let options = independent_options(&container);
        let image = container.image;
        let entry = Entry::new(path, container, Arc::clone(&self.shared.write_failed));
        // With this goal, the next daemon removes the container if this one ends too early.
        let incomplete = Goal::Removed { with_volumes: true };
        entry.record_without_sync(|container| container.status.goal = incomplete).await;
        crash_point();
        let executor = &self.shared.executor;
        executor.networks().set_container(id, networks);
        let storing = async {
            executor.create_local(Arc::clone(&task), options).await?;
            crash_point();
            for mount in &task.spec.container.mounts {
                if mount.kind == MountKind::Volume {
                    let (_, warning) =
                        executor.volumes().create_for_user(new_volume(mount)).await?;
                    warnings.extend(warning);
                }
            }
            retry_temporary(|| executor.fill_local_volumes(&task, image)).await?;
            crash_point();
            let mark_created = |container: &mut LocalContainer| {
                container.status.goal = Goal::Created;
                Ok(())
            };
            entry.save(mark_created).await
        };
        let stored = storing.await;
        if stored.is_err() {
            executor.remove_local(&task).await?;
            executor.networks().remove_container(id);
            let is_scratch = true;
            self.remove_anonymous_volumes(&task.spec, is_scratch).await;
            entry.remove_file().await?;
            return stored;
        }
        crash_point();
        self.emit_event(&entry.get(), "create");
        self.index().entries.insert(id, Arc::new(entry));
        Ok(())
    }

    /// The mounts that `--volumes-from` inherits. Each entry has the form `CONTAINER[:ro|:rw]`.
    fn mounts_of(&self, containers: &[String]) -> Result<Vec<Mount>, Error> {
        let mut mounts: Vec<Mount> = vec![];
        for text in containers {
            let (key, is_read_only) = match text.rsplit_once(':') {
                Some((key, "ro")) => (key, true),
                // The SELinux relabeling options `z` and `Z` are accepted, but have no effect here.
                Some((key, "rw" | "z" | "Z")) => (key, false),
                Some((_, mode)) => {
                    return Err(Error::Invalid(format!("invalid mode for volumes-from: {mode}")));
                }
                None => (text.as_str(), false),
            };
            let other =
                self.entry(key).map_err(|error| self.volumes_of_task(key).unwrap_or(error))?.get();
            let other_mounts = &other.spec.task.container.mounts;
            let inheritable = other_mounts.iter().filter(|mount| mount.kind != MountKind::Tmpfs);
            for mut mount in inheritable.cloned() {
                mount.read_only |= is_read_only;
                // `nocopy` keeps the new container's image from populating an inherited volume.
                mount.volume.no_copy = mount.kind == MountKind::Volume;
                // As in Docker, the last container wins if several have a mount at the same path.
                let target = plain_path(&mount.target);
                mounts.retain(|earlier| plain_path(&earlier.target) != target);
                mounts.push(mount);
            }
        }
        Ok(mounts)
    }
}

/// Reports a missing container as an invalid setting. Docker's clients assume that any missing
/// object is the image, and would pull it.
fn as_invalid_setting(error: Error) -> Error {
    match error {
        Error::NoSuchContainer(_) => Error::Invalid(error.to_string()),
        other => other,
    }
}

/// The name of an image with its default tag, as in Docker.
fn with_tag(name: &Text<ImageName>) -> String {
    match name.value() {
        Ok(ImageName::Reference(reference)) => reference.to_string(),
        Ok(ImageName::Id(_)) | Err(_) => name.to_string(),
    }
}

/// Checks settings that exclude each other, with Docker's texts.
fn check_spec(spec: &LocalSpec) -> Result<(), Error> {
    check_limits(spec)?;
    check_values(spec).map_err(Error::Invalid)?;
    let policy = spec.restart;
    let invalid = |problem: &str| Err(Error::Invalid(problem.to_owned()));
    if spec.auto_remove && policy.condition != RestartCondition::No {
        return invalid("can't create 'AutoRemove' container with restart policy");
    }
    if policy.max_retries > 0 && policy.condition != RestartCondition::OnFailure {
        return invalid(
            "invalid restart policy: maximum retry count can only be used with 'on-failure'",
        );
    }
    let joins_network = matches!(spec.network_mode, NetworkMode::Container(_));
    let publishes = !(spec.ports.is_empty() && spec.port_ranges.is_empty());
    let container = &spec.task.container;
    let problem = match () {
        () if joins_network && !container.hostname.is_empty() => "hostname",
        () if joins_network && !spec.links.is_empty() => "links",
        () if joins_network && !container.hosts.is_empty() => "custom host-to-IP mapping",
        () if joins_network && (publishes || spec.publish_all) => "port publishing",
        () if joins_network && !container.dns.nameservers.is_empty() => "dns",
        () if spec.network_mode == NetworkMode::Host && !spec.links.is_empty() => {
            return invalid("conflicting options: host type networking can't be used with links");
        }
        () if spec.uts_mode == HostMode::Host && !container.hostname.is_empty() => {
            return invalid("conflicting options: hostname and the UTS mode");
        }
        () => return Ok(()),
    };
    let mode = "the container type network mode";
    invalid(&format!("conflicting options: {problem} and {mode}"))
}

/// Rejects invalid values at creation that would otherwise only make the start fail.
fn check_values(spec: &LocalSpec) -> Result<(), String> {
    let container = &spec.task.container;
    let shares_network = matches!(spec.network_mode, NetworkMode::Host | NetworkMode::Container(_));
    Bandwidth::check(&container.labels, shares_network)?;
    container.privileges.apparmor.check()?;
    let score = container.oom_score_adj;
    if !(-1000..=1000).contains(&score) {
        return Err(format!("the OOM score adjustment {score} is not from -1000 to 1000"));
    }
    let mut subpaths =
        container.mounts.iter().flat_map(|mount| [&mount.volume.subpath, &mount.image.subpath]);
    if let Some(path) = subpaths.find(|path| has_dot_dot(path)) {
        return Err(format!("the subpath {path:?} must not contain \"..\""));
    }
    let mut protected =
        spec.system_paths.iter().flat_map(|paths| paths.masked.iter().chain(&paths.readonly));
    match protected.find(|path| !path.starts_with('/') || path.contains('\0')) {
        Some(path) => {
            Err(format!("the masked or read-only path {path:?} must be an absolute path"))
        }
        None => Ok(()),
    }
}

fn has_dot_dot(path: &str) -> bool {
    path.split('/').any(|part| part == "..")
}

/// Adds what the container gets from its image and from other containers, so that it does not
/// change later.
fn complete_spec(id: TaskId, spec: &mut LocalSpec, image: &ImageConfig, inherited: Vec<Mount>) {
    let uses_host_namespaces = spec.pid_mode == PidMode::Host || spec.ipc_mode == IpcMode::Host;
    let TaskSpec { container, .. } = Arc::make_mut(&mut spec.task);
    // The default SELinux label would deny access to the node's PID or IPC namespace.
    let label = &mut container.privileges.selinux;
    label.disable |= uses_host_namespaces && *label == SelinuxContext::default();
    // As in Docker, an invalid signal of an image has no effect.
    if container.stop_signal.is_empty() && image.stop_signal.parse::<Signal>().is_ok() {
        container.stop_signal = image.stop_signal.as_str().into();
    }
    for mount in &mut container.mounts {
        if mount.target.starts_with('/') && has_dot_dot(&mount.target) {
            mount.target = clean_path(&mount.target).into();
        }
    }
    // An anonymous volume only requires some volume at its path, so an inherited mount replaces it.
    container.mounts.retain(|own| {
        let is_inherited = |other: &Mount| plain_path(&other.target) == plain_path(&own.target);
        let is_anonymous = own.kind == MountKind::Volume && own.source.is_empty();
        !(is_anonymous && inherited.iter().any(is_inherited))
    });
    let mut targets: BTreeSet<String> =
        container.mounts.iter().map(|mount| plain_path(&mount.target)).collect();
    let declared = image.volumes.iter().map(|target| Mount {
        kind: MountKind::Volume,
        target: clean_path(target).into(),
        ..Mount::default()
    });
    for mount in inherited.into_iter().chain(declared) {
        if targets.insert(plain_path(&mount.target)) {
            container.mounts.push(mount);
        }
    }
    // Each anonymous volume gets a unique name.
    for mount in &mut container.mounts {
        if mount.kind == MountKind::Volume && mount.source.is_empty() {
            mount.source = Digest::of(format!("{id}{}", &*mount.target).as_bytes()).hex();
            let labels = &mut mount.volume.labels;
            labels.insert(ANONYMOUS_LABEL.to_owned(), String::new());
        }
    }
    for port in &image.exposed_ports {
        if !spec.exposed_ports.contains(port) {
            spec.exposed_ports.push(port.clone());
        }
    }
}

/// Docker's warnings about settings without an effect.
fn warnings(spec: &LocalSpec) -> Vec<String> {
    if spec.network_mode == NetworkMode::Host && !spec.ports.is_empty() {
        return vec!["Published ports are discarded when using host network mode".to_owned()];
    }
    vec![]
}

fn new_volume(mount: &Mount) -> NewVolume {
    NewVolume {
        name: mount.source.clone(),
        driver: mount.volume.driver_config.clone(),
        labels: mount.volume.labels.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mount(source: &str, target: &str) -> Mount {
        Mount {
            kind: MountKind::Volume,
            source: source.to_owned(),
            target: target.into(),
            ..Mount::default()
        }
    }

    #[test]
    fn container_has_the_volumes_of_its_image_and_of_others() {
        let image = ImageConfig {
            volumes: ["/data", "/cache/", "/own"].map(str::to_owned).to_vec(),
            ..ImageConfig::default()
        };
        let mut spec = LocalSpec::default();
        let container = &mut Arc::make_mut(&mut spec.task).container;
        container.mounts = vec![mount("mine", "/data/"), mount("", "/new"), mount("", "/cache/")];
        let inherited = vec![mount("theirs", "/data"), mount("shared", "/cache")];
        complete_spec(TaskId::from_number(1), &mut spec, &image, inherited);
        let mounts = &spec.task.container.mounts;
        let named: Vec<_> =
            mounts.iter().map(|mount| (&*mount.target, mount.source.len())).collect();
        // The numbers are lengths of volume names: `mine`, `shared`, and 64 if anonymous.
        assert_eq!(named, [("/data/", 4), ("/new", 64), ("/cache", 6), ("/own", 64)]);
        let is_anonymous = |mount: &Mount| mount.volume.labels.contains_key(ANONYMOUS_LABEL);
        let anonymous: Vec<_> = mounts.iter().map(is_anonymous).collect();
        assert_eq!(anonymous, [false, true, false, true]);
    }

    #[test]
    fn conflicting_settings_are_rejected() {
        let policy = |condition| types::local::RestartPolicy { condition, max_retries: 3 };
        let shared = LocalSpec {
            network_mode: NetworkMode::Container("db".to_owned()),
            ..LocalSpec::default()
        };
        let mut with_dns = shared.clone();
        let dns = &mut Arc::make_mut(&mut with_dns.task).container.dns;
        dns.nameservers = vec![[10, 0, 0, 53].into()];
        let linked_on_host = LocalSpec {
            network_mode: NetworkMode::Host,
            links: vec!["db".to_owned()],
            ..LocalSpec::default()
        };
        for (spec, expected) in [
            (LocalSpec::default(), None),
            (shared.clone(), None),
            (with_dns, Some("dns and the container type")),
            (linked_on_host, Some("can't be used with links")),
            (LocalSpec { publish_all: true, ..shared }, Some("port publishing")),
            (
                LocalSpec {
                    auto_remove: true,
                    restart: policy(RestartCondition::OnFailure),
                    ..LocalSpec::default()
                },
                Some("AutoRemove"),
            ),
            (
                LocalSpec { restart: policy(RestartCondition::Always), ..LocalSpec::default() },
                Some("maximum retry count"),
            ),
        ] {
            let found = check_spec(&spec).err().map(|error| error.to_string());
            let is_expected = match (&found, expected) {
                (Some(found), Some(expected)) => found.contains(expected),
                (found, expected) => found.is_none() && expected.is_none(),
            };
            assert!(is_expected, "{found:?} {expected:?}");
        }
    }
}
