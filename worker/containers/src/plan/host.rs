//! Completes a container's plan with what only the host knows: mount sources and device numbers.

use std::borrow::Cow;
use std::fs::Permissions;
use std::io::ErrorKind;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _, chown};
use std::path::Path;

use runtime::RuntimeSpec;
use runtime::spec::{DeviceKind, DeviceNode, DeviceRule, IoKind, IoLimit, MountSource};
use runtime::user_namespace::IdRange;
use rustix::fs::{major, minor};
use types::Task;
use types::container_spec::{BindOptions, Device, Mount, MountKind};
use types::resources::BlockIoKind;

use super::mounts::check_sources;
use super::{Error, Plan, cdi};

/// Maximum depth to which a directory of devices is searched.
const DEPTH_MAX: usize = 4;

/// Completes the plan of a task. `reserved` names its generic resources, such as GPUs. `ids` are
/// the host IDs of its users if it has a user namespace. Blocks.
pub(crate) fn resolve(
    mut plan: Plan,
    task: &Task,
    reserved: &[String],
    ids: Option<IdRange>,
) -> Result<Plan, Error> {
    let spec = &mut plan.spec;
    let container = &task.spec.container;
    resolve_binds(spec, task, ids)?;
    let mut cdi_names: Vec<&str> = Vec::new();
    for device in &container.devices {
        if device.is_cdi() {
            cdi_names.push(&device.path_on_host);
        } else {
            add_requested_device(spec, device)?;
        }
    }
    // A generic resource can be a device of the Container Device Interface (CDI), which a file of
    // its vendor describes. The container gets the reserved ones.
    cdi_names.extend(reserved.iter().map(String::as_str).filter(|name| cdi::is_name(name)));
    cdi::inject(spec, &cdi_names, &cdi::DIRECTORIES.map(Path::new))?;
    for rule in &container.device_cgroup_rules {
        let rule = rule.value().map_err(|error| device_error(rule, error))?;
        let permission = |kind: &DeviceKind| DeviceRule {
            kind: *kind,
            major: rule.major,
            minor: rule.minor,
            access: Cow::Owned(rule.access.clone()),
        };
        let permissions = rule.kinds.iter().map(permission);
        spec.resources.devices.extend(permissions);
    }
    spec.resources.io_limits = io_limits(task)?;
    Ok(plan)
}

/// Checks the sources of bind mounts, and creates them where this is requested. Blocks.
pub(crate) fn resolve_binds(
    spec: &RuntimeSpec,
    task: &Task,
    ids: Option<IdRange>,
) -> Result<(), Error> {
    // `spec.mounts` starts with the bind and tmpfs mounts of the task, in the same order.
    let is_planned = |mount: &&Mount| matches!(mount.kind, MountKind::Bind | MountKind::Tmpfs);
    let mounts = task.spec.container.mounts.iter().filter(is_planned);
    for (mount, planned) in mounts.zip(&spec.mounts) {
        create_source(&mount.bind, &planned.source, ids)?;
    }
    check_sources(&spec.mounts)
}

/// The limits of a task for block devices. Blocks.
pub(crate) fn io_limits(task: &Task) -> Result<Vec<IoLimit>, Error> {
    let mut limits = Vec::new();
    for limit in &task.spec.resources.block_io.limits {
        let node = device_node(&limit.path, &limit.path)?;
        if node.kind != DeviceKind::Block {
            return Err(device_error(&limit.path, "it is not a block device"));
        }
        limits.push(IoLimit {
            major: node.major,
            minor: node.minor,
            kind: match limit.kind {
                BlockIoKind::ReadBytes => IoKind::ReadBytes,
                BlockIoKind::WriteBytes => IoKind::WriteBytes,
                BlockIoKind::ReadOperations => IoKind::ReadOperations,
                BlockIoKind::WriteOperations => IoKind::WriteOperations,
                BlockIoKind::Weight => IoKind::Weight,
            },
            rate: limit.rate,
        });
    }
    Ok(limits)
}

