//! Validates the placeholders of a service, such as `{{.Task.Slot}}`.

use template::task::{self, TaskNode};
use types::{NodeId, Platform, Service, ServiceId, ServiceSpec, Task, TaskId};

use super::{Checked, valid};

/// Checks that all templates can be expanded, by expanding them for a task with arbitrary IDs.
pub(super) fn check_placeholders(spec: &ServiceSpec) -> Checked {
    let mut templates = spec.task.templates().peekable();
    // Most specs have no templates, and need not be copied for a sample task.
    if templates.peek().is_none() {
        return Ok(());
    }
    // Tasks of global services have slot 0, and other slots start at 1.
    let slot = if spec.mode.is_global() { 0 } else { 1 };
    let service = Service::new(ServiceId::MAX, spec.clone());
    let sample = Task {
        node_id: Some(NodeId::MIN),
        service_labels: spec.labels.clone(),
        ..Task::new(TaskId::MIN, &service, slot)
    };
    let platform = Platform::new("linux", "x86_64");
    let node = TaskNode { hostname: "node", platform: &platform };
    for (field, text) in templates {
        match field.as_str() {
            // The result must also be a valid hostname.
            "ContainerSpec.Hostname" => valid(&field, task::hostname(&sample, node))?,
            // A log tag can also use the placeholders of Docker's log drivers.
            "LogDriver.Options.tag" => valid(&field, task::tag(text, &sample, node, "sha256:0"))?,
            _ => valid(&field, task::expand(text, &sample, node))?,
        };
    }
    Ok(())
}
