//! Answers the requests of the dashboard's web server by calling the daemon with the user's role.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use ctl_client::connection::connect::{Connection, Host};
use ctl_client::connection::stale;
use ctl_client::error::Error;
use dashboard::{Action, Backend, Call, Feed, LogSource, Machine, Pulse, Trash};
use futures::{StreamExt as _, TryFutureExt as _, TryStreamExt as _};
use proto::containers::containers_client::ContainersClient;
use proto::containers::{
    ExecRequest, ExecResponse, ListUsageRequest, ReadLogsRequest, WatchStatisticsRequest,
    WatchStatisticsResponse,
};
use proto::control::list_deployments_request::Of;
use proto::control::{GetClusterRequest, ServiceLogsRequest};
use proto::convert::decode_event;
use proto::daemon::{ImageSummary, ListImagesRequest, ListVolumesRequest, Volume};
use proto::events::WatchRequest;
use proto::local::ListRequest;
use proto::logs::{LogLine, LogOptions};
use proto::rpc::Streaming;
use report::{Findings, Snapshot};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::Code;
use types::deployment::DeploymentView;
use types::usage::UsageSample;
use types::{ChangePlan, Event, NodeId, ServiceId, Timestamp};

use super::{actions, snapshot, trash};
use crate::commands::route::logs::{Entry, Reading};
use crate::commands::{doctor, history, route, stack};

/// Time limit of a pulse, the periodic request for the state version. If it expires, the next pulse
/// replaces the connection.
const PULSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Routes start to fail without a change of the state, so a pulse also asks for them this often.
const FAILING_ROUTES_PERIOD: Duration = Duration::from_secs(5);
/// The pause before the list of a stack is read again, which needs a connection to each proxy.
const TIMELINE_PERIOD: Duration = Duration::from_secs(15);
/// How far back a feed of events begins: one day.
const EVENT_HISTORY_NANOS: u64 = 24 * 3600 * 1_000_000_000;

pub(crate) struct Client {
    host: Host,
    connection: RefCell<Connection>,
    /// Replacing this guard ends all open streams, which would hang if the daemon is unreachable.
    stream_guard: RefCell<DropGuard>,
    /// Set during each pulse and cleared when it succeeds, so a failed pulse causes a reconnect.
    is_broken: Cell<bool>,
    /// Whether the daemon was a manager at the last successful pulse.
    is_manager: Cell<bool>,
    failing_routes: RefCell<FailingRoutes>,
}

/// The routes that were failing when a pulse last asked.
struct FailingRoutes {
    asked_at: Instant,
    names: Vec<String>,
    changes: u64,
}

impl Client {
    pub(crate) async fn connect(host: &Host) -> Result<Self, Error> {
        Ok(Self {
            host: host.clone(),
            connection: host.connect().await?.into(),
            stream_guard: CancellationToken::new().drop_guard().into(),
            is_broken: false.into(),
            is_manager: false.into(),
            failing_routes: FailingRoutes { asked_at: Instant::now(), names: vec![], changes: 0 }
                .into(),
        })
    }

    /// The number of times that the failing routes have changed.
    async fn route_changes(&self, connection: &Connection) -> u64 {
        if self.failing_routes.borrow().asked_at.elapsed() >= FAILING_ROUTES_PERIOD {
            let failing = route::failing(&connection.clone().with_stale()).await;
            let names = Vec::from_iter(failing.into_iter().map(|failing| failing.route));
            let mut known = self.failing_routes.borrow_mut();
            let changes = known.changes + u64::from(names != known.names);
            *known = FailingRoutes { asked_at: Instant::now(), names, changes };
        }
        self.failing_routes.borrow().changes
    }

    /// Runs `request` on the current connection, and converts its error to text.
    fn call<'a, T>(
        &'a self,
        request: impl AsyncFnOnce(Connection) -> Result<T, Error> + 'a,
    ) -> Call<'a, T> {
        let connection = self.connection.borrow().clone();
        Box::pin(async move { request(connection).await }.map_err(|error| error.to_string()))
    }

    /// Converts the messages of a stream, and ends it at the next reconnect.
    fn feed<M: 'static, T: 'static>(&self, stream: Streaming<M>, convert: fn(M) -> T) -> Feed<T> {
        let items = stream.map(move |message| {
            message.map(convert).map_err(|error| Error::from(error).to_string())
        });
        self.until_reconnect(items.boxed_local())
    }

    fn until_reconnect<T: 'static>(&self, items: Feed<T>) -> Feed<T> {
        let reconnected = self.stream_guard.borrow().token().clone().cancelled_owned();
        items.take_until(reconnected).boxed_local()
    }

    /// The access log of a host from the time `since` on. It fails if no node can be read.
    async fn requests(
        &self,
        connection: &Connection,
        host: String,
        since: u64,
    ) -> Result<Feed<Vec<LogLine>>, Error> {
        let follow = true;
        let Reading { earlier, later, errors } =
            route::logs::read(connection, &host, follow).await?;
        if earlier.is_empty() {
            Error::join(errors)?;
        }
        let to_lines = move |entries: Vec<Entry>| {
            let lines = entries.iter().map(|entry| LogLine {
                timestamp: entry.request.time.0,
                line: entry.describe(&host).into_bytes(),
                ..LogLine::default()
            });
            lines.filter(|line| line.timestamp >= since).collect()
        };
        let batches =
            futures::stream::iter([Ok(earlier)]).chain(later.map_ok(|batch| batch.entries));
        let lines = batches.map_ok(to_lines).map_err(|error| error.to_string());
        Ok(self.until_reconnect(lines.boxed_local()))
    }
}

