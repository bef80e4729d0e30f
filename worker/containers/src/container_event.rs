//! Events of containers, and the IDs of containers and their interfaces, as Docker reports them.

use image::{Digest, ImageConfig};
use types::docker_names::TASK_LABEL_PREFIX;
use types::{Event, EventKind, NetworkId, Task, TaskId, Timestamp};

use crate::plan;

/// Docker's ID of the container of a task: 64 hexadecimal digits.
#[must_use]
pub fn container_id(task: TaskId) -> String {
    Digest::of_task(task).hex()
}

/// Docker's ID of the interface of a container on a network.
#[must_use]
pub fn endpoint_id(task: TaskId, network: NetworkId) -> String {
    Digest::of(format!("{task} {network}").as_bytes()).hex()
}

/// The event for `action`, such as `start`, on the container of a task, with the current time.
pub(crate) fn container_event(task: &Task, image: &ImageConfig, action: &str) -> Event {
    // Users without the operator role only see the events of containers with task labels, so an
    // image must not be able to add such labels to a local container.
    let mut attributes = image.labels.clone();
    attributes.retain(|name, _| !name.starts_with(TASK_LABEL_PREFIX));
    attributes.extend(plan::labels(task));
    let event = Event::local(Timestamp::now(), EventKind::Container, action, container_id(task.id));
    Event { attributes, ..event }
        .with("image", &*task.spec.container.image)
        .with("name", task.container_name())
}

#[cfg(test)]
mod tests {
    use types::ServiceId;

    use super::*;

    #[test]
    fn events_have_the_labels_of_the_image_except_those_of_tasks() {
        let labels = ["keep", "com.docker.swarm.task.id"];
        let image = ImageConfig {
            labels: labels.map(|name| (name.to_owned(), "1".to_owned())).into(),
            ..ImageConfig::default()
        };
        // `ServiceId::MIN` marks a local container, which has no task labels of its own.
        let local = Task { service_id: ServiceId::MIN, ..types::testing::task(1) };
        let event = container_event(&local, &image, "start");
        assert_eq!(event.attribute("keep"), "1");
        assert!(!event.attributes.contains_key("com.docker.swarm.task.id"));
    }
}
