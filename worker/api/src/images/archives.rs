//! Images in archives. A slow client can block a transfer, so each one needs its own thread.

use std::io::{Read, Write};

use background::on_thread;
use image::{ImageId, ImportChanges, Loaded, LoadedAs, Progress, Reference, Sender};

use super::Images;
use crate::Error;

impl Images {
    /// For builds: blocks, unlike [`Self::save`], and includes all names of an image given by ID.
    pub fn write_archive(&self, keys: &[String], archive: impl Write) -> Result<(), Error> {
        Ok(self.store.save_with_names(keys, archive)?)
    }

    /// Starts to write an archive of the images with these names, IDs or ID prefixes.
    pub fn save<W: Write + Send + 'static>(
        &self,
        keys: Vec<String>,
        archive: W,
    ) -> impl Future<Output = Result<(), Error>> + use<W> {
        let store = self.store.clone();
        on_thread(move || Ok(store.save(&keys, archive)?))
    }

    /// Starts to write an archive that keeps the digests and signatures of images `NAME@DIGEST`.
    pub fn save_exact<W: Write + Send + 'static>(
        &self,
        pinned: Vec<Reference>,
        archive: W,
    ) -> impl Future<Output = Result<(), Error>> + use<W> {
        let store = self.store.clone();
        on_thread(move || Ok(store.save_exact(&pinned, archive)?))
    }

    /// Starts to load the images of an archive. The result has the loaded images, and a line
    /// `IMAGE: REASON` for each skipped image.
    pub fn load<R: Read + Send + 'static>(
        &self,
        archive: R,
    ) -> impl Future<Output = Result<(Vec<Loaded>, Vec<String>), Error>> + use<R> {
        let store = self.store.clone();
        let puller = self.puller.clone();
        let loading = on_thread(move || {
            let mut skipped = Vec::new();
            let loaded = store.load(archive, &mut collect_skipped(&mut skipped))?;
            Ok::<_, Error>((loaded, skipped))
        });
        async move {
            let (loaded, skipped) = loading.await?;
            puller.announce(&loaded.iter().map(|image| image.id).collect::<Vec<_>>()).await?;
            Ok((loaded, skipped))
        }
    }

    /// Like [`Self::load`], for one image that gets `name`. `guard` is dropped when the work has
    /// ended, which can be after the caller has stopped waiting.
    pub fn load_as<R: Read + Send + 'static, G: Send + 'static>(
        &self,
        archive: R,
        name: Reference,
        sender: Sender,
        guard: G,
    ) -> impl Future<Output = Result<(LoadedAs, Vec<String>), Error>> + use<R, G> {
        let store = self.store.clone();
        let puller = self.puller.clone();
        let loading = on_thread(move || {
            let mut skipped = Vec::new();
            let loaded = store.load_as(archive, name, sender, &mut collect_skipped(&mut skipped));
            drop(guard);
            Ok::<_, Error>((loaded?, skipped))
        });
        async move {
            let (loaded, skipped) = loading.await?;
            puller.announce(&[loaded.id]).await?;
            Ok((loaded, skipped))
        }
    }

    /// Starts to create an image from an archive of its files.
    pub fn import<R: Read + Send + 'static>(
        &self,
        archive: R,
        name: Option<Reference>,
        changes: ImportChanges,
    ) -> impl Future<Output = Result<ImageId, Error>> + use<R> {
        let store = self.store.clone();
        let puller = self.puller.clone();
        let importing =
            on_thread(move || store.import(archive, name, changes, &mut |_progress| {}));
        async move {
            let id = importing.await?;
            puller.announce(&[id]).await?;
            Ok(id)
        }
    }
}

fn collect_skipped(lines: &mut Vec<String>) -> impl FnMut(Progress) {
    move |progress| {
        if let Progress::Skipped { image, reason } = progress {
            lines.push(format!("{image}: {reason}"));
        }
    }
}
