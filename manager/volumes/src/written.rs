//! The data of a stack that a new release can change.

use std::collections::BTreeSet;

use store::volume_mounts;
use types::Service;
use types::container_spec::Mount;
use types::stack::saving::{Storage, WrittenData};
use types::stack::volumes::Derived;
use types::volume::can_name;
use types::volume_layout::data_binds;
use types::volume_view::VolumeState;

use crate::mounts::is_directory;
use crate::{Volumes, has_task_in_name};

impl Volumes<'_> {
    /// The existing volumes and the bind mounts to which the services of a stack can write, ordered
    /// by name. Of the copies of a volume, only those count that a slot uses.
    #[must_use]
    pub fn written_by_stack(&self, stack: &str) -> Vec<WrittenData> {
        let mut data = BTreeSet::new();
        let mut of_members = BTreeSet::new();
        for service in self.state.services_of_stack(stack) {
            let (local, shared): (Vec<&Mount>, Vec<&Mount>) =
                written_volumes(service).partition(|mount| is_directory(mount));
            let binds = data_binds(&service.spec.task.container);
            data.extend(binds.map(|mount| written(&mount.source, Storage::Bind)));
            data.extend(shared.iter().map(|mount| written(&mount.source, Storage::Shared)));
            let is_member = !self.state.set_of(service).is_empty();
            for view in self.views_of(service) {
                if view.state == VolumeState::New
                    || view.is_tmpfs
                    || !local.iter().any(|mount| can_name(&mount.source, &view.name))
                {
                    continue;
                }
                if is_member {
                    of_members.insert(view.name);
                    continue;
                }
                data.insert(match view.node.filter(|_| view.state.has_data()) {
                    _ if view.is_shared => written(&view.name, Storage::Shared),
                    Some(id) => {
                        let hostname = view.hostname.unwrap_or_default();
                        written(&view.name, Storage::Node { id, hostname })
                    }
                    None => written(&view.name, Storage::Missing),
                });
            }
        }
        // Another service can mount the volume of a member too.
        data.retain(|other| !of_members.contains(&other.name));
        data.extend(of_members.iter().map(|name| written(name, Storage::Member)));
        Vec::from_iter(data)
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
    })
}

fn written(name: &str, storage: Storage) -> WrittenData {
    WrittenData { name: name.to_owned(), storage }
}
