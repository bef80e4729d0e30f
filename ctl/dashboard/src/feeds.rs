//! The feeds of a page: data that it needs in addition to the snapshot of the swarm, such as logs
//! and events. Each feed is read while the page is open, and its size is bounded.

use std::cell::{RefCell, RefMut};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use futures::TryStreamExt as _;
use proto::control::list_deployments_request::Of as HistorySubject;
use proto::daemon::ImageSummary;
use proto::logs::{LogLine, LogOptions};
use report::Snapshot;
use report::events::{Weight, sentence};
use tokio::time::sleep;
use types::deployment::DeploymentView;
use types::{Event, NodeId, ServiceId, TaskId, Timestamp};

use crate::address::{Page, parameter};
use crate::backend::{LogSource, Machine, RETRY_PAUSE, Trash, with_timeout};
use crate::past::{self, PERIODS, Past, Subject};
use crate::source::Source;

/// Maximum number of log lines, and of events, that a page keeps.
pub(crate) const LINES_MAX: usize = 300;
/// Longer log lines are truncated.
const LINE_BYTES_MAX: usize = 2000;

/// The containers of another node are read rarely, because each read needs a new connection.
const OTHER_MACHINE_PERIOD: Duration = Duration::from_secs(15);
const OWN_MACHINE_PERIOD: Duration = Duration::from_millis(700);
/// A node visits all files of its volumes to measure them.
const VOLUME_SIZES_PERIOD: Duration = Duration::from_mins(5);
const TRASH_PERIOD: Duration = Duration::from_secs(5);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(15);

/// A feed that a page needs. Without a node, it concerns the machine of the daemon.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Need {
    Images(Option<NodeId>),
    Machine(Option<NodeId>),
    /// With the names of the node's volumes, so that a new one restarts the feed.
    VolumeSizes(Option<NodeId>, Vec<String>),
    /// The trash of all machines.
    Trash,
    /// The number is the sum of the subject's service versions, so a change restarts the feed.
    History(HistorySubject, u64),
    Logs(LogSource),
    /// The recorded usage of these services on a node, or without any that of its machine.
    Usage(Option<NodeId>, Vec<ServiceId>),
    Events {
        is_audit: bool,
    },
    /// The expensive checks of `swarmctl doctor`. Their result arrives in [`Source::examination`].
    Examination,
}

/// The events that have the same sentence.
pub(crate) struct Incident {
    pub(crate) weight: Weight,
    pub(crate) sentence: String,
    pub(crate) count: u64,
    pub(crate) first_time: Timestamp,
    pub(crate) last: Event,
}

/// The data that the feeds of one page have received.
#[derive(Default)]
pub(crate) struct Feeds {
    /// The text that the user searches for, in lower case.
    pub(crate) filter: String,
    /// The number of lines to read from each task that precede the opening of the page.
    pub(crate) tail: u64,
    pub(crate) images: BTreeMap<Option<NodeId>, Vec<ImageSummary>>,
    pub(crate) machines: BTreeMap<Option<NodeId>, Machine>,
    /// The bytes in each volume, by its name.
    pub(crate) volume_sizes: BTreeMap<Option<NodeId>, BTreeMap<String, u64>>,
    pub(crate) trash: Trash,
    pub(crate) history: Option<Vec<DeploymentView>>,
    /// `None` if the charts show the present.
    pub(crate) past: Option<Past>,
    /// Log lines, oldest first, each with a unique number for the ID of its HTML element.
    pub(crate) lines: VecDeque<(u64, LogLine)>,
    last_line_number: u64,
    /// The ended task whose node has delivered all of its lines.
    pub(crate) read_task: Option<TaskId>,
    /// The IDs of the stack's services whose names match the filter, as do all of their lines.
    matching_services: Vec<String>,
    /// The names that tell nodes with the same hostname apart, by ID.
    node_names: BTreeMap<String, String>,
    /// Newest first.
    pub(crate) events: VecDeque<Incident>,
    /// The last error of each feed that is failing.
    pub(crate) problems: Vec<(Need, String)>,
    pub(crate) needs_rendering: bool,
}

impl Feeds {
    fn new(filter: &str) -> Self {
        Self { filter: filter.trim().to_lowercase(), ..Self::default() }
    }

    /// The feeds of a page with this query. An unknown period selects the present.
    pub(crate) fn of_query(query: &str) -> Self {
        let name = parameter(query, "period");
        let period = PERIODS.into_iter().find(|period| period.name == name);
        Self { past: period.map(Past::new), ..Self::new(&parameter(query, "q")) }
    }

