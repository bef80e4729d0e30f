//! The write-ahead log of PostgreSQL, which continues its snapshots.
//!
//! A *receiver*, usually on another node, gets the log as it is written. A *history* is what it gets
//! from one task without a gap. It saves that in numbered *pieces*. A snapshot records the position
//! at which it was made, so a log is only ever replayed on a snapshot of its own history:
//!
//! ```text
//! history 7   piece 0 ─ piece 1 ─ piece 2      the database restarts      history 9   piece 0 ─ …
//! snapshots   a         b                                                             c
//! ```

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Repository, Snapshot, Subject};
use crate::{ContainerSpec, NodeId, TaskId, Timestamp};

/// The time after which a log that is not current is a finding.
pub const LOG_DELAY_MAX: Duration = Duration::from_mins(1);

/// The pause of a snapshot begins shortly after its time, and no earlier moment can return from it.
const PAUSE_DELAY_MAX: Duration = Duration::from_secs(1);

/// The default is in no history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogPosition {
    pub history: u64,
    pub piece: u64,
}

impl LogPosition {
    #[must_use]
    pub fn is_set(self) -> bool {
        self.history != 0
    }
}

/// The settings with which a node runs the programs of a service's PostgreSQL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Database {
    pub image: String,
    /// `PGDATA`; empty for that of the image.
    pub directory: String,
    pub user: String,
    /// The saved volumes and paths, by their targets.
    pub mounts: BTreeMap<String, String>,
}

impl Database {
    /// The superuser that the official image creates.
    #[must_use]
    pub fn user_of(container: &ContainerSpec) -> String {
        variable(container, "POSTGRES_USER").unwrap_or("postgres").to_owned()
    }

    /// The port of the server, as far as its command or its variables name one.
    #[must_use]
    pub fn port_of(container: &ContainerSpec) -> u16 {
        let line = [&container.command[..], &container.args].concat().join(" ");
        let words = Vec::from_iter(line.split([' ', '=']));
        let mut options = words.array_windows();
        let option = options.rfind(|[name, _]| matches!(*name, "-p" | "--port" | "port"));
        let port = option.map(|[_, port]| *port).or_else(|| variable(container, "PGPORT"));
        port.and_then(|port| port.parse().ok()).unwrap_or(5432)
    }
}

fn variable<'c>(container: &'c ContainerSpec, name: &str) -> Option<&'c str> {
    let mut values =
        container.env.iter().filter_map(|entry| entry.strip_prefix(name)?.strip_prefix('='));
    values.next_back().filter(|value| !value.is_empty())
}

/// The state of the log of one slot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogRecord {
    /// The node that shall receive it.
    pub receiver: Option<NodeId>,
    /// The port of the database, which its node opens to the receiver.
    pub port: u16,
    /// The node that has the last history. It is an earlier receiver until the present one has begun.
    pub holder: Option<NodeId>,
    /// The last report of the holder, with the problem of the receiver.
    pub report: LogReport,
    /// The time since which a restore would lack commits. Not set while the log is current.
    pub behind_since: Timestamp,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogReport {
    pub subject: Subject,
    /// The task whose history the node has.
    pub task: Option<TaskId>,
    pub position: LogPosition,
    pub is_receiving: bool,
    /// The time until which the repository has the log.
    pub saved_until: Timestamp,
    /// The value of [`LogOrder::restore`] for which the repository has all that the node has.
    pub saved_for: u64,
    pub error: String,
    /// Whether another node might not have that error.
    pub is_unfit: bool,
}

impl LogRecord {
    /// The position for a snapshot of this task.
    #[must_use]
    pub fn position_of(&self, task: Option<TaskId>) -> LogPosition {
        if task == self.report.task { self.report.position } else { LogPosition::default() }
    }

    #[must_use]
    pub fn is_current(&self) -> bool {
        !self.behind_since.is_set()
    }
}

