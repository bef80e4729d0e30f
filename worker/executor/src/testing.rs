//! Simulated containers, and a machine without networks, for tests.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use types::endpoint_table::EndpointTable;
use types::finding::Finding;
use types::host_check::{HostCheck, HostCheckOrder};
use types::image_copies::ImageCopy;
use types::local::ContainerAttachments;
use types::logs::{LogOptions, LogSelector};
use types::memory::NodeMemory;
use types::network_check::NetworkCheck;
use types::node::{NodeDescription, NodeNetwork};
use types::task::ContainerStatus;
use types::{NodeId, Task, TaskId};

use crate::{
    ConnectedContainers, ContainerStatistics, Contents, Controller, DeadPeers, Error, Executor,
    Exit, ImageSources, LogStream, NetworkStatistics, NodeNetworks, RemovedTask,
};

const SIGTERM_EXIT_CODE: i32 = 128 + 15;
const SIGKILL_EXIT_CODE: i32 = 128 + 9;

/// A channel whose value never changes.
fn constant<T>(value: T) -> watch::Receiver<T> {
    watch::channel(value).1
}

/// The simulated containers of a machine. Clones share them, so they keep running while the daemon
/// restarts, like real containers.
#[derive(Clone, Default)]
pub struct SimulatedContainers(Arc<Mutex<BTreeMap<TaskId, Container>>>);

struct Container {
    /// Unique among the existing containers of the machine; also the process ID.
    number: u32,
    created_at: Instant,
    is_started: bool,
    /// `None` until the container has ended.
    exit_code: watch::Sender<Option<i32>>,
}

impl SimulatedContainers {
    /// Running containers, each with a number that is unique on this machine.
    pub fn running(&self) -> BTreeMap<TaskId, u32> {
        let containers = self.0.lock();
        containers
            .iter()
            .filter(|(_, container)| container.is_started && container.exit_code.borrow().is_none())
            .map(|(task, container)| (*task, container.number))
            .collect()
    }

    /// The exit code of a container, with its changes. `None` if the task has no container.
    pub fn exit_code(&self, task: TaskId) -> Option<watch::Receiver<Option<i32>>> {
        self.0.lock().get(&task).map(|container| container.exit_code.subscribe())
    }

    /// Ends a started container as if its program had exited.
    pub fn end(&self, task: TaskId, code: i32) {
        if let Some(container) = self.0.lock().get(&task).filter(|container| container.is_started) {
            container.exit_code.send_replace(Some(code));
        }
    }
}

/// An [`Executor`] of simulated containers. Requests that concern its machine have no effect.
///
/// A test provides the description and the logs, and can record requests or make them fail.
pub trait SimulatedExecutor: Clone + Send + Sync + 'static {
    fn containers(&self) -> &SimulatedContainers;

    fn describe(&self) -> NodeDescription;

    fn logs(&self, task: TaskId, options: LogOptions) -> LogStream;

    /// Called before an async method of [`Controller`] other than `update` takes effect, with its
    /// name, such as `start`. An error becomes the result of the request.
    fn on_request(&self, _request: &'static str, _task: TaskId) -> Result<(), Error> {
        Ok(())
    }

    /// Called with the task that [`Controller::update`] receives.
    fn on_update(&self, _task: Arc<Task>) {}

    /// The tasks whose logs the machine has kept.
    fn kept_logs(&self) -> Vec<RemovedTask> {
        vec![]
    }

    fn hangs_in_prepare(&self) -> bool {
        false
    }

    /// The problem that every task reports, such as a failing health check; empty for none.
    fn problem(&self) -> watch::Receiver<String> {
        constant(String::new())
    }
}

#[boxed::future]
impl<T: SimulatedExecutor> Executor for T {
    async fn describe(&self) -> Result<NodeDescription, Error> {
        Ok(SimulatedExecutor::describe(self))
    }

    async fn description_changed(&self) {
        std::future::pending().await
    }

    async fn check_host(&self) -> Vec<Finding> {
        vec![]
    }

    fn set_contents(&self, _: Contents) {}

    fn set_image_sources(&self, _: Arc<dyn ImageSources>) {}

    fn allow_image(&self, _: NodeId, _digest: &str) {}

    fn keep_images(&self, _: Vec<ImageCopy>) {}

    fn set_local_keys(&self, _: Vec<types::trust::TrustedKey>) {}

    fn set_log_retention(&self, _: Duration) {}

    async fn removed_tasks(&self, selector: LogSelector) -> Vec<RemovedTask> {
        let mut tasks = self.kept_logs();
        tasks.retain(|task| selector.selects_removed(task.service, task.id));
        tasks
    }

    async fn statistics(&self) -> Vec<ContainerStatistics> {
        vec![]
    }

    /// Each container uses half of a CPU.
    async fn node_memory(&self) -> Option<NodeMemory> {
        None
    }

    async fn task_memory(&self) -> BTreeMap<TaskId, u64> {
        BTreeMap::new()
    }

    async fn cpu_times(&self) -> BTreeMap<TaskId, Duration> {
        let containers = self.containers().0.lock();
        containers
            .iter()
            .map(|(task, container)| (*task, container.created_at.elapsed() / 2))
            .collect()
    }

    fn set_paused(&self, _is_paused: bool) {}

