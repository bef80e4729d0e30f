//! Controller of a task or of a local container: creates, monitors and stops the container.
//!
//! The agent calls the methods in this order. After a restart of the daemon, it continues at the
//! recorded state of the task, and the controller finds the existing container by the ID of the
//! task.
//!
//! ```text
//! prepare    downloads images, acquires the resources, creates and connects the container
//! start      executes the program, and waits until the container is healthy or listens
//! wait       returns at the exit; stops an unhealthy task, unless it is the member of a set
//! shutdown   sends the stop signal, and kills the container after the grace period
//! terminate  kills the container at once, instead of `shutdown`
//! remove     removes the container, and releases its resources
//! ```

mod creation;
mod data;
mod outcome;
mod start_record;

use std::convert::identity;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use background::blocking;
use executor::{Controller, Error, Exit, LogStream};
use futures::{StreamExt as _, stream};
use network_services::is_tunnel;
use parking_lot::Mutex;
use runtime::control::Phase;
use runtime::{Container, ExitStatus};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use trace::Span;
use types::logs::LogOptions;
use types::network::PublishedPort;
use types::task::{ContainerStatus, TaskCause};
use types::{Event, Task, TaskId, Timestamp};

use self::outcome::{may_be_server, start_error};
use crate::health::{CheckTarget, Probe};
use crate::health_log::HealthLog;
use crate::local_options::LocalOptions;
use crate::plan;
use crate::problem::Problem;
use crate::problem::temporary;
use crate::readiness::{Ports, Sockets};
use crate::resources::{Resource, pull_images};
use crate::shared::Shared;
use crate::sidecars::stopped_error;

/// Delay between attempts to attach a running container to another network.
const ATTACH_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Time after which `prepare` reports that the container is still being created. The creation
/// continues.
const CREATION_REPORTED_AFTER: Duration = Duration::from_secs(30);
/// How long stopping a task waits for a running creation before it interrupts the creation.
const CREATION_WAIT_MAX: Duration = Duration::from_secs(5);

pub(crate) struct ContainerController {
    inner: Arc<Inner>,
}

/// State of a controller. The creation runs in the background, and so needs shared ownership.
struct Inner {
    shared: Arc<Shared>,
    /// Everything that the container needs, in the order in which it is acquired.
    resources: &'static [&'static dyn Resource],
    id: TaskId,
    task: watch::Sender<Arc<Task>>,
    /// The options with which a local container runs. `None` for the task of a service, and for a
    /// controller that only removes a local container.
    local: Option<Arc<LocalOptions>>,
    /// The creation of the container, which continues if `prepare` is dropped. Stopping the
    /// container must wait until the creation has ended.
    creation: tokio::sync::Mutex<Option<JoinHandle<Result<(), Error>>>>,
    /// Canceled when the task must stop, so that its creation no longer waits for volumes.
    stopping: CancellationToken,
    observed: Mutex<Observed>,
    health: HealthLog,
    /// The text that users see next to the state of the task, such as a failing health check.
    problem: Problem,
}

/// A container receives traffic once its health check succeeds, or else once it listens.
struct Readiness {
    probe: Option<Probe>,
    ports: Ports,
}

/// The facts that this controller has learned about its container.
#[derive(Clone, Default)]
struct Observed {
    container: Option<Container>,
    exit: Option<ExitStatus>,
    /// Whether the container had already exited when this daemon found it.
    has_missed_exit: bool,
    /// Whether the event `oom` was reported while the container ran.
    is_oom_reported: bool,
    /// Host-mode ports, if this daemon created the container.
    ports: Option<Vec<PublishedPort>>,
    /// See [`ContainerStatus::regular_check_after`]. `None` unless this daemon found it healthy.
    regular_check_after: Option<Duration>,
    /// See [`ContainerStatus::healthy_after`]. `None` unless this daemon found it healthy.
    healthy_after: Option<Duration>,
    /// The writable mounts on this machine. `None` if they are unknown, or cannot all be read.
    written_paths: Option<Vec<PathBuf>>,
    /// See [`ContainerStatus::has_kept_data`].
    has_kept_data: bool,
}

