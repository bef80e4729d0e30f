//! Properties of real hosts that a lab can imitate: systemd's mounts, IPv6 routers, additional
//! networks, a DNS server and a small state disk. Also hides the services of this machine from nodes.

use std::ffi::CString;
use std::fs::{self, File};
use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use rustix::mount::{
    MountFlags, MountPropagationFlags, UnmountFlags, mount, mount_bind, mount_bind_recursive,
    mount_change, mount_remount, unmount,
};
use test_machine::cgroup::{self, ROOT as CGROUPS, Version};
use test_machine::disk::FileSystem;
use test_machine::network::Subnet;
use test_machine::run;

/// The directories in `/run` that may contain the programs or the files of a lab.
const KEPT_IN_RUN: [&str; 2] = ["media", "user"];

/// The settings of other container engines that the daemon reads.
const FOREIGN_SETTINGS: [&str; 4] =
    ["/etc/cdi", "/etc/containerd", "/etc/docker", "/usr/lib/docker/plugins"];

const RESOLV_CONF: &str = "/etc/resolv.conf";

/// Size of the state disk of [`HostOptions::real`], in MiB.
const STATE_DISK_MIB: u32 = 256;

/// Properties of real hosts that the nodes of a lab can have.
#[derive(Clone, Debug, Default)]
pub struct HostOptions {
    /// Mount the cgroup file systems as systemd does, and give all mounts shared propagation.
    pub systemd_cgroups: bool,
    /// Run an IPv6 router on the network of all nodes. They get an additional address and a default
    /// route from its advertisements.
    pub ipv6_autoconf: bool,
    /// Connect each node to a private network with another host.
    pub second_interface: bool,
    /// Keep the state directory on a separate file system of this size in MiB.
    pub state_disk_mib: Option<u32>,
    pub state_file_system: FileSystem,
}

impl HostOptions {
    /// All properties at once.
    #[must_use]
    pub fn real() -> Self {
        Self {
            systemd_cgroups: true,
            ipv6_autoconf: true,
            second_interface: true,
            state_disk_mib: Some(STATE_DISK_MIB),
            state_file_system: FileSystem::Ext4,
        }
    }

    /// Whether the running test can create labs with such hosts. If not, prints why it is skipped.
    pub fn is_testable(&self) -> bool {
        // These checks precede `unavailable`, so that a package is reported as missing, which fails
        // the run in CI.
        let (program, package) = self.state_file_system.tool();
        let has_disk_tools =
            || self.state_disk_mib.is_none() || test_machine::has_package(program, package);
        if !test_machine::has_namespaces() || !has_disk_tools() {
            return false;
        }
        let Some(reason) = self.unavailable() else { return true };
        test_machine::skip(&reason);
        false
    }

    /// The reason why this machine does not support labs with such hosts, if there is one.
    pub fn unavailable(&self) -> Option<String> {
        if let Some(obstacle) = test_machine::obstacle() {
            return Some(obstacle.to_owned());
        }
        if self.ipv6_autoconf && !Path::new("/proc/sys/net/ipv6").exists() {
            return Some("needs IPv6".to_owned());
        }
        if self.state_disk_mib.is_some() {
            if !Path::new("/dev/loop-control").exists() {
                return Some("needs loop devices".to_owned());
            }
            let (program, package) = self.state_file_system.tool();
            if let Err(error) = Command::new(program).arg("-V").output() {
                return Some(format!("needs {program} (package {package}): {error}"));
            }
        }
        None
    }
}

