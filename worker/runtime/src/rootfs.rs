//! Builds the container's file system in its mount namespace.
//!
//! The order provides the safety. Everything from the host (layers, bind sources, cgroups) is
//! opened first. Then the image becomes the root and the host's tree is detached, so that no link
//! in the image can lead out of it. Only then are paths in the image resolved. Mounts are attached
//! by descriptor, so the verified target is the one that is used.
//!
//! In a user namespace, the owners of the node's own files (layers, volumes, generated files) are
//! mapped to the container's users. Bind mounts keep theirs: root of a container has no rights on
//! the host.

mod attributes;
mod content;
mod copy;
mod device;
mod etc;
mod hooks;
mod layer_mount;
mod mask;
mod mount;
mod overlay;
mod probe;
mod shared_memory;
pub(crate) mod stopped;
mod terminal;
mod volume;

use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{CWD, Mode, OFlags, openat};
use rustix::mount::{MountAttrFlags, MountPropagationFlags, UnmountFlags, mount_change, unmount};
use rustix::process::{chdir, pivot_root};
use rustix::thread::UnshareFlags;

use crate::cgroup::{CgroupView, Hierarchies};
use crate::container_root::{ContainerRoot, Leaf};
use crate::error::{ErrorContext, Result, RuntimeError, Step};
use crate::secrets::{ContainerSecrets, MountTarget};
use crate::selinux::{self, SelinuxLabels};
use crate::spec::{MountSource, Propagation, RuntimeSpec};
use crate::state::{ROOTFS_DIR, ShimConfig, UPPER_DIR, WORK_DIR};
use crate::syscall::{self, Scope};
use crate::user_namespace::{IdRange, UserNamespace, host_id};
use attributes::{DetachedMount, write_protection};
use mount::{NewMount, attach, attach_without_links, clone_mount};
use overlay::UpperLayer;

pub use content::ContentFile;
pub(crate) use content::content_mount;
pub(crate) use etc::write as write_etc;
pub use layer_mount::LayerMount;
pub use probe::overlay_failure;
pub(crate) use terminal::{Terminal, reopen_terminal};
pub(crate) use volume::mount_file_systems;

/// Directory of the layer that [`check_user_namespace`] and [`overlay_failure`] mount.
const LAYER_DIR: &str = "layer";
/// The group `tty` of all distributions.
const TTY_GROUP: u32 = 5;
/// Attributes of file systems that contain neither programs nor devices.
const RESTRICTED: MountAttrFlags = MountAttrFlags::MOUNT_ATTR_NOSUID
    .union(MountAttrFlags::MOUNT_ATTR_NODEV)
    .union(MountAttrFlags::MOUNT_ATTR_NOEXEC);

/// The completed file system of a container.
pub(crate) struct Rootfs {
    pub(crate) root: ContainerRoot,
    /// The terminal, if the container has one.
    pub(crate) terminal: Option<Terminal>,
    /// The container's cgroups, which [`mount_cgroups`] mounts later.
    cgroups: Vec<CgroupView>,
}

