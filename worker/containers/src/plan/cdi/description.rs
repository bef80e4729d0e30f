//! Parses files of the Container Device Interface (CDI), which describe devices such as GPUs.
//! Fields that containers do not use are ignored.

use super::yaml::{self, Value};

pub(super) struct Description {
    /// `VENDOR/CLASS`.
    pub(super) kind: String,
    pub(super) devices: Vec<Device>,
    /// Edits for all devices of the file.
    pub(super) container_edits: Edits,
}

pub(super) struct Device {
    pub(super) name: String,
    pub(super) container_edits: Edits,
}

/// Changes to a container.
#[derive(Default)]
pub(super) struct Edits {
    pub(super) env: Vec<String>,
    pub(super) device_nodes: Vec<Node>,
    pub(super) mounts: Vec<Mount>,
    pub(super) hooks: Vec<Hook>,
    pub(super) groups: Vec<u32>,
}

/// A device file at `path` in the container.
pub(super) struct Node {
    pub(super) path: String,
    /// Empty if it equals `path`.
    pub(super) host_path: String,
    /// `b` for a block device, `c` or `u` for a character device; empty if it is not given.
    pub(super) kind: String,
    pub(super) major: Option<u32>,
    pub(super) minor: Option<u32>,
    pub(super) file_mode: Option<u32>,
    /// Letters of `rwm` (read, write, mknod); empty for all three.
    pub(super) permissions: String,
    pub(super) uid: Option<u32>,
    pub(super) gid: Option<u32>,
}

pub(super) struct Mount {
    pub(super) host_path: String,
    pub(super) container_path: String,
    pub(super) options: Vec<String>,
}

/// A program that runs at the stage `hook_name`, such as `createContainer`.
pub(super) struct Hook {
    pub(super) hook_name: String,
    pub(super) path: String,
    pub(super) args: Vec<String>,
    pub(super) env: Vec<String>,
    /// In seconds.
    pub(super) timeout: Option<u32>,
}

impl Description {
    /// Parses YAML or JSON.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let file = yaml::parse(text)?;
        Ok(Self {
            kind: file.required("kind", Value::text)?,
            devices: file.or_default("devices", |devices| devices.list(device))?,
            container_edits: file.or_default("containerEdits", edits)?,
        })
    }
}

fn device(map: &Value) -> Result<Device, String> {
    Ok(Device {
        name: map.required("name", Value::text)?,
        container_edits: map.or_default("containerEdits", edits)?,
    })
}

fn edits(map: &Value) -> Result<Edits, String> {
    Ok(Edits {
        env: map.or_default("env", Value::texts)?,
        device_nodes: map.or_default("deviceNodes", |nodes| nodes.list(node))?,
        mounts: map.or_default("mounts", |mounts| mounts.list(mount))?,
        hooks: map.or_default("hooks", |hooks| hooks.list(hook))?,
        groups: map.or_default("additionalGids", |groups| groups.list(Value::number))?,
    })
}

fn node(map: &Value) -> Result<Node, String> {
    Ok(Node {
        path: map.or_default("path", Value::text)?,
        host_path: map.or_default("hostPath", Value::text)?,
        kind: map.or_default("type", Value::text)?,
        major: map.optional("major", Value::number)?,
        minor: map.optional("minor", Value::number)?,
        file_mode: map.optional("fileMode", Value::number)?,
        permissions: map.or_default("permissions", Value::text)?,
        uid: map.optional("uid", Value::number)?,
        gid: map.optional("gid", Value::number)?,
    })
}

fn mount(map: &Value) -> Result<Mount, String> {
    Ok(Mount {
        host_path: map.or_default("hostPath", Value::text)?,
        container_path: map.or_default("containerPath", Value::text)?,
        options: map.or_default("options", Value::texts)?,
    })
}

fn hook(map: &Value) -> Result<Hook, String> {
    Ok(Hook {
        hook_name: map.or_default("hookName", Value::text)?,
        path: map.or_default("path", Value::text)?,
        args: map.or_default("args", Value::texts)?,
        env: map.or_default("env", Value::texts)?,
        timeout: map.optional("timeout", Value::number)?,
    })
}