    pub(crate) fn matches<'a>(&self, texts: impl IntoIterator<Item = &'a str>) -> bool {
        self.filter.is_empty()
            || texts.into_iter().any(|text| text.to_lowercase().contains(&self.filter))
    }

    /// Takes the names from a snapshot that lines and events lack.
    pub(crate) fn note_names(&mut self, page: &Page, swarm: &Snapshot) {
        if let Page::Stack(..) = page {
            let matching = swarm.services.iter().filter(|entry| self.matches([entry.name()]));
            self.matching_services = matching.map(|entry| entry.service.id.to_string()).collect();
        }
        let ambiguous = swarm.nodes.iter().filter(|(_, entry)| entry.name != entry.node.hostname());
        self.node_names.extend(ambiguous.map(|(id, entry)| (id.to_string(), entry.name.clone())));
    }

    fn add_lines(&mut self, lines: Vec<LogLine>) {
        for mut entry in lines {
            if !self.matching_services.contains(&entry.service_id)
                && !self.matches([&*String::from_utf8_lossy(&entry.line)])
            {
                continue;
            }
            if entry.line.len() > LINE_BYTES_MAX {
                entry.line = [&entry.line[..LINE_BYTES_MAX], "…".as_bytes()].concat();
            }
            self.last_line_number += 1;
            let index = self.lines.partition_point(|(_, other)| other.timestamp <= entry.timestamp);
            self.lines.insert(index, (self.last_line_number, entry));
            if self.lines.len() > LINES_MAX {
                self.lines.pop_front();
            }
        }
    }

    /// Routine events only appear if the user searches for them.
    fn add_events(&mut self, events: Vec<Event>) {
        for mut event in events {
            if let Some(name) = self.node_names.get(&event.id) {
                event = event.with("name", name);
            }
            let (weight, sentence) = sentence(&event);
            let words = [&sentence, &event.kind.to_string(), &event.action, &event.id];
            let texts = words.into_iter().chain(event.attributes.values());
            let is_hidden = weight == Weight::Routine && self.filter.is_empty();
            if is_hidden || !self.matches(texts.map(String::as_str)) {
                continue;
            }
            // A failure is also folded across other events. Otherwise their order matters more.
            let reach = if weight == Weight::Failure { LINES_MAX } else { 1 };
            let position = self.events.iter().take(reach).position(|other| {
                other.sentence == sentence
                    && (weight == Weight::Failure || other.last.node == event.node)
            });
            let earlier = position.and_then(|index| self.events.remove(index));
            let (count, first_time) =
                earlier.map_or((1, event.time), |earlier| (earlier.count + 1, earlier.first_time));
            self.events.push_front(Incident { weight, sentence, count, first_time, last: event });
            self.events.truncate(LINES_MAX);
        }
    }

    /// Removes the error of a stopped feed and, for a machine, its containers or images.
    pub(crate) fn forget(&mut self, need: &Need) {
        self.mark_changed(need);
        match need {
            Need::Machine(node) => drop(self.machines.remove(node)),
            Need::Images(node) => drop(self.images.remove(node)),
            Need::Usage(node, _) => self.past.iter_mut().for_each(|past| past.forget(*node)),
            _ => {}
        }
    }

    /// Clears the last error of the feed for `need`, and has the page rendered again.
    fn mark_changed(&mut self, need: &Need) -> &mut Self {
        self.problems.retain(|(other, _)| other != need);
        self.needs_rendering = true;
        self
    }
}

