//! The time limits that the manual promises, each with the sentence that violations quote.

use std::fmt;
use std::time::Duration;

/// Added to each limit, because all nodes are unoptimized builds that share one machine.
pub(super) const SLACK: Duration = Duration::from_secs(3);

/// The time that the test may need to notice the start or end of a container.
pub(super) const OBSERVATION: Duration = Duration::from_millis(500);

pub(super) struct Limit {
    pub(super) time: Duration,
    page: &'static str,
    sentence: &'static str,
}

pub(super) const DETECTION: Limit = Limit {
    time: Duration::from_millis(1200),
    page: "design/failure-detection.md",
    sentence: "failures are detected after 0.8 s (at most 1.2 s)",
};

pub(super) const RECONNECTION: Limit = Limit {
    time: Duration::from_secs(5),
    page: "design/failure-detection.md",
    sentence: "agents pause between attempts: up to 5 s",
};

pub(super) const LINK_FAILURE: Limit = Limit {
    time: Duration::from_secs(8),
    page: "design/failure-detection.md",
    sentence: "Link failures of up to 8 s stop no container of the node",
};

pub(super) const REPLACEMENT: Limit = Limit {
    time: Duration::from_secs(2),
    page: "design/failure-detection.md",
    sentence: "After `--replace-after` (2 s), replacements start",
};

/// From the decision to stop a task to its signal.
pub(super) const WITHDRAWAL: Limit = Limit {
    time: Duration::from_secs(5),
    page: "design/networks.md",
    sentence: "The leader waits up to 5 s until the nodes on its networks confirm that",
};

pub(super) const ELECTION: Limit = Limit {
    time: Duration::from_millis(800),
    page: "design/raft.md",
    sentence: "another member starts an election within 0.8 s",
};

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manual_contains_each_limit() {
        for limit in [DETECTION, RECONNECTION, LINK_FAILURE, REPLACEMENT, WITHDRAWAL, ELECTION] {
            let path = format!("{}/../../docs/{}", env!("CARGO_MANIFEST_DIR"), limit.page);
            let page = std::fs::read_to_string(path).unwrap().replace('\n', " ");
            assert!(page.contains(limit.sentence), "{limit}");
            let seconds = limit.time.as_secs_f64().to_string();
            assert!(limit.sentence.contains(&seconds), "{limit}");
        }
    }
}
