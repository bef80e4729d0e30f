//! The latest lines of the log, so that `swarmctl debug bundle` works with every service manager.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

/// Maximum size of all lines.
const BYTES_MAX: usize = 128 << 10;

/// The latest lines of the log. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct RecentLog(Arc<Mutex<Lines>>);

#[derive(Debug, Default)]
struct Lines {
    lines: VecDeque<String>,
    bytes: usize,
}

impl RecentLog {
    pub(crate) fn add(&self, line: &str) {
        let mut recent = self.0.lock();
        recent.bytes += line.len();
        recent.lines.push_back(line.to_owned());
        while recent.bytes > BYTES_MAX
            && let Some(oldest) = recent.lines.pop_front()
        {
            recent.bytes -= oldest.len();
        }
    }

    pub(crate) fn lines(&self) -> Vec<String> {
        self.0.lock().lines.iter().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_lines_are_dropped() {
        let log = RecentLog::default();
        let line = "x".repeat(BYTES_MAX / 2);
        for number in 0..3 {
            log.add(&format!("{number}"));
            log.add(&line);
        }
        assert_eq!(log.lines(), ["2", &line]);
        log.add(&"x".repeat(BYTES_MAX + 1));
        assert!(log.lines().is_empty(), "a line above the limit is dropped too");
    }
}
