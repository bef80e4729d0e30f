//! Cgroups of a container: creation, limits, OOM counters, freezing, killing and removal.
//!
//! Supports version 1 and version 2. A machine with version 1 and an empty version 2 hierarchy
//! ("hybrid") counts as version 1.

mod change;
mod device;
mod hierarchy;
mod memory;
mod processes;
mod reserve;
mod usage;
mod v1;
mod v2;

use std::io::{Read, Write};
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};
use std::time::Duration;

use rustix::event::{EventfdFlags, eventfd};
use rustix::fs::{AtFlags, FileType, Mode, OFlags, fstat, openat, unlinkat};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};
use types::resources::MEMORY_LIMIT_MIN;

use crate::error::{ErrorContext, Result, RuntimeError, Step};
use crate::spec::{CpuQuota, Resources};
use crate::syscall::errno_of;
use hierarchy::{Hierarchy, Version};

pub use change::Unsupported;
pub(crate) use hierarchy::{CgroupView, FreezerState, Hierarchies};
pub use usage::{Disk, Limits, Usage};

/// Time limit for the processes of a cgroup to exit, freeze or thaw, and the interval of the check.
const WAIT_MAX: Duration = Duration::from_secs(5);
const WAIT_POLL: Duration = Duration::from_millis(2);
/// The kernel accepts periods of a CPU quota from 1 ms to 1 s.
const CPU_PERIOD_US: std::ops::RangeInclusive<u64> = 1000..=1_000_000;

/// Cgroups of a container: one per hierarchy with version 1, a single one with version 2.
#[derive(Debug)]
pub(crate) struct Cgroup {
    version: Version,
    /// The container's directory in each hierarchy. Never empty once created.
    dirs: Vec<CgroupDir>,
}

/// The container's directory in one hierarchy.
#[derive(Debug)]
struct CgroupDir {
    /// Controllers of this hierarchy; empty for version 2.
    controllers: Vec<String>,
    /// Name of the directory, which is the ID of the container.
    name: String,
    fd: OwnedFd,
}

impl Cgroup {
    /// Creates the cgroups of a container below `parent` and sets their limits.
    pub(crate) fn create(
        hierarchies: &Hierarchies,
        parent: &str,
        id: &str,
        resources: &Resources,
    ) -> Result<Self> {
        check_limits(resources)?;
        let mut cgroup = Self { version: hierarchies.version, dirs: Vec::new() };
        match cgroup.create_dirs(hierarchies, parent, id, resources) {
            Ok(()) => Ok(cgroup),
            Err(error) => {
                // An error of the cleanup would hide the cause.
                let _ = cgroup.remove();
                Err(error)
            }
        }
    }

    fn create_dirs(
        &mut self,
        hierarchies: &Hierarchies,
        parent: &str,
        id: &str,
        resources: &Resources,
    ) -> Result<()> {
        for hierarchy in &hierarchies.all {
            let subject = format!("{parent}/{id} of {hierarchy}");
            let (parent_dir, is_new) = hierarchy.make_parent(parent)?;
            if self.version == Version::V2 {
                v2::enable_controllers(hierarchy, parent, resources)?;
            }
            if is_new {
                self.limit_parent(hierarchy, &parent_dir);
            }
            hierarchy.make_child(&parent_dir, id).during(Step::Cgroup, &subject)?;
            let dir = CgroupDir::open(hierarchy, &parent_dir, id).during(Step::Cgroup, &subject)?;
            self.dirs.push(dir);
        }
        // As in Docker, limits that the kernel lacks are no error, so their list is discarded.
        self.set_limits(resources)?;
        if this_process::is_in_user_namespace() {
            // The kernel lets only the host restrict devices. In a user namespace, containers
            // cannot create device nodes anyway, and have only those that are bind-mounted.
            return Ok(());
        }
        match self.version {
            Version::V1 => v1::limit_devices(self, resources),
            Version::V2 => v2::limit_devices(self, resources),
        }
    }

