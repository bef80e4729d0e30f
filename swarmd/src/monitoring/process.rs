//! Resource usage of the daemon, from `/proc`.

use rustix::param::{clock_ticks_per_second, page_size};
use rustix::process::{Resource, getrlimit};

#[derive(Debug, PartialEq)]
pub(super) struct Usage {
    pub(super) cpu_secs: f64,
    /// The resident size.
    pub(super) memory_bytes: u64,
    pub(super) threads: u64,
    /// Start time in seconds since 1970.
    pub(super) started_at_secs: f64,
    pub(super) open_files: usize,
    /// `None` if there is no limit.
    pub(super) open_files_max: Option<u64>,
}

impl Usage {
    /// Reads the usage. `None` if `/proc` is not mounted.
    pub(super) fn read() -> Option<Self> {
        let read = |path| std::fs::read_to_string(path).ok();
        let open_files = std::fs::read_dir("/proc/self/fd").ok()?.count();
        parse(&read("/proc/self/stat")?, &read("/proc/stat")?, open_files)
    }
}

/// Parses `/proc/PID/stat` and `/proc/stat`, whose format is in proc(5).
fn parse(process_stat: &str, system_stat: &str, open_files: usize) -> Option<Usage> {
    // The program name before the last parenthesis can contain spaces.
    let (_, after_name) = process_stat.rsplit_once(") ")?;
    let fields: Vec<&str> = after_name.split(' ').collect();
    // proc(5) numbers the fields from 1, and the first one after the name is 3. Those used here are
    // utime (14), stime (15), num_threads (20), starttime (22) and rss (24).
    let field = |number: usize| -> Option<u64> { fields.get(number - 3)?.parse().ok() };
    let boot_time = system_stat.lines().find_map(|line| line.strip_prefix("btime "))?;
    #[expect(clippy::cast_precision_loss, reason = "samples are floating-point numbers")]
    let secs = |ticks: u64| ticks as f64 / clock_ticks_per_second() as f64;
    Some(Usage {
        cpu_secs: secs(field(14)? + field(15)?),
        memory_bytes: field(24)? * page_size() as u64,
        threads: field(20)?,
        started_at_secs: boot_time.trim().parse::<f64>().ok()? + secs(field(22)?),
        open_files,
        open_files_max: getrlimit(Resource::Nofile).current,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_read_from_proc() {
        // The name is "a) b", utime 150, stime 50, num_threads 9, starttime 300 and rss 10.
        let stat = "7 (a) b) S 1 7 7 0 -1 0 0 0 0 0 150 50 0 0 20 0 9 0 300 1000 10 184 1 1";
        let process = parse(stat, "cpu 1 2\nbtime 1000\nprocesses 1\n", 0).unwrap();
        let ticks = clock_ticks_per_second() as f64;
        assert_eq!(process.cpu_secs, 200.0 / ticks);
        assert_eq!(process.threads, 9);
        assert_eq!(process.memory_bytes, 10 * page_size() as u64);
        assert_eq!(process.started_at_secs, 1000.0 + 300.0 / ticks);
        assert_eq!(parse("7 (a) S 1", "btime 1\n", 0), None);

        let own = Usage::read().unwrap();
        assert!(own.memory_bytes > 0 && own.open_files > 2, "{own:?}");
    }
}
