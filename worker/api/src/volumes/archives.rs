//! Volumes in archives. Each transfer has a thread of its own, because it waits for a client.

use std::io::{Read, Write};

use background::{blocking, on_thread};
use local::State;
use runtime::Container;
use volume::Export;

use super::Volumes;
use crate::{ContainerParts, Error, ErrorKind};

impl Volumes {
    /// Writes the archive of a volume. With `pause`, its containers are paused in the meantime, so that the
    /// files match each other as after a loss of power.
    pub async fn export<W: Write + Send + 'static>(
        &self,
        name: &str,
        pause: bool,
        archive: W,
    ) -> Result<(), Error> {
        self.note_idle_users().await?;
        let export = self.store.begin_export(name, pause)?;
        let parts = self.parts.clone().filter(|_| pause);
        // A client that disconnects must not leave the containers paused.
        let exported = self.exports.spawn(write(export, parts, archive)).await;
        exported.map_err(|error| ErrorKind::Internal.error(error.to_string()))?
    }

    /// Creates a volume from an archive, which may be compressed, completely or not at all. Only `replace`
    /// permits an existing one with files.
    pub async fn import<R: Read + Send + 'static>(
        &self,
        name: String,
        replace: bool,
        archive: R,
    ) -> Result<(), Error> {
        self.note_idle_users().await?;
        let store = self.store.clone();
        let import = blocking(move || store.begin_import(&name, replace)).await?;
        on_thread(move || -> Result<(), Error> {
            let archive = image::decompress(archive).map_err(|error| {
                ErrorKind::Invalid.error(format!("could not read the archive: {error}"))
            })?;
            import.read(archive)?;
            Ok(())
        })
        .await
    }

    async fn note_idle_users(&self) -> Result<(), Error> {
        match &self.parts {
            Some(parts) => parts
                .executor
                .note_idle_volume_users()
                .await
                .map_err(conflict),
            None => Ok(()),
        }
    }
}

/// Writes an archive. The containers of `parts` that use the volume are paused in the meantime.
async fn write<W: Write + Send + 'static>(
    export: Export,
    parts: Option<ContainerParts>,
    archive: W,
) -> Result<(), Error> {
    let mut held = vec![];
    let paused = match &parts {
        Some(parts) => hold(parts, &export, &mut held).await,
        None => Ok(()),
    };
    let written = match paused {
        Ok(()) => on_thread(move || export.write(archive))
            .await
            .map_err(Error::from),
        Err(error) => Err(error),
    };
    let mut released = Ok(());
    for container in held {
        released = released.and(container.release().await.map_err(Error::from));
    }
    written.and(released)
}

/// Pauses the containers of a volume, and adds each one to `held`.
async fn hold(
    parts: &ContainerParts,
    export: &Export,
    held: &mut Vec<Container>,
) -> Result<(), Error> {
    for &task in export.containers() {
        // A container that a user has paused stays paused.
        if !parts
            .local
            .get(task.as_str())
            .is_ok_and(|found| found.state() == State::Paused)
        {
            held.extend(parts.executor.hold(task).await.map_err(conflict)?);
        }
    }
    Ok(())
}

fn conflict(error: executor::Error) -> Error {
    ErrorKind::Conflict.error(error.to_string())
}