    /// Limits all containers together. Best effort: a machine without the controllers runs
    /// containers all the same.
    fn limit_parent(&self, hierarchy: &Hierarchy, parent: &OwnedFd) {
        let limits = reserve::node_limits();
        let write = |file: &str, value: u64| {
            let _ = write_file(parent, file, &value.to_string());
        };
        if self.version == Version::V2 {
            write("memory.max", limits.memory_bytes);
        } else if hierarchy.has("memory") {
            // Before Linux 5.11 a limit does not apply to children unless this is set.
            write("memory.use_hierarchy", 1);
            write("memory.limit_in_bytes", limits.memory_bytes);
        }
        if let Some(pids_max) = limits.pids_max
            && (self.version == Version::V2 || hierarchy.has("pids"))
        {
            write("pids.max", pids_max);
        }
    }

    /// Opens the existing cgroups of a container; `None` if there are none.
    pub(crate) fn open(hierarchies: &Hierarchies, parent: &str, id: &str) -> Result<Option<Self>> {
        let mut dirs = Vec::new();
        for hierarchy in &hierarchies.all {
            let subject = || format!("{parent}/{id} of {hierarchy}");
            let Some(parent_dir) = hierarchy.open_parent(parent)? else { continue };
            match CgroupDir::open(hierarchy, &parent_dir, id) {
                Ok(dir) => dirs.push(dir),
                Err(Errno::NOENT) => {}
                Err(errno) => return Err(RuntimeError::errno(Step::Cgroup, subject(), errno)),
            }
        }
        let version = hierarchies.version;
        Ok((!dirs.is_empty()).then_some(Self { version, dirs }))
    }

