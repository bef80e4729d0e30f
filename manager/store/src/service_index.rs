//! An index of the services by their stack, their dependencies and what they mount.

use imbl::OrdSet;
use types::container_spec::{Mount, MountKind};
use types::stack::STACK_LABEL;
use types::stack::home::path_on_node;
use types::{Service, ServiceId, TaskSpec};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Key {
    Stack(String),
    SocketInStack(String),
    /// The name of a service in `depends_on`, in lowercase.
    Dependency(String),
    Volume(String),
    /// The start of all names to which a source with placeholders can expand.
    VolumePrefix(String),
}

#[derive(Clone, Debug, Default)]
pub(crate) struct ServiceIndex {
    entries: OrdSet<(Key, ServiceId)>,
}

impl ServiceIndex {
    pub(crate) fn get(&self, key: Key) -> impl Iterator<Item = ServiceId> {
        self.entries.range((key.clone(), ServiceId::MIN)..=(key, ServiceId::MAX)).map(|(_, id)| *id)
    }

    pub(crate) fn add(&mut self, service: &Service) {
        for key in keys(service) {
            self.entries.insert((key, service.id));
        }
    }

    pub(crate) fn remove(&mut self, service: &Service) {
        for key in keys(service) {
            self.entries.remove(&(key, service.id));
        }
    }
}

fn keys(service: &Service) -> Vec<Key> {
    let mut keys = vec![];
    let specs = service.previous_spec.iter().chain([&service.spec]);
    for mount in specs.flat_map(|spec| volume_mounts(&spec.task)) {
        keys.push(volume_key(service, &mount.source));
    }
    // The name of a volume has no slash, so the two kinds of sources never have the same key.
    for mount in &service.spec.task.container.mounts {
        if let Some(path) = path_on_node(mount).filter(|_| !mount.read_only) {
            keys.push(volume_key(service, &path));
        }
    }
    for dependency in &service.spec.depends_on {
        keys.push(Key::Dependency(dependency.service.to_lowercase()));
    }
    if let Some(stack) = service.spec.labels.get(STACK_LABEL) {
        keys.push(Key::Stack(stack.clone()));
        let is_socket =
            |mount: &Mount| mount.kind == MountKind::Bind && mount.source.ends_with("/docker.sock");
        if service.spec.task.container.mounts.iter().any(is_socket) {
            keys.push(Key::SocketInStack(stack.clone()));
        }
    }
    keys
}

fn volume_key(service: &Service, source: &str) -> Key {
    let Some((text, rest)) = source.split_once("{{") else { return Key::Volume(source.to_owned()) };
    // Many services can have the same source, such as `{{.Service.Name}}-data`.
    let first_value = match rest.split_once("}}").map(|(field, _)| field.trim()) {
        Some(".Service.Name") => service.spec.name.as_str(),
        Some(".Service.ID") => service.id.as_str(),
        Some(_) | None => "",
    };
    Key::VolumePrefix(format!("{text}{first_value}"))
}

/// The mounts of volumes with a name, whatever their driver is.
pub fn volume_mounts(spec: &TaskSpec) -> impl Iterator<Item = &Mount> {
    let mounts = spec.container.mounts.iter();
    mounts.filter(|mount| mount.kind == MountKind::Volume && !mount.source.is_empty())
}
