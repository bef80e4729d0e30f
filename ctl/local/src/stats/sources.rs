//! Measurements of the nodes that run the selected containers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use proto::containers::containers_client::ContainersClient;
use proto::containers::{ContainerStatistics, WatchStatisticsRequest};
use proto::control::{GetTaskRequest, ListNodesRequest};
use proto::daemon::{GetStatusRequest, get_status_response::State};
use proto::local::State::{Created, Dead, Exited};
use proto::local::{self, ListRequest};
use proto::objects::NodeRole;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::Code;
use types::node::NodeState;
use types::{Task, TaskId, TaskState};

use super::UPDATE_PERIOD;

/// Maximum number of nodes that send measurements at the same time.
const NODES_MAX: usize = 100;
/// Time limit for the next measurement of a node.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// Time between the two measurements from which `--no-stream` computes the CPU usage.
const NO_STREAM_PERIOD: Duration = Duration::from_millis(500);
const NO_STREAM_MEASUREMENTS: usize = 2;

/// The measurements of all nodes, each with a stream of its own.
pub(super) struct Sources {
    connection: Connection,
    /// Whether the daemon knows the other nodes.
    is_manager: bool,
    /// The names or IDs of the services, tasks and containers to show; empty for all.
    keys: Vec<String>,
    /// Set by `--no-stream`: each node only sends two measurements, which yield one CPU usage.
    no_stream: bool,
    /// With `--no-stream`, more than [`NODES_MAX`] nodes may be selected, which then take turns.
    stream_permits: Arc<Semaphore>,
    streams: JoinSet<(Source, Result<(), Error>)>,
    /// The `id` of each source in `streams`.
    streaming_nodes: BTreeSet<Option<String>>,
    sender: mpsc::Sender<Event>,
    events: mpsc::Receiver<Event>,
}

pub(super) enum Event {
    /// A measurement of all selected containers of the node with this hostname.
    Measured(String, Vec<ContainerStatistics>),
    /// The stream of the node with this hostname has ended.
    Ended(String, Result<(), Error>),
}

/// A node with selected containers.
#[derive(Clone, Default)]
struct Source {
    /// `None` for the connected daemon if it is not a manager. The hostname is then empty.
    id: Option<String>,
    hostname: String,
    /// The keys that select its containers; empty for all.
    keys: Vec<String>,
}

impl Sources {
    pub(super) async fn connect(
        host: &Host,
        keys: Vec<String>,
        no_stream: bool,
    ) -> Result<Self, Error> {
        let connection = host.connect().await?;
        let is_manager = connection.is_remote() || {
            let status = connection.daemon()?.get_status(GetStatusRequest {}).await?;
            status.role() == NodeRole::Manager && status.state() == State::Active
        };
        let (sender, events) = mpsc::channel(NODES_MAX);
        Ok(Self {
            connection,
            is_manager,
            keys,
            no_stream,
            stream_permits: Arc::new(Semaphore::new(NODES_MAX)),
            streams: JoinSet::new(),
            streaming_nodes: BTreeSet::new(),
            sender,
            events,
        })
    }

    /// Containers of this node that do not run. A remote client has no node of its own.
    pub(super) async fn stopped(&self) -> Result<Vec<ContainerStatistics>, Error> {
        if self.connection.is_remote() {
            return Ok(vec![]);
        }
        let request = ListRequest { all: true, ..ListRequest::default() };
        let client = self.connection.local_containers()?;
        let containers = client.list(request).await?.containers;
        let is_stopped =
            |container: &local::Container| matches!(container.state(), Created | Exited | Dead);
        let stopped =
            containers.into_iter().filter(is_stopped).map(|container| ContainerStatistics {
                id: container.id,
                name: container.name,
                ..ContainerStatistics::default()
            });
        Ok(stopped.collect())
    }

    /// The tasks with the new version in a canary or blue-green update.
    pub(super) async fn candidates(&self) -> Result<BTreeSet<TaskId>, Error> {
        if !self.is_manager {
            return Ok(BTreeSet::new());
        }
        let views = self.connection.list_services().await?;
        let mut candidates = BTreeSet::new();
        for view in views.iter().filter(|view| view.service.open_trial().is_some()) {
            let tasks = self.tasks(view.service.id.as_str()).await?.into_iter().flatten();
            let new = tasks.filter(|task| report::tasks::is_candidate(&view.service, task));
            candidates.extend(new.map(|task| task.id));
        }
        Ok(candidates)
    }

