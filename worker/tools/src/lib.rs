//! Runs the *tools* of the daemon: programs of other projects that come as images, such as restic
//! and lego. Their containers have the network of the host, a read-only root and little weight.
//! They have a runtime of their own, so no command lists them.

mod lego;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use failure::chain;
use image::ImageStore;
use image_transfer::ImagePuller;
use runtime::secrets::ContainerSecrets;
use runtime::spec::{
    CapabilityChanges, LogOptions, MountSource, Namespace, Propagation, Relabel, Resources,
    RuntimeMount,
};
use runtime::{Container, ExecProcess, ProgramSource, Runtime, RuntimeOptions, RuntimeSpec};
use tokio::sync::OnceCell;
use tokio_util::task::TaskTracker;
use types::TaskId;
use types::id::OsRandom;
use types::image::Reference;

/// It includes the temporary files, which are in memory.
const MEMORY_BYTES_MAX: u64 = 2 << 30;
/// An eighth of the weight of a task.
const CPU_SHARES: u64 = 128;
/// If the node has no memory left, the kernel kills a tool before a service.
const OOM_SCORE_ADJ: i32 = 800;
/// The time in which an interrupted restic can remove its lock.
const STOP_GRACE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Read,
    Write,
}

/// The reason why a tool cannot run, as a text for users.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Error(String);

#[must_use]
pub fn failed(error: impl std::error::Error + 'static) -> Error {
    Error(format!("failed to run a container: {}", chain(&error)))
}

/// The directories and the cgroup belong to the tools alone.
pub struct Options {
    pub shim: ProgramSource,
    pub state_dir: PathBuf,
    pub run_dir: PathBuf,
    pub cgroup_parent: String,
    pub images: ImageStore,
    pub puller: ImagePuller,
}

/// Clones share all state.
#[derive(Clone)]
pub struct Tools {
    options: RuntimeOptions,
    /// It is opened when the first container starts.
    runtime: Arc<OnceCell<Runtime>>,
    state_dir: PathBuf,
    /// On a tmpfs. Has a directory with the files of each container.
    files_dir: PathBuf,
    images: ImageStore,
    puller: ImagePuller,
    /// Creations and removals of containers, which continue if their command is canceled.
    background_tasks: TaskTracker,
}

/// Removes a container and its files when it is dropped.
pub struct Guard {
    id: TaskId,
    container: Option<Container>,
    held: Option<Box<dyn Send + Sync>>,
    files_dir: PathBuf,
    background_tasks: TaskTracker,
}

impl Guard {
    /// The place on a tmpfs for the files of this container. The caller creates the directory.
    #[must_use]
    pub fn files_dir(&self) -> &Path {
        &self.files_dir
    }

    /// Keeps a value, such as a lock, until the container is removed or [`Self::release`] is called.
    pub fn hold(&mut self, value: impl Send + Sync + 'static) {
        self.held = Some(Box::new(value));
    }

    pub fn release(&mut self) {
        self.held = None;
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        // The directory is missing if the command has no files.
        drop(std::fs::remove_dir_all(&self.files_dir));
        let Some(container) = self.container.take() else { return };
        let held = self.held.take();
        self.background_tasks.spawn(async move {
            interrupt(&container).await;
            if let Err(error) = container.remove().await {
                tracing::warn!(%error, "failed to remove the container of a tool");
            }
            drop(held);
        });
    }
}

/// Stops a tool as Ctrl-C does, and waits for its end.
pub async fn interrupt(container: &Container) {
    // Usually, it has already exited.
    drop(container.stop(rustix::process::Signal::INT.as_raw(), STOP_GRACE).await);
}

impl Tools {
    #[must_use]
    pub fn new(options: Options) -> Self {
        let dir = options.state_dir;
        let runtime_options = RuntimeOptions {
            shim: options.shim,
            state_dir: dir.join("runtime"),
            cgroup_parent: options.cgroup_parent,
            // Files keep the owners that they have on the host.
            userns_remap: None,
            selinux_enabled: false,
        };
        // A closed tracker still takes tasks, and can be awaited.
        let background_tasks = TaskTracker::new();
        background_tasks.close();
        Self {
            options: runtime_options,
            runtime: Arc::default(),
            state_dir: dir,
            files_dir: options.run_dir,
            images: options.images,
            puller: options.puller,
            background_tasks,
        }
    }

    /// The directory in which a tool can keep files between its runs.
    #[must_use]
    pub fn state_dir(&self) -> &Path {
        &self.state_dir
    }

    /// Removes the containers that an earlier daemon or a canceled command has left.
    pub async fn remove_leftovers(&self) -> Result<(), Error> {
        if self.options.state_dir.exists() {
            self.runtime().await?;
        }
        self.until_stopped().await;
        Ok(())
    }

    /// Waits until the containers whose guards were dropped are removed.
    pub async fn until_stopped(&self) {
        self.background_tasks.wait().await;
    }

    /// The first call removes the containers of an earlier daemon.
    async fn runtime(&self) -> Result<&Runtime, Error> {
        let open = async || {
            let runtime = Runtime::open_empty(self.options.clone()).await?;
            drop(std::fs::remove_dir_all(&self.files_dir)); // It is usually missing.
            Ok::<_, runtime::Error>(runtime)
        };
        self.runtime.get_or_try_init(open).await.map_err(failed)
    }

