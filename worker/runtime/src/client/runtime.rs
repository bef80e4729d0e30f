//! Creates and finds containers.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::os::fd::OwnedFd;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::net::UnixStream as BlockingUnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;

use background::blocking;
use fd_socket::ProgramSource;
use files::failed_to;
use parking_lot::Mutex;
use types::memory::NodeMemory;

use super::connection::Connection;
use super::container::Container;
use super::program::ShimProgram;
use super::shared::Shared;
use super::statistics::ContainerStatistics;
use super::trash::Trash;
use super::{Error, hold, reap, selinux, statistics, user_namespaces};
use crate::apparmor;
use crate::cgroup::{Cgroup, FreezerState, Hierarchies, Unsupported, Usage};
use crate::control::{self, Reply};
use crate::error::{RuntimeError, Step};
use crate::rootfs::{ContentFile, content_mount};
use crate::secrets::ContainerSecrets;
use crate::selinux::Policy;
use crate::shim::prepare_files;
use crate::spec::RuntimeSpec;
use crate::state::{
    self, CGROUP_FILE, EXIT_FILE, ExitStatus, MADE_FILE, SHIM_LOG_FILE, SOCKET_FILE, STATE_FILE,
    ShimConfig, UPPER_DIR, WORK_DIR,
};
use crate::user_namespace::IdRange;

/// Longest container ID, which names a directory and a cgroup.
const ID_BYTES_MAX: usize = 64;
/// Longest component of a cgroup path, as for any directory name.
const CGROUP_NAME_BYTES_MAX: usize = 255;
/// [`Container::pid`] of a container that has no recorded init process.
const NO_PID: i32 = 0;

/// Options of a [`Runtime`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuntimeOptions {
    /// The place from which the shim's executable is loaded.
    pub shim: ProgramSource,
    /// Directory with one subdirectory per container, created with mode 0700. Its file system must
    /// support overlayfs upper layers.
    pub state_dir: PathBuf,
    /// Parent cgroup of the containers, relative to the root of each hierarchy. Nodes on the same
    /// machine need different ones.
    pub cgroup_parent: String,
    /// Host IDs of the containers' users. Without them, containers use the user namespace of the
    /// host.
    pub userns_remap: Option<IdRange>,
    /// Whether containers have SELinux labels, if the node supports them.
    pub selinux_enabled: bool,
}

/// Creates and finds containers. Clones share all state.
#[derive(Debug, Clone)]
pub struct Runtime {
    shared: Arc<Shared>,
}

/// Whether a container starts in a new directory or in that of its earlier runs.
#[derive(Debug, Clone, Copy)]
enum DirUse {
    New,
    /// It has the files and logs of earlier runs, which remain after an error.
    Reused,
}

impl Runtime {
    /// Loads the shim, creates the state directory and finds the cgroup hierarchies. Blocks for a
    /// few milliseconds.
    pub fn new(options: RuntimeOptions) -> Result<Self, Error> {
        let RuntimeOptions { shim, state_dir, cgroup_parent, userns_remap, selinux_enabled } =
            options;
        if cgroup_parent.is_empty() || !cgroup_parent.split('/').all(is_valid_id) {
            return Err(Error::InvalidId(cgroup_parent));
        }
        files::create_private_dir(&state_dir)
            .map_err(failed_to("create the state directory", &state_dir))?;
        let state_dir = state_dir
            .canonicalize()
            .map_err(failed_to("resolve the state directory", &state_dir))?;
        let hierarchies = Hierarchies::detect().map_err(node_error)?;
        let program = Arc::new(ShimProgram::load(&shim)?);
        let runtime = Self {
            shared: Arc::new(Shared {
                trash: Trash::open(&state_dir, Arc::clone(&program))?,
                program,
                state_dir,
                default_cgroup_parent: cgroup_parent,
                custom_cgroup_parents: Mutex::default(),
                held_at: Mutex::default(),
                ids: userns_remap,
                selinux: if selinux_enabled { selinux::load_policy() } else { None },
                hierarchies,
            }),
        };
        for id in runtime.list()? {
            // Only a container with a custom parent cgroup has this file.
            if let Ok(parent) = std::fs::read_to_string(runtime.shared.dir(&id).join(CGROUP_FILE)) {
                runtime.shared.add_custom_cgroup_parent(parent);
            }
        }
        if let Some(ids) = userns_remap {
            let Shared { program, trash, state_dir, .. } = &*runtime.shared;
            user_namespaces::check(program, trash, state_dir, ids)?;
        }
        if apparmor::is_profile_missing() {
            tracing::warn!(
                "containers run without AppArmor, because the profile is not loaded: run \
                 `apparmor_parser -r /etc/apparmor.d/swarmd-container`"
            );
        }
        // A previous daemon may have crashed while containers were paused.
        runtime.set_paused(false);
        Ok(runtime)
    }

