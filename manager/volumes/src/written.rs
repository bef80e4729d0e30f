//! The data of a stack that a new release can change.

use std::collections::BTreeSet;
use std::path::Path;

use store::volume_mounts;
use types::backup::PathRefusal;
use types::container_spec::{Mount, clean_path};
use types::stack::saving::{Storage, WrittenData};
use types::stack::volumes::Derived;
use types::volume::can_name;
use types::volume_layout::data_binds;
use types::volume_view::VolumeState;
use types::{NodeId, Service};

use crate::mounts::is_directory;
use crate::{Volumes, has_shared, has_task_in_name, hostname};

impl Volumes<'_> {
    /// The existing volumes and the paths to which the services of a stack can write, ordered by
    /// name. Of the copies of a volume, only those count that a slot uses.
    #[must_use]
    pub fn written_by_stack(&self, stack: &str) -> Vec<WrittenData> {
        let mut data = BTreeSet::new();
        for service in self.state.services_of_stack(stack) {
            let (local, shared): (Vec<&Mount>, Vec<&Mount>) =
                written_volumes(service).partition(|mount| is_directory(mount));
            data.extend(shared.iter().map(|mount| written(&mount.source, Storage::Shared)));
            for view in self.views_of(service) {
                if view.state == VolumeState::New
                    || view.is_tmpfs
                    || !local.iter().any(|mount| can_name(&mount.source, &view.name))
                {
                    continue;
                }
                data.insert(match view.node.filter(|_| view.state.has_data()) {
                    _ if view.is_shared => written(&view.name, Storage::Shared),
                    Some(id) => self.written_on(&view.name, id),
                    None => written(&view.name, Storage::Missing),
                });
            }
            for mount in data_binds(&service.spec.task.container) {
                let path = clean_path(&mount.source);
                if PathRefusal::of(&path).is_none() {
                    let nodes = self.nodes_of_path(service, mount).into_iter();
                    data.extend(nodes.map(|id| self.written_on(&path, id)));
                }
            }
        }
        let is_inner = |inner: &WrittenData| {
            let mut outer = Path::new(&inner.name).ancestors().skip(1).filter_map(Path::to_str);
            outer.any(|path| data.contains(&written(path, inner.storage.clone())))
        };
        data.iter().filter(|own| !is_inner(own)).cloned().collect()
    }

    /// Whether a service of a stack says that a volume or a path needs no copy.
    #[must_use]
    pub fn needs_no_copy(&self, stack: &str, name: &str) -> bool {
        self.state.services_of_stack(stack).any(|service| service.spec.leaves_unsaved(name))
    }

    /// The nodes on which a service writes to a path. One of them stands for a network file system.
    fn nodes_of_path(&self, service: &Service, mount: &Mount) -> BTreeSet<NodeId> {
        let tasks = self.state.tasks_of_service(service.id).filter(|task| task.is_runnable());
        let mut nodes = BTreeSet::from_iter(tasks.filter_map(|task| task.node_id));
        if nodes.is_empty() {
            nodes.extend(self.node_of_paths(service));
        }
        let mut sharing = self.state.nodes().filter(|node| has_shared(node, mount));
        let first = sharing.find(|node| node.status.state == types::node::NodeState::Ready);
        let holder = |id: NodeId| {
            let node = self.state.node(id)?;
            Some(first.filter(|_| has_shared(node, mount)).unwrap_or(node).id)
        };
        nodes.into_iter().filter_map(holder).collect()
    }

    fn written_on(&self, name: &str, id: NodeId) -> WrittenData {
        written(name, Storage::Node { id, hostname: hostname(self.state, id) })
    }
}

/// The mounts of named volumes in which a service can keep data beyond the end of a task.
fn written_volumes(service: &Service) -> impl Iterator<Item = &Mount> {
    // A migration mostly has the image of its application, and thus an unused copy of each `VOLUME`.
    let is_unused = |mount: &Mount| {
        service.is_migration() && matches!(Derived::of(&mount.source), Some((_, Derived::Unnamed)))
    };
    volume_mounts(&service.spec.task).filter(move |mount| {
        !mount.read_only
            && !mount.volume.driver_config.is_tmpfs()
            && !has_task_in_name(mount)
            && !is_unused(mount)
            && !service.spec.task.container.is_disposable(&mount.target)
    })
}

fn written(name: &str, storage: Storage) -> WrittenData {
    WrittenData { name: name.to_owned(), storage }
}
