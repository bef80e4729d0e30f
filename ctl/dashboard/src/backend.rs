//! The calls that the dashboard needs. Errors are messages for the user.

use std::time::Duration;

use futures::future::LocalBoxFuture;
use futures::stream::LocalBoxStream;
use proto::containers::{ExecRequest, ExecResponse, WatchStatisticsResponse};
use proto::control::list_deployments_request::Of as HistorySubject;
use proto::daemon::ImageSummary;
use proto::logs::{LogLine, LogOptions};
use report::{Findings, Snapshot};
use tokio::sync::mpsc;
use types::deployment::DeploymentView;
use types::usage::UsageSample;
use types::volume_trash::TrashEntry;
use types::{ChangePlan, Event, NodeId, ServiceId, Timestamp};

use crate::action::Action;

/// Pause after a failed call. It also limits other short waits for a fresh snapshot.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_secs(2);
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// A request to the daemon that is in progress.
pub type Call<'a, T> = LocalBoxFuture<'a, Result<T, String>>;
/// A stream of updates from the daemon.
pub type Feed<T> = LocalBoxStream<'static, Result<T, String>>;

/// A connection to the daemon, with the permissions of the user. Where a call takes a `node`,
/// `None` means the machine of that daemon.
pub trait Backend {
    /// Polls cheaply whether the swarm has changed. Reconnects if the connection has failed.
    fn pulse(&self) -> Call<'_, Pulse>;
    /// Reads all objects of the swarm.
    fn snapshot(&self) -> Call<'_, Snapshot>;
    /// Runs the expensive checks of `swarmctl doctor`, which cause work on all nodes.
    fn examine(&self) -> Call<'_, Findings>;
    /// Reads the containers and volumes of one machine.
    fn machine(&self, node: Option<NodeId>) -> Call<'_, Machine>;
    fn images(&self, node: Option<NodeId>) -> Call<'_, Vec<ImageSummary>>;
    /// Reads the volumes of one machine with their sizes, for which it visits all of their files.
    fn measured_volumes(&self, node: Option<NodeId>) -> Call<'_, Vec<proto::daemon::Volume>>;
    /// Reads the trash of all machines.
    fn trash(&self) -> Call<'_, Trash>;
    /// Runs a program in a container, like `swarmctl exec`. The first request starts it.
    fn exec(
        &self,
        container: String,
        requests: mpsc::Receiver<ExecRequest>,
    ) -> Call<'_, Feed<ExecResponse>>;
    /// The deployments of a service or stack, oldest first.
    fn history(&self, subject: HistorySubject) -> Call<'_, Vec<DeploymentView>>;
    /// The counters of the containers and routes of a machine, measured once in each `period`.
    fn statistics(
        &self,
        node: Option<NodeId>,
        period: Duration,
    ) -> Call<'_, Feed<WatchStatisticsResponse>>;
    /// The recorded usage of a machine since this time, with the sum of these services, or of all.
    fn usage(
        &self,
        node: Option<NodeId>,
        services: Vec<ServiceId>,
        since: Timestamp,
    ) -> Call<'_, Vec<UsageSample>>;
    fn logs(&self, source: LogSource, options: LogOptions) -> Call<'_, Feed<Vec<LogLine>>>;
    /// The events of the last day and all that follow; with `is_audit`, those of the audit log.
    fn events(&self, is_audit: bool) -> Call<'_, Feed<Vec<Event>>>;
    /// Shows what the action would change, without executing it.
    fn plan(&self, action: Action) -> Call<'_, ChangePlan>;
    /// Executes the action. `content` is the data of a secret or config; other actions ignore it.
    fn apply(&self, action: Action, content: Vec<u8>) -> Call<'_, ()>;
}

/// The objects that only their machine knows.
#[derive(Default)]
pub struct Machine {
    pub containers: Vec<proto::local::Container>,
    pub volumes: Vec<proto::daemon::Volume>,
}

#[derive(Default)]
pub struct Trash {
    /// The newest entry comes first.
    pub entries: Vec<TrashedVolume>,
    /// The hostnames of the nodes that did not answer.
    pub unlisted: Vec<String>,
}

pub struct TrashedVolume {
    pub entry: TrashEntry,
    pub node: Option<NodeId>,
    /// Whether its node has a volume with the same name, which a restore would replace.
    pub has_successor: bool,
}

#[derive(Default)]
pub struct Pulse {
    /// Differs after each change of the swarm, also when a route starts or stops failing. It is 0 if
    /// the daemon does not manage a swarm.
    pub version: u64,
    /// The reason why the data may be outdated, such as a lost quorum.
    pub warning: Option<String>,
}

#[derive(Clone, PartialEq, Eq)]
pub enum LogSource {
    /// The IDs of services. Their removed tasks count too.
    Services(Vec<String>),
    Task(types::TaskId),
    /// A name or ID.
    Container(String),
    /// The host of a route, whose requests become the lines.
    Route(String),
    /// The name of a stack, with the lines of `swarmctl stack events`.
    Stack(String),
}

pub(crate) async fn with_timeout<T>(call: Call<'_, T>) -> Result<T, String> {
    tokio::time::timeout(CALL_TIMEOUT, call)
        .await
        .unwrap_or_else(|_| Err(format!("no response within {CALL_TIMEOUT:?}")))
}