/// Makes a node receive the log of a slot, or save what it has of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogOrder {
    pub subject: Subject,
    /// `None` while it must receive nothing.
    pub source: Option<LogSource>,
    pub repository: Repository,
    /// See [`super::Backups::set_up_at`].
    pub set_up_at: Timestamp,
    /// The interval of the snapshots.
    pub every: Duration,
    /// The ID of a restore that waits until the repository has the whole log; 0 without one.
    pub restore: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSource {
    pub task: TaskId,
    pub node: NodeId,
    pub addr: IpAddr,
    pub database: Database,
}

/// The part of a restore that continues its snapshot with the log, if the snapshot has one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Replay {
    /// Not set for the end of the log.
    pub time: Timestamp,
    /// The time of the last commit that was replayed, once that is known.
    pub reached: Timestamp,
}

impl Snapshot {
    /// The first and the last moment that can return from this snapshot and its log.
    #[must_use]
    pub fn period(&self) -> Option<[Timestamp; 2]> {
        let start = self.time.plus(PAUSE_DELAY_MAX);
        (start <= self.log_until && !self.is_incomplete).then_some([start, self.log_until])
    }
}

/// The best snapshot of a slot from which this moment can return. The error lists those that can.
pub fn snapshot_for(ranked: &[Snapshot], slot: u64, time: Timestamp) -> Result<&Snapshot, String> {
    const PERIODS_SHOWN_MAX: usize = 4;
    let own = ranked.iter().filter(|snapshot| snapshot.slot == slot && !snapshot.is_foreign);
    let mut periods: Vec<[Timestamp; 2]> = vec![];
    for (snapshot, [start, end]) in own.filter_map(|snapshot| Some((snapshot, snapshot.period()?)))
    {
        match periods.last_mut() {
            _ if (start..=end).contains(&time) => return Ok(snapshot),
            Some([later, _]) if start < *later && *later <= end => *later = start,
            _ => periods.push([start, end]),
        }
    }
    let seconds =
        |time: Timestamp| Timestamp::from_secs(time.since(Timestamp::default()).as_secs());
    let shown = periods.iter().take(PERIODS_SHOWN_MAX).map(|[start, end]| {
        format!("from {} to {}", seconds(start.plus(Duration::from_secs(1))), seconds(*end))
    });
    Err(match Vec::from_iter(shown).join(", ") {
        none if none.is_empty() => {
            "--time needs a snapshot with a log of PostgreSQL, as LOG UNTIL in `backup ls SERVICE` shows".to_owned()
        }
        list => format!("no log has the time {time}; the last periods that can return are {list}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_selects_the_last_snapshot_whose_log_reaches_it() {
        let snapshot = |(id, time, until): (&str, u64, u64)| Snapshot {
            id: id.to_owned(),
            time: Timestamp::from_secs(time),
            log_until: Timestamp::from_secs(until),
            ..Snapshot::default()
        };
        let ranked = [("d", 50, 0), ("c", 40, 45), ("b", 20, 30), ("a", 10, 30)].map(snapshot);
        let select =
            |secs| snapshot_for(&ranked, 0, Timestamp::from_secs(secs)).map(|found| &*found.id);
        assert_eq!([11, 20, 21, 30, 45].map(select), ["a", "a", "b", "b", "c"].map(Ok));
        for outside in [10, 35, 46, 55] {
            let error = select(outside).unwrap_err();
            assert!(
                error.ends_with("45Z, from 1970-01-01T00:00:12Z to 1970-01-01T00:00:30Z"),
                "{error}"
            );
        }
    }

    #[test]
    fn port_comes_from_the_command_or_the_variables() {
        for (args, env, port) in [
            ("", "", 5432),
            ("-p 1", "PGPORT=2", 1),
            ("-c port=3", "", 3),
            ("--port=4", "", 4),
            ("", "PGPORT=5", 5),
        ] {
            let container = ContainerSpec {
                args: vec![args.into()],
                env: vec![env.into()],
                ..ContainerSpec::default()
            };
            assert_eq!(Database::port_of(&container), port, "{args} {env}");
        }
    }
}
