//! Devices of the Container Device Interface (CDI), such as GPUs.
//!
//! Vendors describe them in files on the host as "edits" of a container: device nodes, libraries,
//! variables, and programs that prepare it. Images cannot contain or select such descriptions.

mod description;
mod value;

use std::collections::BTreeSet;
use std::path::Path;

use itertools::Itertools as _;
use runtime::RuntimeSpec;
use runtime::spec::{DeviceKind, DeviceNode};

use super::Error;
use super::host::{ALL_ACCESS, add_device_node, device_error, device_node};
use description::{Description, Device, Edits};

/// Directories with descriptions. Later ones take precedence.
pub const DIRECTORIES: [&str; 2] = ["/etc/cdi", "/var/run/cdi"];

/// Mode of a device file whose description has none: all users can read and write it.
const FILE_MODE_DEFAULT: u32 = 0o666;

/// Whether a name has the form `VENDOR/CLASS=NAME`.
pub(super) fn is_cdi_name(name: &str) -> bool {
    name.split_once('=').is_some_and(|(kind, device)| kind.contains('/') && !device.is_empty())
}

/// The names of the devices that the files of this host describe. Blocks.
#[must_use]
pub fn names() -> BTreeSet<String> {
    // An invalid file makes all devices unusable, and the start of a container reports it.
    let descriptions = read(&DIRECTORIES.map(Path::new)).unwrap_or_default();
    let names = descriptions.iter().flat_map(|description| {
        let devices = description.devices.iter();
        devices.map(|device| format!("{}={}", description.kind, device.name))
    });
    names.collect()
}

/// Adds the devices with these `names`, as the files in `directories` describe them. Blocks.
pub(super) fn inject(
    spec: &mut RuntimeSpec,
    names: &[&str],
    directories: &[&Path],
) -> Result<(), Error> {
    if names.is_empty() {
        return Ok(());
    }
    let descriptions = read(directories)?;
    let mut applied_files = BTreeSet::new();
    let sorted_unique_names: BTreeSet<&str> = names.iter().copied().collect();
    for name in sorted_unique_names {
        let Some((index, device)) = find_device(&descriptions, name) else {
            return Err(unknown_device(&descriptions, name));
        };
        // The edits that a file has for all of its devices are applied only once.
        if applied_files.insert(index) {
            apply(spec, &descriptions[index].container_edits)?;
        }
        apply(spec, &device.container_edits)?;
    }
    Ok(())
}

/// The error for a device without a description, with the known devices of its kind.
fn unknown_device(descriptions: &[Description], name: &str) -> Error {
    let kind = name.split_once('=').map_or(name, |(kind, _)| kind);
    let known: BTreeSet<&str> = descriptions
        .iter()
        .filter(|description| description.kind == kind)
        .flat_map(|description| &description.devices)
        .map(|device| device.name.as_str())
        .collect();
    let advice = if !known.is_empty() {
        format!(": use {}", Vec::from_iter(known).join(", "))
    } else if kind.starts_with("nvidia.com/") {
        ": run `nvidia-ctk cdi generate --output=/etc/cdi/nvidia.yaml` on the node".to_owned()
    } else {
        String::new()
    };
    let directories = DIRECTORIES.join(" and ");
    device_error(name, format!("no file in {directories} describes this CDI device{advice}"))
}

/// Finds a device in the last description that has it, and returns it with the index of that one.
fn find_device<'a>(descriptions: &'a [Description], name: &str) -> Option<(usize, &'a Device)> {
    let (kind, device_name) = name.split_once('=').unwrap_or((name, ""));
    descriptions.iter().enumerate().rev().find_map(|(index, description)| {
        let device = description.devices.iter().find(|device| device.name == device_name)?;
        (description.kind == kind).then_some((index, device))
    })
}

/// Reads all descriptions in order of precedence: a later one overrides an earlier one.
fn read(directories: &[&Path]) -> Result<Vec<Description>, Error> {
    let mut descriptions = Vec::new();
    for directory in directories {
        // Most hosts lack these directories. Whatever cannot be listed describes no devices.
        let Ok(entries) = std::fs::read_dir(directory) else { continue };
        for path in entries.flatten().map(|entry| entry.path()).sorted() {
            let extension = path.extension().and_then(|extension| extension.to_str());
            if !matches!(extension, Some("json" | "yaml" | "yml")) {
                continue;
            }
            let file_name = path.display().to_string();
            let bytes = std::fs::read(&path).map_err(|error| device_error(&file_name, error))?;
            let description = Description::parse(&types::text_file::decode(&bytes));
            descriptions.push(description.map_err(|error| device_error(&file_name, error))?);
        }
    }
    Ok(descriptions)
}

