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
//!
//! A warning that becomes an error is news again, and so is an error that has lasted for another day.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use types::cluster::Notifications;
use types::finding::Finding;
use types::{Timestamp, program_output};

/// The time for which a finding must last. Shorter ones occur in every deployment and reboot.
const ERROR_DELAY: Duration = Duration::from_mins(2);
const WARNING_DELAY: Duration = Duration::from_mins(10);
/// A finding that was not seen for longer was absent, and that time does not count as its duration.
const GAP_MAX: Duration = Duration::from_mins(1);
const REMINDER_PERIOD: Duration = Duration::from_hours(24);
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

/// How long an error must last before it is announced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Patience {
    /// The finding itself says that something has gone wrong for some time.
    None,
    Usual,
    /// A user has planned the outage, so it gets the time of a warning.
    Planned,
}

/// A finding that is present.
pub struct Observation<'a> {
    pub source: Source,
    pub subject: &'a str,
    pub finding: &'a Finding,
    pub patience: Patience,
    /// When a finding is announced, those with the same cause are too, even if they are younger.
    pub cause: Option<&'a str>,
}

/// The findings that one leader has seen.
pub struct Schedule {
    started_at: Timestamp,
    /// The time of the first check of the machines.
    machines_checked_at: Option<Timestamp>,
    seen: BTreeMap<String, Seen>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Level {
    #[default]
    Warning,
    Error,
}

#[derive(Default)]
struct Seen {
    last_at: Timestamp,
    level: Level,
    /// The time for which it was present, and the part of that time in which it was an error.
    lasted: Duration,
    lasted_as_error: Duration,
    /// The highest level at which it has lasted for long enough, with its lines. It stays until the
    /// finding is announced, even if that ends before.
    due: Option<(Level, String)>,
    /// The present lines.
    text: String,
    cause: Option<String>,
    /// Its position among the present findings, in which causes precede their consequences.
    position: usize,
}

impl Seen {
    fn make_due(&mut self) {
        if self.due.as_ref().is_none_or(|(level, _)| *level <= self.level) {
            self.due = Some((self.level, self.text.clone()));
        }
    }

    /// The level and the lines that the receiver has to learn.
    fn news(&self, key: &str, stored: &Notifications, now: Timestamp) -> Option<(Level, String)> {
        let (level, text) = self.due.as_ref()?;
        let is_lasting = self.level == Level::Error && self.last_at == now;
        match stored.errors.get(key) {
            _ if !stored.announced.contains(key) => Some((*level, text.clone())),
            None => (*level == Level::Error).then(|| (*level, text.clone())),
            Some(at) => (is_lasting && now.since(at.unless_ahead(now)) >= REMINDER_PERIOD)
                .then(|| (Level::Error, format!("still an {}", self.text))),
        }
    }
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

    /// Records that the machines were checked, so that the absence of their findings means something.
    pub fn note_machine_check(&mut self, now: Timestamp) {
        self.machines_checked_at.get_or_insert(now);
    }

