//! The time limits that the manual promises. The report of a violation quotes their sentences.

use std::fmt;
use std::time::Duration;

/// Added to each limit, because all nodes are unoptimized builds that share one machine.
pub(super) const SLACK: Duration = Duration::from_secs(3);
/// The time that the test may need to notice the start or end of a container.
pub(super) const NOTICE_DELAY: Duration = Duration::from_millis(500);

pub(super) struct Limit {
    pub(super) time: Duration,
    /// The file with the sentence, relative to `docs/`.
    page: &'static str,
    sentence: &'static str,
}

impl Limit {
    pub(super) fn with_slack(&self) -> Duration {
        self.time + SLACK
    }
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "docs/{}: \"{}\"", self.page, self.sentence)
    }
}

/// From the failure of a node until the others notice it.
pub(super) const DETECTION: Limit = Limit {
    time: Duration::from_millis(1200),
    page: "design/failure-detection.md",
    sentence: "failures are detected after 0.8 s (at most 1.2 s)",
};

/// From the end of an outage until the agent connects again.
pub(super) const RECONNECTION: Limit = Limit {
    time: Duration::from_secs(5),
    page: "design/failure-detection.md",
    sentence: "agents pause between attempts: up to 5 s",
};

/// The length of an outage that containers must survive. Unlike the others, it is not a deadline.
pub(super) const LINK_FAILURE: Limit = Limit {
    time: Duration::from_secs(8),
    page: "design/failure-detection.md",
    sentence: "Link failures of up to 8 s stop no container of the node",
};

/// From the silence of a node until it is down, if most nodes are silent or the leader has booted.
pub(super) const DOUBT: Limit = Limit {
    time: Duration::from_secs(60),
    page: "design/failure-detection.md",
    sentence: "such a node is down after **60 s**",
};

/// From the loss of a node until its tasks are replaced.
pub(super) const REPLACEMENT: Limit = Limit {
    time: Duration::from_secs(2),
    page: "design/failure-detection.md",
    sentence: "After `--replace-after` (2 s), replacements start",
};

/// From the decision to stop a task to its signal, while DNS and load balancing remove the task.
pub(super) const WITHDRAWAL: Limit = Limit {
    time: Duration::from_secs(5),
    page: "design/networks.md",
    sentence: "The leader waits up to 5 s until the nodes on its networks confirm that",
};

/// From the freeze of a datapath process or a proxy until the daemon has replaced it.
pub(super) const HANG: Limit = Limit {
    time: Duration::from_secs(12),
    page: "design/networks.md",
    sentence: "replaces a frozen process within 12 s",
};

/// From the failure of the leader until an election starts.
pub(super) const ELECTION: Limit = Limit {
    time: Duration::from_millis(800),
    page: "design/raft.md",
    sentence: "another member starts an election within 0.8 s",
};

/// From the last crash of a task until its finding is no longer an error. No error lasts longer.
pub(super) const CRASH_ERROR: Limit = Limit {
    time: Duration::from_mins(5),
    page: "howto/troubleshooting.md",
    sentence: "The finding is an error for 5 minutes after the last crash",
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manual_contains_each_limit() {
        let limits = [DETECTION, RECONNECTION, LINK_FAILURE, DOUBT, REPLACEMENT, WITHDRAWAL];
        for limit in limits.into_iter().chain([HANG, ELECTION, CRASH_ERROR]) {
            let path = format!("{}/../../docs/{}", env!("CARGO_MANIFEST_DIR"), limit.page);
            let page = std::fs::read_to_string(path).unwrap().replace('\n', " ");
            assert!(page.contains(limit.sentence), "{limit}");
            let seconds = limit.time.as_secs_f64().to_string();
            let minutes = format!("{} minutes", limit.time.as_secs_f64() / 60.0);
            assert!([seconds, minutes].iter().any(|time| limit.sentence.contains(time)), "{limit}");
        }
    }
}
