//! Finds out whether the cores have time to spare, from `/proc/stat` (see `proc_stat(5)`).

/// Another job pays once the idle time amounts to this share of one core.
const IDLE_PERCENT_MIN: u64 = 30;

/// The time of all cores since the boot, in ticks.
#[derive(Clone, Copy)]
pub(super) struct CoreTimes {
    cores: u64,
    total: u64,
    idle: u64,
}

impl CoreTimes {
    /// `None` unless the machine has exactly `usable_cores`. In a container or under `taskset`, the
    /// idle cores may be those that the tests cannot use.
    pub(super) fn read(usable_cores: usize) -> Option<Self> {
        let times = Self::parse(&std::fs::read_to_string("/proc/stat").ok()?)?;
        (times.cores == usable_cores as u64).then_some(times)
    }

    fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines().filter_map(|line| line.strip_prefix("cpu"));
        // The first line has the sums. Its columns after the eighth repeat parts of the others.
        let columns = lines.next()?.split_whitespace().take(8);
        let ticks: Vec<u64> = columns.map(|column| column.parse().ok()).collect::<Option<_>>()?;
        Some(Self { cores: lines.count() as u64, total: ticks.iter().sum(), idle: *ticks.get(3)? })
    }

    pub(super) fn is_idle_since(self, earlier: Self) -> bool {
        let idle = self.idle.saturating_sub(earlier.idle);
        let total = self.total.saturating_sub(earlier.total);
        100 * idle * self.cores > IDLE_PERCENT_MIN * total
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_time_without_work_or_disk_is_idle() {
        let times = |sums| CoreTimes::parse(&format!("cpu  {sums}\ncpu0 0\ncpu1 0\nintr 7\n"));
        let start = times("0 0 0 1000 0").unwrap();
        for (sums, expected) in [
            ("100 0 60 1040 0", true),
            ("100 0 80 1020 0", false),
            ("100 0 0 1000 100", false),
            ("0 0 0 1000 0", false),
        ] {
            assert_eq!(times(sums).unwrap().is_idle_since(start), expected, "{sums}");
        }
        assert!(times("1 2").is_none());
    }
}
