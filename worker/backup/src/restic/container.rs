//! Runs restic in a container: with the network of the host, a read-only root, little weight, and
//! only the directories that the command needs.
//!
//! The password and the variables reach it like secrets, and its files are on a tmpfs, so no
//! credential is on a disk or in a command line.

mod lego;

use std::path::{Path, PathBuf};
use std::time::Duration;

use background::blocking;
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
use types::backup::{Repository, SWARM_REPOSITORY};
use types::id::OsRandom;
use types::image::Reference;
use zeroize::Zeroizing;

use super::locks::{self, Use, Users};
use super::output::{self, Output, Patience};
use super::{Directories, Error, VOLUMES_DIR};

/// Paths in the container.
pub(super) const RESTORE_DIR: &str = "/tmp/restore";
const REPOSITORY_DIR: &str = "/repository";
const CACHE_DIR: &str = "/cache";
const FILES_DIR: &str = "/run/secrets";

/// It includes the temporary files, which are in memory.
const MEMORY_BYTES_MAX: u64 = 2 << 30;
/// An eighth of the weight of a task.
const CPU_SHARES: u64 = 128;
/// If the node has no memory left, the kernel kills a backup before a service.
const OOM_SCORE_ADJ: i32 = 800;
/// The time in which an interrupted restic can remove its lock.
const STOP_GRACE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    Write,
}

pub(super) struct Call<'a> {
    pub(super) args: Vec<String>,
    pub(super) volumes: Option<(Access, &'a Directories)>,
    pub(super) patience: Patience,
}

/// The directories and the cgroup belong to restic alone.
pub struct Options {
    pub shim: ProgramSource,
    pub state_dir: PathBuf,
    pub run_dir: PathBuf,
    pub cgroup_parent: String,
    pub images: ImageStore,
    pub puller: ImagePuller,
}

pub(super) struct Containers {
    options: RuntimeOptions,
    /// It is opened when the first container starts.
    runtime: OnceCell<Runtime>,
    /// Has the ID of the machine, and restic's encrypted cache for each repository.
    dir: PathBuf,
    /// The ID in the hostname of the containers, which is read when the first one starts.
    machine: OnceCell<TaskId>,
    users: Users,
    /// On a tmpfs. Has the key and the certificates for each container.
    files_dir: PathBuf,
    images: ImageStore,
    puller: ImagePuller,
    /// Creations and removals of containers, which continue if their command is canceled.
    background_tasks: TaskTracker,
}

/// Removes a container and its files when it is dropped.
struct Guard {
    container: Option<Container>,
    repository_use: Option<Use>,
    files_dir: PathBuf,
    background_tasks: TaskTracker,
}

impl Drop for Guard {
    fn drop(&mut self) {
        // The directory is missing if the command has no files.
        drop(std::fs::remove_dir_all(&self.files_dir));
        let Some(container) = self.container.take() else { return };
        let repository_use = self.repository_use.take();
        self.background_tasks.spawn(async move {
            // Usually, it has already exited.
            drop(container.stop(rustix::process::Signal::INT.as_raw(), STOP_GRACE).await);
            if let Err(error) = container.remove().await {
                tracing::warn!(%error, "failed to remove a container of restic");
            }
            drop(repository_use);
        });
    }
}

fn failed(error: impl std::error::Error + 'static) -> Error {
    Error::Failed(format!("failed to run a container: {}", chain(&error)))
}

