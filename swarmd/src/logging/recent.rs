//! The latest lines of the daemon's own log, so that `swarmctl debug bundle` needs no journal.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

/// Maximum size of all lines.
const BYTES_MAX: usize = 128 << 10;

/// Drops the oldest lines beyond a size limit. Clones share the lines.
#[derive(Clone, Debug, Default)]
pub struct RecentLog(Arc<Mutex<Buffer>>);

#[derive(Debug, Default)]
struct Buffer {
    lines: VecDeque<String>,
    total_bytes: usize,
}

impl RecentLog {
    pub(crate) fn add(&self, line: &str) {
        let mut recent = self.0.lock();
        recent.total_bytes += line.len();
        recent.lines.push_back(line.to_owned());
        while recent.total_bytes > BYTES_MAX
            && let Some(oldest) = recent.lines.pop_front()
        {
            recent.total_bytes -= oldest.len();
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
        let half_of_limit = "x".repeat(BYTES_MAX / 2);
        for number in 0..3 {
            log.add(&number.to_string());
            log.add(&half_of_limit);
        }
        assert_eq!(log.lines(), ["2", &half_of_limit]);
        log.add(&"x".repeat(BYTES_MAX + 1));
        assert!(log.lines().is_empty(), "a line above the limit is dropped too");
    }
}