    /// Records the present findings.
    pub fn observe(&mut self, observations: &[Observation<'_>], now: Timestamp) {
        let mut errors_first = Vec::from_iter(observations.iter().enumerate());
        errors_first.sort_by_key(|(_, observation)| !observation.finding.is_error);
        for (position, observation) in errors_first {
            let Observation { source, subject, finding, patience, cause } = *observation;
            let title = plain_line(&format!("{subject}: {}", finding.check));
            let key = format!("{} {title}", source.prefix());
            if self.seen.len() >= SEEN_MAX && !self.seen.contains_key(&key) {
                continue;
            }
            let seen = self.seen.entry(key).or_default();
            let (label, level, delay) = match (source, finding.is_error, patience) {
                (Source::Release, ..) => ("release", Level::Warning, Duration::ZERO),
                (_, false, _) => ("warning", Level::Warning, WARNING_DELAY),
                (_, true, Patience::None) => ("error", Level::Error, Duration::ZERO),
                (_, true, Patience::Usual) => ("error", Level::Error, ERROR_DELAY),
                (_, true, Patience::Planned) => ("error", Level::Error, WARNING_DELAY),
            };
            // Of several findings with the same key, the first stands for all.
            if seen.last_at == now {
                continue;
            }
            let passed = Some(now.since(seen.last_at)).filter(|gap| *gap <= GAP_MAX);
            seen.lasted += passed.unwrap_or_default();
            if level == Level::Error && seen.level == Level::Error {
                seen.lasted_as_error += passed.unwrap_or_default();
            }
            let problem = program_output::without(&finding.problem);
            seen.text = plain_line(&format!("{label}: {title}: {problem}"));
            if !finding.remedy.is_empty() {
                seen.text.extend(["\n  ", &plain_line(&finding.remedy)]);
            }
            seen.last_at = now;
            seen.level = level;
            seen.cause = cause.map(str::to_owned);
            seen.position = position;
            if delay <= if level == Level::Error { seen.lasted_as_error } else { seen.lasted } {
                seen.make_due();
            }
        }
    }

    /// The next message, if something has changed and the limits allow it. It starts with `heading`.
    pub fn next(
        &mut self,
        heading: &str,
        stored: &Notifications,
        now: Timestamp,
    ) -> Option<Message> {
        let knew_rest = stored.announced.contains(REST_KEY);
        self.seen.retain(|key, seen| {
            now.since(seen.last_at) < END_DELAY
                || (!knew_rest && seen.news(key, stored, now).is_some())
        });
        self.join_causes(stored, now);
        let (mut announced, ended): (BTreeSet<String>, BTreeSet<String>) =
            stored.announced.iter().cloned().partition(|key| !self.has_ended(key, now));
        announced.remove(REST_KEY);
        let mut errors = stored.errors.clone();
        errors.retain(|key, _| announced.contains(key));
        let mut lines = vec![];
        let mut has_rest = false;
        let mut bytes = plain_line(heading).len();
        for (key, level, text) in self.news(stored, now) {
            // `doctor` lists the problems that a message omits, but no releases, so those wait.
            if is_release(key) && bytes + text.len() >= MESSAGE_BYTES_MAX {
                continue;
            }
            bytes += text.len() + 1;
            let fits = announced.len() < KEYS_MAX || announced.contains(key);
            if fits {
                announced.insert(key.to_owned());
                errors.extend((level == Level::Error).then(|| (key.to_owned(), now)));
            }
            has_rest |= !fits;
            lines.extend((fits || !knew_rest).then_some(text));
        }
        // A new leader has yet to find out whether the further findings still exist.
        if has_rest || (knew_rest && now.since(self.started_at) < WARNING_DELAY + END_DELAY) {
            announced.insert(REST_KEY.to_owned());
        }
        let resolved = ended
            .iter()
            .filter(|key| !is_release(key))
            .filter_map(|key| Some(format!("resolved: {}", key.split_once(' ')?.1)));
        lines.extend(resolved);
        // Only a message shows that the receiver works again, and an earlier leader can have taken
        // the undelivered one with it.
        if lines.is_empty() && !stored.failure.is_empty() {
            lines.push("Messages arrive again. Some may have been lost.".to_owned());
        }
        if lines.is_empty() && announced == stored.announced {
            return None;
        }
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
        let state = Notifications { announced, errors, sent_at, failure: String::new() };
        Some(Message { text, state })
    }

    /// Makes the present findings due that share their cause with news, so that it gives one message.
    fn join_causes(&mut self, stored: &Notifications, now: Timestamp) {
        let with_news =
            self.seen.iter().filter(|(key, seen)| seen.news(key, stored, now).is_some());
        let causes: BTreeSet<_> = with_news.filter_map(|(_, seen)| seen.cause.clone()).collect();
        for seen in self.seen.values_mut().filter(|seen| seen.last_at == now) {
            if seen.cause.as_ref().is_some_and(|cause| causes.contains(cause)) {
                seen.make_due();
            }
        }
    }

    /// The key, the level and the lines of each finding that is news: errors, then releases,
    /// then warnings.
    fn news(&self, stored: &Notifications, now: Timestamp) -> Vec<(&str, Level, String)> {
        let all = self.seen.iter().filter_map(|(key, seen)| {
            let (level, text) = seen.news(key, stored, now)?;
            Some((key.as_str(), level, text))
        });
        let mut news: Vec<_> = all.collect();
        news.sort_by_key(|(key, level, _)| {
            (*level != Level::Error, !is_release(key), self.seen[*key].position)
        });
        news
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

fn is_release(key: &str) -> bool {
    key.starts_with(Source::Release.prefix())
}

/// Tasks influence the texts of errors, which must neither mention a channel, as `@all` and `<!here>`
/// do, nor hide a link behind a word, nor forge another line.
fn plain_line(text: &str) -> String {
    let mut line =
        types::escape::line(text).replace('@', "(at)").replace('<', "(").replace("](", "] (");
    line.truncate(line.floor_char_boundary(LINE_BYTES_MAX));
    line
}

fn join_within_limit(heading: &str, lines: &[String]) -> String {
    let mut text = plain_line(heading);
    for (index, line) in lines.iter().enumerate() {
        if text.len() + line.len() >= MESSAGE_BYTES_MAX {
            return format!("{text}\nand {} more: see `swarmctl doctor`", lines.len() - index);
        }
        text.extend(["\n", line]);
    }
    text
}

#[cfg(test)]
mod tests {
    use types::finding::Check;

    use super::*;

    /// Has a letter for each minute: the finding is absent, a warning or an error. Returns the
    /// minute and the first word of each message.
    fn messages(minutes: &str) -> String {
        let start = Timestamp::from_secs(1_000_000);
        let mut schedule = Schedule::new(start);
        let mut stored = Notifications::default();
        let mut sent = vec![];
        for (minute, letter) in (0..).zip(minutes.chars()) {
            let now = start.plus(Duration::from_mins(minute));
            let finding =
                Finding { is_error: letter == 'E', ..Finding::warning(Check::Disk, "", "") };
            let observation = Observation {
                source: Source::Store,
                subject: "n1",
                finding: &finding,
                patience: Patience::Usual,
                cause: None,
            };
            schedule.observe((letter != '.').then_some(observation).as_slice(), now);
            if let Some(Message { text, state }) = schedule.next("", &stored, now) {
                sent.push(format!("{minute} {}", text.trim().split(':').next().unwrap()));
                stored = state;
            }
        }
        sent.join(", ")
    }

    #[test]
    fn only_lasting_and_worse_findings_are_news() {
        for (minutes, expected) in [
            ("EEE.....", "2 error, 7 resolved"),
            ("wwwwwwwwwwwwEEE", "10 warning, 14 error"),
            ("EEEwwwwwwwwwwwwEEE", "2 error"),
            // Each of several updates in a row lacks a task for a moment.
            ("w...w...E...w...E...", ""),
            ("EE..EE", "5 error"),
        ] {
            assert_eq!(messages(minutes), expected, "{minutes}");
        }
    }

    #[test]
    fn lasting_error_is_repeated_daily_but_a_warning_is_not() {
        assert_eq!(
            messages(&"E".repeat(3000)),
            "2 error, 1442 still an error, 2882 still an error"
        );
        assert_eq!(messages(&"w".repeat(3000)), "10 warning");
    }
}
