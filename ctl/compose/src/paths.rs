//! Turns the paths beside the files into volumes, for a stack with Compose's rules.
//!
//! While the files are read, such a path is a bind mount whose source is a [`ProjectPath`]. Once
//! all of them are known, each outermost directory gets a volume. With `./data`, `./data/logs` and
//! the file `./app.conf`, the first two share the volume of `./data`, and the file is in the
//! volume for single files.

mod members;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use types::container_spec::{Mount, MountKind};
use types::secret::SECRETS_DIR;
use types::stack::volumes::{ProjectPath, files_volume, member_volume};

use crate::attachments::CONFIGS_DIR;
use crate::context::Context;
use crate::project::Project;
use crate::user_path::{MountedPath, relative};

impl Project {
    /// The paths that a deployment sends, sorted. Only a stack with Compose's rules has any.
    pub fn mounted_paths(&self) -> &[MountedPath] {
        &self.paths
    }

    /// The path that a mount of a service shows, unless it is a volume or a path of the node.
    pub(crate) fn mounted_path(&self, service: &str, mount: &Mount) -> Option<&MountedPath> {
        let path = path_of(mount)?;
        let first = self.paths.partition_point(|mounted| mounted.path < path);
        let mut same = self.paths[first..].iter().take_while(|mounted| mounted.path == path);
        same.find(|mounted| mounted.services.contains(service))
    }
}

fn path_of(mount: &Mount) -> Option<ProjectPath> {
    ProjectPath::parse(&mount.source).filter(|_| mount.kind == MountKind::Bind)
}

/// Collects the mounted paths of all services, and selects their volumes.
pub(crate) fn assign_volumes(context: &Context, project: &mut Project) {
    mount_bound_volumes(project);
    mount_content_files(project);
    let mut users: BTreeMap<ProjectPath, BTreeSet<String>> = BTreeMap::new();
    for service in &project.services {
        for path in service.spec.task.container.mounts.iter().filter_map(path_of) {
            users.entry(path).or_default().insert(project.service_name(&service.name));
        }
    }
    let layout = Layout::new(context, &project.name);
    // If `./a` and `~/shop/a` are the same directory, the first one names the volume.
    let by_local: BTreeMap<_, _> =
        users.keys().rev().map(|path| (layout.local(path), path)).collect();
    for (path, services) in &users {
        let local = layout.local(path);
        let containing = local.ancestors().filter_map(|outer| by_local.get_key_value(outer));
        let (outer_local, &outer) = containing.last().expect("a path is among its ancestors");
        let Location { volume, mut parts } = layout.place(outer);
        parts.extend(relative(outer_local, &local).parts);
        // The managers refuse a new parent by its name, which does not show that `..` contains `.`.
        if outer.base != path.base
            && let Some(earlier) = layout.existing_directory(path)
        {
            let message = format!(
                "it would hide the data of volume {}: mount paths that do not contain {path}",
                earlier.volume(&project.name)
            );
            context.file_error(&outer.to_string(), message);
        }
        project.paths.push(MountedPath {
            is_outside: !local.starts_with(&context.directory),
            local,
            path: path.clone(),
            volume,
            inner_path: (!parts.is_empty()).then(|| parts.join("/")),
            services: services.clone(),
        });
    }
    members::copy_settings(context, project);
}

/// A volume, and the components of a path in it.
struct Location {
    volume: String,
    parts: Vec<String>,
}

/// Where the paths of a stack are, on the user's machine and in volumes.
struct Layout<'a> {
    context: &'a Context<'a>,
    stack: &'a str,
    /// The subpaths that deployed services mount from the volume for single files.
    deployed_files: BTreeSet<&'a str>,
    /// The sources that deployed services mount.
    in_use: BTreeSet<&'a str>,
}

impl<'a> Layout<'a> {
    fn new(context: &'a Context<'a>, stack: &'a str) -> Self {
        let volume = files_volume(stack);
        let services = context.input.deployed.services.iter();
        let mut in_use = BTreeSet::new();
        let mut deployed_files = BTreeSet::new();
        for spec in services {
            let copy = member_volume(stack, &spec.name, &volume);
            for mount in &spec.task.container.mounts {
                in_use.insert(mount.source.as_str());
                if mount.source == volume || mount.source == copy {
                    deployed_files.insert(mount.volume.subpath.as_str());
                }
            }
        }
        Self { context, stack, deployed_files, in_use }
    }

    fn local(&self, path: &ProjectPath) -> PathBuf {
        self.context.resolve(&self.context.directory, &path.to_string())
    }

    /// The directory at or above a path that already has a volume. An import can leave several of
    /// them. One that the stack uses then comes first, and otherwise the nearest one.
    fn existing_directory(&self, path: &ProjectPath) -> Option<ProjectPath> {
        let volumes = &self.context.input.deployed.volumes;
        path.ancestors().filter(|outer| volumes.contains(&outer.volume(self.stack))).max_by_key(
            |outer| (self.in_use.contains(outer.volume(self.stack).as_str()), outer.parts.len()),
        )
    }

    /// Where an outermost path is kept.
    fn place(&self, path: &ProjectPath) -> Location {
        if let Some(outer) = self.existing_directory(path).filter(|outer| outer != path) {
            let parts = path.parts[outer.parts.len()..].to_vec();
            return Location { volume: outer.volume(self.stack), parts };
        }
        let is_file = match self.context.source.is_file(&self.local(path)) {
            Ok(is_file) => is_file,
            // A checkout can lack a file that another one has sent. If the path exists but cannot
            // be read, the transfer reports that.
            Err(_) => self.deployed_files.contains(path.file_subpath().as_str()),
        };
        if is_file {
            Location { volume: files_volume(self.stack), parts: vec![path.file_subpath()] }
        } else {
            Location { volume: path.volume(self.stack), parts: vec![] }
        }
    }
}

/// Replaces each volume that binds a path of the user by a mount of that path.
fn mount_bound_volumes(project: &mut Project) {
    let volumes = project.volumes.iter();
    let bound: BTreeMap<&String, &String> = volumes
        .filter_map(|volume| Some((&volume.key, volume.spec.as_ref()?.bound_path.as_ref()?)))
        .collect();
    for service in &mut project.services {
        for mount in &mut Arc::make_mut(&mut service.spec.task).container.mounts {
            if mount.kind == MountKind::Volume
                && let Some(&path) = bound.get(&mount.source)
            {
                mount.kind = MountKind::Bind;
                mount.source = format!("{path}/{}", mount.volume.subpath);
            }
        }
    }
}

/// Replaces the secrets and configs that managers cannot store by mounts, as Compose has them.
fn mount_content_files(project: &mut Project) {
    for service in &mut project.services {
        let mounts = &mut Arc::make_mut(&mut service.spec.task).container.mounts;
        for (usages, objects, directory) in [
            (&mut service.secrets, &project.secrets, SECRETS_DIR),
            (&mut service.configs, &project.configs, CONFIGS_DIR),
        ] {
            usages.retain(|usage| {
                let object = objects.iter().find(|object| object.key == usage.source);
                let source = object.and_then(|object| object.spec.as_ref()?.mount_source.clone());
                let Some(source) = source.filter(|_| usage.variable.is_none()) else { return true };
                mounts.push(usage.mount(source, directory));
                false
            });
        }
    }
}