impl Containers {
    pub(super) fn new(options: Options) -> Self {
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
            runtime: OnceCell::new(),
            dir,
            machine: OnceCell::new(),
            users: Users::default(),
            files_dir: options.run_dir,
            images: options.images,
            puller: options.puller,
            background_tasks,
        }
    }

    pub(super) async fn remove_leftovers(&self) -> Result<(), Error> {
        if self.options.state_dir.exists() {
            self.runtime().await?;
        }
        self.until_stopped().await;
        Ok(())
    }

    pub(super) async fn until_stopped(&self) {
        self.background_tasks.wait().await;
    }

    /// The first call removes the containers of an earlier daemon.
    async fn runtime(&self) -> Result<&Runtime, Error> {
        let open = async || {
            let options = self.options.clone();
            let opened = blocking(move || {
                let runtime = Runtime::new(options)?;
                runtime.remove_unfinished()?;
                runtime.list().map(|leftovers| (runtime, leftovers))
            });
            let (runtime, leftovers) = opened.await?;
            for id in leftovers {
                if let Some(container) = runtime.attach(&id).await? {
                    container.remove().await?;
                }
            }
            drop(std::fs::remove_dir_all(&self.files_dir)); // It is usually missing.
            Ok::<_, runtime::Error>(runtime)
        };
        self.runtime.get_or_try_init(open).await.map_err(failed)
    }

    async fn image(&self, name: &str) -> Result<(Reference, image::ImageId), Error> {
        let invalid = |error| Error::Failed(format!("invalid image {name:?}: {error}"));
        let reference = name.parse::<Reference>().map_err(invalid)?.with_default_tag();
        if let Some(id) = self.images.find(&reference) {
            // The node removes images that it has not used for long.
            self.images.touch(&id);
            return Ok((reference, id));
        }
        let pulled = self.puller.pull_for_backups(&reference).await;
        let id = pulled
            .map_err(|error| Error::Failed(format!("failed to pull {name}: {}", chain(&error))))?;
        Ok((reference, id))
    }

    pub(super) async fn pin_image(&self, name: &str) -> Result<String, Error> {
        let (reference, id) = self.image(name).await?;
        let summary = self.images.list().into_iter().find(|summary| summary.id == id);
        let mut known = summary.into_iter().flat_map(|summary| summary.repo_digests);
        let found = known.find(|other| other.is_same_repository(&reference));
        match found.as_ref().and_then(Reference::digest).filter(|_| reference.digest().is_none()) {
            Some(digest) => Ok(reference.pinned_to(digest).map_err(failed)?.to_string()),
            None => Ok(reference.to_string()),
        }
    }

    /// Runs a command to its end. Dropping the future stops it.
    #[boxed::future]
    pub(super) async fn run(
        &self,
        repository: &Repository,
        call: Call<'_>,
        on_progress: &mut (dyn FnMut(u64) + Send),
    ) -> Result<Output, Error> {
        let command = call.args.first().cloned().unwrap_or_default();
        if repository.is_directory() {
            let repository = repository.clone();
            let command = command.clone();
            blocking(move || prepare_directory(&repository, &command)).await?;
        }
        // Opening the runtime removes old files, so it precedes those of this command.
        self.runtime().await?;
        let (_name, image) = self.image(&repository.image).await?;
        let dir = self.dir.clone();
        let machine = self.machine.get_or_init(|| blocking(move || locks::machine_id(&dir))).await;
        let (repository_use, hostname, seccomp) =
            self.users.enter(&repository.name, &command, *machine).await;
        let id = TaskId::generate(&mut OsRandom);
        let background_tasks = self.background_tasks.clone();
        let guard = Guard {
            container: None,
            repository_use: Some(repository_use),
            files_dir: self.files_dir.join(id.as_str()),
            background_tasks,
        };

        let mut spec = RuntimeSpec { hostname, seccomp, ..base_spec(&call) };
        self.add_image(&mut spec, &image, "restic")?;
        self.add_repository(&mut spec, repository, &guard.files_dir).map_err(failed)?;
        spec.args.extend(call.args);
        let secrets = ContainerSecrets { env: secret_variables(repository), mounts: vec![] };

        let (mut guard, container, process) = self.start(id, spec, secrets, guard).await?;
        let output = output::read(process, call.patience, on_progress).await;
        if output.code.is_none() {
            // The caller is about to change or remove the directories that restic reads.
            drop(container.stop(rustix::process::Signal::INT.as_raw(), STOP_GRACE).await);
        }
        // restic has ended, so the next `unlock` is alone before the container is removed.
        guard.repository_use = None;
        drop(guard);
        Ok(output)
    }

    /// Adds the layers, the variables and the entrypoint of an image. Without one, `program` runs.
    fn add_image(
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
    async fn start(
        &self,
        id: TaskId,
        spec: RuntimeSpec,
        secrets: ContainerSecrets,
        mut guard: Guard,
    ) -> Result<(Guard, Container, ExecProcess), Error> {
        let runtime = self.runtime().await?.clone();
        // A separate task creates the container, so that a cancellation cannot interrupt that.
        let creating = self.background_tasks.spawn(async move {
            let created = runtime.create_with(id.as_str(), &spec, secrets).await;
            guard.container = created.as_ref().ok().cloned();
            (guard, created)
        });
        let stopping = || Error::Failed("the daemon is stopping".to_owned());
        let (guard, created) = background::joined(creating.await).ok_or_else(stopping)?;
        let container = created.map_err(failed)?;
        let process = container.attach(false).await.map_err(failed)?;
        container.start().await.map_err(failed)?;
        Ok((guard, container, process))
    }

    /// Adds the mounts and the options with which restic reaches a repository.
    fn add_repository(
        &self,
        spec: &mut RuntimeSpec,
        repository: &Repository,
        files_dir: &Path,
    ) -> Result<(), files::FileError> {
        let create =
            |dir: &Path| files::create_private_dir(dir).map_err(files::failed_to("create", dir));
        let cache = self.dir.join("cache").join(&repository.name);
        create(&cache)?;
        spec.mounts.push(bind(&cache, CACHE_DIR, Access::Write));
        let mut location = repository.location();
        if repository.is_directory() {
            let access = if repository.is_read_only { Access::Read } else { Access::Write };
            spec.mounts.push(bind(Path::new(&location), REPOSITORY_DIR, access));
            // The files can belong to any user, as after `rsync`.
            spec.capabilities.add.extend(["DAC_OVERRIDE", "FOWNER"].map(str::to_owned));
            location = REPOSITORY_DIR.to_owned();
        }
        spec.args.extend([format!("--repo={location}"), format!("--cache-dir={CACHE_DIR}")]);
        spec.args.extend(repository.options.iter().map(|option| format!("--option={option}")));
        create(files_dir)?;
        for (name, content) in [
            ("ssh_key", repository.ssh_key.bytes()),
            ("known_hosts", repository.known_hosts.as_bytes()),
            ("ca.pem", repository.ca_certificates.as_bytes()),
        ] {
            let path = files_dir.join(name);
            files::replace(&path, content).map_err(files::failed_to("write", &path))?;
        }
        spec.mounts.push(bind(files_dir, FILES_DIR, Access::Read));
        if !repository.ca_certificates.is_empty() {
            spec.args.push(format!("--cacert={FILES_DIR}/ca.pem"));
        }
        if !repository.ssh_key.is_empty() {
            spec.args.push(format!(
                "--option=sftp.args=-i {FILES_DIR}/ssh_key -o UserKnownHostsFile={FILES_DIR}/known_hosts \
                 -o BatchMode=yes -o ServerAliveInterval=60"
            ));
        }
        Ok(())
    }
}