/// Keeps a node from finding Docker, systemd and the resolver of this machine. It gets an empty
/// `/run`, as after a boot, and the DNS server of the lab. Called by the node's init process.
pub fn hide_services() -> Result<()> {
    let cover = |dir: &str| {
        mount("tmpfs", dir, "tmpfs", MountFlags::empty(), Some(c"mode=755"))
            .with_context(|| format!("mounting {dir}"))
    };
    // With systemd-resolved or NetworkManager, the file is a link into `/run`.
    let resolv_conf = fs::canonicalize(RESOLV_CONF);
    let covered_run = File::open("/run")?;
    cover("/run")?;
    for name in KEPT_IN_RUN {
        let source = format!("/proc/self/fd/{}/{name}", covered_run.as_raw_fd());
        if Path::new(&source).is_dir() {
            let target = format!("/run/{name}");
            fs::create_dir(&target)?;
            mount_bind_recursive(source, &target).context(target)?;
        }
    }
    FOREIGN_SETTINGS.into_iter().filter(|dir| Path::new(dir).is_dir()).try_for_each(cover)?;
    // A bind mount needs an existing file, and this host must not change.
    resolv_conf.map_or(Ok(()), |path| replace_resolver(&path).context(RESOLV_CONF))
}

/// Points the file at `path` to the DNS server of the lab. `/run` must be the node's own.
fn replace_resolver(path: &Path) -> Result<()> {
    let text = format!("nameserver {}\n", Subnet::dns_server());
    if path.starts_with("/run") {
        fs::create_dir_all(path.parent().context("a file has a directory")?)?;
        return Ok(fs::write(path, text)?);
    }
    let file = "/run/resolv.conf";
    fs::write(file, text)?;
    mount_bind(file, path)?;
    // The bind mount keeps the content available after the file is unlinked.
    Ok(fs::remove_file(file)?)
}

/// Mounts a disk image in the mount namespace of the caller. Called by the node's init process, so
/// that the mount ends with it.
pub fn mount_disk(image: &str, dir: &str) -> Result<()> {
    fs::create_dir_all(dir).with_context(|| dir.to_owned())?;
    run(Command::new("mount").args(["-o", "loop", image, dir])).map(drop)
}

/// Replaces the cgroup mounts in the caller's mount namespace with those of systemd, and shares all
/// mounts. Called by the node's init process.
///
/// Each controller exists in only one hierarchy, so the host determines the cgroup version. With
/// version 1, systemd also mounts the empty version 2 hierarchy.
pub fn mount_cgroups() -> Result<()> {
    let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    let cgroup_flags = flags | MountFlags::RELATIME;
    if cgroup::version() == Version::V2 {
        // A new mount would reset options such as `nsdelegate` for the whole machine.
        mount_remount(CGROUPS, cgroup_flags | MountFlags::BIND, c"").context("cgroup2")?;
    } else {
        let text = fs::read_to_string("/proc/self/cgroup")?;
        // Fails harmlessly on hosts that have no mounted cgroups.
        let _ = unmount(CGROUPS, UnmountFlags::DETACH);
        mount("tmpfs", CGROUPS, "tmpfs", flags, Some(c"mode=755")).context("tmpfs")?;
        // Lines are ID:CONTROLLERS:PATH; version 2 has no controllers.
        for controllers in text.lines().filter_map(|line| line.split(':').nth(1)) {
            mount_hierarchy(controllers, cgroup_flags)
                .with_context(|| format!("failed to mount cgroup hierarchy {controllers:?}"))?;
        }
        mount_remount(CGROUPS, flags | MountFlags::RDONLY, c"mode=755").context("read-only")?;
    }
    mount_change("/", MountPropagationFlags::SHARED | MountPropagationFlags::REC)
        .context("failed to share the mounts")
}

/// `controllers` is empty for version 2, `name=X` for a named hierarchy, or a list like `a,b`.
fn mount_hierarchy(controllers: &str, flags: MountFlags) -> Result<()> {
    let (name, kind, options) = match controllers.strip_prefix("name=") {
        Some(name) => (name, "cgroup", Some(CString::new(format!("none,name={name}"))?)),
        None if controllers.is_empty() => ("unified", "cgroup2", None),
        None => (controllers, "cgroup", Some(CString::new(controllers)?)),
    };
    let dir = format!("{CGROUPS}/{name}");
    fs::create_dir(&dir)?;
    mount(kind, dir, kind, flags, options.as_deref())?;
    // Controllers that are mounted together also get links with their own names. A single one
    // already has that name.
    for alias in controllers.split(',').filter(|alias| *alias != controllers) {
        std::os::unix::fs::symlink(controllers, format!("{CGROUPS}/{alias}"))?;
    }
    Ok(())
}