fn create_source(
    options: &BindOptions,
    source: &MountSource,
    ids: Option<IdRange>,
) -> Result<(), Error> {
    let MountSource::Bind { path, .. } = source else { return Ok(()) };
    if !options.create_mountpoint || path.exists() {
        return Ok(());
    }
    // With a user namespace, the container's root is another user on the host, and must own the
    // directory to write to it.
    let root = ids.map(IdRange::root);
    create_readable(path, root).map_err(|error| Error::Mount {
        kind: MountKind::Bind,
        reason: format!("bind source path cannot be created: {}: {error}", path.display()),
    })
}

/// Creates a directory and its missing parents, readable for all users, as Docker does.
fn create_readable(path: &Path, owner: Option<u32>) -> std::io::Result<()> {
    let missing: Vec<&Path> = path.ancestors().take_while(|ancestor| !ancestor.exists()).collect();
    for dir in missing.into_iter().rev() {
        match std::fs::create_dir(dir) {
            Ok(()) => {}
            // A container that starts at the same time has created it.
            Err(error) if error.kind() == ErrorKind::AlreadyExists => continue,
            Err(error) => return Err(error),
        }
        // The daemon's umask permits only root.
        std::fs::set_permissions(dir, Permissions::from_mode(0o755))?;
        chown(dir, owner, owner)?;
    }
    Ok(())
}

pub(super) fn device_error(name: &str, reason: impl ToString) -> Error {
    Error::Device { name: name.to_owned(), reason: reason.to_string() }
}

/// Adds a device of the host, or all devices in a directory, to a spec without a task. Blocks.
pub fn share_device(spec: &mut RuntimeSpec, path: &str) -> Result<(), String> {
    add_devices(spec, path, path, "rwm", 0).map_err(|error| error.to_string())
}

/// Adds a device of the task's spec. If it is a directory, it must contain at least one device.
fn add_requested_device(spec: &mut RuntimeSpec, device: &Device) -> Result<(), Error> {
    let source = &device.path_on_host;
    let target = match device.path_in_container.as_str() {
        "" => source,
        target => target,
    };
    let access = device.access().map_err(|error| device_error(source, error))?;
    let count_before = spec.devices.len();
    add_devices(spec, source, target, access, 0)?;
    if spec.devices.len() == count_before {
        return Err(device_error(source, "the directory contains no devices"));
    }
    Ok(())
}

/// Adds `source`, or the devices below it. `access` has letters of `rwm` (read, write, mknod), and
/// `depth` is the level of the recursion, starting at 0.
fn add_devices(
    spec: &mut RuntimeSpec,
    source: &str,
    target: &str,
    access: &str,
    depth: usize,
) -> Result<(), Error> {
    let failed = |error: std::io::Error| device_error(source, error);
    if !std::fs::metadata(source).map_err(failed)?.is_dir() {
        add_node(spec, device_node(source, target)?, access);
        return Ok(());
    }
    if depth >= DEPTH_MAX {
        return Ok(());
    }
    for entry in std::fs::read_dir(source).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        let kind = file_type(&entry).map_err(failed)?;
        let name = entry.file_name();
        // Symbolic links are skipped: they are other names of devices in the same directory.
        if (kind.is_dir() || kind.is_char_device() || kind.is_block_device())
            && let Some(name) = name.to_str()
        {
            let source = format!("{source}/{name}");
            let target = format!("{target}/{name}");
            add_devices(spec, &source, &target, access, depth + 1)?;
        }
    }
    Ok(())
}

