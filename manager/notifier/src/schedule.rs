//! Decides which findings the receiver learns of, and when. No I/O.
//!
//! A finding is identified by its *key*: its subject and its check, but not its text, which changes.
//! The store has the keys that were announced, so a new leader only has to compare states.
//!
//! ```text
//! present   xxxxxxxxxx..xxx.............
//! message          error            resolved
//!           '- 2 min -'    '- 5 min -'
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use types::Timestamp;
use types::cluster::Notifications;
use types::host_check::Finding;

/// The time for which a finding must last. Shorter ones occur in every deployment and reboot.
const ERROR_DELAY: Duration = Duration::from_mins(2);
const WARNING_DELAY: Duration = Duration::from_mins(10);
/// The time for which a finding must be absent, so that one that comes and goes is announced once.
const END_DELAY: Duration = Duration::from_mins(5);

const MESSAGE_PAUSE: Duration = Duration::from_mins(1);
const HOUR: Duration = Duration::from_hours(1);
const MESSAGES_PER_HOUR_MAX: usize = 20;
/// Discord accepts 2,000 characters.
const MESSAGE_BYTES_MAX: usize = 1900;
const LINE_BYTES_MAX: usize = 400;

/// The limit for stored keys. [`REST_KEY`] stands for all further ones.
const KEYS_MAX: usize = 200;
const REST_KEY: &str = "further findings";
/// The limit for findings in memory, which accumulate while the receiver is unreachable.
const SEEN_MAX: usize = 10_000;

/// The origin of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    Store,
    /// A check on the nodes, which is rare.
    Machine,
    /// It is announced at once, and its end is no news.
    Release,
}

impl Source {
    /// The first character of its keys.
    fn prefix(self) -> char {
        match self {
            Self::Store => 's',
            Self::Machine => 'm',
            Self::Release => 'r',
        }
    }
}

/// The findings that one leader has seen.
pub struct Schedule {
    started_at: Timestamp,
    /// The time of the first check of the machines.
    machines_checked_at: Option<Timestamp>,
    seen: BTreeMap<String, Seen>,
}

struct Seen {
    first_at: Timestamp,
    last_at: Timestamp,
    /// Stays set until the finding is announced, even if it ends before that.
    is_due: bool,
    is_error: bool,
    line: String,
}

/// The changes since the last message.
pub struct Message {
    /// Empty if only the stored keys change.
    pub text: String,
    /// The state to store after the receiver has accepted the text.
    pub state: Notifications,
}

impl Schedule {
    #[must_use]
    pub fn new(now: Timestamp) -> Self {
        Self { started_at: now, machines_checked_at: None, seen: BTreeMap::new() }
    }

    /// Records the present findings of a source, each with its subject.
    pub fn observe(
        &mut self,
        source: Source,
        findings: &[(impl std::fmt::Display, Finding)],
        now: Timestamp,
    ) {
        if source == Source::Machine {
            self.machines_checked_at.get_or_insert(now);
        }
        for (subject, Finding { is_error, check, problem, .. }) in findings {
            let title = plain_line(&format!("{subject}: {check}"));
            let key = format!("{} {title}", source.prefix());
            let earlier = self.seen.get(&key);
            if earlier.is_none() && self.seen.len() >= SEEN_MAX {
                continue;
            }
            let (level, delay) = match (source, is_error) {
                (Source::Release, _) => ("release", Duration::ZERO),
                (Source::Store | Source::Machine, true) => ("error", ERROR_DELAY),
                (Source::Store | Source::Machine, false) => ("warning", WARNING_DELAY),
            };
            let first_at = earlier.map_or(now, |seen| seen.first_at);
            let is_due = earlier.is_some_and(|seen| seen.is_due) || now.since(first_at) >= delay;
            let line = plain_line(&format!("{level}: {title}: {problem}"));
            self.seen
                .insert(key, Seen { first_at, last_at: now, is_due, is_error: *is_error, line });
        }
    }

    /// The next message, if something has changed and the limits allow it. It starts with `heading`.
    pub fn next(
        &mut self,
        heading: &str,
        stored: &Notifications,
        now: Timestamp,
    ) -> Option<Message> {
        let is_known =
            |key: &str| [key, REST_KEY].iter().any(|key| stored.announced.contains(*key));
        self.seen.retain(|key, seen| {
            now.since(seen.last_at) < END_DELAY || (seen.is_due && !is_known(key))
        });
        let (mut announced, ended): (BTreeSet<String>, BTreeSet<String>) =
            stored.announced.iter().cloned().partition(|key| !self.has_ended(key, now));
        let knows_rest = announced.remove(REST_KEY);
        let mut new: Vec<_> = self
            .seen
            .iter()
            .filter(|(key, seen)| seen.is_due && !announced.contains(*key))
            .collect();
        new.sort_by_key(|(_, seen)| !seen.is_error);
        let (fitting, rest) = new.split_at(new.len().min(KEYS_MAX.saturating_sub(announced.len())));
        announced.extend(fitting.iter().map(|(key, _)| (*key).clone()));
        // A new leader has yet to find out whether the further findings still exist.
        if !rest.is_empty()
            || (knows_rest && now.since(self.started_at) < WARNING_DELAY + END_DELAY)
        {
            announced.insert(REST_KEY.to_owned());
        }
        if announced == stored.announced {
            return None;
        }
        let news = fitting.iter().chain(if knows_rest { &[] } else { rest });
        let resolved = ended
            .iter()
            .filter(|key| !key.starts_with(Source::Release.prefix()))
            .filter_map(|key| Some(format!("resolved: {}", key.split_once(' ')?.1)));
        let lines: Vec<String> = news.map(|(_, seen)| seen.line.clone()).chain(resolved).collect();
        let mut sent_at = stored.sent_at.clone();
        // A time in the future stems from a wrong clock.
        sent_at.retain(|time| *time <= now && now.since(*time) < HOUR);
        let mut text = String::new();
        if !lines.is_empty() {
            let is_too_soon = sent_at.iter().any(|time| now.since(*time) < MESSAGE_PAUSE);
            if is_too_soon || sent_at.len() >= MESSAGES_PER_HOUR_MAX {
                return None;
            }
            sent_at.push(now);
            text = join_within_limit(heading, &lines);
        }
        Some(Message { text, state: Notifications { announced, sent_at, failure: String::new() } })
    }

    /// Whether this leader has looked for a finding for long enough, and has not seen it.
    fn has_ended(&self, key: &str, now: Timestamp) -> bool {
        let is_of_machine = key.starts_with(Source::Machine.prefix());
        let looking_since =
            if is_of_machine { self.machines_checked_at } else { Some(self.started_at) };
        key != REST_KEY
            && !self.seen.contains_key(key)
            && looking_since.is_some_and(|since| now.since(since) >= END_DELAY)
    }
}

/// Tasks influence the texts of errors, which must neither mention a channel, as `@all` and `<!here>`
/// do, nor forge another line.
fn plain_line(text: &str) -> String {
    let mut line = types::escape::line(text).replace('@', "(at)").replace('<', "(");
    line.truncate(line.floor_char_boundary(LINE_BYTES_MAX));
    line
}

fn join_within_limit(heading: &str, lines: &[String]) -> String {
    let mut text = heading.to_owned();
    for (index, line) in lines.iter().enumerate() {
        if text.len() + line.len() >= MESSAGE_BYTES_MAX {
            return format!("{text}\nand {} more: see `swarmctl doctor`", lines.len() - index);
        }
        text.extend(["\n", line]);
    }
    text
}
