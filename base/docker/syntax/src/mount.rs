//! `--mount`: comma-separated keys and values as in Docker.

use types::container_spec::{BindOptions, BindRecursive, Mount, MountKind, Propagation, Relabel};

use super::{amount, csv, volume};

/// Parses a text such as `type=bind,source=/a,target=/b`. The default type is `volume`.
pub fn mount(text: &str) -> Result<Mount, String> {
    let mut mount = Mount { kind: MountKind::Volume, ..Mount::default() };
    // Keys that only one type of mount accepts. They are checked once the type is known.
    let mut bind_key = None;
    let mut tmpfs_key = None;
    let mut volume_and_image_keys = vec![];
    for field in csv::fields(text)? {
        let (key, value) = match field.split_once('=') {
            Some((key, value)) => (key.trim().to_ascii_lowercase(), Some(value.trim())),
            None => (field.trim().to_ascii_lowercase(), None),
        };
        if set_bind_option(&mut mount.bind, &key, value)? {
            bind_key = Some((MountKind::Bind, key));
            continue;
        }
        // This handles the keys of volumes and of images, and returns for which of them it is.
        if let Some(required_kind) = volume::set_option(&mut mount, &key, value)? {
            volume_and_image_keys.push((required_kind, key));
            continue;
        }
        match (key.as_str(), value) {
            ("readonly" | "ro", value) => mount.read_only = boolean_option(&key, value)?,
            ("type", Some(value)) => mount.kind = mount_kind(value)?,
            ("source" | "src", Some(value)) => mount.source = resolved_source(value),
            ("target" | "dst" | "destination", Some(value)) => mount.target = value.into(),
            ("tmpfs-size", Some(value)) => {
                mount.tmpfs_size_bytes = amount::bytes(value)
                    .map_err(|problem| format!("invalid value for {key}: {problem}"))?;
                tmpfs_key = Some((MountKind::Tmpfs, key));
            }
            ("tmpfs-mode", Some(value)) => {
                mount.tmpfs_mode = u32::from_str_radix(value, 8)
                    .map_err(|_| format!("tmpfs-mode {value:?} is not an octal file mode"))?;
                tmpfs_key = Some((MountKind::Tmpfs, key));
            }
            ("tmpfs-exec", value) => {
                mount.tmpfs_exec = boolean_option(&key, value)?;
                tmpfs_key = Some((MountKind::Tmpfs, key));
            }
            // Docker accepts this key, but it has no effect on Linux.
            ("consistency", Some(_)) => {}
            (_, None) => {
                return Err(format!("invalid field {field:?}: it must be a key=value pair"));
            }
            (_, Some(_)) => {
                return Err(format!(
                    "unexpected key {key:?}: valid keys are type, source, target, readonly, \
                     bind-propagation, bind-recursive, bind-create-src, relabel, tmpfs-size, \
                     tmpfs-mode, tmpfs-exec, volume-driver, volume-opt, volume-label, volume-nocopy, \
                     volume-subpath and image-subpath"
                ));
            }
        }
    }
    if mount.target.is_empty() {
        return Err("target is required".to_owned());
    }
    let mut keys = bind_key.into_iter().chain(tmpfs_key).chain(volume_and_image_keys);
    match keys.find(|(required_kind, _)| *required_kind != mount.kind) {
        Some((_, key)) => {
            Err(format!("cannot mix option {key} with mount type \"{}\"", mount.kind))
        }
        None => Ok(mount),
    }
}

/// Applies an option of bind mounts. Returns false if `key` is not such an option.
fn set_bind_option(bind: &mut BindOptions, key: &str, value: Option<&str>) -> Result<bool, String> {
    match (key, value) {
        ("bind-propagation", Some(value)) => bind.propagation = propagation(value)?,
        ("bind-recursive", Some(value)) => bind.recursive = recursive(value)?,
        ("bind-create-src", value) => bind.create_mountpoint = boolean_option(key, value)?,
        ("relabel", Some(value)) => {
            bind.relabel = match value {
                "shared" => Relabel::Shared,
                "private" => Relabel::Private,
                _ => return Err(format!("unknown relabel {value:?}: use shared or private")),
            }
        }
        ("bind-nonrecursive", _) => {
            return Err("bind-nonrecursive was removed: use bind-recursive=disabled".to_owned());
        }
        _ => return Ok(false),
    }
    Ok(true)
}

fn mount_kind(value: &str) -> Result<MountKind, String> {
    match value.to_ascii_lowercase().as_str() {
        "bind" => Ok(MountKind::Bind),
        "tmpfs" => Ok(MountKind::Tmpfs),
        "volume" => Ok(MountKind::Volume),
        "image" => Ok(MountKind::Image),
        "cluster" | "npipe" => Err(format!("mount type {value:?} is not supported")),
        _ => Err(format!("unknown mount type {value:?}: use volume, bind, tmpfs or image")),
    }
}

/// Resolves a source that starts with `.` or `..` in the working directory, if that can be
/// determined. Other sources stay as they are.
pub(super) fn resolved_source(value: &str) -> String {
    if !matches!(value, "." | "..") && !value.starts_with("./") && !value.starts_with("../") {
        return value.to_owned();
    }
    match std::path::absolute(value) {
        Ok(path) => path.to_string_lossy().into_owned(),
        Err(_) => value.to_owned(),
    }
}

/// Parses the value of a boolean key. A key without a value means true.
pub(crate) fn boolean_option(key: &str, value: Option<&str>) -> Result<bool, String> {
    let text = value.unwrap_or("true").to_ascii_lowercase();
    crate::boolean(&text)
        .map_err(|_| format!("invalid value for {key}: {text:?} must be true or false"))
}

fn propagation(value: &str) -> Result<Propagation, String> {
    let choices = "rprivate, rshared or rslave";
    Ok(match value {
        "rprivate" => Propagation::Rprivate,
        "private" => Propagation::Private,
        "rshared" => Propagation::Rshared,
        "shared" => Propagation::Shared,
        "rslave" => Propagation::Rslave,
        "slave" => Propagation::Slave,
        _ => return Err(format!("unknown bind-propagation {value:?}: use {choices}")),
    })
}

fn recursive(value: &str) -> Result<BindRecursive, String> {
    let choices = "enabled, disabled, writable or readonly";
    Ok(match value {
        "enabled" => BindRecursive::Enabled,
        "disabled" => BindRecursive::Disabled,
        "writable" => BindRecursive::Writable,
        "readonly" => BindRecursive::Readonly,
        _ => return Err(format!("unknown bind-recursive {value:?}: use {choices}")),
    })
}
