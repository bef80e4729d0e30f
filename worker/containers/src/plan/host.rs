//! Completes a container's plan with what only the host knows: mount sources and device numbers.
//! The functions here do blocking I/O.

use std::borrow::Cow;
use std::fs::Permissions;
use std::io::ErrorKind;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _, chown};
use std::path::Path;

use runtime::RuntimeSpec;
use runtime::spec::{
    CapabilityChanges, DeviceKind, DeviceNode, DeviceRule, IoKind, IoLimit, MountSource, Seccomp,
};
use runtime::user_namespace::IdRange;
use rustix::fs::{major, minor};
use types::Task;
use types::container_spec::{AppArmorMode, BindOptions, Device, Mount, MountKind, SeccompMode};
use types::resources::BlockIoKind;

use super::mounts::check_sources;
use super::{Error, Plan, cdi};

/// Maximum depth to which a directory of devices is searched. Deeper directories are skipped.
const DEPTH_MAX: usize = 4;

/// The permissions to read, write and create (mknod) a device.
pub(super) const ALL_ACCESS: &str = "rwm";

/// Completes the plan of a task. `reserved_names` are those of its generic resources, such as GPUs.
/// `user_ids` are the host IDs of its users if it has a user namespace.
pub(crate) fn resolve(
    mut plan: Plan,
    task: &Task,
    reserved_names: &[String],
    user_ids: Option<IdRange>,
) -> Result<Plan, Error> {
    let spec = &mut plan.spec;
    let container = &task.spec.container;
    if task.spec.compose.as_ref().is_some_and(|options| options.privileged) {
        if user_ids.is_some() {
            return Err(Error::PrivilegedInUserNamespace);
        }
        make_privileged(spec, task)?;
    }
    prepare_bind_sources(spec, task, user_ids)?;
    // Devices of the Container Device Interface (CDI) are described in files of their vendors.
    let mut cdi_names: Vec<&str> = Vec::new();
    for device in &container.devices {
        if device.is_cdi() {
            cdi_names.push(&device.path_on_host);
        } else {
            add_requested_device(spec, device)?;
        }
    }
    // A generic resource can be a CDI device too.
    cdi_names
        .extend(reserved_names.iter().map(String::as_str).filter(|name| cdi::is_cdi_name(name)));
    cdi::inject(spec, &cdi_names, &cdi::DIRECTORIES.map(Path::new))?;
    for text in &container.device_cgroup_rules {
        let rule = text.value().map_err(|error| device_error(text, error))?;
        spec.resources.devices.extend(rule.kinds.iter().map(|kind| DeviceRule {
            kind: *kind,
            major: rule.major,
            minor: rule.minor,
            access: Cow::Owned(rule.access.clone()),
        }));
    }
    spec.resources.io_limits = io_limits(task)?;
    Ok(plan)
}

/// Checks the sources of bind mounts, and creates them where this is requested.
pub(crate) fn prepare_bind_sources(
    spec: &RuntimeSpec,
    task: &Task,
    user_ids: Option<IdRange>,
) -> Result<(), Error> {
    // `spec.mounts` starts with the bind and tmpfs mounts of the task, in the same order.
    let is_planned = |mount: &&Mount| matches!(mount.kind, MountKind::Bind | MountKind::Tmpfs);
    let mounts = task.spec.container.mounts.iter().filter(is_planned);
    for (mount, planned) in mounts.zip(&spec.mounts) {
        create_source(&mount.bind, &planned.source, user_ids)?;
    }
    check_sources(&spec.mounts)
}

