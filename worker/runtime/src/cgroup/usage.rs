//! Resource usage and limits of containers, read from their cgroups.

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use rustix::fs::{Dir, FileType, Mode, OFlags, openat};

use super::hierarchy::{Hierarchies, Version};
use super::number_after;
use crate::error::{ErrorContext as _, Result, Step};

/// Size of the buffer for a control file, beyond which it is silently truncated. All of them are
/// smaller than a page, except on machines with very many disks.
const FILE_BYTES_MAX: usize = 16 << 10;
/// Minimum number of containers that one thread reads; fewer are not worth starting a thread.
const THREAD_CONTAINERS_MIN: usize = 50;
/// Version 1 reports "no memory limit" as a number of bytes above this one.
const V1_UNLIMITED: u64 = 1 << 62;
/// Milliseconds of a tick, the unit of `cpuacct.stat`. It is equal on all supported architectures.
const TICK_MS: u64 = 10;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// CPU time of all its processes, including those that have exited.
    pub cpu: Duration,
    /// The part of `cpu` in user mode; the rest is `cpu_kernel`.
    pub cpu_user: Duration,
    pub cpu_kernel: Duration,
    /// The part of `cpu` on each processor, in nanoseconds. Only version 1 of cgroups counts it.
    pub processor_nanos: Vec<u64>,
    /// Number of elapsed periods of its CPU quota. It used up the quota in `throttled_periods`.
    pub periods: u64,
    pub throttled_periods: u64,
    /// Total time for which the CPU quota has throttled it.
    pub throttled: Duration,
    /// Memory in bytes, without cached files that the kernel can drop.
    pub memory_bytes: u64,
    /// The size of these cached files.
    pub cached_bytes: u64,
    /// The part of `memory_bytes` for recently used files, which the kernel drops only if it must.
    pub active_file_bytes: u64,
    /// Number of processes and threads.
    pub processes: u64,
    pub disks: Vec<Disk>,
}

/// The bytes that a container has transferred from and to a block device.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Disk {
    pub major: u32,
    pub minor: u32,
    pub read_bytes: u64,
    pub written_bytes: u64,
}

impl Usage {
    /// The entry for a device such as `8:0`. The lines of a device follow each other.
    fn disk(&mut self, device: &str) -> Option<&mut Disk> {
        let (major, minor) = device.split_once(':')?;
        let new =
            Disk { major: major.parse().ok()?, minor: minor.parse().ok()?, ..Disk::default() };
        if self.disks.last().is_none_or(|last| (last.major, last.minor) != (new.major, new.minor)) {
            self.disks.push(new);
        }
        self.disks.last_mut()
    }

    fn exclude_cache(&mut self, bytes: u64) {
        self.cached_bytes = bytes.min(self.memory_bytes);
        self.memory_bytes -= self.cached_bytes;
    }
}

/// Limits of a container; `None` if there is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// Billionths of a CPU.
    pub nano_cpus: Option<u64>,
    pub memory_bytes: Option<u64>,
}

/// A control file with its parser. Files are parsed in the order of their table, so a parser can
/// build on the value of an earlier one.
struct ControlFile<T> {
    /// The controller that provides it.
    controller: &'static str,
    name: &'static str,
    /// Parses the content of the file into the result.
    parse: fn(&str, &mut T),
}

const fn control_file<T>(
    controller: &'static str,
    name: &'static str,
    parse: fn(&str, &mut T),
) -> ControlFile<T> {
    ControlFile { controller, name, parse }
}

/// The number in the line `key number`, or zero if the kernel lacks this counter.
fn counter(text: &str, key: &str) -> u64 {
    number_after(text, key).unwrap_or(0)
}

fn parse_periods(text: &str, usage: &mut Usage) {
    usage.periods = counter(text, "nr_periods");
    usage.throttled_periods = counter(text, "nr_throttled");
}

