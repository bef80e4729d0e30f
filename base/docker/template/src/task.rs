//! Placeholders in a task's spec, such as `{{.Service.Name}}`.
//!
//! Only fields are supported, and `index` for labels whose names contain dots; no other functions
//! or conditions. An unknown field is an error rather than an empty text, so that typos are
//! noticed. Workers expand the spec for the container, and managers its host name for DNS records.

use types::id::short_id;
use types::{Platform, Task};
use zeroize::Zeroizing;

use crate::{Placeholder, Template, TemplateError};

/// Longest host name that the kernel accepts.
pub const HOSTNAME_LEN_MAX: usize = 64;

/// Prefix of the placeholders for labels of the service.
const LABEL_PREFIX: &str = ".Service.Labels.";

/// Why a text with placeholders cannot be expanded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Template(#[from] TemplateError),
    #[error("unknown placeholder {{{{{0}}}}}")]
    Unknown(String),
    #[error("the service has no label {0:?}: set it with --label")]
    MissingLabel(String),
}

/// Why a container cannot have the host name of its spec.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HostnameError {
    #[error("expanding hostname failed: {0}")]
    Template(#[from] Error),
    /// The expanded text is not a host name.
    #[error(
        "invalid hostname {0:?}: it must consist of letters, digits, '-', '_' and dots, with {max} \
         characters or fewer", max = HOSTNAME_LEN_MAX
    )]
    Invalid(String),
}

/// The node of a task, for its placeholders.
#[derive(Clone, Copy, Debug)]
pub struct TaskNode<'a> {
    pub hostname: &'a str,
    pub platform: &'a Platform,
}

/// Returns the host name in the task's container; empty when the spec has none.
pub fn hostname(task: &Task, task_node: TaskNode<'_>) -> Result<String, HostnameError> {
    let hostname = expand(&task.spec.container.hostname, task, task_node)?;
    let is_allowed = |symbol: char| symbol.is_ascii_alphanumeric() || "-._".contains(symbol);
    if hostname.len() > HOSTNAME_LEN_MAX || !hostname.chars().all(is_allowed) {
        return Err(HostnameError::Invalid(hostname));
    }
    Ok(hostname)
}

pub fn expand(text: &str, task: &Task, task_node: TaskNode<'_>) -> Result<String, Error> {
    // As in Docker, only services have placeholders.
    if task.is_local() || !text.contains("{{") {
        return Ok(text.to_owned());
    }
    replace(text, |field| value(field, task, task_node))
}

/// Returns the value of a field such as `.Task.Slot`.
pub fn value(field: &str, task: &Task, task_node: TaskNode<'_>) -> Result<String, Error> {
    let node_id = || task.node_id.map_or_else(String::new, |id| id.to_string());
    Ok(match field {
        ".Service.ID" => task.service_id.to_string(),
        ".Service.Name" => task.service_name.clone(),
        ".Node.ID" => node_id(),
        ".Node.Hostname" => task_node.hostname.to_owned(),
        ".Node.Platform.OS" => task_node.platform.os.clone(),
        ".Node.Platform.Architecture" => task_node.platform.architecture.clone(),
        ".Task.ID" => task.id.to_string(),
        // The name includes the ID of the task, as in SwarmKit, whereas listings omit it.
        ".Task.Name" => task.container_name(),
        // A task of a global service has no slot number, and is identified by its node.
        ".Task.Slot" if task.slot == 0 => node_id(),
        ".Task.Slot" => task.slot.to_string(),
        other => match other.strip_prefix(LABEL_PREFIX) {
            Some(label) => {
                let value = task.service_labels.get(label);
                value.cloned().ok_or_else(|| Error::MissingLabel(label.to_owned()))?
            }
            None => return Err(Error::Unknown(other.to_owned())),
        },
    })
}