    /// Like [`Self::new`], and removes all containers that a previous daemon has left.
    pub async fn open_empty(options: RuntimeOptions) -> Result<Self, Error> {
        let opened = blocking(move || {
            let runtime = Self::new(options)?;
            runtime.remove_unfinished()?;
            runtime.list().map(|leftovers| (runtime, leftovers))
        });
        let (runtime, leftovers) = opened.await?;
        for id in leftovers {
            if let Some(container) = runtime.attach(&id).await? {
                container.remove().await?;
            }
        }
        Ok(runtime)
    }

    /// Directory with the files of a container that differ from its image.
    pub fn files_dir(&self, id: &str) -> PathBuf {
        self.shared.dir(id).join(UPPER_DIR)
    }

    /// The range of host IDs for the users in new containers; `None` without user namespaces.
    pub fn ids(&self) -> Option<IdRange> {
        self.shared.ids
    }

    /// Whether containers have no SELinux labels although the node has a policy.
    pub fn lacks_selinux_labels(&self) -> bool {
        self.shared.selinux.is_none() && crate::selinux::is_enabled()
    }

    /// Creates a read-only in-memory file system with these files for a container. Blocks.
    pub fn content_mount(&self, files: &[ContentFile<'_>]) -> Result<OwnedFd, RuntimeError> {
        let label = self.shared.selinux.as_ref().map(Policy::shared_label);
        content_mount(files, self.shared.ids, label.as_deref())
    }

    /// Creates a container, whose program waits for [`Container::start`].
    ///
    /// Its namespaces exist afterwards (`/proc/PID/ns/net` of [`Container::pid`]). On errors
    /// nothing remains. If the future is dropped, the container may still be created:
    /// [`Self::attach`] finds it.
    pub async fn create(&self, id: &str, spec: &RuntimeSpec) -> Result<Container, Error> {
        self.create_with(id, spec, ContainerSecrets::default()).await
    }

    /// Like [`Self::create`], with secrets.
    pub async fn create_with(
        &self,
        id: &str,
        spec: &RuntimeSpec,
        secrets: ContainerSecrets,
    ) -> Result<Container, Error> {
        self.launch(id, spec, secrets, DirUse::New).await
    }

    /// Creates the files of a container that has not run yet. It counts as exited until
    /// [`Self::restart`]. Blocks.
    pub fn make_files(&self, id: &str, spec: &RuntimeSpec) -> Result<Container, Error> {
        check_names(id, spec)?;
        if let Err(error) = self.shared.make_files(&self.shared.config(id, spec)) {
            self.shared.trash.discard(&self.shared.dir(id));
            return Err(error);
        }
        Ok(Container::new(Arc::clone(&self.shared), id, NO_PID))
    }

    /// Tests the limits of a spec on a temporary cgroup. Returns the limits that have no effect on
    /// this node. Blocks.
    pub fn try_limits(&self, id: &str, spec: &RuntimeSpec) -> Result<BTreeSet<Unsupported>, Error> {
        check_names(id, spec)?;
        let parent = self.shared.cgroup_parent_for(spec);
        let hierarchies = &self.shared.hierarchies;
        let name = format!("trial-{id}");
        Cgroup::try_limits(hierarchies, parent, &name, &spec.resources)
            .map_err(|fault| Error::of_container(id, fault))
    }

    /// Like [`Self::create_with`] for an exited container. Its files and logs stay, also on errors.
    pub async fn restart(
        &self,
        id: &str,
        spec: &RuntimeSpec,
        secrets: ContainerSecrets,
    ) -> Result<Container, Error> {
        self.launch(id, spec, secrets, DirUse::Reused).await
    }

    /// Starts the shim of a container in a new directory, or in that of earlier runs.
    async fn launch(
        &self,
        id: &str,
        spec: &RuntimeSpec,
        secrets: ContainerSecrets,
        dir_use: DirUse,
    ) -> Result<Container, Error> {
        check_names(id, spec)?;
        let dir = self.shared.dir(id);
        let shared = Arc::clone(&self.shared);
        let owned_id = id.to_owned();
        let spec = spec.clone();
        let started = blocking(move || {
            let config = shared.config(&owned_id, &spec);
            let prepared_dir = match dir_use {
                DirUse::New => shared.make_dir(&config)?,
                DirUse::Reused => shared.reuse_dir(&config)?,
            };
            shared.start_shim(&prepared_dir, &secrets, &config)
        });
        let reply = match started.await {
            Ok(socket) => first_reply(socket).await,
            // The directory belongs to another container, and must not be discarded.
            Err(Error::Exists(id)) => return Err(Error::Exists(id)),
            Err(error) => {
                self.discard(id, dir, dir_use).await;
                return Err(error);
            }
        };
        let fault = match reply {
            Ok(Reply::State { pid, .. }) => {
                return Ok(Container::new(Arc::clone(&self.shared), id, pid));
            }
            Ok(Reply::Failed { fault }) => fault,
            Ok(
                other @ (Reply::Done { .. }
                | Reply::Exited { .. }
                | Reply::Executed { .. }
                | Reply::Attached { .. }
                | Reply::Disconnected),
            ) => RuntimeError::refuse(Step::Shim, id, format!("unexpected response {other:?}")),
            Err(error) => RuntimeError::refuse(Step::Shim, id, reap::crash_report(&dir, &error)),
        };
        self.discard(id, dir, dir_use).await;
        Err(Error::of_container(id, fault))
    }

    /// Finds an existing container, also of a previous daemon; `None` if there is none.
    ///
    /// If its shim has died, this cleans up first and returns the container as exited with
    /// [`Step::ShimDied`].
    pub async fn attach(&self, id: &str) -> Result<Option<Container>, Error> {
        if !is_valid_id(id) {
            return Err(Error::InvalidId(id.to_owned()));
        }
        let dir = self.shared.dir(id);
        if !dir.join(MADE_FILE).try_exists().map_err(failed_to("find", &dir))? {
            return Ok(None);
        }
        // A container without a readable state file is also returned, so that it can be removed.
        let pid = match state::read::<state::ContainerProcesses>(&dir, STATE_FILE) {
            Ok(Some(state)) => state.init.pid,
            Ok(None) | Err(_) => NO_PID,
        };
        let container = Container::new(Arc::clone(&self.shared), id, pid);
        container.finish_if_orphaned().await?;
        Ok(Some(container))
    }

    /// Whether a container can have processes, whatever its shim and its files say. It can while
    /// its cgroup exists, because the kernel only removes an empty cgroup.
    pub fn may_have_processes(&self, id: &str) -> Result<bool, Error> {
        let cgroup = self.shared.open_cgroup(id).map_err(|fault| Error::of_container(id, fault))?;
        Ok(cgroup.is_some())
    }

    /// Whether the daemon has paused the container for its own work ([`Container::hold`]).
    pub fn is_held(&self, id: &str) -> bool {
        is_valid_id(id) && hold::is_held(&self.shared, id)
    }

    /// The IDs of all containers with a directory, in any order.
    pub fn list(&self) -> Result<Vec<String>, Error> {
        let mut ids = Vec::new();
        for entry in self.state_dir_entries()? {
            if is_complete(&entry.path())
                && let Ok(id) = entry.file_name().into_string()
            {
                ids.push(id);
            }
        }
        Ok(ids)
    }

    fn state_dir_entries(&self) -> Result<Vec<std::fs::DirEntry>, Error> {
        let state_dir = &self.shared.state_dir;
        let entries = std::fs::read_dir(state_dir).and_then(Iterator::collect);
        Ok(entries.map_err(failed_to("list containers in", state_dir))?)
    }

    /// Removes incomplete directories of a previous daemon, and unpauses the containers that it
    /// left paused by [`Container::hold`]. Must be called before containers are created. Blocks.
    pub fn remove_unfinished(&self) -> Result<(), Error> {
        for entry in self.state_dir_entries()? {
            let name = entry.file_name();
            let Some(id) = name.to_str().filter(|id| is_valid_id(id)) else { continue };
            if is_complete(&entry.path()) {
                hold::release_leftover(&self.shared, id);
            } else {
                self.shared.trash.discard(&entry.path());
            }
        }
        Ok(())
    }

    /// Kills the processes of a container that is still being created, for example because a volume
    /// does not respond. Its creation fails then. Blocks.
    pub fn interrupt(&self, id: &str) -> Result<(), Error> {
        let failed = |fault| Error::of_container(id, fault);
        let Some(cgroup) = self.shared.open_cgroup(id).map_err(failed)? else { return Ok(()) };
        cgroup.kill().map_err(failed)
    }

    /// Pauses or resumes all containers. Best effort.
    pub fn set_paused(&self, is_paused: bool) {
        let Shared { hierarchies, default_cgroup_parent, .. } = &*self.shared;
        let state = if is_paused { FreezerState::Frozen } else { FreezerState::Thawed };
        if let Err(fault) = hierarchies.set_parent_freezer_state(default_cgroup_parent, state) {
            tracing::warn!(%fault, is_paused, "failed to pause or resume the containers");
        }
    }

    /// Resource usage of the containers, by ID. Blocks.
    pub fn usage(&self) -> Result<BTreeMap<String, Usage>, Error> {
        let hierarchies = &self.shared.hierarchies;
        self.shared.read_cgroup_parents(|parent| hierarchies.usage(parent)).map_err(node_error)
    }

    /// The memory for all containers together. Blocks.
    pub fn memory(&self) -> Result<NodeMemory, Error> {
        self.shared.hierarchies.node_memory(&self.shared.default_cgroup_parent).map_err(node_error)
    }

    /// Resource usage, limits and traffic of the running containers, by ID. Blocks.
    pub fn statistics(&self) -> Result<BTreeMap<String, ContainerStatistics>, Error> {
        statistics::read(&self.shared).map_err(node_error)
    }

    /// Removes the parent cgroup of the containers if it is empty, for a node that leaves.
    pub fn remove_cgroup_parent(&self) -> Result<(), Error> {
        let Shared { hierarchies, default_cgroup_parent, .. } = &*self.shared;
        hierarchies.remove_parent(default_cgroup_parent).map_err(node_error)
    }

    /// Cleans up after a failed creation. A reused directory keeps the files of earlier runs.
    async fn discard(&self, id: &str, dir: PathBuf, dir_use: DirUse) {
        let shared = Arc::clone(&self.shared);
        let owned_id = id.to_owned();
        let cleared = blocking(move || match dir_use {
            DirUse::New => reap::remove_container(&shared, &owned_id, &dir),
            DirUse::Reused => reap::final_status(&shared, &owned_id, &dir).map(drop),
        })
        .await;
        if let Err(error) = cleared {
            tracing::warn!(container = id, %error, "failed to remove a container that did not start");
        }
    }
}

impl Shared {
    /// The parent cgroup that a spec names, or the default if it names none.
    fn cgroup_parent_for<'a>(&'a self, spec: &'a RuntimeSpec) -> &'a str {
        let custom = &spec.cgroup_parent;
        if custom.is_empty() { &self.default_cgroup_parent } else { custom }
    }

