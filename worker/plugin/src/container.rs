//! Starts and stops the containers of plugins.

use std::path::PathBuf;
use std::time::Duration;

use background::blocking;
use failure::chain;
use files::failed_to;
use runtime::control::Phase;
use runtime::log::{Reader, Start};
use runtime::secrets::ContainerSecrets;
use runtime::{Container, Runtime, RuntimeOptions, RuntimeSpec};
use rustix::process::Signal;
use tokio::net::UnixStream;
use tokio::sync::OnceCell;
use types::{Timestamp, escape};

use crate::record::{Directories, Record};
use crate::{Error, mounts, spec};

/// Time that a plugin has to open its socket, if its record has the timeout 0.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);
/// Interval between attempts to connect to a plugin that is starting.
const CONNECT_PAUSE: Duration = Duration::from_millis(25);
/// Time that a plugin has for its exit, as in Docker.
const STOP_GRACE: Duration = Duration::from_secs(10);
/// Number of the last lines of output in an error, and their length in characters.
const LINES_MAX: usize = 3;
const LINE_LEN_MAX: usize = 300;

/// Why a plugin does not run, as escaped texts for the user.
pub(crate) struct Failure {
    pub(crate) reason: String,
    /// See [`last_output`]. It can contain passwords, so the daemon does not log it.
    output: String,
}

impl Failure {
    pub(crate) fn with_output(self) -> String {
        self.reason + &self.output
    }
}

/// The containers of all plugins. The runtime is only opened when a plugin first needs it.
pub(crate) struct Containers {
    pub(crate) dirs: Directories,
    options: RuntimeOptions,
    runtime: OnceCell<Runtime>,
}

impl Containers {
    pub(crate) fn new(dirs: Directories, options: RuntimeOptions) -> Self {
        Self { dirs, options, runtime: OnceCell::new() }
    }

    async fn runtime(&self) -> Result<&Runtime, runtime::Error> {
        let options = self.options.clone();
        let open = || {
            let runtime = Runtime::new(options)?;
            runtime.remove_unfinished().map(|()| runtime)
        };
        self.runtime.get_or_try_init(|| blocking(open)).await
    }

    async fn find(&self, record: &Record) -> Result<Option<Container>, runtime::Error> {
        self.runtime().await?.attach(&record.plugin.id).await
    }

    pub(crate) fn socket(&self, record: &Record) -> PathBuf {
        let plugin = &record.plugin;
        self.dirs.sockets(&plugin.id).join(&plugin.config.interface.socket)
    }

    /// Starts a plugin unless it runs, and waits until it accepts connections.
    pub(crate) async fn start(&self, record: &Record) -> Result<Container, Failure> {
        let started_at = Timestamp::now();
        let container = self.launch(record).await.map_err(|reason| Failure {
            reason: escape::value(&reason).into_owned(),
            output: String::new(),
        })?;
        let socket = self.socket(record);
        let connected = async {
            while UnixStream::connect(&socket).await.is_err() {
                tokio::time::sleep(CONNECT_PAUSE).await;
            }
        };
        let timeout = match record.timeout_seconds {
            0 => TIMEOUT_DEFAULT,
            seconds => Duration::from_secs(seconds.into()),
        };
        tokio::select! {
            () = connected => return Ok(container),
            failure = wait_for_exit(&container, started_at) => return Err(failure),
            () = tokio::time::sleep(timeout) => {}
        }
        // Errors are ignored: if the container still runs, the next start adopts it.
        drop(container.kill().await);
        drop(container.wait().await);
        let socket_name = &record.plugin.config.interface.socket;
        let seconds = timeout.as_secs();
        let output = last_output(&container, started_at).await;
        let reason = format!("it did not open its socket {socket_name} within {seconds} s");
        Err(Failure { reason, output })
    }

    /// Returns the running container of a plugin, which is created or started first if necessary.
    async fn launch(&self, record: &Record) -> Result<Container, String> {
        // A fault is an error from the shim or the init process, and needs no further context.
        let describe = |error: runtime::Error| match error.fault() {
            Some(fault) => fault.to_string(),
            None => chain(&error),
        };
        let existing = self.find(record).await.map_err(describe)?;
        if let Some(container) = &existing {
            match container.phase().await.map_err(describe)? {
                Phase::Running => return Ok(container.clone()),
                // An earlier daemon has stopped during the start.
                Phase::Created => {
                    container.start().await.map_err(describe)?;
                    return Ok(container.clone());
                }
                Phase::Exited => {}
            }
        }
        let dirs = self.dirs.clone();
        let owned_record = record.clone();
        let socket = self.socket(record);
        let spec = blocking(move || prepare(&owned_record, &dirs, socket)).await?;
        let runtime = self.runtime().await.map_err(describe)?;
        let id = &record.plugin.id;
        let created = match existing {
            Some(_) => runtime.restart(id, &spec, ContainerSecrets::default()).await,
            None => runtime.create(id, &spec).await,
        };
        let container = created.map_err(describe)?;
        container.start().await.map_err(describe)?;
        Ok(container)
    }