fn apply(spec: &mut RuntimeSpec, edits: &Edits) -> Result<(), Error> {
    spec.env.extend(edits.env.iter().cloned());
    spec.additional_groups.extend(edits.additional_gids.iter().map(ToString::to_string));
    for file in &edits.device_files {
        let source = if file.host_path.is_empty() { &file.path } else { &file.host_path };
        let (kind, major, minor) = match (file.device_type.as_str(), file.major, file.minor) {
            // The type `u` is an unbuffered character device.
            ("c" | "u", Some(major), Some(minor)) => (DeviceKind::Character, major, minor),
            ("b", Some(major), Some(minor)) => (DeviceKind::Block, major, minor),
            // Without a type and both numbers, they are read from the device file on the host.
            _ => {
                let found = device_node(source, &file.path)?;
                (found.kind, found.major, found.minor)
            }
        };
        let device = DeviceNode {
            path: file.path.clone(),
            kind,
            major,
            minor,
            mode: file.file_mode.unwrap_or(FILE_MODE_DEFAULT),
            uid: file.uid.unwrap_or(0),
            gid: file.gid.unwrap_or(0),
        };
        let access = if file.permissions.is_empty() { ALL_ACCESS } else { &file.permissions };
        add_device_node(spec, device, access);
    }
    for mount in &edits.mounts {
        // Devices of one vendor mount the same libraries, so a later mount replaces an earlier one.
        spec.mounts.retain(|known| known.target != mount.target);
        spec.mounts.push(mount.clone());
    }
    for (stage, hook) in &edits.hooks {
        if stage != "createContainer" {
            let reason = format!("hooks of type {stage:?} are not supported");
            return Err(device_error(&hook.path, reason));
        }
        spec.hooks.push(hook.clone());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const GPUS: &str = "
cdiVersion: 0.6.0
kind: example.com/gpu
containerEdits:
  env: [DRIVER=1]
  mounts:
  - hostPath: /etc/hostname
    containerPath: /usr/lib/libgpu.so.1
    options: [ro, nosuid, nodev, bind]
  hooks:
  - hookName: createContainer
    path: /usr/bin/gpu-hook
    args: [gpu-hook, update]
devices:
- name: '0'
  containerEdits:
    deviceNodes:
    - path: /dev/gpu0
      hostPath: /dev/null
      permissions: rw
- name: '1'
  containerEdits:
    deviceNodes:
    - {path: /dev/gpu1, type: c, major: 195, minor: 1, gid: 44}
";

    #[test]
    fn described_devices_are_added_and_errors_name_their_cause() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("gpus.yaml"), GPUS).unwrap();
        let nics = r#"{"cdiVersion": "0.6.0", "kind": "example.com/nic", "devices": [
            {"name": "a", "containerEdits": {"env": ["NIC=a"], "additionalGids": [7]}}]}"#;
        std::fs::write(dir.path().join("nics.json"), nics).unwrap();
        std::fs::write(dir.path().join("README"), "not a description, so it is ignored").unwrap();
        let directories = [Path::new("/nonexistent"), dir.path()];
        let mut spec = RuntimeSpec::default();
        // GPU 0 is requested twice, and is added once.
        let names =
            ["example.com/gpu=1", "example.com/gpu=0", "example.com/nic=a", "example.com/gpu=0"];
        inject(&mut spec, &names, &directories).unwrap();
        assert_eq!(spec.env, ["DRIVER=1", "NIC=a"]);
        assert_eq!(spec.additional_groups, ["7"]);
        // `/dev/gpu0` has the numbers of its host path: `/dev/null` is device 1:3.
        let devices = spec.devices.iter().map(|device| {
            format!("{} {}:{} gid {}", device.path, device.major, device.minor, device.gid)
        });
        assert_eq!(devices.collect::<Vec<_>>(), ["/dev/gpu0 1:3 gid 0", "/dev/gpu1 195:1 gid 44"]);
        let rules: Vec<_> = spec.resources.devices.iter().map(ToString::to_string).collect();
        assert_eq!(rules, ["c 1:3 rw", "c 195:1 rwm"]);
        assert_eq!(spec.mounts.len(), 1);
        assert!(spec.mounts[0].readonly);
        assert_eq!((spec.hooks.len(), &*spec.hooks[0].path), (1, "/usr/bin/gpu-hook"));

        let error = inject(&mut spec, &["example.com/gpu=2"], &directories).unwrap_err();
        assert!(error.to_string().contains("describes this CDI device"), "{error}");
        std::fs::write(dir.path().join("z.yaml"), "kind: [").unwrap();
        let error = inject(&mut spec, &["example.com/gpu=1"], &directories).unwrap_err();
        assert!(error.to_string().contains("z.yaml"), "{error}");
    }

    #[test]
    fn unknown_gpu_is_refused_with_advice() {
        let text = r#"{"cdiVersion": "0.5.0", "kind": "nvidia.com/gpu", "devices": [
            {"name": "0", "containerEdits": {}}, {"name": "all", "containerEdits": {}}]}"#;
        let error = |known: &[Description]| unknown_device(known, "nvidia.com/gpu=7").to_string();
        assert!(error(&[]).contains("nvidia-ctk cdi generate"));
        assert!(error(&[Description::parse(text).unwrap()]).ends_with(": use 0, all"));
    }
}
