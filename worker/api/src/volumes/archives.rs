//! Volumes in archives. Each transfer gets its own thread, because a slow client can block it.

use std::io::{Read, Write};

use background::{blocking, on_thread};
use volume::IfNotEmpty;

use super::{Volumes, pause};
use crate::{Error, ErrorKind};

impl Volumes {
    /// Writes the archive of a volume. With `pause`, its containers are paused for a moment, so
    /// that the archive is crash-consistent.
    pub async fn export<W: Write + Send + 'static>(
        &self,
        name: &str,
        pause: bool,
        archive: W,
    ) -> Result<(), Error> {
        self.note_idle_users().await?;
        let export = self.store.begin_export(name)?;
        let parts_to_pause = if pause { self.parts.clone() } else { None };
        // A client that disconnects must not leave the containers paused.
        let exported = self.exports.spawn(async move {
            match parts_to_pause {
                Some(parts) => pause::export(export, &parts, archive).await,
                None => Ok(on_thread(move || export.write(None, archive)).await?),
            }
        });
        exported.await.map_err(|error| ErrorKind::Internal.error(error.to_string()))?
    }

    /// Creates a volume atomically from an archive, which may be compressed. If the volume exists
    /// and has files, this fails unless `replace` is set.
    pub async fn import<R: Read + Send + 'static>(
        &self,
        name: String,
        replace: bool,
        archive: R,
    ) -> Result<(), Error> {
        self.note_idle_users().await?;
        let store = self.store.clone();
        let if_not_empty = if replace { IfNotEmpty::Replace } else { IfNotEmpty::Fail };
        let import = blocking(move || store.begin_import(&name, if_not_empty)).await?;
        on_thread(move || -> Result<(), Error> {
            let archive = image::decompress(archive).map_err(|error| {
                ErrorKind::Invalid.error(format!("could not read the archive: {error}"))
            })?;
            import.read(archive)?;
            Ok(())
        })
        .await
    }

    /// Records in the volume store which containers from before this daemon's start do not run, so
    /// that it knows which users of a volume can still write to it.
    async fn note_idle_users(&self) -> Result<(), Error> {
        match &self.parts {
            Some(parts) => parts.executor.note_idle_volume_users().await.map_err(conflict),
            None => Ok(()),
        }
    }
}

pub(super) fn conflict(error: executor::Error) -> Error {
    ErrorKind::Conflict.error(error.to_string())
}
