//! Validates the placeholders of a service, such as `{{.Task.Slot}}`.

use template::task::{self, TaskNode};
use types::{NodeId, Platform, Service, ServiceId, ServiceSpec, Task, TaskId};

use super::{Checked, Invalid};

/// Checks that all templates can be expanded, by expanding them for a sample task with any IDs.
pub(super) fn placeholders(spec: &ServiceSpec) -> Checked {
    let mut templates = spec.task.templates().peekable();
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
        let problem = match field.as_str() {
            "ContainerSpec.Hostname" => {
                task::hostname(&sample, node).err().map(|error| error.to_string())
            }
            "LogDriver.Options.tag" => {
                task::tag(text, &sample, node).err().map(|error| error.to_string())
            }
            _ => task::expand(text, &sample, node).err().map(|error| error.to_string()),
        };
        if let Some(problem) = problem {
            return Err(Invalid::new(field, problem));
        }
    }
    Ok(())
}
