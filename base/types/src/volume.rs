//! Volumes: their names, drivers and options, and whether other nodes reach their data.

pub mod layout;
pub mod moves;
pub mod owner;
pub mod trash;
pub mod view;

use serde::{Deserialize, Serialize};

use crate::Labels;
use crate::image::Reference;

/// Name of the built-in volume driver.
pub const LOCAL_DRIVER: &str = "local";

/// Label of a volume that was created without a name.
pub const ANONYMOUS_LABEL: &str = "com.docker.volume.anonymous";

/// Label of a volume that says how many containers may write to it at once: `one` or `many`.
pub const WRITERS_LABEL: &str = "swarm.writers";

/// Maximum length of a volume name, which is also the name of a directory, in bytes.
pub const VOLUME_NAME_BYTES_MAX: usize = 255;

/// File systems whose data every node reaches.
const NETWORK_FILE_SYSTEMS: [&str; 8] =
    ["afs", "ceph", "cifs", "lustre", "nfs", "nfs3", "nfs4", "smb3"];

/// The name of an old copy, which a move leaves on its source node, has this and the move's ID.
const OLD_COPY_INFIX: &str = ".moved-";
/// The same for a copy from a backup, until it replaces the volume.
const RESTORED_INFIX: &str = ".restored-";
const MOVE_ID_DIGITS: usize = 16;
/// A prime above the largest byte, for a polynomial hash.
const HASH_FACTOR: u64 = 257;

/// Whether a volume can have this name.
#[must_use]
pub fn is_valid_volume_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
    let first = name.bytes().next();
    first.is_some_and(|byte| byte.is_ascii_alphanumeric())
        && name.len() <= VOLUME_NAME_BYTES_MAX
        && name.bytes().all(is_allowed)
}

/// Whether the labels of a volume or of its mount mark it as meant for several writers.
#[must_use]
pub fn allows_many_writers(labels: &Labels) -> bool {
    labels.get(WRITERS_LABEL).is_some_and(|value| value == "many")
}

/// The plugin to which a driver name can refer, such as `rclone:latest` for `rclone`; `None` for an
/// invalid name or one with a digest.
#[must_use]
pub fn plugin_name(driver: &str) -> Option<String> {
    let name = driver.parse::<Reference>().ok()?;
    let has_no_digest = name.digest().is_none();
    has_no_digest.then(|| name.with_default_tag().to_string())
}

/// The name under which the source node keeps its copy of a volume after the move with this ID.
#[must_use]
pub fn old_copy_name(volume: &str, move_id: u64) -> String {
    copy_name(volume, OLD_COPY_INFIX, move_id)
}

/// The name under which the target node restores a volume in the move with this ID.
#[must_use]
pub fn restored_name(volume: &str, move_id: u64) -> String {
    copy_name(volume, RESTORED_INFIX, move_id)
}

fn copy_name(volume: &str, infix: &str, move_id: u64) -> String {
    let name_bytes_max = VOLUME_NAME_BYTES_MAX - infix.len() - MOVE_ID_DIGITS;
    let start = &volume[..volume.floor_char_boundary(name_bytes_max)];
    // The part that was cut off is hashed into the ID, so that similar long names stay different.
    let hash = |sum: u64, byte: u8| sum.wrapping_mul(HASH_FACTOR).wrapping_add(byte.into());
    let suffix = volume[start.len()..].bytes().fold(move_id, hash);
    format!("{start}{infix}{suffix:0MOVE_ID_DIGITS$x}")
}

/// Whether a name has the form of [`old_copy_name`].
#[must_use]
pub fn is_old_copy_name(name: &str) -> bool {
    has_copy_suffix(name, OLD_COPY_INFIX)
}

/// Whether a name has the form of [`restored_name`].
#[must_use]
pub fn is_restored_name(name: &str) -> bool {
    has_copy_suffix(name, RESTORED_INFIX)
}

fn has_copy_suffix(name: &str, infix: &str) -> bool {
    name.rsplit_once(infix).is_some_and(|(_, id)| {
        id.len() == MOVE_ID_DIGITS && id.bytes().all(|byte| byte.is_ascii_hexdigit())
    })
}

/// Options of a mount of the type `volume`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct VolumeOptions {
    /// Whether an empty volume stays empty, instead of receiving the image's files at the target.
    pub no_copy: bool,
    /// Labels of a new volume.
    pub labels: Labels,
    /// Driver of a new volume.
    pub driver_config: DriverConfig,
    /// Path in the volume that is mounted; empty for the whole volume.
    pub subpath: String,
}

/// Options of a mount of the type `image`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ImageOptions {
    /// Path in the image that is mounted; empty for the whole image.
    pub subpath: String,
}

/// A volume driver with its options.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct DriverConfig {
    /// Name of the driver; empty means [`LOCAL_DRIVER`].
    pub name: String,
    pub options: Labels,
}

impl DriverConfig {
    /// Whether the driver is the built-in one.
    pub fn is_local(&self) -> bool {
        matches!(self.name.as_str(), "" | LOCAL_DRIVER)
    }

    /// Whether the volume is a plain directory, without a plugin or a mounted file system.
    pub fn is_directory(&self) -> bool {
        self.is_local() && self.options.is_empty()
    }

