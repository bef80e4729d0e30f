//! Limits how often rejected connections are logged: any host can cause them.

use std::time::Duration;

use tokio::time::Instant;

/// Minimum time between two messages.
const INTERVAL: Duration = Duration::from_secs(10);

/// Counts the connections that were rejected without a message.
#[derive(Debug, Default)]
pub(super) struct RejectionLog {
    logged_at: Option<Instant>,
    suppressed: u64,
}

impl RejectionLog {
    /// Records a rejected connection. If the caller must log it, returns the number of rejections
    /// that were suppressed since the last message. Returns `None` to suppress this one.
    pub(super) fn record(&mut self, now: Instant) -> Option<u64> {
        let is_due =
            self.logged_at.is_none_or(|logged_at| now.duration_since(logged_at) >= INTERVAL);
        if is_due {
            self.logged_at = Some(now);
            return Some(std::mem::take(&mut self.suppressed));
        }
        self.suppressed += 1;
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejected_connections_are_logged_with_a_count() {
        let mut log = RejectionLog::default();
        let start = Instant::now();
        assert_eq!(log.record(start), Some(0));
        for _ in 0..500 {
            assert_eq!(log.record(start + Duration::from_secs(1)), None);
        }
        assert_eq!(log.record(start + INTERVAL), Some(500));
        assert_eq!(log.record(start + INTERVAL * 2), Some(0));
    }
}