/// The limits of a task for block devices.
pub(crate) fn io_limits(task: &Task) -> Result<Vec<IoLimit>, Error> {
    let mut limits = Vec::new();
    for limit in &task.spec.resources.block_io.limits {
        // Only the type and the numbers are used, so the target does not matter.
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
    user_ids: Option<IdRange>,
) -> Result<(), Error> {
    let MountSource::Bind { path, .. } = source else { return Ok(()) };
    if !options.create_mountpoint || path.exists() {
        return Ok(());
    }
    // With a user namespace, the container's root is another user on the host, and must own the
    // directory to write to it.
    let root_uid = user_ids.map(IdRange::root);
    create_readable(path, root_uid).map_err(|error| Error::Mount {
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

/// Adds a device of the host, or all devices in a directory, to the spec of a plugin. Blocks.
pub fn share_device(spec: &mut RuntimeSpec, path: &str) -> Result<(), String> {
    add_devices(spec, path, path, ALL_ACCESS, DEPTH_MAX).map_err(|error| error.to_string())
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
    add_devices(spec, source, target, access, DEPTH_MAX)?;
    if spec.devices.len() == count_before {
        return Err(device_error(source, "the directory contains no devices"));
    }
    Ok(())
}

/// Adds `source`, or the devices up to `levels` below it. `access` has letters of [`ALL_ACCESS`].
fn add_devices(
    spec: &mut RuntimeSpec,
    source: &str,
    target: &str,
    access: &str,
    levels: usize,
) -> Result<(), Error> {
    let failed = |error: std::io::Error| device_error(source, error);
    if !std::fs::metadata(source).map_err(failed)?.is_dir() {
        add_device_node(spec, device_node(source, target)?, access);
        return Ok(());
    }
    if levels == 0 {
        return Ok(());
    }
    for entry in std::fs::read_dir(source).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        let kind = file_type(&entry).map_err(failed)?;
        let name = entry.file_name();
        // Symbolic links are skipped: they are other names of devices in the same directory.
        if is_device_or_directory(kind)
            && let Some(name) = name.to_str()
        {
            let source = format!("{source}/{name}");
            let target = format!("{target}/{name}");
            add_devices(spec, &source, &target, access, levels - 1)?;
        }
    }
    Ok(())
}

/// Lifts the restrictions of a container, except for the profiles that the user has chosen.
pub(crate) fn make_privileged(spec: &mut RuntimeSpec, task: &Task) -> Result<(), Error> {
    let privileges = &task.spec.container.privileges;
    spec.capabilities = CapabilityChanges { add: vec!["ALL".to_owned()], drop: vec![] };
    if privileges.seccomp.mode == SeccompMode::Default {
        spec.seccomp = Seccomp::Unconfined;
    }
    if privileges.apparmor.mode == AppArmorMode::Default {
        spec.without_apparmor = true;
    }
    spec.selinux.disable = true;
    spec.writable_sys = true;
    spec.masked_paths.clear();
    spec.readonly_paths.clear();
    add_all_devices(spec)
}

/// Adds all devices of the host, and the permission to use any other.
fn add_all_devices(spec: &mut RuntimeSpec) -> Result<(), Error> {
    /// Entries of `/dev` that are skipped, because each container has its own.
    const PER_CONTAINER: [&str; 6] = ["console", "fd", "mqueue", "ptmx", "pts", "shm"];
    let failed = |error: std::io::Error| device_error("/dev", error);
    for entry in std::fs::read_dir("/dev").map_err(failed)? {
        let entry = entry.map_err(failed)?;
        let name = entry.file_name();
        let kind = file_type(&entry).map_err(failed)?;
        // Hidden entries are skipped too: LXC mounts a procfs and a sysfs in `.lxc`.
        if let Some(name) = name.to_str()
            && !PER_CONTAINER.contains(&name)
            && !name.starts_with('.')
            && is_device_or_directory(kind)
        {
            let path = format!("/dev/{name}");
            add_devices(spec, &path, &path, ALL_ACCESS, DEPTH_MAX)?;
        }
    }
    spec.resources.devices = [DeviceKind::Character, DeviceKind::Block]
        .map(|kind| DeviceRule { kind, major: None, minor: None, access: ALL_ACCESS.into() })
        .to_vec();
    Ok(())
}

fn is_device_or_directory(kind: std::fs::FileType) -> bool {
    kind.is_dir() || kind.is_char_device() || kind.is_block_device()
}

/// The type of an entry, or of what is mounted on it: in an unprivileged container, devices are
/// mounted on regular files.
fn file_type(entry: &std::fs::DirEntry) -> std::io::Result<std::fs::FileType> {
    match entry.file_type()? {
        // Unlike the directory entry, the metadata shows a mount. On an error, it stays a file.
        kind if kind.is_file() => {
            Ok(entry.metadata().map_or(kind, |metadata| metadata.file_type()))
        }
        kind => Ok(kind),
    }
}

/// Adds a device node, which replaces an earlier one at its path, and the permission to use it.
pub(super) fn add_device_node(spec: &mut RuntimeSpec, device: DeviceNode, access: &str) {
    spec.resources.devices.push(DeviceRule {
        kind: device.kind,
        major: Some(device.major),
        minor: Some(device.minor),
        access: Cow::Owned(access.to_owned()),
    });
    spec.devices.retain(|known| known.path != device.path);
    spec.devices.push(device);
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
        let dev_null = rustix::fs::makedev(1, 3);
        let mode = rustix::fs::Mode::from_raw_mode(0o600);
        let kind = rustix::fs::FileType::CharacterDevice;
        let made = rustix::fs::mknodat(rustix::fs::CWD, below.join("null"), kind, mode, dev_null);
        if made == Err(rustix::io::Errno::PERM) {
            return test_machine::skip("only root can create devices");
        }
        made.unwrap();
        add_requested_device(&mut spec, &device(dir.path())).unwrap();
        let [added] = &spec.devices[..] else { panic!("one device: {:?}", spec.devices) };
        assert_eq!((&*added.path, added.major, added.minor), ("/dev/dir/below/null", 1, 3));
        assert_eq!(spec.resources.devices[0].to_string(), "c 1:3 r");
        let error = add_requested_device(&mut spec, &device(&dir.path().join("file"))).unwrap_err();
        assert!(error.to_string().contains("it is not a device"), "{error}");
    }
}