/// Expands the tag that names a container in log servers. It supports the placeholders of Docker's
/// log tags, such as `{{.ID}}`, in addition to the fields of [`value`]. `image_id` is `sha256:…`.
pub fn tag(
    text: &str,
    task: &Task,
    task_node: TaskNode<'_>,
    image_id: &str,
) -> Result<String, Error> {
    let tag_value = |field: &str| match field {
        ".ID" => Ok(short_id(task.id.as_str()).to_owned()),
        ".FullID" => Ok(task.id.to_string()),
        ".Name" => value(".Task.Name", task, task_node),
        ".ImageID" => Ok(short_id(image_id.trim_start_matches("sha256:")).to_owned()),
        ".ImageFullID" => Ok(image_id.to_owned()),
        ".ImageName" => Ok(task.spec.container.image.to_string()),
        ".DaemonName" => Ok("swarmd".to_owned()),
        other => value(other, task, task_node),
    };
    replace(text, tag_value)
}

/// Replaces each field, and refuses functions. `fill` needs `Zeroizing`, as it also serves secrets.
fn replace(text: &str, value_of: impl Fn(&str) -> Result<String, Error>) -> Result<String, Error> {
    let filled = Template::parse(text)?.fill(|placeholder| match placeholder {
        Placeholder::Field(field) => value_of(&field).map(Zeroizing::new),
        Placeholder::Call(function, _) => Err(Error::Unknown(function.to_owned())),
    })?;
    Ok(filled.to_string())
}

#[cfg(test)]
mod tests {
    use types::{NodeId, ServiceId, TaskId};

    use super::*;

    /// Task 1 in slot 4 of the service `web` (2) on node 3.
    fn task() -> Task {
        Task {
            service_id: ServiceId::from_number(2),
            slot: 4,
            node_id: Some(NodeId::from_number(3)),
            service_labels: [("tier", "db"), ("com.example.x", "y")]
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .into(),
            ..types::testing::task(1)
        }
    }

    fn task_node(platform: &Platform) -> TaskNode<'_> {
        TaskNode { hostname: "m1", platform }
    }

    #[test]
    fn placeholders_are_filled_in() {
        let platform = Platform::new("linux", "x86_64");
        let replica = task();
        let global = Task { slot: 0, ..replica.clone() };
        let task_id = TaskId::from_number(1);
        let node_id = NodeId::from_number(3);
        let service_id = ServiceId::from_number(2);
        for (text, expected) in [
            ("plain } { text", "plain } { text".to_owned()),
            ("{{.Service.Name}}-{{ .Task.Slot }}", "web-4".to_owned()),
            ("{{.Service.ID}}", service_id.to_string()),
            ("{{.Node.ID}}@{{.Node.Hostname}}", format!("{node_id}@m1")),
            ("{{.Node.Platform.OS}}/{{.Node.Platform.Architecture}}", "linux/x86_64".to_owned()),
            ("{{.Task.ID}}", task_id.to_string()),
            ("<{{.Task.Name}}>", format!("<web.4.{task_id}>")),
            ("{{.Service.Labels.tier}}", "db".to_owned()),
            ("{{index .Service.Labels \"com.example.x\"}}", "y".to_owned()),
            ("{{\"{{\"}}.Task.ID}}", "{{.Task.ID}}".to_owned()),
        ] {
            assert_eq!(expand(text, &replica, task_node(&platform)), Ok(expected), "{text}");
        }
        for (text, expected) in [
            ("{{.Task.Slot}}", node_id.to_string()),
            ("{{.Task.Name}}", format!("web.{node_id}.{task_id}")),
        ] {
            assert_eq!(expand(text, &global, task_node(&platform)), Ok(expected), "{text}");
        }
    }

    #[test]
    fn unknown_placeholders_are_named() {
        let platform = Platform::default();
        for (text, expected) in [
            ("{{.Task.Nme}}", "unknown placeholder {{.Task.Nme}}"),
            ("{{secret \"x\"}}", "unknown placeholder {{secret}}"),
            ("a{{.Task.ID", "template: \"{{\" is not closed by \"}}\" (at character 2)"),
            ("{{.Service.Labels.zone}}", "the service has no label \"zone\": set it with --label"),
        ] {
            let error = expand(text, &task(), task_node(&platform)).unwrap_err();
            assert_eq!(error.to_string(), expected, "{text}");
        }
    }
}