/// Adds all devices of the host, and the permission to use any other. Blocks.
pub(crate) fn add_all_devices(spec: &mut RuntimeSpec) -> Result<(), Error> {
    /// Entries of `/dev` that are skipped, because each container has its own.
    const PER_CONTAINER: [&str; 6] = ["console", "fd", "mqueue", "ptmx", "pts", "shm"];
    let failed = |error: std::io::Error| device_error("/dev", error);
    for entry in std::fs::read_dir("/dev").map_err(failed)? {
        let entry = entry.map_err(failed)?;
        let name = entry.file_name();
        let kind = file_type(&entry).map_err(failed)?;
        if let Some(name) = name.to_str()
            && !PER_CONTAINER.contains(&name)
            // LXC mounts a procfs and a sysfs in `.lxc`.
            && !name.starts_with('.')
            && (kind.is_dir() || kind.is_char_device() || kind.is_block_device())
        {
            let path = format!("/dev/{name}");
            add_devices(spec, &path, &path, "rwm", 0)?;
        }
    }
    spec.resources.devices = [DeviceKind::Character, DeviceKind::Block]
        .map(|kind| DeviceRule { kind, major: None, minor: None, access: Cow::Borrowed("rwm") })
        .to_vec();
    Ok(())
}

/// The type of an entry, or of what is mounted on it: in an unprivileged container, devices are
/// mounted on regular files.
fn file_type(entry: &std::fs::DirEntry) -> std::io::Result<std::fs::FileType> {
    match entry.file_type()? {
        kind if kind.is_file() => {
            Ok(entry.metadata().map_or(kind, |metadata| metadata.file_type()))
        }
        kind => Ok(kind),
    }
}

/// Adds a device node and the permission to use it.
pub(super) fn add_node(spec: &mut RuntimeSpec, node: DeviceNode, access: &str) {
    spec.resources.devices.push(DeviceRule {
        kind: node.kind,
        major: Some(node.major),
        minor: Some(node.minor),
        access: Cow::Owned(access.to_owned()),
    });
    spec.devices.retain(|known| known.path != node.path);
    spec.devices.push(node);
}

/// Describes the host's device `source` as a device node at `target` in the container.
pub(super) fn device_node(source: &str, target: &str) -> Result<DeviceNode, Error> {
    let metadata = std::fs::metadata(source).map_err(|error| device_error(source, error))?;
    let kind = if metadata.file_type().is_char_device() {
        DeviceKind::Character
    } else if metadata.file_type().is_block_device() {
        DeviceKind::Block
    } else {
        return Err(device_error(source, "it is not a device"));
    };
    Ok(DeviceNode {
        path: target.to_owned(),
        kind,
        major: major(metadata.rdev()),
        minor: minor(metadata.rdev()),
        mode: metadata.mode() & 0o777,
        uid: metadata.uid(),
        gid: metadata.gid(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn devices_of_a_directory_are_found() {
        let dir = tempfile::tempdir().unwrap();
        let below = dir.path().join("below");
        std::fs::create_dir(&below).unwrap();
        std::fs::write(dir.path().join("file"), "").unwrap();
        let device = |path: &Path| Device {
            path_on_host: path.to_str().unwrap().to_owned(),
            path_in_container: "/dev/dir".to_owned(),
            cgroup_permissions: "r".to_owned(),
        };
        let mut spec = RuntimeSpec::default();
        let error = add_requested_device(&mut spec, &device(dir.path())).unwrap_err();
        assert!(error.to_string().contains("contains no devices"), "{error}");
        let null = rustix::fs::makedev(1, 3);
        let mode = rustix::fs::Mode::from_raw_mode(0o600);
        let kind = rustix::fs::FileType::CharacterDevice;
        let made = rustix::fs::mknodat(rustix::fs::CWD, below.join("null"), kind, mode, null);
        if made == Err(rustix::io::Errno::PERM) {
            println!("skipped: only root can create devices");
            return;
        }
        made.unwrap();
        add_requested_device(&mut spec, &device(dir.path())).unwrap();
        let [node] = &spec.devices[..] else { panic!("one device: {:?}", spec.devices) };
        assert_eq!((&*node.path, node.major, node.minor), ("/dev/dir/below/null", 1, 3));
        assert_eq!(spec.resources.devices[0].to_string(), "c 1:3 r");
        let error = add_requested_device(&mut spec, &device(&dir.path().join("file"))).unwrap_err();
        assert!(error.to_string().contains("it is not a device"), "{error}");
    }
}