    /// Downloads an image unless the node has it.
    #[boxed::future]
    pub async fn image(&self, name: &str) -> Result<(Reference, image::ImageId), Error> {
        let invalid = |error| Error(format!("invalid image {name:?}: {error}"));
        let reference = name.parse::<Reference>().map_err(invalid)?.with_default_tag();
        if let Some(id) = self.images.find(&reference) {
            // The node removes images that it has not used for long.
            self.images.touch(&id);
            return Ok((reference, id));
        }
        let pulled = self.puller.pull_for_backups(&reference).await;
        let id =
            pulled.map_err(|error| Error(format!("failed to pull {name}: {}", chain(&error))))?;
        Ok((reference, id))
    }

    /// Downloads an image, and returns its name with the digest. An image that is only on this
    /// node keeps its name.
    pub async fn pin_image(&self, name: &str) -> Result<String, Error> {
        let (reference, id) = self.image(name).await?;
        let summary = self.images.list().into_iter().find(|summary| summary.id == id);
        let mut known = summary.into_iter().flat_map(|summary| summary.repo_digests);
        let found = known.find(|other| other.is_same_repository(&reference));
        match found.as_ref().and_then(Reference::digest).filter(|_| reference.digest().is_none()) {
            Some(digest) => Ok(reference.pinned_to(digest).map_err(failed)?.to_string()),
            None => Ok(reference.to_string()),
        }
    }

    /// Returns the guard for a new container, which [`Self::start`] takes.
    pub async fn guard(&self) -> Result<Guard, Error> {
        // Opening the runtime removes old files, so it precedes those of this container.
        self.runtime().await?;
        let id = TaskId::generate(&mut OsRandom);
        Ok(Guard {
            id,
            container: None,
            held: None,
            files_dir: self.files_dir.join(id.as_str()),
            background_tasks: self.background_tasks.clone(),
        })
    }

    /// Adds the layers, the variables and the entrypoint of an image. Without one, `program` runs.
    pub fn add_image(
        &self,
        spec: &mut RuntimeSpec,
        image: &image::ImageId,
        program: &str,
    ) -> Result<(), Error> {
        let config = self.images.config(image).map_err(failed)?;
        spec.layers = self.images.layers(image).map_err(failed)?;
        spec.env = config.env.into_iter().chain(std::mem::take(&mut spec.env)).collect();
        spec.args =
            if config.entrypoint.is_empty() { vec![program.to_owned()] } else { config.entrypoint };
        Ok(())
    }

    /// Creates and starts a container, which the returned guard removes.
    #[boxed::future]
    pub async fn start(
        &self,
        spec: RuntimeSpec,
        secrets: ContainerSecrets,
        mut guard: Guard,
    ) -> Result<(Guard, Container, ExecProcess), Error> {
        let runtime = self.runtime().await?.clone();
        // A separate task creates the container, so that a cancellation cannot interrupt that.
        let creating = self.background_tasks.spawn(async move {
            let possible = without_refused_limits(&runtime, guard.id.as_str(), spec);
            let created = runtime.create_with(guard.id.as_str(), &possible, secrets).await;
            guard.container = created.as_ref().ok().cloned();
            (guard, created)
        });
        let stopping = || Error("the daemon is stopping".to_owned());
        let (guard, created) = background::joined(creating.await).ok_or_else(stopping)?;
        let container = created.map_err(failed)?;
        let process = container.attach(false).await.map_err(failed)?;
        container.start().await.map_err(failed)?;
        Ok((guard, container, process))
    }
}

/// Removes the limits for which the node has no controller. No user has asked for them, and a node
/// without backups or certificates is worse off than one whose tools have no limits.
fn without_refused_limits(runtime: &Runtime, id: &str, mut spec: RuntimeSpec) -> RuntimeSpec {
    let is_refused = |resources| {
        let trial = runtime.try_limits(id, &RuntimeSpec { resources, ..RuntimeSpec::default() });
        // A failed system call has a number. It keeps the limit, and the creation reports it.
        trial.is_err_and(|error| error.fault().is_some_and(|fault| fault.errno.is_none()))
    };
    let Resources { cpu_shares, memory_bytes, .. } = spec.resources;
    if is_refused(Resources { cpu_shares, ..Resources::default() }) {
        spec.resources.cpu_shares = None;
    }
    if is_refused(Resources { memory_bytes, ..Resources::default() }) {
        spec.resources.memory_bytes = None;
    }
    spec
}

/// A container without capabilities, which can only write to `/tmp`.
#[must_use]
pub fn confined_spec() -> RuntimeSpec {
    let temporary = MountSource::Tmpfs { size_bytes: None, mode: None };
    RuntimeSpec {
        // `restic repair packs` writes to its working directory.
        cwd: "/tmp".to_owned(),
        readonly_rootfs: true,
        mounts: vec![RuntimeMount {
            target: "/tmp".to_owned(),
            source: temporary,
            readonly: false,
        }],
        capabilities: CapabilityChanges { add: vec![], drop: vec!["ALL".to_owned()] },
        no_new_privileges: true,
        network: Namespace::Host,
        resources: Resources {
            cpu_shares: Some(CPU_SHARES),
            memory_bytes: Some(MEMORY_BYTES_MAX),
            ..Resources::default()
        },
        oom_score_adj: OOM_SCORE_ADJ,
        // No log files are kept, because the daemon reads the output.
        log: LogOptions { files_max: 0, ..LogOptions::default() },
        ..RuntimeSpec::default()
    }
}

#[must_use]
pub fn bind(path: &Path, target: &str, access: Access) -> RuntimeMount {
    let source = MountSource::Bind {
        path: path.to_owned(),
        propagation: Propagation::Private,
        recursive: false,
        writable_below: false,
        relabel: Relabel::default(),
    };
    RuntimeMount { target: target.to_owned(), source, readonly: access == Access::Read }
}
