//! Mounts of containers and services in Docker's JSON, converted to and from stored mounts.

use serde::{Deserialize, Serialize, Serializer};
use serde_json::{Value, json};
use types::container_spec::{
    BindOptions as StoredBindOptions, BindRecursive, Mount as StoredMount, MountKind, Propagation,
    Relabel,
};
use types::volume::{ImageOptions, VolumeOptions};

use crate::{Error, is_default, non_default};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct Mount {
    #[serde(rename = "Type")]
    kind: String,
    #[serde(skip_serializing_if = "is_default")]
    source: String,
    target: String,
    #[serde(skip_serializing_if = "is_default")]
    read_only: bool,
    /// It is accepted, but not stored, because it has no effect on Linux.
    #[serde(skip_serializing_if = "is_default")]
    consistency: String,
    #[serde(skip_serializing_if = "is_default")]
    bind_options: Option<BindOptions>,
    #[serde(skip_serializing_if = "is_default", serialize_with = "crate::omitted::volume_options")]
    volume_options: Option<VolumeOptions>,
    #[serde(skip_serializing_if = "is_default")]
    image_options: Option<ImageOptions>,
    #[serde(skip_serializing_if = "is_default")]
    tmpfs_options: Option<TmpfsOptions>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct BindOptions {
    #[serde(skip_serializing_if = "is_default")]
    propagation: Option<Propagation>,
    #[serde(skip_serializing_if = "is_default")]
    non_recursive: bool,
    #[serde(skip_serializing_if = "is_default")]
    create_mountpoint: bool,
    #[serde(skip_serializing_if = "is_default")]
    read_only_non_recursive: bool,
    #[serde(skip_serializing_if = "is_default")]
    read_only_force_recursive: bool,
    /// Relabeling for SELinux, which Docker lacks. Clients copy it from `with_stored_fields`.
    #[serde(skip_serializing)]
    relabel: Relabel,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct TmpfsOptions {
    #[serde(skip_serializing_if = "is_default")]
    size_bytes: u64,
    #[serde(skip_serializing_if = "is_default")]
    mode: u32,
    /// Each option is `[NAME]` or `[NAME, VALUE]`.
    #[serde(skip_serializing_if = "is_default")]
    options: Vec<Vec<String>>,
}

impl Mount {
    /// Converts the mount, whose default type is `volume`. Error messages call it `field`.
    pub(crate) fn into_stored(self, field: &str) -> Result<StoredMount, Error> {
        let kind = match self.kind.as_str() {
            "bind" => MountKind::Bind,
            "volume" | "" => MountKind::Volume,
            "tmpfs" => MountKind::Tmpfs,
            "image" => MountKind::Image,
            other => return Err(Error::invalid(format!("invalid MountType: {other:?}"))),
        };
        let bind = self.bind_options.unwrap_or_default();
        let tmpfs = self.tmpfs_options.unwrap_or_default();
        let mut is_executable = false;
        let mut other_options = vec![];
        let invalid =
            |problem: String| Error::field(&format!("{field}.TmpfsOptions.Options"), problem);
        for option in &tmpfs.options {
            match option.join("=").as_str() {
                "exec" => is_executable = true,
                "noexec" => is_executable = false,
                // This is the default, and only `ReadOnly` changes it.
                "rw" => {}
                other => syntax::tmpfs::add_option(&mut other_options, other).map_err(invalid)?,
            }
        }
        Ok(StoredMount {
            kind,
            source: self.source,
            target: self.target.into(),
            read_only: self.read_only,
            tmpfs_size_bytes: tmpfs.size_bytes,
            tmpfs_mode: tmpfs.mode,
            volume: self.volume_options.unwrap_or_default(),
            image: self.image_options.unwrap_or_default(),
            tmpfs_exec: is_executable,
            tmpfs_options: other_options,
            bind: StoredBindOptions {
                propagation: bind.propagation.unwrap_or_default(),
                recursive: bind.recursive(),
                create_mountpoint: bind.create_mountpoint,
                relabel: bind.relabel,
            },
        })
    }
}

impl BindOptions {
    /// Converts the three switches. If several are set, the first one here wins.
    fn recursive(&self) -> BindRecursive {
        match self {
            Self { non_recursive: true, .. } => BindRecursive::Disabled,
            Self { read_only_non_recursive: true, .. } => BindRecursive::Writable,
            Self { read_only_force_recursive: true, .. } => BindRecursive::Readonly,
            _ => BindRecursive::Enabled,
        }
    }
}

impl From<&StoredMount> for Mount {
    fn from(mount: &StoredMount) -> Self {
        let recursive = mount.bind.recursive;
        let bind = BindOptions {
            propagation: non_default(mount.bind.propagation),
            non_recursive: recursive == BindRecursive::Disabled,
            create_mountpoint: mount.bind.create_mountpoint,
            read_only_non_recursive: recursive == BindRecursive::Writable,
            read_only_force_recursive: recursive == BindRecursive::Readonly,
            relabel: mount.bind.relabel,
        };
        let exec = mount.tmpfs_exec.then(|| vec!["exec".to_owned()]);
        let split =
            |option: &String| -> Vec<String> { option.splitn(2, '=').map(str::to_owned).collect() };
        let tmpfs = TmpfsOptions {
            size_bytes: mount.tmpfs_size_bytes,
            mode: mount.tmpfs_mode,
            options: exec.into_iter().chain(mount.tmpfs_options.iter().map(split)).collect(),
        };
        Self {
            kind: mount.kind.to_string(),
            source: mount.source.clone(),
            target: mount.target.to_string(),
            read_only: mount.read_only,
            consistency: String::new(),
            bind_options: non_default(bind),
            volume_options: non_default(mount.volume.clone()),
            image_options: non_default(mount.image.clone()),
            tmpfs_options: non_default(tmpfs),
        }
    }
}

/// Serializes each mount with Docker's fields and, in addition, the fields of its stored form, so
/// that a container shows the same fields as `swarmctl service inspect`.
pub(crate) fn with_stored_fields<S: Serializer>(
    mounts: &[Mount],
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(mounts.iter().map(|mount| {
        // An invalid mount has no stored form, and only gets Docker's fields.
        let stored = mount.clone().into_stored("Mounts");
        let mut shown = stored.map_or_else(|_| json!({}), |valid| json!(valid));
        merge(&mut shown, json!(mount));
        shown
    }))
}

/// Merges objects recursively. For other values, `overrides` wins.
fn merge(value: &mut Value, overrides: Value) {
    match (value, overrides) {
        (Value::Object(fields), Value::Object(new_fields)) => {
            for (name, new_field) in new_fields {
                merge(fields.entry(name).or_insert(Value::Null), new_field);
            }
        }
        (old, new) => *old = new,
    }
}
