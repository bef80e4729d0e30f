//! Measures the processors, the memory and the disk of the whole machine.

use std::path::Path;

use host_check::disk::Space;
use types::usage::{Fill, MachineCounters};

/// `dir` is on the disk of the containers. Blocks.
pub(super) fn measure(dir: &Path) -> Option<MachineCounters> {
    let read = |path| std::fs::read_to_string(path).ok();
    let space = Space::of(dir).ok()?;
    let disk = Fill {
        used_bytes: space.used_bytes,
        total_bytes: space.used_bytes.saturating_add(space.free_bytes),
    };
    parse(&read("/proc/stat")?, &read("/proc/meminfo")?, disk)
}

/// The formats are those of `proc_stat(5)` and `proc_meminfo(5)`.
fn parse(stat: &str, meminfo: &str, disk: Fill) -> Option<MachineCounters> {
    let sums = stat.lines().next()?.strip_prefix("cpu ")?.split_ascii_whitespace();
    // The columns after these eight count the time of guests a second time.
    let ticks: Vec<u64> = sums.take(8).map(|number| number.parse().ok()).collect::<Option<_>>()?;
    let [_user, _nice, _system, idle, waiting_for_io, ..] = ticks[..] else { return None };
    let total_ticks: u64 = ticks.iter().sum();
    let bytes_of = |name: &str| {
        let value = meminfo.lines().find_map(|line| line.strip_prefix(name))?;
        value.trim().strip_suffix(" kB")?.parse::<u64>().ok()?.checked_mul(1024)
    };
    let total_bytes = bytes_of("MemTotal:")?;
    let used_bytes = total_bytes.saturating_sub(bytes_of("MemAvailable:")?);
    Some(MachineCounters {
        cpus: stat.lines().skip(1).filter(|line| line.starts_with("cpu")).count() as u64,
        busy_ticks: total_ticks - idle - waiting_for_io,
        total_ticks,
        memory: Fill { used_bytes, total_bytes },
        disk,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_time_and_caches_are_not_used() {
        let stat = "cpu  10 1 5 100 20 1 2 3 7 0\ncpu0 1 2\ncpu1 1 2\nintr 5\n";
        let meminfo = "MemTotal:   100 kB\nMemFree:  5 kB\nMemAvailable:   60 kB\n";
        let disk = Fill::default();
        let memory = Fill { used_bytes: 40 << 10, total_bytes: 100 << 10 };
        let expected = MachineCounters { cpus: 2, busy_ticks: 22, total_ticks: 142, memory, disk };
        assert_eq!(parse(stat, meminfo, disk), Some(expected));
        for (stat, meminfo) in [("", meminfo), ("cpu  1 2", meminfo), (stat, "MemTotal: 1 kB")] {
            assert_eq!(parse(stat, meminfo, disk), None, "{stat}");
        }
    }
}
