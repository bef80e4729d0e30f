//! The feeds of a page: data that it needs in addition to the snapshot of the swarm, such as logs
//! and statistics. Each feed is read while the page is open, and its size is bounded.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use futures::TryStreamExt as _;
use proto::control::list_deployments_request::Of;
use proto::logs::{LogLine, LogOptions};
use tokio::time::sleep;
use types::{Event, NodeId, Timestamp};

use crate::backend::LogSource;
use crate::meter::{self, Meter};
use crate::snapshot::{Deployment, Machine};
use crate::source::{RETRY_PAUSE, Source, with_timeout};

/// Maximum number of log lines, and of events, that a page keeps.
pub(crate) const LINES_MAX: usize = 300;
const LINE_BYTES_MAX: usize = 2000;

/// Intervals for reading the containers and volumes of a machine. Each read of another node needs a
/// new connection.
const OTHER_MACHINE_PERIOD: Duration = Duration::from_secs(15);
const OWN_MACHINE_PERIOD: Duration = Duration::from_millis(700);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(15);

/// A feed that a page needs. Without a node, it concerns the machine of the daemon.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Need {
    Statistics(Option<NodeId>),
    Machine(Option<NodeId>),
    /// The number is the sum of the services' versions, so that each change restarts the feed.
    History(Of, u64),
    Logs(LogSource),
    Events {
        is_audit: bool,
    },
    /// The expensive checks of `swarmctl doctor`.
    Examination,
}

/// The data that the feeds of one page have received.
#[derive(Default)]
pub(crate) struct Feeds {
    /// The text that the user searches for, in lower case.
    pub(crate) filter: String,
    /// The number of earlier lines to read from each task.
    pub(crate) tail: u64,
    pub(crate) meter: Meter,
    pub(crate) machines: BTreeMap<Option<NodeId>, Machine>,
    pub(crate) history: Option<Vec<Deployment>>,
    /// Log lines, oldest first, each with a unique number for the ID of its HTML element.
    pub(crate) lines: VecDeque<(u64, LogLine)>,
    line_count: u64,
    pub(crate) events: VecDeque<Event>,
    pub(crate) problems: Vec<(Need, String)>,
    pub(crate) has_changed: bool,
}

impl Feeds {
    pub(crate) fn new(filter: &str) -> Self {
        Self { filter: filter.trim().to_lowercase(), ..Self::default() }
    }

    pub(crate) fn matches<'a>(&self, texts: impl IntoIterator<Item = &'a str>) -> bool {
        self.filter.is_empty()
            || texts.into_iter().any(|text| text.to_lowercase().contains(&self.filter))
    }

    fn add_lines(&mut self, lines: Vec<LogLine>) {
        for mut line in lines {
            if !self.matches([&*String::from_utf8_lossy(&line.line)]) {
                continue;
            }
            if line.line.len() > LINE_BYTES_MAX {
                line.line = [&line.line[..LINE_BYTES_MAX], "…".as_bytes()].concat();
            }
            self.line_count += 1;
            let index = self.lines.partition_point(|(_, other)| other.timestamp <= line.timestamp);
            self.lines.insert(index, (self.line_count, line));
            if self.lines.len() > LINES_MAX {
                self.lines.pop_front();
            }
        }
    }

    fn add_events(&mut self, events: Vec<Event>) {
        for event in events {
            let words = [&event.kind.to_string(), &event.action, &event.id];
            if self.matches(words.into_iter().chain(event.attributes.values()).map(String::as_str))
            {
                self.events.push_front(event);
                self.events.truncate(LINES_MAX);
            }
        }
    }

    /// Removes the error of a stopped feed and, for a machine, its containers and volumes.
    pub(crate) fn forget(&mut self, need: &Need) {
        self.mark_changed(need);
        if let Need::Machine(node) = need {
            self.machines.remove(node);
        }
    }

    /// Records that the feed of `need` has new data, which clears its last error.
    fn mark_changed(&mut self, need: &Need) -> &mut Self {
        self.problems.retain(|(other, _)| other != need);
        self.has_changed = true;
        self
    }
}

impl Need {
    /// Writes the data to `feeds`, and tries again after errors. Never returns.
    pub(crate) async fn supply(self, source: &Source, feeds: &RefCell<Feeds>) {
        let mut retry_pause = RETRY_PAUSE;
        loop {
            match self.read(source, feeds).await {
                Ok(pause) => sleep(pause).await,
                Err(problem) => {
                    feeds.borrow_mut().mark_changed(&self).problems.push((self.clone(), problem));
                    sleep(retry_pause).await;
                    retry_pause = RETRY_PAUSE_MAX.min(2 * retry_pause);
                }
            }
        }
    }

    /// Reads the data once, or until its stream ends. Returns the pause before the next read.
    async fn read(&self, source: &Source, feeds: &RefCell<Feeds>) -> Result<Duration, String> {
        let backend = &source.backend;
        let changed_feeds =
            || std::cell::RefMut::map(feeds.borrow_mut(), |feeds| feeds.mark_changed(self));
        match self {
            Self::Statistics(node) => {
                let mut feed = with_timeout(backend.statistics(*node, meter::PERIOD)).await?;
                while let Some(counters) = with_timeout(Box::pin(feed.try_next())).await? {
                    changed_feeds().meter.add(*node, counters, Timestamp::now());
                }
            }
            Self::Machine(node) => {
                let machine = with_timeout(backend.machine(*node)).await?;
                changed_feeds().machines.insert(*node, machine);
                return Ok(node.map_or(OWN_MACHINE_PERIOD, |_| OTHER_MACHINE_PERIOD));
            }
            Self::History(of, _) => {
                let history = with_timeout(backend.history(of.clone())).await?;
                changed_feeds().history = Some(history);
            }
            Self::Logs(log_source) => {
                let since = feeds
                    .borrow()
                    .lines
                    .back()
                    .map_or(0, |(_, line)| line.timestamp.saturating_add(1));
                let tail = Some(feeds.borrow().tail);
                let options = LogOptions { follow: true, tail, since, ..LogOptions::default() };
                let mut feed = with_timeout(backend.logs(log_source.clone(), options)).await?;
                // The stream is open, so an earlier error no longer applies.
                feeds.borrow_mut().mark_changed(self);
                while let Some(lines) = feed.try_next().await? {
                    changed_feeds().add_lines(lines);
                    // All pages share one task, so a flood of lines must not keep it busy.
                    tokio::task::yield_now().await;
                }
            }
            Self::Events { is_audit } => {
                let mut feed = with_timeout(backend.events(*is_audit)).await?;
                changed_feeds().events.clear();
                while let Some(events) = feed.try_next().await? {
                    changed_feeds().add_events(events);
                }
            }
            Self::Examination => {
                source.wants_examination.notify_one();
                // Request it only once, because each examination adds to the audit log.
                std::future::pending::<()>().await;
            }
        }
        Ok(RETRY_PAUSE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_of_lines_leaves_the_newest_that_match() {
        let mut feeds = Feeds::new(" Error ");
        let line = |timestamp: u64| LogLine {
            timestamp,
            line: ["ERROR", "fine"][timestamp as usize % 2].repeat(500).into(),
            ..LogLine::default()
        };
        feeds.add_lines((0..2000).rev().map(line).collect());
        // The lines with even timestamps match, and the newest `LINES_MAX` remain, truncated.
        assert!(feeds.lines.iter().map(|(_, line)| line.timestamp).eq((1400..2000).step_by(2)));
        assert!(feeds.lines.iter().all(|(_, line)| line.line.ends_with("…".as_bytes())));
    }
}