/// Builds the file system and makes it the root. The working directory is the container's directory
/// before, and the new root afterwards. `file_systems` is the result of [`mount_file_systems`].
pub(crate) fn enter(
    config: &ShimConfig,
    hierarchies: &Hierarchies,
    secrets: &ContainerSecrets,
    file_systems: &[OwnedFd],
    namespace: Option<&UserNamespace>,
) -> Result<Rootfs> {
    let spec = &config.spec;
    let labels = config.selinux.as_ref();
    let file_label = config.file_label();

    // Phase 1: opens everything from the host.
    // The configured mounts are opened before `/` becomes a slave: afterwards, a shared bind mount
    // could no longer propagate mounts from the container to the host.
    let mut mounts = open_mounts(spec, labels, config.ids)?;
    // As in Docker, volumes receive the later mounts of the host.
    let slave_propagation = MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC;
    mount_change("/", slave_propagation).during(Step::PivotRoot, "make / a slave")?;
    let hook_host = (!spec.hooks.is_empty()).then(|| hooks::Host::open(config)).transpose()?;
    let volume_layers = spec.volumes.iter().filter_map(|volume| volume.data.layers());
    let layers = spec.layers.iter().chain(volume_layers.flatten());
    if let Some(labels) = labels {
        for layer in layers.clone() {
            selinux::share(layer, &labels.layers).during(Step::Overlay, layer.display())?;
        }
    }
    if let Some(namespace) = namespace {
        overlay::map_owners(namespace, layers)?;
    }
    let volumes = volume::open(&spec.volumes, file_systems, namespace, labels)?;
    make_private().during(Step::PivotRoot, "make / private")?;
    let kernel = KernelMounts::open(spec)?;
    let devices = device::open_for_binding(&spec.devices)?;
    let cgroups = hierarchies.views(&config.cgroup_parent, &config.id)?;
    let mut etc = open_etc(namespace, spec)?;
    let secret_mounts = open_secrets(secrets)?;

    // Phase 2: makes the image the root.
    overlay::mount(&spec.layers, UpperLayer::of(spec), file_label)?;
    pivot()?;
    let root = ContainerRoot::of_current_process().during(Step::PivotRoot, "open /")?;

    // Phase 3: attaches the mounts. A configured one takes the place of a generated file.
    etc.retain(|(target, _)| !is_replaced(spec, target));
    for (target, _) in &etc {
        // A volume on `/etc` may be read-only, so these mount points are created in the image
        // first, from which `volume::fill` copies them to the volume.
        root.ensure(Step::Mount, target, Leaf::File)?;
    }
    volume::fill(&root, &volumes)?;
    etc::add_dockerenv_and_mtab(&root, spec);
    let terminal = mount_kernel(&root, config, &kernel)?;
    device::add_all(&root, config, &devices)?;
    // The generated files are sorted with the other mounts, so a mount on `/etc` cannot hide them.
    mounts.extend(etc);
    for volume in volumes {
        mounts.push(volume.into_mount()?);
    }
    sort_parents_first(&mut mounts);
    for (target, source) in mounts.into_iter().chain(secret_mounts) {
        let mount_point = root.mount_point(target, source.leaf)?;
        source.attach(&mount_point).during(Step::Mount, target)?;
    }
    if let Some(hook_host) = hook_host {
        hook_host.run(&spec.hooks)?;
    }
    Ok(Rootfs { root, terminal, cgroups })
}

/// Sorts mounts by the depth of their targets, so that none hides another.
fn sort_parents_first(mounts: &mut [(&str, DetachedMount)]) {
    mounts.sort_by_key(|(target, _)| target.split('/').filter(|part| !part.is_empty()).count());
}

/// Checks that this node supports user namespaces, by mounting an idmapped layer in `dir`. The
/// mounts end with this process.
pub(crate) fn check_user_namespace(dir: &Path, namespace: &UserNamespace) -> Result<()> {
    let prepare = || -> std::io::Result<()> {
        syscall::unshare(UnshareFlags::NEWNS)?;
        make_private()?;
        chdir(dir)?;
        let dirs = [LAYER_DIR, UPPER_DIR, WORK_DIR, ROOTFS_DIR];
        dirs.into_iter().try_for_each(std::fs::create_dir)
    };
    prepare().during(Step::Overlay, dir.display())?;
    let layers = [dir.join(LAYER_DIR)];
    overlay::map_owners(namespace, layers.iter())?;
    overlay::mount(&layers, UpperLayer::Volatile, None)
}

fn make_private() -> rustix::io::Result<()> {
    mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)
}

/// Mounts the container's cgroups. Must be called after the process was added to them, in a cgroup
/// namespace with them as roots.
pub(crate) fn mount_cgroups(rootfs: &mut Rootfs, config: &ShimConfig) -> Result<()> {
    let spec = &config.spec;
    let views = std::mem::take(&mut rootfs.cgroups);
    if is_replaced(spec, "/sys") || is_replaced(spec, "/sys/fs/cgroup") {
        return Ok(());
    }
    let attributes = mount::read_only_flag(!spec.writable_sys && !spec.writable_cgroups);
    mount::mount_cgroups(&rootfs.root, views, attributes, config.file_label())
}