impl ContainerController {
    pub(crate) fn new(
        shared: Arc<Shared>,
        task: Arc<Task>,
        resources: &'static [&'static dyn Resource],
        local: Option<Arc<LocalOptions>>,
    ) -> Self {
        let node = Arc::clone(&shared);
        let initial_task = Arc::clone(&task);
        // Without an explicit image, an event gets the labels of the container's own.
        let report =
            move |action: &str| node.events.report(node.event(&initial_task, None, action));
        let inner = Arc::new(Inner {
            health: shared.health.register(task.id, Box::new(report)),
            shared,
            resources,
            id: task.id,
            problem: Problem::new(task.status.is_unhealthy()),
            task: watch::Sender::new(task),
            local,
            creation: tokio::sync::Mutex::default(),
            stopping: CancellationToken::new(),
            observed: Mutex::default(),
        });
        // Lets a later task with the same volumes wait until this one has stopped.
        inner.shared.volume_tasks.add(&inner.task);
        inner.shared.sidecars.add(&inner.task());
        Self { inner }
    }
}

#[boxed::future]
impl Controller for ContainerController {
    async fn update(&self, task: Arc<Task>) -> Result<(), Error> {
        // Only the stop grace period and the networks of an existing container can change; `wait`
        // applies the networks.
        if !task.is_runnable() {
            self.inner.shared.sidecars.close(task.id);
        }
        self.inner.task.send_replace(task);
        Ok(())
    }

    async fn prepare(&self) -> Result<(), Error> {
        if self.inner.local.is_none() {
            let task = self.inner.task();
            Span::child("pull image").run(pull_images(&self.inner.shared, &task)).await?;
            self.inner.shared.wait_for_addresses(self.inner.task.subscribe()).await;
            self.inner.shared.sidecars.wait_until_open(&task).await?;
            self.inner.shared.wait_for_files(&task).await?;
        }
        let creating = tokio::time::timeout(CREATION_REPORTED_AFTER, self.inner.create());
        creating.await.unwrap_or_else(|_| {
            let reason = "the container is still being created: \
                          the node is busy, or a volume does not respond";
            Err(Error::Temporary(reason.to_owned()))
        })
    }

    async fn start(&self) -> Result<(), Error> {
        let Some(container) = self.inner.find().await? else {
            return Err(self.inner.missing_error());
        };
        // The runtime rejects a second start, so a repeated call only reports how the first went.
        if container.phase().await.map_err(temporary)? == Phase::Created {
            let shared = &self.inner.shared;
            let task = self.inner.task();
            // The previous task of the slot may still write to the same volumes.
            shared.volume_tasks.wait_for_predecessor(&task, &shared.runtime).await?;
            if task.spec.is_one_off()
                && !task.is_local()
                && let Err(error) = shared.attended.wait_for(task.id).await
            {
                self.terminate().await?;
                return Err(error);
            }
            // A turn is a permit that limits how many containers the node works on at once.
            let turn = shared.turns.for_start().await;
            turn.run(self.inner.start(&container)).await?;
        }
        if let Some(exit) = self.inner.note_exit_if_any(&container).await? {
            return self.inner.outcome(&container, &exit).map(drop);
        }
        if self.inner.local.is_some() || self.inner.task().spec.is_one_off() {
            return Ok(());
        }
        // The health check of a sidecar may need its guests. But a tunnel must exist before them.
        if !is_tunnel(&self.inner.task().spec) {
            self.inner.shared.sidecars.open(self.inner.id, &container);
        }
        // The task counts as running, and receives traffic, only once it is ready.
        let outcome = tokio::select! {
            outcome = self.inner.until_ready(&container) => outcome,
            exit = container.wait() => {
                let exit = exit.map_err(temporary)?;
                self.inner.note_exit(&exit).await;
                return self.inner.outcome(&container, &exit).map(drop);
            }
        };
        let Err(why) = outcome else { return Ok(()) };
        Err(self.end_unhealthy(&why).await)
    }

    async fn wait(&self) -> Result<Exit, Error> {
        let Some(container) = self.inner.find().await? else {
            return Err(self.inner.missing_error());
        };
        self.inner.shared.sidecars.open(self.inner.id, &container);
        // The task was reported as running, so its container counts as healthy until a check fails.
        let Readiness { probe, ports } = self.inner.readiness().await;
        let target = self.inner.check_target(&container);
        let watched_for = self.inner.observed.lock().regular_check_after.unwrap_or_default();
        // An empty `match` marks a future that never ends.
        let unhealthy = async {
            match probe {
                // As in Docker, only services replace unhealthy containers.
                Some(probe) if self.inner.local.is_some() => match probe.watch(target).await {},
                Some(probe) => probe.until_unhealthy(target, watched_for).await,
                None => {
                    match ports.watch(self.inner.sockets(&ports, &container), target.problem).await {}
                }
            }
        };
        let exit = tokio::select! {
            exit = container.wait() => exit.map_err(temporary)?,
            never = self.inner.connect_networks(&container) => match never {},
            never = self.inner.watch_memory(&container) => match never {},
            why = unhealthy => return Err(self.end_unhealthy(&why).await),
        };
        self.inner.note_exit(&exit).await;
        let result = self.inner.outcome(&container, &exit)?;
        let has_missed_exit = self.inner.observed.lock().has_missed_exit;
        if result.code == 0 && has_missed_exit && may_be_server(&self.inner.task()) {
            let detail = "it has exited while the daemon was stopped, as in a reboot".to_owned();
            return Err(Error::Ended { cause: TaskCause::Lost, detail });
        }
        Ok(result)
    }