    /// Directory for `CLONE_INTO_CGROUP`, which only version 2 supports.
    pub(crate) fn clone_target(&self) -> Option<BorrowedFd<'_>> {
        match self.version {
            Version::V1 => None,
            Version::V2 => self.dirs.first().map(|dir| dir.fd.as_fd()),
        }
    }

    /// Adds the calling process, which must have one thread. Since Linux 6.0, that needs no global
    /// lock, unlike [`Self::admit`]. With version 2, the process was already created in the cgroup.
    pub(crate) fn enter(&self) -> Result<()> {
        if self.version == Version::V2 {
            return Ok(());
        }
        // The ID 0 means the thread that writes.
        self.dirs.iter().try_for_each(|dir| dir.write_in(Step::EnterCgroup, "tasks", 0))
    }

    /// Adds another process. With version 2, the process was already created in the cgroup.
    ///
    /// The kernel can block this call for some milliseconds, while the added process continues.
    pub(crate) fn admit(&self, pid: i32) -> Result<()> {
        if self.version == Version::V2 {
            return Ok(());
        }
        self.dirs.iter().try_for_each(|dir| dir.write_in(Step::EnterCgroup, "cgroup.procs", pid))
    }

    /// Number of processes killed by the OOM killer.
    pub(crate) fn oom_kills(&self) -> u64 {
        let file = match self.version {
            Version::V1 => "memory.oom_control",
            Version::V2 => "memory.events",
        };
        // Kernels before 4.13 and cgroups without the controller have no counter.
        self.dir_of("memory")
            .and_then(|dir| dir.read(file).ok())
            .and_then(|text| number_after(&text, "oom_kill"))
            .unwrap_or(0)
    }

    /// A descriptor that wakes its readers when the cgroup runs out of memory. Other memory events
    /// wake them too, so they must check [`Self::oom_kills`].
    pub(crate) fn oom_notifier(&self) -> Option<OwnedFd> {
        let dir = self.dir_of("memory")?;
        let flags = OFlags::RDONLY | OFlags::CLOEXEC;
        let open = |file: &str| openat(&dir.fd, file, flags, Mode::empty()).ok();
        match self.version {
            Version::V2 => open("memory.events"),
            Version::V1 => {
                let control = open("memory.oom_control")?;
                let event = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK).ok()?;
                let request = format!("{} {}", event.as_raw_fd(), control.as_raw_fd());
                write_file(&dir.fd, "cgroup.event_control", &request).ok()?;
                Some(event)
            }
        }
    }

    /// Kills all processes and waits until they have exited.
    pub(crate) fn kill(&self) -> Result<()> {
        if self.pids()?.is_empty() {
            return Ok(());
        }
        let mut remaining = 0;
        let have_exited = repeat_until_done(|| {
            self.kill_once()?;
            remaining = self.pids()?.len();
            Ok(remaining == 0)
        })?;
        if !have_exited {
            let reason = format!("{remaining} processes did not exit");
            return Err(RuntimeError::refuse(Step::Cgroup, &self.dirs[0].name, reason));
        }
        Ok(())
    }

    fn kill_once(&self) -> Result<()> {
        if self.version == Version::V2 {
            match self.dirs[0].write("cgroup.kill", "1") {
                // Kernels before 5.14 have no such file.
                Err(error) if error.errno == Some(libc::ENOENT) => {}
                result => return result,
            }
        }
        // Frozen processes cannot fork, so no new process escapes the list.
        self.request_freezer_state(FreezerState::Frozen);
        for pid in self.pids()?.into_iter().filter_map(Pid::from_raw) {
            // The process may have exited. The caller notices one that survives.
            let _ = kill_process(pid, Signal::KILL);
        }
        self.request_freezer_state(FreezerState::Thawed);
        Ok(())
    }

    /// Freezes or thaws all processes, and waits until the kernel has finished.
    pub(crate) fn set_freezer_state(&self, state: FreezerState) -> Result<()> {
        for dir in &self.dirs {
            // With version 1, only one of the hierarchies has the freezer.
            let Some((file, value)) = self.version.freezer_setting(&dir.controllers, state) else {
                continue;
            };
            let is_reached = repeat_until_done(|| {
                // Version 1 can miss a process that is being forked, so each round writes again.
                dir.write(file, value)?;
                // An unknown state counts as thawed, because the cgroup can vanish after a thaw.
                Ok(self.version.freezer_state(&dir.fd).unwrap_or(FreezerState::Thawed) == state)
            })?;
            if !is_reached {
                let reason = "some processes do not respond";
                return Err(RuntimeError::refuse(Step::Cgroup, &dir.name, reason));
            }
        }
        Ok(())
    }

    /// Freezes or thaws the processes without waiting. Errors are ignored: killing also works
    /// without the freezer, but less reliably.
    fn request_freezer_state(&self, state: FreezerState) {
        for dir in &self.dirs {
            if let Some((file, value)) = self.version.freezer_setting(&dir.controllers, state) {
                let _ = dir.write(file, value);
            }
        }
    }

    /// The PIDs of [`Self::all_pids`], which searches only one hierarchy, and those of the top
    /// cgroup in every hierarchy, because with version 1 a process can be in only some of them.
    fn pids(&self) -> Result<Vec<i32>> {
        let mut pids = self.all_pids();
        for dir in &self.dirs {
            match dir.read("cgroup.procs") {
                Ok(text) => pids.extend(text.lines().filter_map(|line| line.parse::<i32>().ok())),
                // The cgroup has been removed in the meantime.
                Err(Errno::NOENT | Errno::NODEV) => {}
                Err(errno) => return Err(RuntimeError::errno(Step::Cgroup, &dir.name, errno)),
            }
        }
        pids.sort_unstable();
        pids.dedup();
        Ok(pids)
    }

    /// Removes the cgroups and kills remaining processes.
    pub(crate) fn remove(&self) -> Result<()> {
        for dir in &self.dirs {
            let mut waited = Duration::ZERO;
            loop {
                // The shim does not keep the parent cgroup open, so the path leads through `..`.
                let path = format!("../{}", dir.name);
                match unlinkat(&dir.fd, path, AtFlags::REMOVEDIR) {
                    Ok(()) | Err(Errno::NOENT) => break,
                    Err(Errno::BUSY) if waited < WAIT_MAX => {
                        // The last process may still be exiting, or the container may have created
                        // child cgroups.
                        self.kill()?;
                        remove_children(&dir.fd);
                        std::thread::sleep(WAIT_POLL);
                        waited += WAIT_POLL;
                    }
                    Err(errno) => {
                        let subject = format!("{} of {:?}", dir.name, dir.controllers);
                        return Err(RuntimeError::errno(Step::Cgroup, subject, errno));
                    }
                }
            }
        }
        Ok(())
    }

    /// The directory in the hierarchy with this controller. Version 2 has one for all controllers.
    fn dir_of(&self, controller: &str) -> Option<&CgroupDir> {
        let has_controller =
            |dir: &&CgroupDir| dir.controllers.iter().any(|name| name == controller);
        match self.version {
            Version::V1 => self.dirs.iter().find(has_controller),
            Version::V2 => self.dirs.first(),
        }
    }
}