static V1_USAGE: [ControlFile<Usage>; 8] = [
    control_file("cpuacct", "cpuacct.usage", |text, usage| {
        usage.cpu = Duration::from_nanos(number_or_zero(text));
    }),
    control_file("cpuacct", "cpuacct.usage_percpu", |text, usage| {
        usage.processor_nanos = text.split_ascii_whitespace().map(number_or_zero).collect();
    }),
    control_file("cpuacct", "cpuacct.stat", |text, usage| {
        let time = |name| Duration::from_millis(counter(text, name).saturating_mul(TICK_MS));
        usage.cpu_user = time("user");
        usage.cpu_kernel = time("system");
    }),
    control_file("cpu", "cpu.stat", |text, usage| {
        parse_periods(text, usage);
        usage.throttled = Duration::from_nanos(counter(text, "throttled_time"));
    }),
    control_file("memory", "memory.usage_in_bytes", |text, usage| {
        usage.memory_bytes = number_or_zero(text);
    }),
    control_file("memory", "memory.stat", |text, usage| {
        usage.exclude_cache(counter(text, "total_inactive_file"));
        usage.active_file_bytes = counter(text, "total_active_file");
    }),
    control_file("pids", "pids.current", |text, usage| {
        usage.processes = number_or_zero(text);
    }),
    control_file("blkio", "blkio.throttle.io_service_bytes", |text, usage| {
        // Lines such as `8:0 Read 4096`.
        for (device, rest) in text.lines().filter_map(|line| line.split_once(' ')) {
            let Some(disk) = usage.disk(device) else { continue };
            disk.read_bytes += counter(rest, "Read");
            disk.written_bytes += counter(rest, "Write");
        }
    }),
];

static V2_USAGE: [ControlFile<Usage>; 5] = [
    control_file("cpu", "cpu.stat", |text, usage| {
        let time = |name| Duration::from_micros(counter(text, name));
        usage.cpu = time("usage_usec");
        usage.cpu_user = time("user_usec");
        usage.cpu_kernel = time("system_usec");
        usage.throttled = time("throttled_usec");
        parse_periods(text, usage);
    }),
    control_file("memory", "memory.current", |text, usage| {
        usage.memory_bytes = number_or_zero(text);
    }),
    control_file("memory", "memory.stat", |text, usage| {
        usage.exclude_cache(counter(text, "inactive_file"));
        usage.active_file_bytes = counter(text, "active_file");
    }),
    control_file("pids", "pids.current", |text, usage| {
        usage.processes = number_or_zero(text);
    }),
    control_file("io", "io.stat", |text, usage| {
        // Lines such as `8:0 rbytes=4096 wbytes=0 rios=1 wios=0 dbytes=0 dios=0`.
        for (device, rest) in text.lines().filter_map(|line| line.split_once(' ')) {
            let Some(disk) = usage.disk(device) else { continue };
            let field = |name| rest.split(' ').find_map(|part| part.strip_prefix(name));
            disk.read_bytes = field("rbytes=").map_or(0, number_or_zero);
            disk.written_bytes = field("wbytes=").map_or(0, number_or_zero);
        }
    }),
];

static V1_LIMITS: [ControlFile<Limits>; 3] = [
    control_file("cpu", "cpu.cfs_quota_us", |text, limits| {
        // Holds the quota until the next file supplies the period. -1 (no limit) becomes `None`.
        limits.nano_cpus = text.trim().parse().ok();
    }),
    control_file("cpu", "cpu.cfs_period_us", |text, limits| {
        let to_nano_cpus = |quota| nano_cpus(quota, number_or_zero(text));
        limits.nano_cpus = limits.nano_cpus.and_then(to_nano_cpus);
    }),
    control_file("memory", "memory.limit_in_bytes", |text, limits| {
        limits.memory_bytes = Some(number_or_zero(text)).filter(|bytes| *bytes < V1_UNLIMITED);
    }),
];

static V2_LIMITS: [ControlFile<Limits>; 2] = [
    control_file("cpu", "cpu.max", |text, limits| {
        // The text is `QUOTA PERIOD` in microseconds. The quota `max` (no limit) becomes `None`.
        let Some((quota, period)) = text.split_once(' ') else { return };
        limits.nano_cpus =
            quota.parse().ok().and_then(|quota_us| nano_cpus(quota_us, number_or_zero(period)));
    }),
    control_file("memory", "memory.max", |text, limits| {
        limits.memory_bytes = text.trim().parse().ok();
    }),
];

/// Billionths of a CPU for this many microseconds in each period.
fn nano_cpus(quota_us: u64, period_us: u64) -> Option<u64> {
    quota_us.saturating_mul(1_000_000_000).checked_div(period_us)
}