    async fn shutdown(&self) -> Result<(), Error> {
        self.inner.shared.stop_guests(self.inner.id).await?;
        let Some(container) = self.inner.find_after_creation().await? else { return Ok(()) };
        let grace = self.inner.task().spec.container.stop_grace();
        let inner = Arc::clone(&self.inner);
        let signal = blocking(move || match inner.shared.records.get(inner.id) {
            Some(record) => record.stop_signal,
            None => plan::stop_signal_of_spec(&inner.task()),
        })
        .await;
        let is_running = container.exit_status().is_ok_and(|status| status.is_none());
        if is_running {
            self.inner.report_with("kill", |event| event.with("signal", signal));
        }
        let exit = container.stop(signal, grace).await.map_err(temporary)?;
        self.inner.note_exit(&exit).await;
        if is_running {
            self.inner.report("stop");
        }
        Ok(())
    }

    async fn terminate(&self) -> Result<(), Error> {
        let Some(container) = self.inner.find_after_creation().await? else { return Ok(()) };
        let exit = creation::kill_and_wait(&container).await?;
        self.inner.note_exit(&exit).await;
        Ok(())
    }

    async fn remove(&self) -> Result<(), Error> {
        self.inner.shared.attended.remove(self.inner.id);
        self.inner.shared.sidecars.close(self.inner.id);
        let container = self.inner.find_after_creation().await?;
        let turn = self.inner.shared.turns.for_create_or_remove().await;
        turn.run(self.inner.remove(container)).await
    }

    fn problem(&self) -> watch::Receiver<String> {
        self.inner.problem.subscribe()
    }

    fn status(&self) -> Option<ContainerStatus> {
        let observed = self.inner.observed.lock().clone();
        let exit = observed.exit.as_ref();
        // As in Docker, a container that has exited has the PID 0.
        let pid = match exit {
            Some(_) => 0,
            None => u32::try_from(observed.container.as_ref()?.pid()).unwrap_or(0),
        };
        let reported = self.inner.task().status.container_status.clone().unwrap_or_default();
        Some(ContainerStatus {
            container_id: self.inner.id.to_string(),
            pid,
            exit_code: exit.map(|exit| exit.code),
            oom_killed: exit.is_some_and(|exit| exit.oom_killed),
            ports: self.inner.ports(&observed),
            is_unhealthy: exit.is_none() && self.inner.problem.is_unhealthy(),
            regular_check_after: observed
                .regular_check_after
                .unwrap_or(reported.regular_check_after),
            healthy_after: observed.healthy_after.unwrap_or(reported.healthy_after),
            has_kept_data: observed.has_kept_data || reported.has_kept_data,
        })
    }

    fn logs(&self, options: LogOptions) -> LogStream {
        let inner = Arc::clone(&self.inner);
        // The agent selects the last lines itself, across all tasks of a request.
        let options = LogOptions { tail: None, ..options };
        let found = stream::once(async move {
            match inner.find().await {
                Ok(Some(container)) => inner.shared.logs(inner.id, container, options).await,
                // The task can outlast its container, as in a reboot.
                Ok(None) => {
                    let own = move || inner.shared.kept_logs.tasks(|_, task| task == inner.id);
                    let kept = stream::iter(blocking(own).await);
                    kept.flat_map(move |task| (task.logs)(options)).boxed()
                }
                Err(error) => stream::iter([Err(error)]).boxed(),
            }
        });
        found.flatten().boxed()
    }
}

impl ContainerController {
    /// Stops an unhealthy container. Returns the error for its task, or that of a failed stop.
    async fn end_unhealthy(&self, why: &str) -> Error {
        // The reason can contain a password. The agent logs its public part with the task's error.
        tracing::warn!(task = %self.inner.id, "stopping unhealthy container");
        match self.shutdown().await {
            Ok(()) => Error::Ended { cause: TaskCause::Unhealthy, detail: why.to_owned() },
            Err(error) => error,
        }
    }
}