impl Need {
    /// Writes the data to `feeds`, and pauses longer after each error. Never returns.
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
        let mark_changed = || RefMut::map(feeds.borrow_mut(), |feeds| feeds.mark_changed(self));
        match self {
            Self::Images(node) => {
                let images = with_timeout(backend.images(*node)).await?;
                mark_changed().images.insert(*node, images);
                return Ok(OTHER_MACHINE_PERIOD);
            }
            Self::VolumeSizes(node, _) => {
                // A time limit would only make a node with many files begin again and again.
                let volumes = backend.measured_volumes(*node).await?.into_iter();
                let sizes = volumes.filter_map(|volume| Some((volume.name, volume.size_bytes?)));
                mark_changed().volume_sizes.insert(*node, sizes.collect());
                return Ok(VOLUME_SIZES_PERIOD);
            }
            Self::Trash => {
                let trash = with_timeout(backend.trash()).await?;
                mark_changed().trash = trash;
                return Ok(TRASH_PERIOD);
            }
            Self::Machine(node) => {
                let machine = with_timeout(backend.machine(*node)).await?;
                mark_changed().machines.insert(*node, machine);
                return Ok(if node.is_some() { OTHER_MACHINE_PERIOD } else { OWN_MACHINE_PERIOD });
            }
            Self::Usage(node, services) => {
                let now = Timestamp::now();
                let since =
                    feeds.borrow().past.as_ref().map_or(now, |past| past.needed_since(*node, now));
                let samples = with_timeout(backend.usage(*node, services.clone(), since)).await?;
                let subject =
                    if services.is_empty() { Subject::Machine } else { Subject::Services };
                if let Some(past) = &mut mark_changed().past {
                    past.add(*node, subject, &samples, now);
                }
                return Ok(past::READ_PERIOD);
            }
            Self::History(subject, _) => {
                let history = with_timeout(backend.history(subject.clone())).await?;
                mark_changed().history = Some(history);
            }
            Self::Logs(log_source) => {
                // After a reconnect, continue behind the newest line. 0 sets no lower limit.
                let newest = feeds.borrow().lines.back().map(|(_, line)| line.timestamp);
                let since = newest.map_or(0, |timestamp| timestamp.saturating_add(1));
                let tail = Some(feeds.borrow().tail);
                // The task has ended. Only a read with an end tells silence from a missing answer.
                let task = if let LogSource::Task(id) = log_source { Some(*id) } else { None };
                let follow = task.is_none();
                let options = LogOptions { follow, tail, since, ..LogOptions::default() };
                let mut stream = with_timeout(backend.logs(log_source.clone(), options)).await?;
                // The stream is open, so an earlier error no longer applies.
                feeds.borrow_mut().mark_changed(self);
                while let Some(lines) = stream.try_next().await? {
                    mark_changed().add_lines(lines);
                    // All pages share one task, so a flood of lines must not keep it busy.
                    tokio::task::yield_now().await;
                }
                mark_changed().read_task = task;
            }
            Self::Events { is_audit } => {
                let mut stream = with_timeout(backend.events(*is_audit)).await?;
                // Each new stream repeats the events of the last day.
                mark_changed().events.clear();
                while let Some(events) = stream.try_next().await? {
                    mark_changed().add_events(events);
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
    fn restarts_of_a_crashing_task_are_one_incident() {
        let change = |state: &str| {
            let event = Event::of_cluster(Timestamp(1), types::EventKind::Task, "update", "id");
            event
                .with("name", "a.1")
                .with("state.new", state)
                .with("error", "task: non-zero exit (1)")
        };
        let mut feeds = Feeds::default();
        feeds.add_events(
            ["assigned", "running", "failed"].repeat(9).into_iter().map(change).collect(),
        );
        let shown: Vec<_> =
            feeds.events.iter().map(|incident| (&*incident.sentence, incident.count)).collect();
        assert_eq!(shown, [("a.1 exited with code 1", 9)]);
    }

    #[test]
    fn nodes_with_the_same_hostname_have_their_own_rows() {
        let names = ["a", "b"].map(|id| (id.to_owned(), format!("vm ({id})")));
        let mut feeds = Feeds { node_names: names.into(), ..Feeds::default() };
        let drain = |id: &str| {
            let event = Event::of_cluster(Timestamp(1), types::EventKind::Node, "update", id);
            event.with("name", "vm").with("availability.new", "drain")
        };
        feeds.add_events(vec![drain("a"), drain("b")]);
        let shown: Vec<_> = feeds.events.iter().map(|incident| &*incident.sentence).collect();
        assert_eq!(shown, ["node vm (b) was set to drain", "node vm (a) was set to drain"]);
    }

    #[test]
    fn flood_of_lines_leaves_the_newest_that_match() {
        let mut feeds = Feeds::new(" Error ");
        // Only the lines with even timestamps match, and their text exceeds `LINE_BYTES_MAX`.
        let line = |timestamp: u64| {
            let word = if timestamp.is_multiple_of(2) { "ERROR" } else { "fine" };
            LogLine { timestamp, line: word.repeat(LINE_BYTES_MAX).into(), ..LogLine::default() }
        };
        feeds.add_lines((0..2000).rev().map(line).collect());
        let newest_matches = (2000 - 2 * LINES_MAX as u64..2000).step_by(2);
        assert!(feeds.lines.iter().map(|(_, line)| line.timestamp).eq(newest_matches));
        assert!(feeds.lines.iter().all(|(_, line)| line.line.ends_with("…".as_bytes())));
    }
}
