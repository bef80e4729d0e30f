//! Parses files of the Container Device Interface (CDI), which describe devices such as GPUs.
//! Fields that containers do not use are ignored. A missing path becomes an empty text.

use runtime::spec::{Hook, MountSource, Propagation, Relabel, RuntimeMount};

use super::value::{self, Value};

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
    pub(super) device_files: Vec<DeviceFile>,
    pub(super) mounts: Vec<RuntimeMount>,
    /// Programs, each with the stage of the container's life at which it runs, such as
    /// `createContainer`.
    pub(super) hooks: Vec<(String, Hook)>,
    pub(super) additional_gids: Vec<u32>,
}

/// A device file at `path` in the container.
pub(super) struct DeviceFile {
    pub(super) path: String,
    /// Empty if it equals `path`.
    pub(super) host_path: String,
    /// `b` for a block device, `c` or `u` for a character device; empty if it is not given.
    pub(super) device_type: String,
    pub(super) major: Option<u32>,
    pub(super) minor: Option<u32>,
    pub(super) file_mode: Option<u32>,
    /// Letters of `rwm` (read, write, mknod); empty for all three.
    pub(super) permissions: String,
    pub(super) uid: Option<u32>,
    pub(super) gid: Option<u32>,
}

impl Description {
    /// Parses YAML or JSON.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let document = value::parse(text)?;
        let file = Value(&document);
        Ok(Self {
            kind: file.required("kind", Value::text)?,
            devices: file.or_default("devices", |devices| devices.list(parse_device))?,
            container_edits: file.or_default("containerEdits", parse_edits)?,
        })
    }
}

fn parse_device(fields: &Value) -> Result<Device, String> {
    Ok(Device {
        name: fields.required("name", Value::text)?,
        container_edits: fields.or_default("containerEdits", parse_edits)?,
    })
}

fn parse_edits(fields: &Value) -> Result<Edits, String> {
    Ok(Edits {
        env: fields.or_default("env", Value::texts)?,
        device_files: fields.or_default("deviceNodes", |files| files.list(parse_device_file))?,
        mounts: fields.or_default("mounts", |mounts| mounts.list(parse_mount))?,
        hooks: fields.or_default("hooks", |hooks| hooks.list(parse_hook))?,
        additional_gids: fields.or_default("additionalGids", |gids| gids.list(Value::number))?,
    })
}

fn parse_device_file(fields: &Value) -> Result<DeviceFile, String> {
    Ok(DeviceFile {
        path: fields.or_default("path", Value::text)?,
        host_path: fields.or_default("hostPath", Value::text)?,
        device_type: fields.or_default("type", Value::text)?,
        major: fields.optional("major", Value::number)?,
        minor: fields.optional("minor", Value::number)?,
        file_mode: fields.optional("fileMode", Value::number)?,
        permissions: fields.or_default("permissions", Value::text)?,
        uid: fields.optional("uid", Value::number)?,
        gid: fields.optional("gid", Value::number)?,
    })
}

fn parse_mount(fields: &Value) -> Result<RuntimeMount, String> {
    let path = fields.or_default("hostPath", Value::text)?.into();
    let target = fields.or_default("containerPath", Value::text)?;
    let options = fields.or_default("options", Value::texts)?;
    let has_option = |option: &str| options.iter().any(|given| given == option);
    let source = MountSource::Bind {
        path,
        propagation: Propagation::Private,
        recursive: has_option("rbind"),
        writable_below: false,
        relabel: Relabel::None,
    };
    Ok(RuntimeMount { target, source, readonly: has_option("ro") })
}

fn parse_hook(fields: &Value) -> Result<(String, Hook), String> {
    let stage = fields.or_default("hookName", Value::text)?;
    let hook = Hook {
        path: fields.or_default("path", Value::text)?,
        args: fields.or_default("args", Value::texts)?,
        env: fields.or_default("env", Value::texts)?,
        timeout_seconds: fields.optional("timeout", Value::number)?,
    };
    Ok((stage, hook))
}
