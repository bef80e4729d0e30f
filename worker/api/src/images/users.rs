//! Images in use by this node's tasks and local containers, which must not be removed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use agent::recorded_tasks;
use image::ImageId;
use types::container_spec::MountKind;
use types::{Task, TaskId};

use crate::Parts;

/// Returns the images in use, each with the names of its containers. It must be called before the
/// image store is locked, because it resolves names in the store.
pub(super) type FindImagesInUse = Arc<dyn Fn() -> BTreeMap<ImageId, Vec<String>> + Send + Sync>;

/// Considers the tasks that have not ended, and all local containers, which can start again.
pub(super) fn images_in_use(parts: &Parts) -> FindImagesInUse {
    let records = parts.records.clone();
    let images = parts.images.clone();
    let container_parts = parts.containers.clone();
    Arc::new(move || {
        let mut tasks = recorded_tasks(&records);
        tasks.extend(container_parts.iter().flat_map(|parts| parts.local.tasks()));
        let created_with = container_parts.as_ref().map(|parts| parts.executor.container_images());
        let resolve = |name: &str| images.resolve(name).ok();
        users_by_image(&tasks, created_with.unwrap_or_default(), resolve)
    })
}

/// The names of the containers that use each image. `created_with` has the image IDs with which
/// each container was created. It takes precedence over the names in a spec, which may since have
/// been removed or moved to other images.
fn users_by_image(
    tasks: &[Task],
    mut created_with: BTreeMap<TaskId, Vec<ImageId>>,
    resolve: impl Fn(&str) -> Option<ImageId>,
) -> BTreeMap<ImageId, Vec<String>> {
    let mut users: BTreeMap<ImageId, Vec<String>> = BTreeMap::new();
    let mut add = |name: String, images: Vec<ImageId>| {
        for image in BTreeSet::from_iter(images) {
            users.entry(image).or_default().push(name.clone());
        }
    };
    for task in tasks {
        // The entry of an ended task is removed too, so that the loop below does not count it.
        let images = created_with.remove(&task.id);
        if task.is_local() || !task.status.state.is_terminal() {
            let from_spec = || image_names(task).filter_map(&resolve).collect();
            add(task.name(), images.unwrap_or_else(from_spec));
        }
    }
    // The remaining containers have no task, because they are being created or removed.
    for (id, images) in created_with {
        add(containers::container_id(id), images);
    }
    users
}

/// The image of a task and those that it mounts, as in its spec.
fn image_names(task: &Task) -> impl Iterator<Item = &str> {
    let container = &task.spec.container;
    let mounted = container.mounts.iter().filter(|mount| mount.kind == MountKind::Image);
    mounted.map(|mount| mount.source.as_str()).chain([&*container.image])
}

#[cfg(test)]
mod tests {
    use image::Digest;
    use types::{ServiceId, TaskSpec, TaskState, TaskStatus};

    use super::*;

    fn image_id(name: &str) -> ImageId {
        ImageId(Digest::of(name.as_bytes()))
    }

    #[test]
    fn containers_use_the_images_with_which_they_were_created() {
        use TaskState::{Complete, Failed, Preparing, Running};
        for (state, is_local, created_with, used) in [
            (Preparing, false, &[][..], &["web:1"][..]),
            (Running, false, &["older"], &["older"]),
            (Failed, false, &["older"], &[]),
            (Complete, true, &["older", "mounted"], &["older", "mounted"]),
        ] {
            let mut spec = TaskSpec::default();
            spec.container.image = "web:1".into();
            let task = Task {
                spec: Arc::new(spec),
                // The lowest service ID marks a local container.
                service_id: if is_local { ServiceId::MIN } else { ServiceId::from_number(1) },
                status: TaskStatus { state, ..TaskStatus::default() },
                ..types::testing::task(1)
            };
            let images: Vec<ImageId> = created_with.iter().copied().map(image_id).collect();
            let recorded = (!images.is_empty()).then_some((task.id, images)).into_iter().collect();
            let expected: BTreeMap<_, _> =
                used.iter().map(|name| (image_id(name), vec![task.name()])).collect();
            let found = users_by_image(&[task], recorded, |name| Some(image_id(name)));
            assert_eq!(found, expected, "{state:?}");
        }
    }
}