impl CgroupDir {
    fn open(hierarchy: &Hierarchy, parent: &OwnedFd, id: &str) -> rustix::io::Result<Self> {
        let fd = open_dir(parent, id)?;
        Ok(Self { controllers: hierarchy.controllers.clone(), name: id.to_owned(), fd })
    }

    fn write(&self, file: &str, value: impl std::fmt::Display) -> Result<()> {
        self.write_in(Step::Cgroup, file, value)
    }

    /// Writes a control file. An error reads like "set up cgroup NAME/FILE to VALUE".
    fn write_in(&self, step: Step, file: &str, value: impl std::fmt::Display) -> Result<()> {
        write_file(&self.fd, file, &value.to_string())
            .during(step, format!("{}/{file} to {value}", self.name))
    }

    /// Like [`Self::write`] for a limit that not all kernels have. Returns false if it is missing.
    fn write_if_supported(&self, file: &str, value: impl std::fmt::Display) -> Result<bool> {
        match self.write(file, value) {
            Err(error) if matches!(error.errno, Some(libc::ENOENT | libc::EOPNOTSUPP)) => Ok(false),
            written => written.map(|()| true),
        }
    }

    /// Writes the block I/O weight to the file of each I/O scheduler, because disks can use
    /// different ones. Returns false if the kernel has none of these files.
    fn write_weights(&self, weights: &[(&str, String)]) -> Result<bool> {
        let mut is_supported = false;
        for (file, weight) in weights {
            is_supported |= self.write_if_supported(file, weight)?;
        }
        Ok(is_supported)
    }

    fn read(&self, file: &str) -> rustix::io::Result<String> {
        read_file(&self.fd, file)
    }
}

/// Repeats `attempt` until it returns true. Returns false if it has not after [`WAIT_MAX`].
fn repeat_until_done(mut attempt: impl FnMut() -> Result<bool>) -> Result<bool> {
    let mut waited = Duration::ZERO;
    while !attempt()? {
        if waited >= WAIT_MAX {
            return Ok(false);
        }
        std::thread::sleep(WAIT_POLL);
        waited += WAIT_POLL;
    }
    Ok(true)
}

fn check_limits(resources: &Resources) -> Result<()> {
    let refuse =
        |subject: &str, reason: String| Err(RuntimeError::refuse(Step::Cgroup, subject, reason));
    if let Some(bytes) = resources.memory_bytes
        && bytes < MEMORY_LIMIT_MIN
    {
        return refuse("memory limit", format!("{bytes} is less than {MEMORY_LIMIT_MIN} bytes"));
    }
    if let Some(memory_and_swap) = resources.memory_and_swap_bytes
        && resources.memory_bytes.is_none_or(|memory| memory_and_swap < memory)
    {
        return refuse("swap limit", String::from("it needs a memory limit that is not above it"));
    }
    if let Some(cpu) = resources.cpu
        && (cpu.quota_us < CpuQuota::MIN_US || !CPU_PERIOD_US.contains(&cpu.period_us))
    {
        let reason = format!("{} us in every {} us is out of range", cpu.quota_us, cpu.period_us);
        return refuse("cpu quota", reason);
    }
    Ok(())
}

fn open_dir(parent: impl AsFd, name: impl rustix::path::Arg) -> rustix::io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    openat(parent, name, flags, Mode::empty())
}