    /// The configuration for a new shim.
    fn config(&self, id: &str, spec: &RuntimeSpec) -> ShimConfig {
        let mut config = ShimConfig {
            id: id.to_owned(),
            cgroup_parent: self.cgroup_parent_for(spec).to_owned(),
            ids: if spec.without_user_namespace { None } else { self.ids },
            selinux: None,
            spec: spec.clone(),
        };
        let policy = self.selinux.as_ref();
        config.selinux =
            policy.map(|policy| selinux::pick_labels(policy, &config, &self.state_dir));
        config
    }

    fn make_dir(&self, config: &ShimConfig) -> Result<PathBuf, Error> {
        mark_complete(self.make_unmarked_dir(config)?)
    }

    fn make_unmarked_dir(&self, config: &ShimConfig) -> Result<PathBuf, Error> {
        let dir = self.dir(&config.id);
        match std::fs::DirBuilder::new().mode(0o700).create(&dir) {
            Ok(()) => {}
            Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {
                return Err(Error::Exists(config.id.clone()));
            }
            Err(error) => return Err(failed_to("create", dir)(error).into()),
        }
        let parent = &config.spec.cgroup_parent;
        if !parent.is_empty() {
            let written = std::fs::write(dir.join(CGROUP_FILE), parent);
            written.map_err(failed_to("write the cgroup of", &dir))?;
            self.add_custom_cgroup_parent(parent.clone());
        }
        Ok(dir)
    }

