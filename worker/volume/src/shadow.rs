//! A copy of a volume on the same disk, from which an archive is written while the containers run.
//!
//! The copy is made in passes, with the same `Sender` and `Receiver` as a move between nodes. The
//! first passes run while the containers do. The containers are only paused for the last pass,
//! which copies the files that have changed since.

use std::io::{self, BufReader, BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use archive::mirror::{Receiver, Sender};
use files::failed_to;
use types::Timestamp;
use types::id::{OsRandom, RandomSource as _};

use crate::{Error, Volume, VolumeStore, directory};

/// The copy has caught up after a pass that is shorter than this, or after `PASSES_MAX` passes.
const QUICK_PASS: Duration = Duration::from_secs(1);
const PASSES_MAX: u32 = 3;
const BUFFER_BYTES: usize = 256 << 10;
/// Free space that is enough for the containers on a disk of any size. It is twice the amount below
/// which a node accepts no new tasks.
const RESERVE_BYTES_MAX: u64 = 2 << 30;

/// A copy of a volume, which is removed when this value is dropped.
pub struct Shadow {
    store: VolumeStore,
    volume_name: String,
    source: PathBuf,
    /// The directory of the copy.
    path: PathBuf,
    /// `None` when the copy is finished.
    mirror: Option<(Sender, Receiver)>,
}

impl Shadow {
    /// `None` if the disk has no room for the copy. The caller must have reserved the volume.
    pub(crate) fn create(store: &VolumeStore, volume: &Volume) -> Result<Option<Self>, Error> {
        let directory = &store.shared.directory;
        let source = directory.data(volume);
        let (free, total) = directory.space()?;
        if !has_room(directory::size(&source), free, total) {
            return Ok(None);
        }
        let sender = Sender::new(&OsRandom.bytes()).map_err(failed_to("copy", &source))?;
        // The copy uses the staging directory of imports, which the reservation keeps free.
        let (path, trash) = directory.begin_import(&volume.name)?;
        let receiver =
            Receiver::new(&path, &trash, &format!("the copy of volume {}", volume.name))?;
        Ok(Some(Self {
            store: store.clone(),
            volume_name: volume.name.clone(),
            source,
            path,
            mirror: Some((sender, receiver)),
        }))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Copies the volume while its containers run. Blocks.
    pub fn catch_up(&mut self) -> Result<(), Error> {
        for _ in 0..PASSES_MAX {
            let start = Instant::now();
            let now_secs = (Timestamp::now().0 / 1_000_000_000).cast_signed();
            self.pass(Some(now_secs))?;
            if start.elapsed() < QUICK_PASS {
                break;
            }
        }
        Ok(())
    }

    /// Copies the rest, while nothing writes to the volume. Blocks.
    pub fn finish(&mut self) -> Result<(), Error> {
        self.pass(None)?;
        let mirror = self.mirror.take();
        Ok(mirror.map_or(Ok(()), |(_, receiver)| receiver.finish())?)
    }

    /// Copies the changes since the previous pass. `now_secs` is `None` for the last pass.
    fn pass(&mut self, now_secs: Option<i64>) -> Result<(), Error> {
        let Some((sender, receiver)) = &mut self.mirror else { return Ok(()) };
        let source = &self.source;
        let (reader, writer) = io::pipe().map_err(failed_to("copy", source))?;
        std::thread::scope(|scope| {
            let sending = std::thread::Builder::new()
                .spawn_scoped(scope, || {
                    let mut writer = BufWriter::with_capacity(BUFFER_BYTES, writer);
                    sender.pass(source, now_secs, &mut writer)?;
                    writer.flush()
                })
                .map_err(failed_to("copy", source))?;
            let received = receiver.pass(&mut BufReader::with_capacity(BUFFER_BYTES, reader));
            match sending.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)) {
                // If one side fails, the other side only sees a closed pipe. This selects the
                // original error.
                Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
                    Err(failed_to("copy", source)(error).into())
                }
                Ok(()) | Err(_) => Ok(received?),
            }
        })
    }
}

impl Drop for Shadow {
    fn drop(&mut self) {
        if let Err(error) = self.store.shared.directory.end_import(&self.volume_name) {
            tracing::warn!(%error, "failed to remove the copy of a volume");
        }
    }
}

/// Whether a copy leaves a tenth of the disk free, or [`RESERVE_BYTES_MAX`] of a large one.
fn has_room(copy_bytes: u64, free_bytes: u64, disk_bytes: u64) -> bool {
    free_bytes.saturating_sub(copy_bytes) >= (disk_bytes / 10).min(RESERVE_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    #[test]
    fn reserve_is_relative_with_an_upper_limit() {
        // The MiB of the copy, of the free space and of the disk.
        for (copy, free, disk, fits) in [
            (400, 500, 1_000, true),
            (401, 500, 1_000, false),
            (600, 500, 1_000, false),
            (32, 20_000, 250_000, true),
            (18_000, 20_000, 250_000, false),
        ] {
            let has_room = super::has_room(copy << 20, free << 20, disk << 20);
            assert_eq!(has_room, fits, "{copy} in {free} of {disk}");
        }
    }
}
