//! The record of a chaos run. Nodes and managers are indexes, see [`node_name`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::schedule::{FaultKind, Schedule, WorkKind};

/// Time since the application first ran completely. Earlier events have the time zero.
pub type Time = Duration;

pub fn node_name(index: usize) -> String {
    format!("n{}", index + 1)
}

/// Everything that the checkers know about a run. All lists are sorted by start time. Fields with
/// a default are missing in older recordings.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct History {
    pub schedule: Schedule,
    /// Only in a run with `--days`, whose schedule has no steps.
    #[serde(default)]
    pub year: Option<crate::year::Year>,
    /// The Unix time at which [`Time`] is zero.
    pub epoch: Duration,
    /// The time at which the last fault and the last [`Work`] had ended.
    pub healed: Time,
    /// The time at which the clients stopped, after each kind of call and request had succeeded on
    /// the converged swarm. Only the removal of the application follows, which is not recorded.
    pub finished: Time,
    /// Faults that this machine cannot inject, with the reason.
    pub skipped: Vec<String>,
    pub faults: Vec<Fault>,
    pub work: Vec<Work>,
    pub operations: Vec<Operation>,
    pub requests: Vec<Request>,
    pub containers: Vec<Container>,
    pub job_runs: Vec<JobRun>,
    pub leaders: Vec<LeaderSample>,
    /// Each change of the factor by which Raft stretches its timeouts under load. It is 1 at first.
    pub timeout_factors: Vec<(Time, u32)>,
    /// Each number of replicas in the web service's spec, and the time when a query first saw it.
    pub web_replicas: Vec<(Time, usize)>,
    /// The times and nodes of requests that a [`Role::Candidate`] has answered.
    #[serde(default)]
    pub candidate_answers: Vec<(Time, usize)>,
    #[serde(default)]
    pub intrusions: Vec<Intrusion>,
    /// The start of each request for a page, and the version that has answered it.
    #[serde(default)]
    pub versions: Vec<(Time, usize)>,
    /// Results of the operator's and the deployer's commands that contradict the manual.
    #[serde(default)]
    pub broken_promises: Vec<(Time, String)>,
    /// The nodes whose daemon was launched again, with the span until it accepted connections.
    #[serde(default)]
    pub daemon_starts: Vec<(usize, Span)>,
    #[serde(default)]
    pub notifications: Vec<Notification>,
    #[serde(default)]
    pub wiki: Wiki,
    #[serde(default)]
    pub books: Books,
    #[serde(default)]
    pub truth: Truth,
    #[serde(default)]
    pub laptop: Laptop,
    /// The audit log of each manager at the end.
    pub audit: BTreeMap<usize, Vec<AuditEntry>>,
    pub end: FinalObservations,
}

impl History {
    /// The kinds of calls and requests of which none that started from `since` on has succeeded.
    pub fn kinds_without_success(&self, since: Time) -> Vec<&'static str> {
        let calls = self.operations.iter().map(|operation| {
            let name = match operation.call {
                Call::Read(_) => "read",
                Call::Write(_) => "update",
                Call::Mark(_) => "creation",
            };
            (name, operation.span, &operation.outcome)
        });
        let requests = self.requests.iter().map(|request| {
            let name = match request.kind {
                RequestKind::Page => "page request",
                RequestKind::Routed => "routed request",
                RequestKind::Write(_) => "database write",
            };
            (name, request.span, &request.outcome)
        });
        let mut missing =
            vec!["read", "update", "creation", "page request", "routed request", "database write"];
        for (name, span, outcome) in calls.chain(requests) {
            if span.start >= since && *outcome == Outcome::Done {
                missing.retain(|other| *other != name);
            }
        }
        missing
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    pub start: Time,
    pub end: Time,
}

impl Span {
    pub fn new(start: Time, end: Time) -> Self {
        Self { start, end }
    }

    pub fn instant(at: Time) -> Self {
        Self::new(at, at)
    }

    pub fn length(self) -> Duration {
        self.end.saturating_sub(self.start)
    }

    pub fn contains(self, at: Time) -> bool {
        self.start <= at && at <= self.end
    }

