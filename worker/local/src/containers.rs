//! All local containers of the node, and how requests find them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use background::{TaskGroup, blocking};
use containers::{ContainerExecutor, container_id};
use files::failed_to;
use image::{ImageConfig, ImageId};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};
use types::{Event, TaskId};
use volume::HasRun;

use crate::Error;
use crate::container::{Goal, LocalContainer};
use crate::entry::Entry;

/// Suffix of the file of a container, after its task ID.
const SUFFIX: &str = ".json";

/// Maximum number of containers that the error for an ambiguous ID prefix lists.
const CANDIDATES_MAX: usize = 5;

/// The local containers of the node. Clones share all state.
#[derive(Clone)]
pub struct LocalContainers {
    pub(crate) shared: Arc<Shared>,
}

pub(crate) struct Shared {
    pub(crate) dir: PathBuf,
    pub(crate) executor: ContainerExecutor,
    /// Notified when a change could not be written to the file of a container, to start retries.
    pub(crate) write_failed: Arc<Notify>,
    index: Mutex<Index>,
    background: Arc<TaskGroup>,
}

#[derive(Default)]
pub(crate) struct Index {
    pub(crate) entries: BTreeMap<TaskId, Arc<Entry>>,
    /// Also contains the names of containers that are being created.
    pub(crate) names: BTreeMap<String, TaskId>,
}

impl LocalContainers {
    /// Reads the containers in `dir`, which is created if missing. Blocks. Running containers are
    /// not touched; [`Self::resume`] supervises them again.
    ///
    /// # Errors
    /// If the directory cannot be read. A file that cannot be read is logged, and the files of its
    /// container are kept.
    pub fn open(
        dir: &Path,
        executor: ContainerExecutor,
        background: &Arc<TaskGroup>,
    ) -> Result<Self, Error> {
        files::create_private_dir(dir).map_err(failed_to("create", dir))?;
        let mut index = Index::default();
        let write_failed = Arc::default();
        for file in std::fs::read_dir(dir).map_err(failed_to("read", dir))? {
            let path = file.map_err(failed_to("read", dir))?.path();
            let file_name = path.file_name().and_then(|name| name.to_str());
            let Some(id_text) = file_name.and_then(|name| name.strip_suffix(SUFFIX)) else {
                // This is the temporary file of a write that a crash has interrupted.
                files::remove(&path).map_err(failed_to("remove", &path))?;
                continue;
            };
            let Ok(id) = id_text.parse::<TaskId>() else { continue };
            match read_and_register(&path, &executor) {
                Ok(container) => {
                    // A container that is being removed needs no name.
                    if !matches!(container.status.goal, Goal::Removed { .. }) {
                        index.names.insert(container.name.clone(), id);
                    }
                    let entry = Entry::new(path, container, Arc::clone(&write_failed));
                    index.entries.insert(id, Arc::new(entry));
                }
                Err(error) => {
                    let error = failure::chain(&error);
                    tracing::error!(container = %id, error, "ignored a container: its files are kept");
                    executor.keep_local(id);
                }
            }
        }
        Ok(Self {
            shared: Arc::new(Shared {
                dir: dir.to_owned(),
                executor,
                write_failed,
                index: Mutex::new(index),
                background: Arc::clone(background),
            }),
        })
    }