    /// Creates the directory as if the container had exited: with writable layer and exit status.
    fn make_files(&self, config: &ShimConfig) -> Result<PathBuf, Error> {
        let failed = |fault| Error::of_container(&config.id, fault);
        let dir = self.make_unmarked_dir(config)?;
        prepare_files(&dir, config).map_err(failed)?;
        state::write(&dir, EXIT_FILE, &ExitStatus::default()).map_err(failed)?;
        mark_complete(dir)
    }

    /// Prepares the directory of an exited container for another run.
    fn reuse_dir(&self, config: &ShimConfig) -> Result<PathBuf, Error> {
        let dir = self.dir(&config.id);
        if !is_complete(&dir) {
            // Without the marker, the machine has crashed before the files were on disk.
            self.trash.discard(&dir);
            self.make_files(config)?;
        }
        reap::end_processes(self, &config.id, &dir)?;
        // Overlayfs refuses to reuse the work directory of a `volatile` mount, so it is removed.
        let work = dir.join(WORK_DIR);
        files::remove_tree(&work).map_err(failed_to("remove", &work))?;
        // The exit status is removed last: after a crash in between, the next daemon would
        // otherwise take the remaining files for those of a running shim.
        for file in [SHIM_LOG_FILE, SOCKET_FILE, STATE_FILE, EXIT_FILE] {
            let path = dir.join(file);
            files::remove(&path).map_err(failed_to("remove", &path))?;
        }
        Ok(dir)
    }