    /// Stops a plugin if it runs, and detaches its mounts from the node.
    pub(crate) async fn stop(&self, record: &Record) -> Result<(), Error> {
        if let Some(container) = self.find(record).await?
            && container.exit_status()?.is_none()
        {
            container.stop(Signal::TERM.as_raw(), STOP_GRACE).await?;
        }
        let dir = self.dirs.mounts(&record.plugin.id);
        Ok(blocking(move || mounts::detach_all(&dir)).await?)
    }

    /// Removes the container and the files of a plugin.
    pub(crate) async fn remove(&self, record: &Record) -> Result<(), Error> {
        if let Some(container) = self.find(record).await? {
            container.remove().await?;
        }
        let dirs = self.dirs.clone();
        let id = record.plugin.id.clone();
        Ok(blocking(move || dirs.remove(&id)).await?)
    }
}

/// Redirects bind mounts from Docker's `/var/lib/docker/plugins` to directories that it creates in
/// `state_dir`, unless `..` could lead out of it, or only the original source exists.
fn replace_docker_dir(
    spec: &mut RuntimeSpec,
    state_dir: &std::path::Path,
) -> Result<(), files::FileError> {
    for mount in &mut spec.mounts {
        if let runtime::spec::MountSource::Bind { path, .. } = &mut mount.source
            && let Ok(rest) = path.strip_prefix("/var/lib/docker/plugins")
            && !rest.iter().any(|part| part == "..")
            && (state_dir.join(rest).exists() || !path.exists())
        {
            *path = state_dir.join(rest);
            files::create_private_dir(path).map_err(failed_to("create", path.as_path()))?;
        }
    }
    Ok(())
}

/// Prepares the node for the container of a plugin, and returns its spec. Blocks.
fn prepare(record: &Record, dirs: &Directories, socket: PathBuf) -> Result<RuntimeSpec, String> {
    let uname = rustix::system::uname();
    let mut spec = spec::plan(record, dirs, uname.nodename().to_string_lossy().into());
    let paths = record.plugin.settings.devices.iter().filter_map(|device| device.path.as_ref());
    for path in paths.filter(|path| !path.is_empty()) {
        containers::share_device(&mut spec, path)?;
    }
    replace_docker_dir(&mut spec, &dirs.plugin_dir(&record.plugin.id).join("state"))
        .map_err(|error| chain(&error))?;
    let socket_dir = dirs.sockets(&record.plugin.id);
    // The plugin could not bind its socket while that of its last run exists.
    let cleared = files::create_private_dir(&socket_dir).and_then(|()| files::remove_tree(&socket));
    cleared.map_err(failed_to("prepare", &socket_dir)).map_err(|error| chain(&error))?;
    mounts::share(&dirs.mounts(&record.plugin.id)).map_err(|error| chain(&error))?;
    Ok(spec)
}

/// Waits for the exit of a plugin, and describes it with the output after `since`.
pub(crate) async fn wait_for_exit(container: &Container, since: Timestamp) -> Failure {
    let reason = match container.wait().await {
        Ok(status) => match status.error {
            Some(error) => error.to_string(),
            None => format!("it exited with code {}", status.code),
        },
        Err(error) => chain(&error),
    };
    let output = last_output(container, since).await;
    Failure { reason: escape::value(&reason).into_owned(), output }
}

/// The last readable lines of a plugin's output as a suffix for an error: `: LINE; LINE`, or none.
async fn last_output(container: &Container, since: Timestamp) -> String {
    let dir = container.log_dir();
    blocking(move || {
        let Ok(mut reader) = Reader::open(&dir, Start::Tail(LINES_MAX), since.0) else {
            return String::new();
        };
        let entries = std::iter::from_fn(|| reader.next().ok()?);
        let mut output = String::new();
        for entry in entries.take(LINES_MAX) {
            let line = String::from_utf8_lossy(&entry.text);
            let line: String = line.trim().chars().take(LINE_LEN_MAX).collect();
            output += if output.is_empty() { ": " } else { "; " };
            output += &escape::value(&line);
        }
        output
    })
    .await
}
