//! Events of containers, with the attributes of Docker.

use image::{Digest, ImageConfig};
use types::{Event, EventKind, Task, TaskId, Timestamp};

use crate::plan;

/// Docker's ID of the container of a task: 64 hexadecimal digits.
#[must_use]
pub fn container_id(task: TaskId) -> String {
    Digest::of(task.as_str().as_bytes()).hex()
}

/// Describes something that happens now to the container of a task.
pub(crate) fn container_event(task: &Task, image: &ImageConfig, action: &str) -> Event {
    let id = container_id(task.id);
    let event = Event::local(Timestamp::now(), EventKind::Container, action, id);
    let event = Event {
        attributes: image.labels_with(plan::labels(task)),
        ..event
    };
    let event = event.with("image", &*task.spec.container.image);
    event.with("name", task.container_name())
}