    /// Starts the shim and waits until it has detached. Returns the socket to it.
    fn start_shim(
        &self,
        dir: &Path,
        secrets: &ContainerSecrets,
        config: &ShimConfig,
    ) -> Result<BlockingUnixStream, Error> {
        let failed = || failed_to("start the shim of", dir);
        let (ours, theirs) = BlockingUnixStream::pair().map_err(failed())?;
        let status = Command::new(self.program.path())
            .arg0("swarm-shim")
            .arg(dir)
            .env_clear()
            .stdin(Stdio::from(OwnedFd::from(theirs)))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status()
            .map_err(failed())?;
        if !status.success() {
            return Err(failed()(std::io::Error::other(status.to_string())).into());
        }
        // If sending fails, the shim has died, and the caller reports its more informative log.
        let sent =
            secrets.send(&ours).and_then(|()| (&ours).write_all(&control::encode_line(config)));
        if let Err(error) = sent {
            tracing::debug!(dir = %dir.display(), %error, "failed to send the configuration to the shim");
        }
        Ok(ours)
    }
}

/// Whether the directory of a container has the marker of [`mark_complete`].
fn is_complete(dir: &Path) -> bool {
    dir.join(MADE_FILE).exists()
}

fn mark_complete(dir: PathBuf) -> Result<PathBuf, Error> {
    std::fs::write(dir.join(MADE_FILE), "").map_err(failed_to("mark", &dir))?;
    Ok(dir)
}

/// Converts an error that concerns no single container. Its message has a dash for the ID.
fn node_error(fault: RuntimeError) -> Error {
    Error::of_container("-", fault)
}

async fn first_reply(socket: BlockingUnixStream) -> std::io::Result<Reply> {
    socket.set_nonblocking(true)?;
    Connection::new(tokio::net::UnixStream::from_std(socket)?).next_reply().await
}

/// Checks the names that become parts of paths.
fn check_names(id: &str, spec: &RuntimeSpec) -> Result<(), Error> {
    if !is_valid_id(id) {
        return Err(Error::InvalidId(id.to_owned()));
    }
    let parent = &spec.cgroup_parent;
    if parent.is_empty() || parent.split('/').all(is_cgroup_name) {
        Ok(())
    } else {
        Err(Error::InvalidCgroup(parent.clone()))
    }
}

/// Whether a name is valid for a cgroup. Unlike IDs, names of systemd can contain `@` and more.
fn is_cgroup_name(name: &str) -> bool {
    let is_special = name.starts_with('.') || name.chars().any(char::is_control);
    (1..=CGROUP_NAME_BYTES_MAX).contains(&name.len()) && !is_special
}

/// Whether an ID is valid as directory and cgroup name.
fn is_valid_id(id: &str) -> bool {
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    (1..=ID_BYTES_MAX).contains(&id.len()) && id.bytes().all(fits) && !id.starts_with('.')
}

#[cfg(test)]
mod tests {
    use super::{is_cgroup_name, is_valid_id};

    #[test]
    fn cgroups_cannot_lead_outside() {
        for (parent, valid) in [
            ("tenant.slice/tenant-a.slice", true),
            ("user@1000.service", true),
            ("../a", false),
            ("a//b", false),
            ("a\n", false),
        ] {
            assert_eq!(parent.split('/').all(is_cgroup_name), valid, "{parent}");
        }
    }

    #[test]
    fn ids_cannot_contain_paths() {
        for (id, valid) in [
            ("a", true),
            ("task-1.x_Y", true),
            ("", false),
            (".", false),
            ("..", false),
            (".hidden", false),
            ("a/b", false),
            ("a b", false),
            ("ä", false),
            (&"x".repeat(64), true),
            (&"x".repeat(65), false),
        ] {
            assert_eq!(is_valid_id(id), valid, "{id}");
        }
    }
}