impl Hierarchies {
    /// Resource usage of all containers below `parent`, by ID. A value is zero if its controller is
    /// not available.
    pub(crate) fn usage(&self, parent: &str) -> Result<BTreeMap<String, Usage>> {
        match self.version {
            Version::V1 => self.read_containers(parent, &V1_USAGE),
            Version::V2 => self.read_containers(parent, &V2_USAGE),
        }
    }

    /// Limits of all containers below `parent`, by ID.
    pub(crate) fn limits(&self, parent: &str) -> Result<BTreeMap<String, Limits>> {
        match self.version {
            Version::V1 => self.read_containers(parent, &V1_LIMITS),
            Version::V2 => self.read_containers(parent, &V2_LIMITS),
        }
    }

    /// Parses `files` for each container below `parent`, and returns the results by ID.
    fn read_containers<T: Default + Send>(
        &self,
        parent: &str,
        files: &'static [ControlFile<T>],
    ) -> Result<BTreeMap<String, T>> {
        let mut directories = Vec::new();
        let mut ids = BTreeSet::new();
        for hierarchy in &self.all {
            // The single hierarchy of version 2 has all controllers.
            let is_here =
                |controller: &str| self.version == Version::V2 || hierarchy.has(controller);
            let files_here: Vec<_> = files.iter().filter(|file| is_here(file.controller)).collect();
            if files_here.is_empty() {
                continue;
            }
            let Some(dir) = hierarchy.open_parent(parent)? else { continue };
            let subject = || format!("{parent} of {hierarchy}");
            for entry in Dir::read_from(&dir).during(Step::Cgroup, subject())? {
                let entry = entry.during(Step::Cgroup, subject())?;
                // The entries `.` and `..` are no containers.
                if let Ok(id) = entry.file_name().to_str()
                    && entry.file_type() == FileType::Directory
                    && !id.starts_with('.')
                {
                    ids.insert(id.to_owned());
                }
            }
            directories.push((dir, files_here));
        }
        Ok(read_in_parallel(&directories, &Vec::from_iter(ids)))
    }
}

/// The parent cgroup in one hierarchy, and the files to read for each container below it.
type ParentDir<'a, T> = (OwnedFd, Vec<&'a ControlFile<T>>);

/// Reads the control files of the containers `ids` on all processors, as each takes about 0.1 ms.
fn read_in_parallel<T: Default + Send>(
    directories: &[ParentDir<'_, T>],
    ids: &[String],
) -> BTreeMap<String, T> {
    let read_chunk = |chunk: &[String]| -> Vec<(String, T)> {
        let mut buffer = vec![0; FILE_BYTES_MAX];
        chunk.iter().map(|id| (id.clone(), read_container(directories, id, &mut buffer))).collect()
    };
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let per_thread = ids.len().div_ceil(threads).max(THREAD_CONTAINERS_MIN);
    std::thread::scope(|scope| {
        // The calling thread reads the first chunk itself.
        let (own_ids, other_ids) = ids.split_at(per_thread.min(ids.len()));
        let readers: Vec<_> =
            other_ids.chunks(per_thread).map(|chunk| scope.spawn(|| read_chunk(chunk))).collect();
        let mut all = BTreeMap::from_iter(read_chunk(own_ids));
        for reader in readers {
            all.extend(reader.join().expect("reading files does not panic"));
        }
        all
    })
}

fn read_container<T: Default>(directories: &[ParentDir<'_, T>], id: &str, buffer: &mut [u8]) -> T {
    let mut values = T::default();
    for (dir, files) in directories {
        for file in files {
            // The container can end at any time, and a controller can be missing.
            if let Some(text) = read_into(dir, &format!("{id}/{}", file.name), buffer) {
                (file.parse)(text, &mut values);
            }
        }
    }
    values
}

/// Reads a control file without the `stat` and the allocation of `std::fs::read_to_string`.
fn read_into<'a>(dir: impl AsFd, path: &str, buffer: &'a mut [u8]) -> Option<&'a str> {
    let file = openat(dir, path, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty()).ok()?;
    let mut len = 0;
    loop {
        match rustix::io::read(&file, &mut buffer[len..]).ok()? {
            0 => return std::str::from_utf8(&buffer[..len]).ok(),
            count => len += count,
        }
    }
}