/// Fails unless the directory of a repository exists, or `command` creates it. Blocks.
fn prepare_directory(repository: &Repository, command: &str) -> Result<(), Error> {
    let exists =
        |path: &Path| path.try_exists().map_err(files::failed_to("open", path)).map_err(failed);
    let common = Path::new(&repository.address);
    let location = PathBuf::from(repository.location());
    std::fs::metadata(common).map_err(files::failed_to("open", common)).map_err(failed)?;
    // Without this check, a node would save to its own disk, below the empty mount point.
    let needs_proof = matches!(command, "init" | "backup") || !exists(&location)?;
    if needs_proof
        && repository.name != SWARM_REPOSITORY
        && !exists(&common.join(SWARM_REPOSITORY).join("config"))?
    {
        return Err(Error::NotMounted(repository.address.clone()));
    }
    if command == "init" && !repository.is_read_only {
        files::create_private_dir(&location)
            .map_err(files::failed_to("create", &location))
            .map_err(failed)?;
    }
    if exists(&location)? { Ok(()) } else { Err(Error::Missing(repository.location())) }
}

fn base_spec(call: &Call<'_>) -> RuntimeSpec {
    let mut spec = confined_spec();
    let mut capabilities: &[&str] = &[];
    if let Some((access, directories)) = call.volumes {
        let parent = if access == Access::Read { "" } else { RESTORE_DIR };
        let volume = |(name, path): (&String, &PathBuf)| {
            bind(path, &format!("{parent}{VOLUMES_DIR}/{name}"), access)
        };
        spec.mounts.extend(directories.iter().map(volume));
        // Attributes such as `trusted.*` and `security.NTACL` need `SYS_ADMIN`.
        capabilities = match access {
            Access::Read => &["DAC_READ_SEARCH", "SYS_ADMIN"],
            Access::Write => {
                &["CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "MKNOD", "SETFCAP", "SYS_ADMIN"]
            }
        };
    }
    spec.capabilities.add = capabilities.iter().map(|&name| name.to_owned()).collect();
    // Without a terminal, restic would only report its progress once a minute.
    spec.env.push("RESTIC_PROGRESS_FPS=1".to_owned());
    spec
}

/// A container without capabilities, which can only write to `/tmp`.
fn confined_spec() -> RuntimeSpec {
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

fn bind(path: &Path, target: &str, access: Access) -> RuntimeMount {
    let source = MountSource::Bind {
        path: path.to_owned(),
        propagation: Propagation::Private,
        recursive: false,
        writable_below: false,
        relabel: Relabel::default(),
    };
    RuntimeMount { target: target.to_owned(), source, readonly: access == Access::Read }
}

fn secret_variables(repository: &Repository) -> Vec<Zeroizing<String>> {
    let password = String::from_utf8_lossy(repository.password.bytes());
    // restic reads the value of `--time` as local time.
    let own = [("RESTIC_PASSWORD", &*password), ("TZ", "UTC")];
    let pairs = repository.variable_pairs().filter(|(name, _)| *name != "TZ").chain(own);
    pairs.map(|(name, value)| Zeroizing::new(format!("{name}={value}"))).collect()
}
