//! The cgroups of this machine. This is the only place in which labs, benchmarks and the chaos test
//! know the two versions.
//!
//! Version 1 has one hierarchy for each controller, so a [`Cgroup`] is a directory in several of
//! them. Version 2 has a single hierarchy, in which a cgroup has either processes or children with
//! limits, and only has the controllers that all its ancestors pass on. See
//! `Documentation/admin-guide/cgroup-v2.rst` of Linux.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::{leftovers, skip, wait_for};

/// The mount point of version 2, or the directory with those of version 1.
pub const ROOT: &str = "/sys/fs/cgroup";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    /// This includes a machine that also mounts version 2, without controllers.
    V1,
    V2,
}

/// The version that is mounted at [`ROOT`].
pub fn version() -> Version {
    // A directory proves nothing, because with version 2 a cgroup can have any name.
    if Path::new(ROOT).join("cgroup.controllers").is_file() { Version::V2 } else { Version::V1 }
}

/// A part of the kernel that measures or limits the processes of a cgroup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Controller {
    Cpu,
    CpuTime,
    Cpuset,
    Freezer,
    Io,
    Memory,
    Pids,
}

impl Controller {
    /// Its name in this machine's version. `None` if each cgroup has this feature.
    fn name(self) -> Option<&'static str> {
        Some(match (self, version()) {
            (Self::CpuTime | Self::Freezer, Version::V2) => return None,
            (Self::CpuTime, Version::V1) => "cpuacct",
            (Self::Freezer, Version::V1) => "freezer",
            (Self::Io, Version::V1) => "blkio",
            (Self::Io, Version::V2) => "io",
            (Self::Cpu, _) => "cpu",
            (Self::Cpuset, _) => "cpuset",
            (Self::Memory, _) => "memory",
            (Self::Pids, _) => "pids",
        })
    }

    fn hierarchy(self) -> PathBuf {
        match (version(), self.name()) {
            (Version::V1, Some(name)) => Path::new(ROOT).join(name),
            _ => ROOT.into(),
        }
    }

    /// Whether new cgroups can have this controller.
    ///
    /// # Panics
    /// If the files of the root cgroup cannot be read.
    pub fn is_available(self) -> bool {
        let hierarchy = self.hierarchy();
        let (Version::V2, Some(name)) = (version(), self.name()) else {
            return hierarchy.join("cgroup.procs").is_file();
        };
        let read = |file| fs::read_to_string(hierarchy.join(file)).expect("a cgroup has this file");
        let is_in = |file| read(file).split_whitespace().any(|listed| listed == name);
        // Only the machine's root, which has no type, may have processes and pass controllers on.
        // That of a container has a type.
        let may_pass_on =
            || !hierarchy.join("cgroup.type").exists() || read("cgroup.procs").is_empty();
        is_in("cgroup.subtree_control") || (is_in("cgroup.controllers") && may_pass_on())
    }
}

/// Whether the running test can use these controllers. If not, prints why it is skipped.
///
/// Call it in the function of the test itself: `cargo xtask vm cgroups` finds its tests that way.
pub fn has_controllers(needed: &[Controller]) -> bool {
    let missing = needed.iter().filter(|controller| !controller.is_available());
    let names: Vec<&str> = missing.filter_map(|controller| controller.name()).collect();
    if !names.is_empty() {
        skip(&format!("no cgroup controller: {}", names.join(", ")));
    }
    names.is_empty()
}

/// The processor time of all current and past processes of a cgroup and its children.
#[derive(Clone, Copy, Debug)]
pub struct CpuTimes {
    pub total: Duration,
    /// The two parts are only sampled at clock ticks.
    pub kernel: Duration,
    pub user: Duration,
}

/// A cgroup, which need not exist.
#[derive(Clone, Debug)]
pub struct Cgroup {
    /// Relative to the root of each hierarchy.
    path: String,
}

impl Cgroup {
    pub fn new(path: impl Into<String>) -> Self {
        Self { path: path.into() }
    }

    pub fn path(&self) -> &str {
        &self.path
    }

    #[must_use]
    pub fn child(&self, name: &str) -> Self {
        Self::new(format!("{}/{name}", self.path))
    }

    fn dir(&self, controller: Controller) -> PathBuf {
        controller.hierarchy().join(&self.path)
    }

    /// Creates the cgroup with a controller unless it exists, and returns its directory.
    fn create(&self, controller: Controller) -> Result<PathBuf> {
        ensure!(controller.is_available(), "this machine has no cgroup controller {controller:?}");
        let dir = self.dir(controller);
        fs::create_dir_all(&dir).with_context(|| format!("making {}", dir.display()))?;
        if let (Version::V2, Some(name)) = (version(), controller.name()) {
            let mut ancestor = controller.hierarchy();
            for part in self.path.split('/') {
                write(&ancestor.join("cgroup.subtree_control"), &format!("+{name}"))?;
                ancestor.push(part);
            }
        }
        Ok(dir)
    }