impl Inner {
    async fn readiness(self: &Arc<Self>) -> Readiness {
        let inner = Arc::clone(self);
        blocking(move || {
            let record = inner.shared.records.get(inner.id);
            let image = record.and_then(|record| record.image);
            // If the image cannot be read, only the spec determines the readiness.
            let mut config =
                image.and_then(|image| inner.shared.images.config(&image).ok()).unwrap_or_default();
            if let Some(local) = inner.local.as_ref().filter(|local| !local.shell.is_empty()) {
                config.shell.clone_from(&local.shell);
            }
            let task = inner.task();
            let check = task.spec.container.healthcheck.as_ref();
            // A member may need long to catch up with its peers, also in an update.
            let start_period_min = if task.may_be_unhealthy {
                task.spec.rules().start_period_min()
            } else {
                task.start_period_min
            };
            let is_on_probation = task.is_on_probation() && !task.may_be_unhealthy;
            Readiness {
                probe: Probe::new(check, &config).map(|probe| {
                    if is_on_probation && probe.waits_for(start_period_min) {
                        probe
                    } else {
                        probe.with_start_period_min(start_period_min)
                    }
                }),
                ports: Ports::new(&task, &inner.shared.networks.endpoints(), &config.exposed_ports),
            }
        })
        .await
    }

    /// Waits until a started container may receive traffic. Returns the reason if it never will.
    async fn until_ready(self: &Arc<Self>, container: &Container) -> Result<(), String> {
        let Readiness { probe, ports } = self.readiness().await;
        let target = self.check_target(container);
        let sockets = &mut self.sockets(&ports, container);
        let Some(probe) = probe else {
            ports.wait_for_routes(sockets, target.problem).await?;
            ports.wait_until_ready(sockets, target.problem).await;
            return Ok(());
        };
        let early_start = async {
            if !probe.checks_early(self.task().spec.rules()) {
                std::future::pending::<()>().await;
            } else if !self.task().ignores_exposed_ports && !self.task().spec.is_sidecar() {
                ports.until_listening(sockets).await;
            }
        };
        let regular_check_after = probe.until_healthy(target, early_start).await?;
        self.observed.lock().regular_check_after = Some(regular_check_after);
        self.observed.lock().healthy_after = self.started_at().map(|at| Timestamp::now().since(at));
        // It must also listen on the ports of its routes, which may have changed meanwhile.
        let ports = Ports::new(&self.task(), &self.shared.networks.endpoints(), &[]);
        ports.wait_for_routes(sockets, target.problem).await
    }

    fn sockets(&self, ports: &Ports, container: &Container) -> Sockets {
        let owner = self.shared.sidecars.find(&self.task()).map_or(self.id, |(sidecar, _)| sidecar);
        ports.sockets(container.pid(), self.shared.networks.sandbox(owner))
    }

    fn check_target<'a>(&'a self, container: &'a Container) -> CheckTarget<'a> {
        let may_be_unhealthy = self.task().may_be_unhealthy;
        CheckTarget { container, log: &self.health, problem: &self.problem, may_be_unhealthy }
    }

    fn task(&self) -> Arc<Task> {
        Arc::clone(&self.task.borrow())
    }

    /// Host-mode ports of the container; those reported earlier if a previous daemon created it.
    fn ports(&self, observed: &Observed) -> Vec<PublishedPort> {
        observed.ports.clone().unwrap_or_else(|| {
            let reported = self.task().status.container_status.clone();
            reported.map_or_else(Vec::new, |container| container.ports)
        })
    }

    /// Attaches a running container to the current networks of its task, with retries. It then
    /// idles, because the agent calls `wait` again after each change of the task.
    async fn connect_networks(&self, container: &Container) -> ! {
        let task = self.task();
        let mut last_error = None;
        loop {
            match self.shared.adjust_networks(&task, container).await {
                Ok(()) => std::future::pending::<!>().await,
                Err(error) => {
                    let text = error.to_string();
                    if last_error.as_ref() != Some(&text) {
                        tracing::warn!(task = %self.id, error = text, "failed to update task networks");
                        last_error = Some(text);
                    }
                }
            }
            tokio::time::sleep(ATTACH_RETRY_DELAY).await;
        }
    }

    /// Starts the program of the created container.
    async fn start(self: &Arc<Self>, container: &Container) -> Result<(), Error> {
        let inner = Arc::clone(self);
        let sidecar = blocking(move || inner.record_start()).await?;
        if sidecar.is_some_and(|sidecar| !self.shared.sidecars.is_open(sidecar)) {
            self.note_exit(&creation::kill_and_wait(container).await?).await;
            return Err(stopped_error());
        }
        self.shared.apply_oom_score(&self.task()).await;
        match container.start().await {
            // The container may already have ended. Its exit is then the result of the task.
            Ok(()) | Err(runtime::Error::Ended(_)) => {
                self.report("start");
                Ok(())
            }
            Err(error) => {
                // A fault is an error that the shim reports, such as a missing program.
                let Some(failure) = error.fault().map(start_error) else {
                    return Err(temporary(error));
                };
                self.note_exit_if_any(container).await?;
                Err(failure)
            }
        }
    }