/// Masks and write-protects paths. This must be the last change of the file system.
pub(crate) fn protect_paths(rootfs: &Rootfs, config: &ShimConfig) -> Result<()> {
    let spec = &config.spec;
    mask::mask(&rootfs.root, &spec.masked_paths, config.file_label())?;
    mask::write_protect(&rootfs.root, &spec.readonly_paths)?;
    if spec.readonly_rootfs {
        mask::write_protect_root().during(Step::Mask, "/")?;
    }
    let has_shared_mount = spec.mounts.iter().any(|mount| {
        matches!(mount.source, MountSource::Bind { propagation: Propagation::Shared, .. })
    });
    if has_shared_mount {
        // As in Docker, so that a container runtime inside the container can share mounts. The root
        // has no peer on the host, so nothing propagates there.
        mount_change("/", MountPropagationFlags::SHARED).during(Step::Mount, "/")?;
    }
    Ok(())
}

/// The sources of the mounts that a user has configured, with their targets.
fn open_mounts<'a>(
    spec: &'a RuntimeSpec,
    labels: Option<&SelinuxLabels>,
    ids: Option<IdRange>,
) -> Result<Vec<(&'a str, DetachedMount)>> {
    spec.mounts
        .iter()
        .map(|mount| Ok((mount.target.as_str(), mount::open_source(mount, labels, ids)?)))
        .collect()
}

/// The generated files in `/etc`, with their targets.
fn open_etc(
    namespace: Option<&UserNamespace>,
    spec: &RuntimeSpec,
) -> Result<Vec<(&'static str, DetachedMount)>> {
    let mut mounts = Vec::new();
    for (target, file) in etc::FILES {
        let clone = clone_mount(CWD, file).during(Step::EtcFiles, target)?;
        if let Some(namespace) = namespace {
            namespace.map_owners(&clone).during(Step::EtcFiles, target)?;
        }
        let mut source = DetachedMount::new(clone, Leaf::File);
        if spec.readonly_rootfs {
            source.change(write_protection(), Scope::Mount).during(Step::EtcFiles, target)?;
        }
        mounts.push((target, source));
    }
    Ok(mounts)
}

/// The mounts for secrets, with their targets. A single file can only be cloned from an attached
/// mount, so its file system is temporarily attached to [`ROOTFS_DIR`].
fn open_secrets(secrets: &ContainerSecrets) -> Result<Vec<(&str, DetachedMount)>> {
    let mut mounts = vec![];
    for secret in &secrets.mounts {
        match &secret.target {
            MountTarget::Directory(target) => {
                let mount = syscall::duplicate(&secret.mount).during(Step::Mount, target)?;
                mounts.push((target.as_str(), DetachedMount::new(mount, Leaf::Directory)));
            }
            MountTarget::Files(files) => {
                let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
                let temporary_target = openat(CWD, ROOTFS_DIR, flags, Mode::empty())
                    .during(Step::Mount, ROOTFS_DIR)?;
                attach(&secret.mount, &temporary_target).during(Step::Mount, ROOTFS_DIR)?;
                for (path, target) in files {
                    let file = clone_mount(&secret.mount, path).during(Step::Mount, target)?;
                    mounts.push((target.as_str(), DetachedMount::new(file, Leaf::File)));
                }
                unmount(ROOTFS_DIR, UnmountFlags::DETACH).during(Step::Mount, ROOTFS_DIR)?;
            }
        }
    }
    Ok(mounts)
}

fn pivot() -> Result<()> {
    let change_root = || -> rustix::io::Result<()> {
        chdir(ROOTFS_DIR)?;
        // The old root is now mounted on top of the new one, and is unmounted there.
        pivot_root(".", ".")?;
        unmount(".", UnmountFlags::DETACH)?;
        chdir("/")
    };
    change_root().during(Step::PivotRoot, ROOTFS_DIR)
}

/// The mounts of the kernel that are created before the root is changed. In a user namespace, a new
/// procfs or sysfs requires a visible one.
struct KernelMounts {
    proc: OwnedFd,
    /// `None` if a configured mount replaces it.
    sys: Option<OwnedFd>,
    /// The `/dev/shm` of the host or of another container, if the IPC namespace is shared.
    shared_memory: Option<OwnedFd>,
}