    /// Whether each container gets its own files in memory.
    pub fn is_tmpfs(&self) -> bool {
        self.is_local() && self.options.get("type").is_some_and(|fs_type| fs_type == "tmpfs")
    }

    /// Whether the volume ties its tasks to a node, because only that node reaches its data. A
    /// tmpfs does not: it has no lasting data. `None` for plugins, which report this themselves.
    pub fn binds_to_node(&self) -> Option<bool> {
        let fs_type = self.options.get("type").map_or("", String::as_str);
        let is_independent_of_node = self.is_tmpfs() || NETWORK_FILE_SYSTEMS.contains(&fs_type);
        self.is_local().then_some(!is_independent_of_node)
    }

    /// Checks the options of the built-in driver. Plugins check their own.
    pub fn check(&self) -> Result<(), String> {
        const KNOWN: [&str; 3] = ["type", "o", "device"];
        if !self.is_local() {
            return if is_valid_volume_name(&self.name) || plugin_name(&self.name).is_some() {
                Ok(())
            } else {
                Err(format!("{:?} is not a valid driver name", self.name))
            };
        }
        if let Some(unknown) = self.options.keys().find(|key| !KNOWN.contains(&key.as_str())) {
            return Err(format!(
                "invalid option {unknown:?} for driver local: valid options are type, o and device"
            ));
        }
        // Without options, the volume is a plain directory.
        let is_missing = |key: &&str| self.options.get(*key).is_none_or(String::is_empty);
        match ["type", "device"].into_iter().find(is_missing) {
            Some(missing) if !self.options.is_empty() => Err(format!(
                "missing option {missing:?} for driver local: a file system needs a type and a device"
            )),
            Some(_) | None => Ok(()),
        }
    }
}

/// Whether the source of a mount can expand to this volume name. Everything from the first to the
/// last placeholder, such as `{{.Task.Slot}}`, matches any text, but never gives an old copy.
#[must_use]
pub fn can_name(source: &str, name: &str) -> bool {
    let (Some((prefix, _)), Some((_, suffix))) =
        (source.split_once("{{"), source.rsplit_once("}}"))
    else {
        return source == name;
    };
    name.strip_prefix(prefix).is_some_and(|rest| rest.ends_with(suffix))
        && !is_old_copy_name(name)
        && !has_copy_suffix(name, RESTORED_INFIX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(name: &str, options: &[(&str, &str)]) -> DriverConfig {
        let pair = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
        DriverConfig { name: name.to_owned(), options: options.iter().map(pair).collect() }
    }

    #[test]
    fn names_are_valid_directory_names() {
        for (name, expected) in [
            ("db", true),
            ("a", true),
            ("shop_db-1.old", true),
            ("", false),
            (".hidden", false),
            ("..", false),
            ("-x", false),
            ("a/b", false),
            ("a b", false),
            ("ä", false),
            ("a\n", false),
            (&"x".repeat(255), true),
            (&"x".repeat(256), false),
        ] {
            assert_eq!(is_valid_volume_name(name), expected, "{name:?}");
        }
    }

    #[test]
    fn old_copies_have_valid_and_different_names() {
        assert_eq!(old_copy_name("db", 0xa1), "db.moved-00000000000000a1");
        // These names only differ in the part that is cut off.
        let long = ["a", "b"].map(|end| old_copy_name(&("x".repeat(254) + end), 1));
        assert_ne!(long[0], long[1]);
        assert!(long.iter().all(|name| is_valid_volume_name(name) && is_old_copy_name(name)));
        assert!(!is_old_copy_name("db.moved-1"));
    }

    #[test]
    fn only_data_of_one_node_binds_tasks() {
        for (driver, options, expected) in [
            ("", &[][..], Some(true)),
            ("local", &[("type", "none"), ("o", "bind"), ("device", "/x")], Some(true)),
            ("local", &[("type", "ext4"), ("device", "/dev/sdb")], Some(true)),
            ("local", &[("type", "nfs"), ("device", ":/x")], Some(false)),
            ("", &[("type", "cifs"), ("device", "//s/x")], Some(false)),
            ("", &[("type", "tmpfs"), ("device", "tmpfs")], Some(false)),
            ("rexray", &[], None),
        ] {
            let config = config(driver, options);
            assert_eq!(config.binds_to_node(), expected, "{config:?}");
        }
    }

    #[test]
    fn options_of_the_local_driver_are_checked() {
        // The last column is a part of the error, or empty for valid options.
        for (driver, options, expected) in [
            ("local", &[][..], ""),
            ("local", &[("type", "nfs"), ("device", ":/x"), ("o", "ro")], ""),
            ("local", &[("size", "1g")], "invalid option \"size\""),
            ("local", &[("type", "nfs")], "missing option \"device\""),
            ("local", &[("device", "/x")], "missing option \"type\""),
            ("local", &[("o", "bind")], "missing option \"type\""),
            ("plugin", &[("size", "1g")], ""),
            ("example.com:5000/team/plugin:1", &[], ""),
            ("team/../plugin", &[], "not a valid driver name"),
            ("../plugin", &[], "not a valid driver name"),
        ] {
            let checked = config(driver, options).check();
            let error = checked.err().unwrap_or_default();
            assert_eq!(error.is_empty(), expected.is_empty(), "{error}");
            assert!(error.contains(expected), "{error}");
        }
    }
}