    fn controller(&self, task: Arc<Task>) -> Arc<dyn Controller> {
        Arc::new(SimulatedController { executor: self.clone(), task: task.id })
    }

    async fn retain(&self, known: &BTreeSet<TaskId>) -> Result<(), Error> {
        self.containers().0.lock().retain(|task, _| known.contains(task));
        Ok(())
    }
}

struct SimulatedController<T> {
    executor: T,
    task: TaskId,
}

fn gone() -> Error {
    Error::Fatal("the container is gone".to_owned())
}

#[boxed::future]
impl<T: SimulatedExecutor> Controller for SimulatedController<T> {
    async fn update(&self, task: Arc<Task>) -> Result<(), Error> {
        self.executor.on_update(task);
        Ok(())
    }

    async fn prepare(&self) -> Result<(), Error> {
        self.executor.on_request("prepare", self.task)?;
        if self.executor.hangs_in_prepare() {
            std::future::pending::<()>().await;
        }
        let mut containers = self.executor.containers().0.lock();
        let number = containers.values().map(|container| container.number).max().unwrap_or(0) + 1;
        containers.entry(self.task).or_insert_with(|| Container {
            number,
            created_at: Instant::now(),
            is_started: false,
            exit_code: watch::Sender::new(None),
        });
        Ok(())
    }

    async fn start(&self) -> Result<(), Error> {
        self.executor.on_request("start", self.task)?;
        let mut containers = self.executor.containers().0.lock();
        containers.get_mut(&self.task).ok_or_else(gone)?.is_started = true;
        Ok(())
    }

    async fn wait(&self) -> Result<Exit, Error> {
        self.executor.on_request("wait", self.task)?;
        // A container that was not started has no status, and would never exit.
        if self.status().is_none() {
            return Err(gone());
        }
        let mut exit_code = self.executor.containers().exit_code(self.task).ok_or_else(gone)?;
        let code = *exit_code.wait_for(Option::is_some).await.map_err(|_| gone())?;
        Ok(Exit { code: code.expect("the wait ends with a code"), reason: String::new() })
    }

    async fn shutdown(&self) -> Result<(), Error> {
        self.executor.on_request("shutdown", self.task)?;
        self.executor.containers().end(self.task, SIGTERM_EXIT_CODE);
        Ok(())
    }

    async fn terminate(&self) -> Result<(), Error> {
        self.executor.on_request("terminate", self.task)?;
        self.executor.containers().end(self.task, SIGKILL_EXIT_CODE);
        Ok(())
    }

    async fn remove(&self) -> Result<(), Error> {
        self.executor.on_request("remove", self.task)?;
        self.executor.containers().0.lock().remove(&self.task);
        Ok(())
    }

    fn status(&self) -> Option<ContainerStatus> {
        let containers = self.executor.containers().0.lock();
        let container = containers.get(&self.task).filter(|container| container.is_started)?;
        let exit_code = *container.exit_code.borrow();
        Some(ContainerStatus {
            container_id: self.task.to_string(),
            // A container that has ended has the process ID 0.
            pid: if exit_code.is_none() { container.number } else { 0 },
            exit_code,
            ..ContainerStatus::default()
        })
    }

    fn problem(&self) -> watch::Receiver<String> {
        self.executor.problem()
    }

    fn logs(&self, options: LogOptions) -> LogStream {
        self.executor.logs(self.task, options)
    }
}

/// Networks that do nothing, for tests whose tasks need none.
#[derive(Debug, Default)]
pub struct NoNetworks {
    /// The latest endpoint table; `None` before the first one.
    pub endpoints: watch::Sender<Option<Arc<EndpointTable>>>,
}

#[boxed::future]
impl NodeNetworks for NoNetworks {
    fn set_route_keys(&self, _: types::certificate::RouteKeys) {}

    async fn proxy_statistics(&self) -> Option<crate::ProxyStatistics> {
        None
    }

    fn describe(&self) -> NodeNetwork {
        NodeNetwork::default()
    }

    async fn description_changed(&self) {
        std::future::pending().await
    }

    fn set_node_addresses(&self, _: NodeId, _data_path: Vec<IpAddr>, _manager_port: u16) {}

    fn set_public_address(&self, _: Option<IpAddr>) {}

    fn set_listed_addrs(&self, _: Vec<std::net::SocketAddr>) {}

    fn set_known_keys(&self, _wireguard_keys: Vec<[u8; 32]>) {}

    fn set_endpoints(&self, endpoints: Arc<EndpointTable>) {
        self.endpoints.send_replace(Some(endpoints));
    }

    async fn endpoints_applied(&self) {}

    fn dead_peers(&self) -> watch::Receiver<DeadPeers> {
        constant(None)
    }

    fn answers(&self, _: NodeId) -> Option<bool> {
        None
    }

    fn connected_containers(&self) -> watch::Receiver<ConnectedContainers> {
        constant(None)
    }

    fn set_attachments(&self, _: &ConnectedContainers, _: Vec<ContainerAttachments>) {}

    fn statistics(&self) -> NetworkStatistics {
        NetworkStatistics::default()
    }

    async fn check(&self) -> Result<NetworkCheck, Error> {
        Ok(NetworkCheck::default())
    }

    async fn check_connections(&self, _: HostCheckOrder) -> HostCheck {
        HostCheck::default()
    }
}