    /// Returns the task's container, if it exists.
    async fn find(&self) -> Result<Option<Container>, Error> {
        if let Some(container) = self.observed.lock().container.clone() {
            return Ok(Some(container));
        }
        let found = self.shared.runtime.attach(&self.id.to_string()).await;
        let container = found.map_err(temporary)?;
        let exit = container.as_ref().map(Container::exit_status);
        let mut observed = self.observed.lock();
        // An exit that cannot be read must not prevent a removal. Callers that need it report that.
        observed.has_missed_exit = matches!(exit, Some(Ok(Some(_))));
        observed.container.clone_from(&container);
        Ok(container)
    }

    /// Returns the task's container for stopping it. A running creation is awaited first, and is
    /// interrupted after [`CREATION_WAIT_MAX`].
    async fn find_after_creation(&self) -> Result<Option<Container>, Error> {
        self.stopping.cancel();
        let mut creation = self.creation.lock().await;
        if let Some(running) = creation.as_mut() {
            let ended = tokio::time::timeout(CREATION_WAIT_MAX, &mut *running);
            if ended.await.is_err() {
                let runtime = self.shared.runtime.clone();
                let id = self.id.to_string();
                let interrupted = blocking(move || runtime.interrupt(&id)).await;
                interrupted.map_err(temporary)?;
                // Only the end of the creation matters here, and not its result.
                drop(running.await);
            }
            *creation = None;
        }
        drop(creation);
        self.find().await
    }

    /// If the container has exited, calls [`Self::note_exit`] and returns the exit.
    async fn note_exit_if_any(&self, container: &Container) -> Result<Option<ExitStatus>, Error> {
        let exit = container.exit_status().map_err(temporary)?;
        if let Some(exit) = &exit {
            self.note_exit(exit).await;
        }
        Ok(exit)
    }

    /// Records and reports the exit, and releases what other containers can use from now on, such
    /// as ports. If the release fails, `remove` repeats it.
    async fn note_exit(&self, exit: &ExitStatus) {
        if self.observed.lock().exit.is_some() {
            return;
        }
        self.shared.sidecars.close(self.id);
        // If the task is already in a final state, an earlier daemon has reported these events.
        if !self.task().status.state.is_terminal() {
            if exit.oom_killed && !self.observed.lock().is_oom_reported {
                self.report("oom");
            }
            if !self.task().is_local() {
                self.shared.report_unmounts(self.id);
            }
            let run_ns = self.started_at().map_or(0, |at| exit.finished_at_ns.saturating_sub(at.0));
            let seconds = Duration::from_nanos(run_ns).as_secs();
            self.report_with("die", |event| {
                event.with("exitCode", exit.code).with("execDuration", seconds)
            });
        }
        let has_kept_data = self.has_kept_data().await;
        self.observed.lock().has_kept_data |= has_kept_data;
        if let Err(error) = self.disconnect().await {
            tracing::warn!(task = %self.id, %error, "failed to detach task from networks");
        }
        self.observed.lock().exit = Some(exit.clone());
    }

    /// Reports processes that the kernel kills for lack of memory while the container of a service
    /// continues.
    async fn watch_memory(&self, container: &Container) -> ! {
        if self.local.is_some() {
            std::future::pending::<!>().await;
        }
        let mut kills = container.oom_kills().await;
        // Skips kills before this call, because an earlier call or daemon may have reported them.
        // If this controller reports no kill, `note_exit` does so when the container ends.
        kills.take_new();
        loop {
            kills.next().await;
            self.observed.lock().is_oom_reported = true;
            self.report("oom");
        }
    }

    fn report(&self, action: &str) {
        self.report_with(action, identity);
    }

    /// Reports an event, unless the container is local: `worker/local` reports its events.
    fn report_with(&self, action: &str, add_attributes: impl FnOnce(Event) -> Event) {
        let task = self.task();
        if !task.is_local() {
            self.shared.events.report(add_attributes(self.shared.event(&task, None, action)));
        }
    }

    /// The error for a container that another program has removed.
    fn missing_error(&self) -> Error {
        Error::Ended { cause: TaskCause::Missing, detail: self.id.to_string() }
    }
}