/// The list of `swarmctl stack events` from the time `since` on, for at most a day.
async fn timeline(link: &Connection, name: &str, since: u64) -> Result<Feed<Vec<LogLine>>, Error> {
    let now = Timestamp::now();
    let start = Timestamp(since.max(now.0.saturating_sub(EVENT_HISTORY_NANOS)));
    let (lines, errors) = Box::pin(stack::events::read(link, name, start..=now)).await?;
    let batch = lines.into_iter().map(|(time, text)| LogLine {
        timestamp: time.0,
        line: text.into_bytes(),
        ..LogLine::default()
    });
    let end = futures::stream::once(async move {
        Error::join(errors).map_err(|error| error.to_string())?;
        tokio::time::sleep(TIMELINE_PERIOD).await;
        Ok::<_, String>(vec![])
    });
    Ok(futures::stream::iter([Ok(Vec::from_iter(batch))]).chain(end).boxed_local())
}

fn containers_of(connection: &Connection, node: Option<NodeId>) -> Result<ContainersClient, Error> {
    match node {
        Some(node) => connection.containers_of(node.as_str()),
        None => Ok(connection.containers_here()),
    }
}

impl Backend for Client {
    fn pulse(&self) -> Call<'_, Pulse> {
        self.call(async |mut connection| {
            if self.is_broken.replace(true) {
                connection = self.host.connect().await?;
                self.connection.replace(connection.clone());
                self.stream_guard.replace(CancellationToken::new().drop_guard());
            }
            let control = connection.control();
            let request = control.get_cluster(GetClusterRequest {}).response();
            let Ok(result) = tokio::time::timeout(PULSE_TIMEOUT, request).await else {
                return Err(Error::Connect("the daemon does not respond".to_owned()));
            };
            let response = match result {
                // The local daemon is not a manager, so it has no cluster state.
                Err(status)
                    if status.code() == Code::FailedPrecondition && !connection.is_remote() =>
                {
                    None
                }
                response => Some(response?),
            };
            self.is_broken.set(false);
            self.is_manager.set(response.is_some());
            // A manager without a leader states in the metadata for how long it has had none.
            let leaderless_ms = response.as_ref().and_then(|response| {
                response.metadata().get(proto::AGE_KEY)?.to_str().ok()?.parse().ok()
            });
            let version = match response.map(|response| response.get_ref().state_version) {
                // Both numbers only grow, so their sum changes with either.
                Some(version @ 1..) => version + self.route_changes(&connection).await,
                Some(0) | None => 0,
            };
            Ok(Pulse {
                version,
                warning: leaderless_ms.map(|millis| stale::warning(Duration::from_millis(millis))),
            })
        })
    }

    fn snapshot(&self) -> Call<'_, Snapshot> {
        // `with_stale` lets the manager answer from its own copy of the state, without a quorum.
        // That suffices, because the last pulse has consulted the quorum.
        self.call(async |connection| {
            Box::pin(snapshot::read(&self.host, &connection.with_stale(), self.is_manager.get()))
                .await
        })
    }

    fn examine(&self) -> Call<'_, Findings> {
        self.call(async |connection| doctor::cluster::of_machines(&connection).await)
    }

    fn machine(&self, node: Option<NodeId>) -> Call<'_, Machine> {
        self.call(async move |mut connection| {
            let mut machine = Machine::default();
            if let Some(node) = node {
                connection = connection.on_node(&node.to_string());
            } else if !self.is_manager.get() {
                machine.volumes =
                    connection.volumes()?.list(ListVolumesRequest::default()).await?.volumes;
            }
            let request = ListRequest { all: true, ..ListRequest::default() };
            machine.containers = connection.local_containers()?.list(request).await?.containers;
            Ok(machine)
        })
    }

    fn images(&self, node: Option<NodeId>) -> Call<'_, Vec<ImageSummary>> {
        self.call(async move |mut connection| {
            if let Some(node) = node {
                connection = connection.on_node(&node.to_string());
            }
            Ok(connection.images()?.list(ListImagesRequest {}).await?.images)
        })
    }

    fn measured_volumes(&self, node: Option<NodeId>) -> Call<'_, Vec<Volume>> {
        self.call(async move |mut connection| {
            if let Some(node) = node {
                connection = connection.on_node(&node.to_string());
            }
            Ok(connection.volumes()?.list(ListVolumesRequest { with_sizes: true }).await?.volumes)
        })
    }

    fn trash(&self) -> Call<'_, Trash> {
        self.call(async |connection| Box::pin(trash::list(&connection)).await)
    }

    fn exec(
        &self,
        container: String,
        requests: mpsc::Receiver<ExecRequest>,
    ) -> Call<'_, Feed<ExecResponse>> {
        self.call(async move |connection| {
            let responses =
                connection.container(&container)?.exec(ReceiverStream::new(requests)).await?;
            Ok(self.feed(responses, |response| response))
        })
    }

    fn history(&self, owner: Of) -> Call<'_, Vec<DeploymentView>> {
        self.call(async move |connection| history::with_promotions(&connection, owner).await)
    }

    fn statistics(
        &self,
        node: Option<NodeId>,
        period: Duration,
    ) -> Call<'_, Feed<WatchStatisticsResponse>> {
        self.call(async move |connection| {
            let client = containers_of(&connection, node)?;
            let request = WatchStatisticsRequest {
                containers: vec![],
                interval: period.as_nanos().try_into().unwrap_or(u64::MAX),
            };
            Ok(self.feed(client.watch_statistics(request).await?, |batch| batch))
        })
    }

    fn usage(
        &self,
        node: Option<NodeId>,
        services: Vec<ServiceId>,
        since: Timestamp,
    ) -> Call<'_, Vec<UsageSample>> {
        self.call(async move |connection| {
            let service_ids = services.iter().map(ToString::to_string).collect();
            let request = ListUsageRequest { since: since.0, service_ids };
            let samples = containers_of(&connection, node)?.list_usage(request).await?.samples;
            Ok(samples.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?)
        })
    }

    fn logs(&self, source: LogSource, options: LogOptions) -> Call<'_, Feed<Vec<LogLine>>> {
        let LogOptions { since, follow, .. } = options;
        let with_removed_tasks = matches!(source, LogSource::Services(_));
        let options = Some(LogOptions { with_removed_tasks, ..options });
        self.call(async move |connection| {
            let of_tasks = async |keys| {
                let request = ServiceLogsRequest { keys, options };
                let batches = connection.control().service_logs(request).await?;
                // A read with an end must not look complete if a node has not answered.
                let lines = self.feed(batches, |batch| batch).map(move |batch| match batch {
                    Ok(batch) if follow || batch.incomplete.is_empty() => Ok(batch.lines),
                    Ok(batch) => Err(batch.incomplete.join("; ")),
                    Err(problem) => Err(problem),
                });
                Ok::<_, Error>(lines.boxed_local())
            };
            Ok(match source {
                LogSource::Services(keys) => of_tasks(keys).await?,
                LogSource::Task(id) => of_tasks(vec![id.to_string()]).await?,
                LogSource::Container(key) => self.feed(
                    connection.container(&key)?.read_logs(ReadLogsRequest { options }).await?,
                    |batch| batch.lines,
                ),
                LogSource::Route(host) => self.requests(&connection, host, since).await?,
                LogSource::Stack(name) => timeline(&connection, &name, since).await?,
            })
        })
    }

    fn events(&self, is_audit: bool) -> Call<'_, Feed<Vec<Event>>> {
        self.call(async move |connection| {
            let request = WatchRequest {
                since: Timestamp::now().0.saturating_sub(EVENT_HISTORY_NANOS),
                ..WatchRequest::default()
            };
            let batches = if is_audit {
                let filters = vec!["type=audit".to_owned()];
                connection.events().watch_audit(WatchRequest { filters, ..request }).await?
            } else {
                connection.events().watch(request).await?
            };
            Ok(self.feed(batches, |batch| {
                batch.events.iter().filter_map(|event| decode_event(event).ok()).collect()
            }))
        })
    }

    fn plan(&self, action: Action) -> Call<'_, ChangePlan> {
        self.call(async move |connection| Box::pin(actions::plan(&connection, &action)).await)
    }

    fn apply(&self, action: Action, content: Vec<u8>) -> Call<'_, ()> {
        self.call(async move |connection| {
            // The user has confirmed a plan with its risks, and the swarm has not changed since.
            let connection = connection.accepting(types::risk::RiskKinds::all());
            Box::pin(actions::apply(&connection, &action, content)).await
        })
    }
}