    pub(crate) fn index(&self) -> MutexGuard<'_, Index> {
        self.shared.index.lock()
    }

    pub(crate) fn path(&self, id: TaskId) -> PathBuf {
        self.shared.dir.join(format!("{id}{SUFFIX}"))
    }

    pub(crate) fn entries(&self) -> Vec<Arc<Entry>> {
        self.index().entries.values().cloned().collect()
    }

    /// Finds a container by a full ID, its name, or an ID prefix, in this order. It has two IDs:
    /// its task ID, and Docker's ID, which is derived from it.
    pub(crate) fn entry(&self, key: &str) -> Result<Arc<Entry>, Error> {
        let index = self.index();
        if let Some(entry) = key.parse::<TaskId>().ok().and_then(|id| index.entries.get(&id)) {
            return Ok(Arc::clone(entry));
        }
        let ids: Vec<(TaskId, String)> =
            index.entries.keys().map(|id| (*id, container_id(*id))).collect();
        let by_docker_id = ids.iter().find(|(_, docker_id)| docker_id == key).map(|(id, _)| *id);
        let name = key.strip_prefix('/').unwrap_or(key);
        if let Some(id) = by_docker_id.or_else(|| index.names.get(name).copied()) {
            // A container that is being created has a name, but no entry yet.
            let entry = index.entries.get(&id).cloned();
            return entry.ok_or_else(|| Error::NoSuchContainer(key.to_owned()));
        }
        // Only Docker's ID is matched by prefix. Users never see the task ID, so a mistyped name
        // must not select a container through a prefix of it.
        let has_prefix = |docker_id: &String| !key.is_empty() && docker_id.starts_with(key);
        let matches = ids.iter().filter(|(_, docker_id)| has_prefix(docker_id));
        let found: Vec<&Arc<Entry>> = matches.filter_map(|(id, _)| index.entries.get(id)).collect();
        if found.is_empty() {
            return Err(Error::NoSuchContainer(key.to_owned()));
        }
        // Users also see the containers of service tasks, so a match there makes the key ambiguous.
        let all_ids = self.shared.executor.container_images().into_keys();
        let service_matches: Vec<String> = all_ids
            .filter(|id| !index.entries.contains_key(id))
            .map(container_id)
            .filter(has_prefix)
            .collect();
        match found[..] {
            [entry] if service_matches.is_empty() => Ok(Arc::clone(entry)),
            _ => {
                let candidates: Vec<String> = found
                    .iter()
                    .map(|entry| entry.get().name.clone())
                    .chain(service_matches)
                    .take(CANDIDATES_MAX)
                    .collect();
                Err(Error::Ambiguous { key: key.to_owned(), candidates: candidates.join(", ") })
            }
        }
    }

    /// Emits an event, such as `start` or `rename`, for a container.
    pub(crate) fn emit_event(&self, container: &LocalContainer, action: &str) {
        self.emit_event_with(container, action, |event| event);
    }

    /// Like [`Self::emit_event`], with further attributes.
    pub(crate) fn emit_event_with(
        &self,
        container: &LocalContainer,
        action: &str,
        add_attributes: impl FnOnce(Event) -> Event,
    ) {
        let executor = &self.shared.executor;
        let event = executor.event(&container.task(), Some(container.image), action);
        executor.report(add_attributes(event));
    }

    /// `None` if the image cannot be read.
    pub(crate) async fn image_config(&self, image: ImageId) -> Option<ImageConfig> {
        let images = self.shared.executor.images().clone();
        blocking(move || images.config(&image).ok()).await
    }

    /// Runs a future in the background until it ends or the daemon stops.
    pub(crate) fn spawn(
        &self,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        let stopping = self.shared.background.stopping();
        self.shared.background.spawn(name, async move {
            stopping.run_until_cancelled_owned(work).await;
            Ok(())
        });
    }

    /// Runs a change in a background task and waits for it, so that it completes even if the client
    /// disconnects.
    pub(crate) async fn run_to_completion<T: Send + 'static>(
        &self,
        change: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Result<T, Error> {
        let (done, result) = oneshot::channel();
        self.spawn("change of a container", async move {
            // The client may have disconnected.
            drop(done.send(change.await));
        });
        result.await.unwrap_or(Err(Error::Stopping))
    }
}

fn read_and_register(path: &Path, executor: &ContainerExecutor) -> Result<LocalContainer, Error> {
    let container = LocalContainer::read(path).map_err(failed_to("read", path))?;
    register_with_executor(executor, &container)?;
    Ok(container)
}

/// Makes the executor aware of an existing container: its names, networks, image and volumes.
pub(crate) fn register_with_executor(
    executor: &ContainerExecutor,
    container: &LocalContainer,
) -> Result<(), Error> {
    executor.networks().set_container(container.id, container.networks()?);
    let has_run = if container.has_ever_started() { HasRun::Possibly } else { HasRun::Never };
    executor.restore_local(&container.task(), container.image, has_run);
    Ok(())
}