fn number_or_zero(text: &str) -> u64 {
    text.trim().parse().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse<T: Default>(table: &[ControlFile<T>], contents: &[(&str, &str)]) -> T {
        let mut values = T::default();
        for (file, (name, text)) in table.iter().zip(contents) {
            assert_eq!(file.name, *name);
            (file.parse)(text, &mut values);
        }
        values
    }

    #[test]
    fn limits_are_equal_in_both_cgroup_versions() {
        let limits = |nano_cpus, memory_bytes| Limits { nano_cpus, memory_bytes };
        let limited = limits(Some(1_500_000_000), Some(64 << 20));
        for (v1_quota, v1_memory, v2_cpu, v2_memory, expected) in [
            // Without a limit, version 1 reports `i64::MAX`, rounded down to pages.
            ("-1\n", "9223372036854771712\n", "max 100000\n", "max\n", limits(None, None)),
            ("150000\n", "67108864\n", "150000 100000\n", "67108864\n", limited),
        ] {
            let v1 = [
                ("cpu.cfs_quota_us", v1_quota),
                ("cpu.cfs_period_us", "100000\n"),
                ("memory.limit_in_bytes", v1_memory),
            ];
            assert_eq!(parse(&V1_LIMITS, &v1), expected);
            let v2 = [("cpu.max", v2_cpu), ("memory.max", v2_memory)];
            assert_eq!(parse(&V2_LIMITS, &v2), expected);
        }
    }

    #[test]
    fn usage_is_equal_in_both_cgroup_versions() {
        let expected = Usage {
            cpu: Duration::from_micros(1_500),
            cpu_user: Duration::from_millis(20),
            cpu_kernel: Duration::from_millis(10),
            periods: 9,
            throttled_periods: 2,
            throttled: Duration::from_micros(7),
            memory_bytes: 6_000,
            processes: 3,
            processor_nanos: vec![1_000_000, 500_000],
            cached_bytes: 4_000,
            active_file_bytes: 5,
            disks: vec![
                Disk { major: 8, minor: 0, read_bytes: 10, written_bytes: 4 },
                Disk { major: 8, minor: 16, read_bytes: 20, written_bytes: 0 },
            ],
        };
        let v1 = [
            ("cpuacct.usage", "1500000\n"),
            ("cpuacct.usage_percpu", "1000000 500000 \n"),
            ("cpuacct.stat", "user 2\nsystem 1\n"),
            ("cpu.stat", "nr_periods 9\nnr_throttled 2\nthrottled_time 7000\n"),
            ("memory.usage_in_bytes", "10000\n"),
            ("memory.stat", "inactive_file 1\ntotal_inactive_file 4000\ntotal_active_file 5\n"),
            ("pids.current", "3\n"),
            (
                "blkio.throttle.io_service_bytes",
                "8:0 Read 10\n8:0 Write 4\n8:0 Total 14\n8:16 Read 20\nTotal 34\n",
            ),
        ];
        assert_eq!(parse(&V1_USAGE, &v1), expected);
        let v2 = [
            (
                "cpu.stat",
                "usage_usec 1500\nuser_usec 20000\nsystem_usec 10000\n\
                 nr_periods 9\nnr_throttled 2\nthrottled_usec 7\n",
            ),
            ("memory.current", "10000\n"),
            ("memory.stat", "anon 1\ninactive_file 4000\nactive_file 5\n"),
            ("pids.current", "3\n"),
            ("io.stat", "8:0 rbytes=10 wbytes=4 rios=1\n8:16 rbytes=20 wbytes=0\n"),
        ];
        assert_eq!(parse(&V2_USAGE, &v2), Usage { processor_nanos: Vec::new(), ..expected });
    }

    #[test]
    fn all_threads_read_their_containers() {
        let parent = tempfile::tempdir().unwrap();
        let ids: Vec<String> =
            (0..4 * THREAD_CONTAINERS_MIN + 1).map(|number| number.to_string()).collect();
        for id in &ids {
            let dir = parent.path().join(id);
            std::fs::create_dir(&dir).unwrap();
            // The number of processes equals the ID, so that a mixed-up result is noticed.
            std::fs::write(dir.join("pids.current"), id).unwrap();
        }
        let dir = std::fs::File::open(parent.path()).unwrap();
        let directories = [(dir.into(), V2_USAGE.iter().collect())];
        let usages = read_in_parallel(&directories, &ids);
        assert_eq!(usages.len(), ids.len());
        for (id, usage) in usages {
            assert_eq!(usage.processes.to_string(), id);
        }
        assert_eq!(read_in_parallel(&directories, &[]), BTreeMap::new());
    }
}