    /// Creates the cgroup, and returns the file to which a process writes its PID to enter it.
    pub fn entrance(&self, controller: Controller) -> Result<PathBuf> {
        Ok(self.create(controller)?.join("cgroup.procs"))
    }

    /// Moves this process into the cgroup, which then can have no children.
    pub fn enter(&self, controller: Controller) -> Result<()> {
        write(&self.entrance(controller)?, &std::process::id().to_string())
    }

    pub fn cpu_times(&self) -> Result<CpuTimes> {
        let dir = self.dir(Controller::CpuTime);
        let time = |v1_file: &str, v2_key: &str| -> Result<Duration> {
            if version() == Version::V1 {
                return Ok(Duration::from_nanos(read(&dir.join(v1_file))?.trim().parse()?));
            }
            let text = read(&dir.join("cpu.stat"))?;
            let value = text.lines().find_map(|line| line.strip_prefix(v2_key)?.strip_prefix(' '));
            let micros = value.with_context(|| format!("cpu.stat has no {v2_key}"))?.parse()?;
            Ok(Duration::from_micros(micros))
        };
        Ok(CpuTimes {
            total: time("cpuacct.usage", "usage_usec")?,
            kernel: time("cpuacct.usage_sys", "system_usec")?,
            user: time("cpuacct.usage_user", "user_usec")?,
        })
    }

    /// Limits the memory, and lets no swap extend it. Fails if the machine cannot limit memory.
    pub fn limit_memory(&self, bytes: u64) -> Result<()> {
        let dir = self.create(Controller::Memory)?;
        let (memory_file, swap_file, swap_limit) = match version() {
            // This version limits the sum of memory and swap.
            Version::V1 => ("memory.limit_in_bytes", "memory.memsw.limit_in_bytes", bytes),
            Version::V2 => ("memory.max", "memory.swap.max", 0),
        };
        write(&dir.join(memory_file), &bytes.to_string())?;
        // A kernel that does not account for swap lacks the file.
        if dir.join(swap_file).exists() {
            write(&dir.join(swap_file), &swap_limit.to_string())?;
        }
        Ok(())
    }

    /// Limits the number of processes and threads. Fails if the machine cannot do that.
    pub fn limit_processes(&self, count: u64) -> Result<()> {
        write(&self.create(Controller::Pids)?.join("pids.max"), &count.to_string())
    }

    /// Stops all processes that have entered it or a child with [`Controller::Freezer`].
    pub fn freeze(&self) -> Result<()> {
        self.write_freezer("FROZEN", "1")
    }

    pub fn thaw(&self) -> Result<()> {
        self.write_freezer("THAWED", "0")
    }

    fn write_freezer(&self, v1_value: &str, v2_value: &str) -> Result<()> {
        let dir = self.dir(Controller::Freezer);
        match version() {
            Version::V1 => write(&dir.join("freezer.state"), v1_value),
            Version::V2 => write(&dir.join("cgroup.freeze"), v2_value),
        }
    }

    /// Lets signals end all its processes, which version 1 prevents while they are frozen.
    pub fn make_killable(&self) {
        for dir in self.directories() {
            // The file only exists in one hierarchy of version 1.
            drop(write(&dir.join("freezer.state"), "THAWED"));
        }
    }

    /// The directories of the cgroup and of its descendants in all hierarchies, parents first.
    pub fn directories(&self) -> Vec<PathBuf> {
        let mut dirs = leftovers::cgroups(&self.path);
        let mut next = 0;
        while let Some(dir) = dirs.get(next) {
            // A cgroup can disappear meanwhile.
            let entries = fs::read_dir(dir).into_iter().flatten().flatten();
            dirs.extend(entries.map(|entry| entry.path()).filter(|path| path.is_dir()));
            next += 1;
        }
        dirs
    }

    /// Removes the cgroup and its descendants. It waits for their processes, but does not end them.
    pub fn remove(&self) -> Result<()> {
        for dir in self.directories().iter().rev() {
            let removed = wait_for("the processes to end", || {
                Ok(match fs::remove_dir(dir) {
                    Err(error) if error.kind() == ErrorKind::ResourceBusy => Err(error.to_string()),
                    Err(error) if error.kind() == ErrorKind::NotFound => Ok(Ok(())),
                    result => Ok(result),
                })
            });
            let context = || format!("removing the cgroup {}", dir.display());
            removed.with_context(context)?.with_context(context)?;
        }
        Ok(())
    }
}

fn read(file: &Path) -> Result<String> {
    fs::read_to_string(file).with_context(|| format!("reading {}", file.display()))
}

fn write(file: &Path, value: &str) -> Result<()> {
    fs::write(file, value).with_context(|| format!("writing {value} to {}", file.display()))
}
