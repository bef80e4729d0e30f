//! Executes the commands for one plugin in order, and starts it again when it exits.
//!
//! A plugin is stored as enabled after its start, and as disabled before its stop. The next daemon
//! makes the container match what is stored.
//!
//! ```text
//! Disabled  --enable-->  Running  --exits-->  Waiting  --starts after a delay-->  Running
//! Running or Waiting  --disable-->  Disabled  --remove-->  Removed
//! ```
//!
//! A new daemon begins in `Waiting` for an enabled plugin, and adopts its container if that runs.

use std::sync::Arc;
use std::time::Duration;

use background::blocking;
use docker_wire::plugin::Plugin;
use failure::{Backoff, chain};
use runtime::Container;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;
use types::Timestamp;
use volume::{ManagedPlugin, PluginState, VolumeStore};

use crate::Error;
use crate::container::{Containers, Failure, wait_for_exit};
use crate::record::Record;

/// Bounds of the delays between the starts of a failing plugin, before a random jitter is applied.
const DELAY_MIN: Duration = Duration::from_millis(100);
const DELAY_MAX: Duration = Duration::from_secs(20);
/// Duration of a run after which the next delay is the shortest one.
const STABLE_AFTER: Duration = Duration::from_secs(10);
/// Maximum number of commands that wait for a plugin. Further senders block until there is room.
const COMMANDS_MAX: usize = 8;

pub(crate) enum Command {
    Enable {
        timeout_seconds: u32,
    },
    Disable {
        force: bool,
    },
    /// Changes settings, each given as `KEY=VALUE`.
    Set(Vec<String>),
    Remove {
        force: bool,
    },
}

type Request = (Command, oneshot::Sender<Result<(), Error>>);

/// Sends commands to a [`Supervisor`], and reads the current state of its plugin.
#[derive(Clone)]
pub(crate) struct Handle {
    /// `None` after the removal.
    plugin: watch::Receiver<Option<Plugin>>,
    commands: mpsc::Sender<Request>,
}

impl Handle {
    pub(crate) fn plugin(&self) -> Option<Plugin> {
        self.plugin.borrow().clone()
    }

    /// Executes a command, even if the caller drops this future. `key` is only used in errors.
    pub(crate) async fn execute(&self, key: &str, command: Command) -> Result<(), Error> {
        let (respond, response) = oneshot::channel();
        // If the supervisor has ended, this drops `respond`, and the next line reports the error.
        drop(self.commands.send((command, respond)).await);
        response.await.unwrap_or_else(|_| match self.plugin() {
            Some(_) => Err(Error::Stopping),
            None => Err(Error::Unknown(key.to_owned())),
        })
    }
}

enum State {
    Disabled,
    /// The plugin is enabled, and starts at this time.
    Waiting(Instant),
    Running {
        container: Container,
        since: Instant,
    },
    Removed,
}

pub(crate) struct Supervisor {
    record: Record,
    state: State,
    /// Why the plugin last exited or failed to start; `None` before the first failure.
    problem: Option<String>,
    backoff: Backoff,
    containers: Arc<Containers>,
    volumes: VolumeStore,
    published: watch::Sender<Option<Plugin>>,
    commands: mpsc::Receiver<Request>,
}

impl Supervisor {
    /// Publishes the initial state of a plugin. Its container only starts in [`Self::run`].
    pub(crate) fn new(
        record: Record,
        containers: Arc<Containers>,
        volumes: VolumeStore,
    ) -> (Self, Handle) {
        let (published, plugin) = watch::channel(None);
        let (sender, commands) = mpsc::channel(COMMANDS_MAX);
        let supervisor = Self {
            state: if record.plugin.enabled {
                State::Waiting(Instant::now())
            } else {
                State::Disabled
            },
            record,
            problem: None,
            backoff: Backoff::new(DELAY_MIN, DELAY_MAX),
            containers,
            volumes,
            published,
            commands,
        };
        supervisor.publish();
        (supervisor, Handle { plugin, commands: sender })
    }

    /// Ends after the removal of the plugin.
    pub(crate) async fn run(mut self) {
        if !self.record.plugin.enabled {
            // An earlier daemon may have left the container running during `enable` or `disable`.
            self.stop_container().await;
        }
        while !matches!(self.state, State::Removed) {
            tokio::select! {
                biased;
                request = self.commands.recv() => {
                    let Some((command, respond)) = request else { return };
                    let result = Box::pin(self.execute(command)).await;
                    self.publish();
                    // The caller may no longer wait for the response.
                    drop(respond.send(result));
                }
                exit_reason = wait_for_exit_or_restart(&self.state) => {
                    match exit_reason {
                        Some(cause) => self.retry_later(cause),
                        None => Box::pin(self.restart()).await,
                    }
                    self.publish();
                }
            }
        }
    }

    /// Shows the current state to users and to the store of volumes.
    fn publish(&self) {
        let plugin = &self.record.plugin;
        let state = match self.state {
            State::Disabled => Some(PluginState::Disabled),
            State::Waiting(_) => Some(PluginState::Starting),
            State::Running { .. } => Some(PluginState::Ready),
            State::Removed => None,
        };
        let error = match self.state {
            State::Waiting(_) => self.problem.as_deref().unwrap_or("it is starting").to_owned(),
            State::Disabled | State::Running { .. } | State::Removed => String::new(),
        };
        let managed = state.map(|state| ManagedPlugin {
            socket: self.containers.socket(&self.record),
            inner_dir: plugin.config.propagated_mount.clone().into(),
            outer_dir: self.containers.dirs.mounts(&plugin.id),
            state,
        });
        let shown = managed.is_some().then(|| Plugin { error, ..plugin.clone() });
        // The store of volumes is updated first, because another plugin can take the name as soon
        // as the removal is published.
        self.volumes.set_plugin(&plugin.name, managed);
        self.published.send_replace(shown);
    }

