//! Images in use by this node's tasks, which must not be removed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use agent::{Files, recorded_tasks};
use image::ImageStore;
use local::LocalContainers;
use types::container_spec::MountKind;

use crate::node_images::InUse;

/// Returns the images of all running tasks with the tasks, from the agent's records, and those of
/// local containers.
pub(crate) fn images_in_use(
    records: Files,
    images: ImageStore,
    local: Option<LocalContainers>,
) -> InUse {
    Arc::new(move || {
        let names = names_in_use(&records).into_iter();
        let of_tasks = names.filter_map(|(name, task)| Some((images.resolve(&name).ok()?, task)));
        let containers = local.iter().flat_map(LocalContainers::list);
        let of_containers = containers.map(|it| (it.image, it.name.clone()));
        let mut users: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (image, user) in of_tasks.chain(of_containers) {
            users.entry(image).or_default().push(user);
        }
        users
    })
}

/// Image names as in the task specs, with the name of the task.
fn names_in_use(records: &Files) -> BTreeSet<(String, String)> {
    let mut names = BTreeSet::new();
    for task in recorded_tasks(records) {
        let container = &task.spec.container;
        if !task.status.state.is_terminal() {
            let mounts = container.mounts.iter();
            let mounted = mounts.filter(|mount| mount.kind == MountKind::Image);
            let mounted = mounted.map(|mount| mount.source.as_str());
            let images = mounted.chain([&*container.image]);
            names.extend(images.map(|image| (image.to_owned(), task.name())));
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use proto::dispatcher::TaskRecord;
    use types::{Task, TaskSpec, TaskState, TaskStatus};

    use super::*;

    fn task(number: u128, image: &str, state: TaskState) -> Task {
        let mut spec = TaskSpec::default();
        spec.container.image = image.into();
        Task {
            spec: Arc::new(spec),
            status: TaskStatus {
                state,
                ..TaskStatus::default()
            },
            ..types::testing::task(number)
        }
    }

    #[test]
    fn images_of_ended_tasks_are_not_in_use() {
        let dir = tempfile::tempdir().unwrap();
        let records = dir.path().join("tasks");
        let files = Files::in_dir(&records);
        assert!(names_in_use(&files).is_empty(), "no agent has run yet");
        std::fs::create_dir(&records).unwrap();
        for task in [
            task(1, "web:1", TaskState::Running),
            task(2, "web:2", TaskState::Preparing),
            task(3, "old:1", TaskState::Failed),
        ] {
            let record = TaskRecord {
                task: Some((&task).into()),
                withdrawn: false,
            };
            std::fs::write(records.join(task.id.as_str()), record.encode_to_vec()).unwrap();
        }
        std::fs::write(records.join("torn"), b"\xff\xff").unwrap();
        let names = names_in_use(&files);
        let names: Vec<_> = names.into_iter().map(|(image, _)| image).collect();
        assert_eq!(names, ["web:1", "web:2"]);
    }
}