fn write_file(dir: impl AsFd, name: &str, value: &str) -> rustix::io::Result<()> {
    let file = openat(dir, name, OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())?;
    // A control file accepts or rejects its value in one write.
    std::fs::File::from(file).write_all(value.as_bytes()).map_err(|error| errno_of(&error))
}

fn read_file(dir: impl AsFd, name: &str) -> rustix::io::Result<String> {
    let file = openat(dir, name, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?;
    let mut text = String::new();
    std::fs::File::from(file).read_to_string(&mut text).map_err(|error| errno_of(&error))?;
    Ok(text)
}

/// Removes the cgroups a container has made within its own, deepest first, until one cannot be
/// removed. Best effort.
///
/// A privileged container can nest them to any depth. So this keeps one directory open and returns
/// to the one above by `..`.
fn remove_children(top: &OwnedFd) {
    let remove = || -> rustix::io::Result<()> {
        let top_inode = fstat(top)?.st_ino;
        let mut dir = open_dir(top, ".")?;
        loop {
            dir = match remove_leaves(&dir)? {
                Some(child) => child,
                None if fstat(&dir)?.st_ino == top_inode => return Ok(()),
                None => open_dir(&dir, "..")?,
            };
        }
    };
    let _ = remove();
}

/// Removes the children of a cgroup, but stops at the first that has children, and returns it.
fn remove_leaves(dir: &OwnedFd) -> rustix::io::Result<Option<OwnedFd>> {
    for entry in rustix::fs::Dir::read_from(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        if entry.file_type() != FileType::Directory || matches!(name.to_bytes(), b"." | b"..") {
            continue;
        }
        let child = open_dir(dir, name)?;
        // A directory has two links (`.` and its name), and one more for each subdirectory.
        if fstat(&child)?.st_nlink > 2 {
            return Ok(Some(child));
        }
        unlinkat(dir, name, AtFlags::REMOVEDIR)?;
    }
    Ok(None)
}

/// Returns the number in the line `key number`.
fn number_after(text: &str, key: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(' ')?.trim().parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oom_kills_are_read_from_both_cgroup_versions() {
        let v1 = "oom_kill_disable 0\nunder_oom 0\noom_kill 3\n";
        let v2 = "low 0\nhigh 0\nmax 9\noom 4\noom_kill 2\noom_group_kill 0\n";
        assert_eq!(number_after(v1, "oom_kill"), Some(3));
        assert_eq!(number_after(v2, "oom_kill"), Some(2));
        assert_eq!(number_after("oom_kill_disable 0\n", "oom_kill"), None);
    }

    #[test]
    fn out_of_range_limits_are_rejected() {
        let memory = |bytes| Resources { memory_bytes: Some(bytes), ..Resources::default() };
        let cpu = |quota_us, period_us| Resources {
            cpu: Some(CpuQuota { quota_us, period_us }),
            ..Resources::default()
        };
        let swap = |memory_bytes, memory_and_swap| Resources {
            memory_bytes,
            memory_and_swap_bytes: Some(memory_and_swap),
            ..Resources::default()
        };
        // The minimums are 6 MiB and a quota of 1 ms. The longest period is 1 s.
        for (resources, is_valid) in [
            (Resources::default(), true),
            (memory(6 << 20), true),
            (memory((6 << 20) - 1), false),
            (memory(0), false),
            (cpu(1000, 100_000), true),
            (cpu(999, 100_000), false),
            (cpu(1000, 1_000_001), false),
            (swap(Some(8 << 20), 8 << 20), true),
            (swap(Some(8 << 20), 7 << 20), false),
            (swap(None, 8 << 20), false),
        ] {
            assert_eq!(check_limits(&resources).is_ok(), is_valid, "{resources:?}");
        }
    }

    #[test]
    fn nano_cpus_are_converted_to_quota() {
        // The last quota is raised to the kernel's minimum.
        for (nano_cpus, quota_us) in
            [(1_000_000_000, 100_000), (500_000_000, 50_000), (2_500_000_000, 250_000), (1, 1000)]
        {
            assert_eq!(CpuQuota::from_nano_cpus(nano_cpus).quota_us, quota_us);
        }
    }
}