    async fn restart(&mut self) {
        match self.containers.start(&self.record).await {
            Ok(container) => self.note_running(container),
            Err(cause) => self.retry_later(cause),
        }
    }

    fn note_running(&mut self, container: Container) {
        tracing::info!(plugin = self.record.plugin.name, "plugin is running");
        self.state = State::Running { container, since: Instant::now() };
    }

    fn retry_later(&mut self, cause: Failure) {
        if matches!(self.state, State::Running { since, .. } if since.elapsed() >= STABLE_AFTER) {
            self.backoff.reset();
        }
        let plugin = &self.record.plugin.name;
        let delay = self.backoff.next_delay(failure::random());
        tracing::warn!(
            plugin,
            reason = cause.reason,
            ?delay,
            "plugin does not run, starting it again"
        );
        self.state = State::Waiting(Instant::now() + delay);
        self.problem = Some(cause.with_output());
    }

    async fn execute(&mut self, command: Command) -> Result<(), Error> {
        let is_enabled = self.record.plugin.enabled;
        match command {
            Command::Enable { .. } if is_enabled => Err(self.conflict("is already enabled")),
            Command::Enable { timeout_seconds } => self.enable(timeout_seconds).await,
            Command::Disable { force } if is_enabled => self.disable(force).await,
            Command::Disable { .. } => Err(self.conflict("is already disabled")),
            Command::Set(_) | Command::Remove { force: false } if is_enabled => {
                Err(self.conflict("is enabled: disable it first"))
            }
            Command::Set(changes) => {
                let mut record = self.record.clone();
                let plugin = &mut record.plugin;
                let settings = plugin.settings.clone().with(&plugin.config, &changes);
                plugin.settings = settings.map_err(Error::Invalid)?;
                self.save(record).await
            }
            Command::Remove { force } => self.remove(force).await,
        }
    }

    async fn enable(&mut self, timeout_seconds: u32) -> Result<(), Error> {
        let mut record = self.record.clone();
        record.plugin.enabled = true;
        record.timeout_seconds = timeout_seconds;
        let started = match self.containers.start(&record).await {
            Ok(container) => self.save(record).await.map(|()| container),
            Err(cause) => {
                Err(Error::Start { name: record.plugin.name, reason: cause.with_output() })
            }
        };
        if started.is_err() {
            self.stop_container().await;
        }
        self.backoff.reset();
        self.note_running(started?);
        Ok(())
    }

    async fn disable(&mut self, force: bool) -> Result<(), Error> {
        // This atomically blocks new mounts, or fails if a container that may run has one.
        if !force && let Err(error) = self.volumes.disable_unused_plugin(&self.record.plugin.name) {
            return Err(self.conflict(&format!("is in use: {error}")));
        }
        self.force_disable().await
    }

    /// Disables and stops the plugin, even if containers use its volumes.
    async fn force_disable(&mut self) -> Result<(), Error> {
        let mut record = self.record.clone();
        record.plugin.enabled = false;
        self.save(record).await?;
        self.state = State::Disabled;
        // The stop can take a while, and no volume may be requested from the plugin meanwhile.
        self.publish();
        self.containers.stop(&self.record).await
    }

    async fn remove(&mut self, force: bool) -> Result<(), Error> {
        if !force && let Some(volume) = self.volumes.volume_of_plugin(&self.record.plugin.name) {
            return Err(self.conflict(&format!(
                "is in use by volume {volume}: enable it and remove its volumes, or use --force"
            )));
        }
        if self.record.plugin.enabled {
            self.force_disable().await?;
        }
        self.containers.remove(&self.record).await?;
        self.state = State::Removed;
        Ok(())
    }

    /// Stops a container that must not run.
    async fn stop_container(&self) {
        if let Err(error) = self.containers.stop(&self.record).await {
            let plugin = &self.record.plugin.name;
            let error = chain(&error);
            tracing::warn!(plugin, error, "failed to stop a disabled plugin");
        }
    }

    async fn save(&mut self, record: Record) -> Result<(), Error> {
        let dirs = self.containers.dirs.clone();
        self.record = blocking(move || dirs.save(&record).map(|()| record)).await?;
        Ok(())
    }

    fn conflict(&self, problem: &str) -> Error {
        Error::Conflict { name: self.record.plugin.name.clone(), problem: problem.to_owned() }
    }
}

/// Returns the reason when a running plugin exits, or `None` when a waiting plugin must start.
async fn wait_for_exit_or_restart(state: &State) -> Option<Failure> {
    match state {
        State::Running { container, .. } => {
            let since_epoch = Timestamp::default();
            Some(wait_for_exit(container, since_epoch).await)
        }
        State::Waiting(until) => {
            tokio::time::sleep_until(*until).await;
            None
        }
        State::Disabled | State::Removed => std::future::pending().await,
    }
}