impl KernelMounts {
    fn open(spec: &RuntimeSpec) -> Result<Self> {
        let sysfs = NewMount::new("sysfs", RESTRICTED | mount::read_only_flag(!spec.writable_sys));
        let sys = (!is_replaced(spec, "/sys")).then(|| sysfs.make().during(Step::Mount, "sysfs"));
        Ok(Self {
            proc: new_procfs()?,
            sys: sys.transpose()?,
            shared_memory: shared_memory::clone_shared(&spec.ipc)?,
        })
    }
}

/// Creates a detached procfs for the PID namespace of this process.
pub(crate) fn new_procfs() -> Result<OwnedFd> {
    NewMount::new("proc", RESTRICTED).make().during(Step::Mount, "proc")
}

/// Mounts `/proc`, `/dev`, `/sys` and their subdirectories. Returns the terminal.
fn mount_kernel(
    root: &ContainerRoot,
    config: &ShimConfig,
    kernel: &KernelMounts,
) -> Result<Option<Terminal>> {
    let spec = &config.spec;
    let label = config.file_label();
    let no_exec = MountAttrFlags::MOUNT_ATTR_NOSUID | MountAttrFlags::MOUNT_ATTR_NOEXEC;
    attach_without_links(&kernel.proc, root, "/proc")?;
    device::mount(root, label)?;
    let mount_unless_replaced = |target: &str, mount: &NewMount| -> Result<Option<OwnedFd>> {
        if is_replaced(spec, target) { Ok(None) } else { mount.mount_on(root, target).map(Some) }
    };
    // A node in a user namespace may lack the group `tty`, and then uses its highest group.
    let tty_group = TTY_GROUP.min(this_process::last_id().unwrap_or(TTY_GROUP));
    let host_gid = host_id(config.ids, tty_group)?.to_string();
    let options = [("ptmxmode", "0666"), ("mode", "0620"), ("gid", &host_gid)];
    let devpts = NewMount::new("devpts", no_exec).options(&options).labeled(label);
    let pts = mount_unless_replaced("/dev/pts", &devpts)?;
    let terminal = match (spec.tty, pts) {
        (false, _) => None,
        (true, Some(pts)) => Some(Terminal::create_console(root, &pts, spec.terminal_size)?),
        (true, None) => {
            let reason = "it needs the default /dev/pts";
            return Err(RuntimeError::refuse(Step::Stdio, "terminal", reason));
        }
    };
    let size = spec.shm_size_bytes.to_string();
    let shm_options = [("mode", "1777"), ("size", size.as_str())];
    let shm = NewMount::new("tmpfs", RESTRICTED).options(&shm_options).labeled(label);
    match &kernel.shared_memory {
        Some(shared) if !is_replaced(spec, "/dev/shm") => {
            attach_without_links(shared, root, "/dev/shm")?;
        }
        None if !spec.without_shm => {
            mount_unless_replaced("/dev/shm", &shm)?;
        }
        Some(_) | None => {}
    }
    let mqueue = NewMount::new("mqueue", RESTRICTED);
    if let Some(queues) = mount_unless_replaced("/dev/mqueue", &mqueue)? {
        // An mqueue has no mount option for the SELinux label, so its root directory is labeled.
        let set_label = || -> rustix::io::Result<()> {
            let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
            selinux::set_label(openat(&queues, ".", flags, Mode::empty())?, label)
        };
        set_label().during(Step::Mount, "/dev/mqueue")?;
    }
    if let Some(sys) = &kernel.sys {
        attach_without_links(sys, root, "/sys")?;
    }
    Ok(terminal)
}

/// Whether a mount or volume in `spec` replaces the default mount at `target`.
fn is_replaced(spec: &RuntimeSpec, target: &str) -> bool {
    let mounts = spec.mounts.iter().map(|mount| &mount.target);
    let mut targets = mounts.chain(spec.volumes.iter().map(|volume| &volume.target));
    targets.any(|replaced| replaced.trim_end_matches('/') == target)
}
