//! Selects and checks the container for `exec`, `attach`, resizing, file transfers and exports, by
//! its name, ID or ID prefix (`key`). The front end (gRPC or Docker's API) connects its client.

use std::time::Duration;

use containers::ContainerFiles;
use futures::stream::{self, BoxStream, StreamExt as _};
use local::{PreparedRun, State};
use runtime::Container;
use runtime::files::{FileError, FileRequest};
use runtime::spec::TerminalSize;
use tokio::sync::oneshot;
use tokio::time::Instant;
use types::task_key::has_container;
use types::{Task, TaskId};

use super::Containers;
use crate::{Error, ErrorKind};

/// How long an `exec` waits for a held container. It exceeds the default pause for a backup.
const HOLD_WAIT_MAX: Duration = Duration::from_secs(12);
const HOLD_POLL: Duration = Duration::from_millis(50);

/// The run of a container to which a client attaches.
pub enum AttachTarget {
    Running(Container),
    /// The container of a one-off job, whose program waits for [`Containers::note_attached`].
    OneOff(Container, TaskId),
    /// The next run of a stopped container. Its program only starts when the front end drops the
    /// [`PreparedRun`], so that the client can attach first and misses no output.
    Next(oneshot::Receiver<PreparedRun>),
}

impl Containers {
    /// Returns the container for an `exec`. Fails if it does not run or is paused.
    pub async fn for_exec(&self, key: &str) -> Result<Container, Error> {
        let container = self.running(key).await?;
        // This lookup fails for the container of a task, which users cannot pause.
        if let Ok(local) = self.get_local(container.id())
            && local.state() == State::Paused
        {
            let problem = format!("container {} is paused: unpause it first", local.name);
            return Err(ErrorKind::Conflict.error(problem));
        }
        // A container is held (paused) during the export of one of its volumes. A backup does that
        // briefly, at times that a script cannot foresee, such as right after a deployment.
        let deadline = Instant::now() + HOLD_WAIT_MAX;
        while container.is_held() {
            if Instant::now() < deadline {
                tokio::time::sleep(HOLD_POLL).await;
                continue;
            }
            let name = self.any_container(key).await?.container_name();
            return Err(ErrorKind::Conflict.error(format!(
                "container {name} is paused for the export of a volume: try again when that has \
                 ended"
            )));
        }
        Ok(container)
    }

    /// Refuses a `USER[:GROUP]` that a running container does not have.
    pub async fn check_user(&self, key: &str, user: &str) -> Result<(), Error> {
        // Numeric IDs need no entry in the container's `/etc/passwd` or `/etc/group`.
        if user.bytes().all(|byte| byte.is_ascii_digit() || byte == b':') {
            return Ok(());
        }
        let container = self.running(key).await?;
        let user = user.to_owned();
        // The check reads these files. Only an unknown user fails here: `exec` reports the rest.
        let Ok(mut check) = container.transfer_files(&FileRequest::CheckUser { user }) else {
            return Ok(());
        };
        match check.finish().await {
            Err(runtime::Error::Files { source: FileError::Refused(reason), .. }) => {
                Err(ErrorKind::Invalid.error(reason))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Returns the current run of a container, or the next one of a stopped local container.
    pub async fn for_attach(&self, key: &str) -> Result<AttachTarget, Error> {
        let found = self.any_container(key).await?;
        if found.is_local() && !has_container(&found) {
            return Ok(AttachTarget::Next(self.local()?.next_run(found.id.as_str())?));
        }
        if found.spec.is_one_off() && !found.status.state.is_terminal() {
            return Ok(AttachTarget::OneOff(self.open(&found).await?, found.id));
        }
        self.running(key).await.map(AttachTarget::Running)
    }

    /// Starts the program of an [`AttachTarget::OneOff`], unless it already runs.
    pub fn note_attached(&self, task: TaskId) -> Result<(), Error> {
        self.executor().map(|executor| executor.note_attached(task))
    }

    /// Changes the size of the terminal of a container to which no client is attached.
    pub async fn resize(&self, key: &str, rows: u32, columns: u32) -> Result<(), Error> {
        let clamp = |count: u32| u16::try_from(count).unwrap_or(u16::MAX);
        let has_input = false;
        let process = self.running(key).await?.attach(has_input).await?;
        // An error is ignored, because a container that has just exited has no terminal.
        drop(process.resize(TerminalSize { rows: clamp(rows), columns: clamp(columns) }));
        Ok(())
    }

    /// The files of a container, with its mounts.
    pub async fn files(&self, key: &str) -> Result<ContainerFiles, Error> {
        let found = self.any_container(key).await?;
        let container = self.open(&found).await?;
        if found.is_local() {
            return Ok(self.local()?.files(container).await?);
        }
        Ok(container.into())
    }

    /// Returns a container, running or not, for access to its root file system without mounts.
    pub async fn layers(&self, key: &str) -> Result<Container, Error> {
        self.layers_of(&self.any_container(key).await?).await
    }

    pub(super) async fn layers_of(&self, found: &Task) -> Result<Container, Error> {
        let container = self.open(found).await?;
        if found.is_local() {
            // A container that has never run lacks its working directory, which Docker would show.
            self.local()?.make_working_dir(&container).await?;
        }
        Ok(container)
    }

    /// Returns all files of a container as an archive, without volumes.
    pub async fn export(
        &self,
        key: &str,
    ) -> Result<BoxStream<'static, Result<Vec<u8>, Error>>, Error> {
        let transfer = self.layers(key).await?.transfer_files(&FileRequest::Export)?;
        let chunks = stream::try_unfold(transfer, |mut transfer| async move {
            let next = transfer.next().await?;
            Ok(next.map(|chunk| (chunk, transfer)))
        });
        Ok(chunks.boxed())
    }
}