    pub fn overlaps(self, other: Self) -> bool {
        self.start <= other.end && other.start <= self.end
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    Done,
    /// It certainly had no effect.
    Failed(String),
    /// It may have taken effect, also after its end.
    Unknown(String),
}

/// A fault that was injected. It ends when it is undone, for example when the daemon is launched.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Fault {
    pub step: usize,
    pub kind: FaultKind,
    pub nodes: Vec<usize>,
    pub span: Span,
    /// [`Container::name`], for faults of a container or its shim.
    pub container: Option<String>,
}

/// Work of the operator, who waits for its result for a limited time.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Work {
    pub step: usize,
    pub kind: WorkKind,
    /// The manager that received the commands.
    pub manager: usize,
    /// The node that is drained, promoted, demoted, removed or joined, receives the volume or an
    /// address, or has the local container.
    pub node: Option<usize>,
    pub span: Span,
    pub outcome: Outcome,
}

/// A call to the store through one manager.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Operation {
    pub client: usize,
    pub manager: usize,
    pub call: Call,
    pub span: Span,
    pub outcome: Outcome,
}

/// Reads and writes concern one label of a config, which is 0 at first. No value is written twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Call {
    /// The value, or `None` if the read failed. A warning about stale data counts as a failure.
    Read(Option<u64>),
    Write(u64),
    /// Creates the config `mark-NUMBER`. Nothing removes it, so its absence shows a lost change.
    Mark(u64),
}

/// A request of a client outside the swarm, on a new connection.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Request {
    /// The node whose address the client used. It is a member, but may have a fault.
    pub node: usize,
    pub kind: RequestKind,
    pub span: Span,
    pub outcome: Outcome,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RequestKind {
    /// Only needs the web service, which has no data and starts new tasks before old ones stop.
    Page,
    /// Like a page, but with HTTPS through the proxy of the node.
    Routed,
    /// The web service passes this row to the database, which synchronizes it before it answers.
    Write(u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Role {
    Web,
    /// A task of a canary version of the web service that gets 0 % of the clients' requests.
    Candidate,
    Database,
    /// A task of the service that shares the volume of the database.
    Reader,
    /// A task of the service that polls the database, not a worker node.
    Worker,
    /// One of the three members of a set, each with a volume of its own.
    Member,
    /// A task of the job that is scheduled for every minute, with the overlap policy `allow`. It
    /// exits at once.
    Job,
    /// A local container with the restart policy `unless-stopped`, one on each node.
    Local,
}

/// The life of a container's process. The process stays connected to the test while it lives, so
/// these times do not depend on reports of the product.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Container {
    /// The ID of the task, or `local-NODE`, which repeats after each restart.
    pub name: String,
    pub role: Role,
    pub node: usize,
    pub start: Time,
    /// The arrival of SIGTERM.
    pub terminated: Option<Time>,
    /// `None` if it still ran at [`History::finished`].
    pub end: Option<Time>,
    /// It exited by its own decision: a job, or a version that is made to crash.
    pub has_exited: bool,
    /// It mounts the volume of the database, and has found no rows at its start.
    #[serde(default)]
    pub is_empty: bool,
}

/// A run of the scheduled job, as any manager has listed it at any time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRun {
    /// Different for each run.
    pub id: String,
    /// The scheduled time, since 1970.
    pub scheduled: Duration,
}

/// A message that the swarm has sent to its webhook.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Notification {
    /// Its arrival, which can precede [`History::epoch`].
    pub unix_time: Duration,
    pub text: String,
}

/// The stack with Compose's rules. An *edition* is a numbered version of all its files.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Wiki {
    /// The editions whose connection could only carry a part of their files.
    pub interrupted: BTreeSet<u64>,
    /// The rows that a task has acknowledged.
    pub rows: BTreeSet<u64>,
    pub visits: Vec<WikiVisit>,
}

/// An answer of the wiki's task.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WikiVisit {
    pub at: Time,
    /// The edition in the spec of the task.
    pub edition: u64,
    /// The edition of each file when the task started. A damaged file has none.
    pub files_at_start: Vec<Option<u64>>,
    /// The same at the time of the visit.
    pub files: Vec<Option<u64>>,
    /// The rows that were sent before the visit, and that the task does not have.
    pub absent_rows: BTreeSet<u64>,
}

impl WikiVisit {
    /// The number of files in each edition.
    pub const FILES: usize = 4;
}

