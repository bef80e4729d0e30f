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
use crate::container::{Containers, wait_for_exit};
use crate::record::Record;

/// Mean delays between the starts of a plugin that keeps failing.
const DELAY_MIN: Duration = Duration::from_millis(100);
const DELAY_MAX: Duration = Duration::from_secs(20);
/// Duration of a run after which the next delay is the shortest one.
const STABLE_AFTER: Duration = Duration::from_secs(10);
/// Maximum number of commands that wait for a plugin. Further clients wait to be queued.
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

    /// Executes a command, which is completed even if the caller drops this future.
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
        let this = Self {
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
        this.publish();
        (this, Handle { plugin, commands: sender })
    }

    /// Ends after the removal of the plugin.
    pub(crate) async fn run(mut self) {
        if !self.record.plugin.enabled {
            // An earlier daemon may have ended during `enable` or `disable`, leaving it running.
            self.clean_up().await;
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
                        Some(reason) => self.retry_later(reason),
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
            Err(reason) => self.retry_later(reason),
        }
    }

    fn note_running(&mut self, container: Container) {
        tracing::info!(plugin = self.record.plugin.name, "plugin is running");
        self.state = State::Running { container, since: Instant::now() };
    }

    fn retry_later(&mut self, reason: String) {
        if matches!(self.state, State::Running { since, .. } if since.elapsed() >= STABLE_AFTER) {
            self.backoff.reset();
        }
        let plugin = &self.record.plugin.name;
        let delay = self.backoff.next_delay(failure::random());
        tracing::warn!(plugin, reason, ?delay, "plugin does not run, starting it again");
        self.state = State::Waiting(Instant::now() + delay);
        self.problem = Some(reason);
    }

    async fn execute(&mut self, command: Command) -> Result<(), Error> {
        match (command, self.record.plugin.enabled) {
            (Command::Enable { .. }, true) => Err(self.conflict("is already enabled")),
            (Command::Enable { timeout_seconds }, false) => self.enable(timeout_seconds).await,
            (Command::Disable { .. }, false) => Err(self.conflict("is already disabled")),
            (Command::Disable { force }, true) => self.disable(force).await,
            (Command::Set(_) | Command::Remove { force: false }, true) => {
                Err(self.conflict("is enabled: disable it first"))
            }
            (Command::Set(changes), false) => {
                let mut record = self.record.clone();
                let plugin = &mut record.plugin;
                let settings = plugin.settings.clone().with(&plugin.config, &changes);
                plugin.settings = settings.map_err(Error::Invalid)?;
                self.save(record).await
            }
            (Command::Remove { force }, _) => self.remove(force).await,
        }
    }

    async fn enable(&mut self, timeout_seconds: u32) -> Result<(), Error> {
        let mut record = self.record.clone();
        record.plugin.enabled = true;
        record.timeout_seconds = timeout_seconds;
        let enabled = match self.containers.start(&record).await {
            Ok(container) => self.save(record).await.map(|()| container),
            Err(reason) => Err(Error::Start { name: record.plugin.name, reason }),
        };
        if enabled.is_err() {
            self.clean_up().await;
        }
        self.backoff.reset();
        enabled.map(|container| self.note_running(container))
    }

    async fn disable(&mut self, force: bool) -> Result<(), Error> {
        // This fails if a container that may run has mounted a volume of the plugin.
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
    async fn clean_up(&self) {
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
async fn wait_for_exit_or_restart(state: &State) -> Option<String> {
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
