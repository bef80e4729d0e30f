//! Volumes in archives. Each transfer gets its own thread, because a slow client can block it.

use std::collections::BTreeSet;
use std::io::{Read, Write};

use background::{blocking, on_thread};
use tokio_util::sync::CancellationToken;
use types::volume_trash::Disposal;
use volume::{Docker, DockerContainer, IfNotEmpty};

use super::{Volumes, pause};
use crate::{Error, ErrorKind};

/// The containers and data that Docker or Podman have of a Compose project.
pub struct DockerProject {
    pub containers: Vec<DockerContainer>,
    /// The requested volumes that have files.
    pub volumes: Vec<String>,
    /// Those of them that belong to Podman.
    pub podman_volumes: Vec<String>,
}

impl Volumes {
    /// Writes the archive of a volume. With `should_pause`, its containers are paused briefly, so
    /// that the archive is crash-consistent.
    pub async fn export<W: Write + Send + 'static>(
        &self,
        name: &str,
        should_pause: bool,
        archive: W,
    ) -> Result<(), Error> {
        self.note_stopped_containers().await?;
        let export = self.store.begin_export(name)?;
        let pausing_parts = if should_pause { self.parts.clone() } else { None };
        // The work is spawned, so that a client that disconnects cannot leave containers paused.
        let exported = self.exports.spawn(async move {
            match pausing_parts {
                Some(parts) => pause::export(export, &parts, archive).await,
                None => Ok(on_thread(move || export.write(None, archive)).await?),
            }
        });
        exported.await.map_err(|error| ErrorKind::Internal.error(error.to_string()))?
    }

    /// Creates a volume atomically from an archive, which may be compressed. If the volume exists
    /// and has files, this fails unless `replace` is set. Returns what has become of those files.
    pub async fn import<R: Read + Send + 'static>(
        &self,
        name: String,
        replace: bool,
        archive: R,
    ) -> Result<Disposal, Error> {
        self.note_stopped_containers().await?;
        let store = self.store.clone();
        let if_not_empty = if replace { IfNotEmpty::Replace } else { IfNotEmpty::Fail };
        let import = blocking(move || store.begin_import(&name, if_not_empty)).await?;
        on_thread(move || -> Result<Disposal, Error> {
            let archive = image::decompress(archive).map_err(|error| {
                ErrorKind::Invalid.error(format!("could not read the archive: {error}"))
            })?;
            Ok(import.read(archive)?)
        })
        .await
    }

    /// Like [`Self::import`], with the files of a volume of dockerd or of an absolute path.
    pub async fn import_from_docker(
        &self,
        name: String,
        replace: bool,
        source: String,
    ) -> Result<Disposal, Error> {
        self.note_stopped_containers().await?;
        let store = self.store.clone();
        let if_not_empty = if replace { IfNotEmpty::Replace } else { IfNotEmpty::Fail };
        let cancel = CancellationToken::new();
        let _cancel_without_client = cancel.clone().drop_guard();
        let volume = name.clone();
        let replaced = on_thread(move || {
            store.import_from_docker(&Docker::of_machine()?, &name, &source, if_not_empty, &cancel)
        })
        .await?;
        // A deployment follows at once, and the managers select its node by this volume.
        if !self.store.until_reported(&volume).await {
            return Err(ErrorKind::Conflict.error(format!(
                "volume {volume} is complete, but the managers do not know it yet: deploy once \
                 `swarmctl volume ls --all-nodes` lists it"
            )));
        }
        Ok(replaced)
    }

    /// The containers that dockerd has of a project, and those of `volumes` in which it has files.
    pub async fn find_in_docker(
        &self,
        project: String,
        directory: String,
        volumes: Vec<String>,
        bind_targets: BTreeSet<String>,
    ) -> Result<DockerProject, Error> {
        on_thread(move || -> Result<_, Error> {
            let docker = Docker::of_machine()?;
            let containers = docker.containers(&project, &directory, &bind_targets)?;
            let mut found = DockerProject { containers, volumes: vec![], podman_volumes: vec![] };
            for name in volumes {
                if docker.has_files(&name)? {
                    found.podman_volumes.extend(docker.is_of_podman(&name)?.then(|| name.clone()));
                    found.volumes.push(name);
                }
            }
            Ok(found)
        })
        .await
    }

    /// After a restart of the daemon, the volume store knows which containers have a volume, but
    /// not whether they still run and can write to it. This reports those that do not run.
    pub(super) async fn note_stopped_containers(&self) -> Result<(), Error> {
        match &self.parts {
            Some(parts) => parts.executor.note_idle_volume_users().await.map_err(conflict),
            None => Ok(()),
        }
    }
}

/// For errors of checking or pausing containers, which are temporary: the user can try again.
pub(super) fn conflict(error: executor::Error) -> Error {
    ErrorKind::Conflict.error(error.to_string())
}