/// The stack whose releases migrate a database.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Books {
    /// Each version of its web service that has answered, with the time of the first answer.
    pub served: BTreeMap<u64, Time>,
    /// The rows of its database at the end, if it answered.
    pub rows: Option<Vec<MigrationRow>>,
}

/// A row that the migration of a version writes when it starts, or when it succeeds.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum MigrationRow {
    Begin(u64),
    Schema(u64),
}

/// The user with one context, who works after [`History::finished`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Laptop {
    /// The managers of that time. Each is off in turn.
    pub managers: Vec<usize>,
    pub commands: Vec<LaptopCommand>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LaptopCommand {
    pub at: Time,
    /// The manager that was off.
    pub off: usize,
    pub outcome: Outcome,
}

/// The result of a query for the leader, about once per second.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct LeaderSample {
    pub at: Time,
    /// `None` if a manager gave no answer that a quorum had confirmed.
    pub leader: Option<usize>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuditEntry {
    /// The entry of [`Call::Mark`].
    Mark(u64),
    /// A record of lost entries, with its time and text.
    Gap(Time, String),
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct FinalObservations {
    /// Differences between the store and the nodes' tasks, DNS, rules and routes that remained
    /// until the timeout, and observations that failed. Empty if the swarm has converged.
    pub unsettled: Vec<String>,
    /// The marks that each manager lists, by the index of the manager.
    pub marks: BTreeMap<usize, BTreeSet<u64>>,
    /// The rows of the database, if it answered.
    pub rows: Option<BTreeSet<u64>>,
    pub resources: Vec<Resource>,
    /// Files on the nodes' disks that contain a secret.
    pub secrets_on_disk: Vec<String>,
    /// Panics and damaged files in the logs, and daemons that exited without a signal of the test.
    pub crashes: Vec<String>,
}

/// The count of a resource before the deployment of the application, and after its removal.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Resource {
    pub node: usize,
    /// `processes`, `mounts`, `links`, `cgroups`, `descriptors` or `files`.
    pub name: String,
    pub before: usize,
    pub after: usize,
    /// The growth that is no leak, such as connections of a node that has become the leader.
    pub tolerance: usize,
}

impl Resource {
    pub fn is_leaked(&self) -> bool {
        self.after > self.before + self.tolerance
    }
}

/// The observations with which the swarm's findings are compared.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Truth {
    /// Whether the swarm has sent its notifications to the test.
    pub has_receiver: bool,
    pub visits: Vec<Visit>,
    pub stoppages: Vec<Stoppage>,
    pub overviews: Vec<Overview>,
    /// The times in which everything has worked, and the test has waited for the end of all errors.
    pub recoveries: Vec<Span>,
    pub planned: Option<Planned>,
}

/// A service whose failure the test can see by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Subject {
    /// The site of the main application.
    Shop,
    /// A site that breaks during the faults.
    Kiosk,
    /// A job for each minute that hangs during the faults.
    Report,
    /// A site that only gets planned work.
    Blog,
    /// A database whose backups fail.
    Ledger,
}

impl Subject {
    pub fn service(self) -> &'static str {
        match self {
            Self::Shop => "shop_web",
            Self::Kiosk => "kiosk",
            Self::Report => "report",
            Self::Blog => "blog",
            Self::Ledger => "ledger",
        }
    }

    /// A word that tells its failure from others of the service. For a site, it is the host.
    pub const fn keyword(self) -> &'static str {
        match self {
            Self::Shop => "shop.example.com",
            Self::Kiosk => "kiosk.example.com",
            Self::Report => "overdue",
            Self::Blog => "blog.example.com",
            Self::Ledger => "late",
        }
    }
}

/// A request without the password of its route that a task has answered.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Intrusion {
    pub at: Time,
    pub node: usize,
    pub request: String,
}

/// A request to a route.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Visit {
    pub site: Subject,
    pub at: Time,
    /// `None` if no proxy has answered.
    pub status: Option<u16>,
}

/// A time in which a job could not complete, or a backup could not succeed.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Stoppage {
    pub subject: Subject,
    pub span: Span,
}

/// The lines of `swarmctl overview` with errors and their consequences.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Overview {
    pub at: Time,
    pub errors: Vec<String>,
}

/// The update of [`Subject::Blog`] and the reboot of a node, with the time in which alarms could follow.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Planned {
    pub node: usize,
    pub span: Span,
}