    /// Searches the nodes of the selected containers, and opens streams to those that have none.
    pub(super) async fn open_new_streams(&mut self) -> Result<(), Error> {
        let found = self.find_sources().await?;
        if found.is_empty() {
            let keys = self.keys.join(", ");
            return Err(Error::Failed(format!("no task of {keys} is running")));
        }
        if found.len() > NODES_MAX && !self.no_stream {
            return Err(Error::Failed(format!(
                "the containers run on {} nodes, and {NODES_MAX} can be shown: select services or \
                 tasks, or use --no-stream",
                found.len()
            )));
        }
        for source in found {
            if !self.streaming_nodes.insert(source.id.clone()) {
                continue;
            }
            let client = match &source.id {
                None => self.connection.containers_here(),
                Some(id) => self.connection.containers_of(id)?,
            };
            let stream_permits = self.stream_permits.clone();
            let sender = self.sender.clone();
            let no_stream = self.no_stream;
            self.streams.spawn(async move {
                let _permit = stream_permits.acquire().await;
                let result = source.watch(client, &sender, no_stream).await;
                (source, result)
            });
        }
        Ok(())
    }

    /// The next event. Measurements precede the end of their stream. Cancel safe.
    pub(super) async fn next(&mut self) -> Event {
        tokio::select! {
            biased;
            Some(event) = self.events.recv() => event,
            Some(ended) = self.streams.join_next() => {
                // No stream is aborted, so an error is a panic.
                let (source, result) =
                    ended.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
                self.streaming_nodes.remove(&source.id);
                Event::Ended(source.hostname, result)
            }
            else => std::future::pending().await,
        }
    }

    pub(super) fn have_all_ended(&self) -> bool {
        self.streams.is_empty()
    }

    /// The nodes of the selected containers, except those that are not ready.
    async fn find_sources(&self) -> Result<Vec<Source>, Error> {
        if !self.is_manager {
            return Ok(vec![Source { keys: self.keys.clone(), ..Source::default() }]);
        }
        let control = self.connection.control();
        let nodes = control.list_nodes(ListNodesRequest::default()).await?;
        let self_id = nodes.self_id.clone();
        let mut sources = BTreeMap::new();
        for view in nodes.into_views()? {
            let node = view.node;
            if node.status.state == NodeState::Ready {
                let id = node.id.to_string();
                let source =
                    Source { id: Some(id.clone()), hostname: node.hostname(), keys: vec![] };
                sources.insert(id, source);
            }
        }
        if self.keys.is_empty() {
            return Ok(sources.into_values().collect());
        }
        for key in &self.keys {
            let is_starting_or_running = |task: &&Task| {
                (TaskState::Starting..=TaskState::Running).contains(&task.status.state)
            };
            let node_ids: BTreeSet<String> = match self.tasks(key).await? {
                Some(tasks) => tasks
                    .iter()
                    .filter(is_starting_or_running)
                    .filter_map(|task| Some(task.node_id?.to_string()))
                    .collect(),
                // The key names neither a service nor a task, so it may name a local container.
                None => BTreeSet::from([self_id.clone()]),
            };
            for id in node_ids {
                if let Some(source) = sources.get_mut(&id) {
                    source.keys.push(key.clone());
                }
            }
        }
        Ok(sources.into_values().filter(|source| !source.keys.is_empty()).collect())
    }

    /// The tasks of the service `key`, or else the task `key`. `None` if neither exists.
    async fn tasks(&self, key: &str) -> Result<Option<Vec<Task>>, Error> {
        match self.connection.list_tasks(vec![key.to_owned()]).await {
            Err(error) if error.is_missing() => {}
            tasks => return tasks.map(Some),
        }
        match self.connection.control().get_task(GetTaskRequest { key: key.to_owned() }).await {
            Err(status) if status.code() == Code::NotFound => Ok(None),
            found => Ok(Some(vec![found?.into_task()?])),
        }
    }
}

impl Source {
    async fn watch(
        &self,
        client: ContainersClient,
        events: &mpsc::Sender<Event>,
        no_stream: bool,
    ) -> Result<(), Error> {
        let period = if no_stream { NO_STREAM_PERIOD } else { UPDATE_PERIOD };
        let request = WatchStatisticsRequest {
            containers: self.keys.clone(),
            interval: u64::try_from(period.as_nanos()).unwrap_or(u64::MAX),
        };
        let node = match self.hostname.as_str() {
            "" => "the daemon".to_owned(),
            hostname => format!("node {hostname}"),
        };
        let no_response = |_| Error::Failed(format!("{node} does not respond"));
        let mut responses =
            timeout(SILENCE_MAX, client.watch_statistics(request)).await.map_err(no_response)??;
        let mut count = 0;
        while let Some(response) =
            timeout(SILENCE_MAX, responses.message()).await.map_err(no_response)??
        {
            let measured = Event::Measured(self.hostname.clone(), response.containers);
            drop(events.send(measured).await);
            count += 1;
            if no_stream && count == NO_STREAM_MEASUREMENTS {
                break;
            }
        }
        Ok(())
    }
}
