//! Finds services by their stack and by what they mount, without reading all of them.

use std::sync::Arc;

use imbl::OrdSet;
use types::container_spec::{Mount, MountKind};
use types::stack::STACK_LABEL;
use types::{Service, ServiceId, TaskSpec};

use crate::State;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Stack(String),
    SocketInStack(String),
    Volume(String),
    VolumeTemplate,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct ServiceIndex {
    entries: OrdSet<(Key, ServiceId)>,
}

impl ServiceIndex {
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
        let is_template = mount.source.contains("{{");
        keys.push(if is_template {
            Key::VolumeTemplate
        } else {
            Key::Volume(mount.source.clone())
        });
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

/// The mounts of volumes with a name, whatever their driver is.
pub fn volume_mounts(spec: &TaskSpec) -> impl Iterator<Item = &Mount> {
    let mounts = spec.container.mounts.iter();
    mounts.filter(|mount| mount.kind == MountKind::Volume && !mount.source.is_empty())
}

impl State {
    /// The services with the label of a stack, ordered by ID.
    pub fn services_of_stack<'s>(
        &'s self,
        stack: &str,
    ) -> impl Iterator<Item = &'s Arc<Service>> + use<'s> {
        self.services_with(Key::Stack(stack.to_owned()))
    }

    /// The services of a stack that mount the `docker.sock` of their node.
    pub fn services_with_socket<'s>(
        &'s self,
        stack: &str,
    ) -> impl Iterator<Item = &'s Arc<Service>> + use<'s> {
        self.services_with(Key::SocketInStack(stack.to_owned()))
    }

    /// The services whose present or previous spec names this volume without a placeholder.
    pub fn services_with_volume<'s>(
        &'s self,
        name: &str,
    ) -> impl Iterator<Item = &'s Arc<Service>> + use<'s> {
        self.services_with(Key::Volume(name.to_owned()))
    }

    /// The services whose present or previous spec has a placeholder in the name of a volume.
    pub fn services_with_volume_template(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.services_with(Key::VolumeTemplate)
    }

    fn services_with(&self, key: Key) -> impl Iterator<Item = &Arc<Service>> {
        let all = (key.clone(), ServiceId::MIN)..=(key, ServiceId::MAX);
        self.service_index.entries.range(all).filter_map(|(_, id)| self.service(*id))
    }
}
