//! A *shadow* is a copy of a volume on the same disk, which is read while the containers run.
//!
//! The copy is made in passes, with the same `Sender` and `Receiver` as a move between nodes. The
//! first passes run while the containers do. The containers are only paused for the last pass,
//! which copies the files that have changed since. On XFS and Btrfs, large files are cloned.
//!
//! The shadow of an export ends with that export. Those of backups stay in a [`cache`].

pub(crate) mod cache;
pub(crate) mod space;

use std::io::{self, BufReader, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use archive::mirror::{Base, Clones, FILE_NAME, Receiver, Sender};
use files::failed_to;
use tokio_util::sync::CancellationToken;
use types::Timestamp;
use types::id::{OsRandom, RandomSource as _};

use self::space::Usage;
use crate::{Error, Volume, VolumeStore};

/// Few enough changes remain for the last pass after a pass this short, or after this many passes.
const QUICK_PASS: Duration = Duration::from_secs(2);
const PASSES_MAX: u32 = 3;
/// With clones, the last pass writes to the disk what has changed since the previous one began.
const QUICK_CLONING_PASS: Duration = Duration::from_millis(100);
/// A sync also writes the copy to the disk. After a pass shorter than this, that takes longer than
/// reading the few files again that have changed meanwhile.
const LONG_PASS: Duration = Duration::from_secs(30);
const BUFFER_BYTES: usize = 256 << 10;

/// The copy of a volume for one export. After an error, it is unusable.
pub struct Shadow {
    mirror: Mirror,
    _staging: Staging,
}

/// Removes the staging directory of imports, which the reservation of an export keeps free.
struct Staging {
    store: VolumeStore,
    volume_name: String,
}

impl Drop for Staging {
    fn drop(&mut self) {
        if let Err(error) = self.store.shared.directory.end_import(&self.volume_name) {
            tracing::warn!(%error, "failed to remove the copy of a volume");
        }
    }
}

impl Shadow {
    /// `None` if the disk has no room for the copy. The caller must have reserved the volume.
    pub(crate) fn create(store: &VolumeStore, volume: &Volume) -> Result<Option<Self>, Error> {
        let directory = &store.shared.directory;
        let staging = Staging { store: store.clone(), volume_name: volume.name.clone() };
        let dirs = directory.begin_import(&volume.name)?;
        let mirror = Mirror::new(&volume.name, directory.data(volume), dirs)?;
        let needed = mirror.own_bytes(Usage::of(&mirror.source));
        let has_room = directory.space()?.spare_bytes() > needed;
        Ok(has_room.then_some(Self { mirror, _staging: staging }))
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.mirror.path
    }

    /// Copies the volume while its containers run. Blocks.
    pub fn catch_up(&mut self) -> Result<(), Error> {
        self.mirror.catch_up(&CancellationToken::new())
    }

    /// Copies the rest, while nothing writes to the volume. Blocks.
    pub fn finish(&mut self) -> Result<(), Error> {
        self.mirror.finish(&CancellationToken::new())
    }
}

/// Both ends of the transfer from a volume to its shadow. A pass fails when `stop` is canceled.
pub(crate) struct Mirror {
    source: PathBuf,
    /// The directory of the copy, or the copy of a single file.
    path: PathBuf,
    is_file: bool,
    has_clones: bool,
    /// Set for a copy in the trash, which ends before it takes from the reserve of this store.
    store: Option<VolumeStore>,
    sender: Sender,
    receiver: Receiver,
}

impl Mirror {
    pub(crate) fn new(
        volume: &str,
        source: PathBuf,
        (path, replaced_dirs): (PathBuf, PathBuf),
    ) -> Result<Self, Error> {
        let is_file = source.is_file();
        let clones = Clones::open(&source, &replaced_dirs).map_err(failed_to("copy", &source))?;
        let sender = Sender::new(&OsRandom.bytes()).map_err(failed_to("copy", &source))?;
        let receiver =
            Receiver::new(&path, &replaced_dirs, &format!("the copy of volume {volume}"))?;
        Ok(Self {
            source,
            path: if is_file { path.join(FILE_NAME) } else { path },
            is_file,
            has_clones: clones.is_some(),
            store: None,
            sender: sender.with_clones(clones.clone()),
            receiver: receiver.with_clones(clones),
        })
    }

    /// Whether this is still the copy of a path, which can change its type or its link.
    fn copies(&self, source: &Path) -> bool {
        self.source == source && self.is_file == source.is_file()
    }

    pub(crate) fn with_base(self, base: Option<Base>) -> Self {
        let sender = self.sender.with_base(base.clone());
        Self { sender, receiver: self.receiver.with_base(base), ..self }
    }

    pub(crate) fn for_trash(self, store: &VolumeStore) -> Self {
        Self { store: Some(store.clone()), ..self }
    }

    pub(crate) fn stamps(&self) -> Vec<u8> {
        self.sender.stamps()
    }

    /// The space that a copy of such files does not share with them.
    fn own_bytes(&self, usage: Usage) -> u64 {
        if self.has_clones { usage.small_file_bytes } else { usage.bytes }
    }

    pub(crate) fn catch_up(&mut self, stop: &CancellationToken) -> Result<(), Error> {
        let quick_pass = if self.has_clones { QUICK_CLONING_PASS } else { QUICK_PASS };
        let mut previous_time = Duration::MAX;
        for _ in 0..PASSES_MAX {
            let start = Instant::now();
            // The next copy in the trash only shares the files that a sync has settled.
            let syncs = self.has_clones || self.store.is_some() || previous_time >= LONG_PASS;
            self.pass(syncs.then(now_secs), stop)?;
            let time = start.elapsed();
            // Passes do not become shorter if the same large files keep changing.
            if time < quick_pass || time > previous_time / 2 {
                break;
            }
            previous_time = time;
        }
        Ok(())
    }

    pub(crate) fn finish(&mut self, stop: &CancellationToken) -> Result<(), Error> {
        self.pass(None, stop)?;
        Ok(self.receiver.finish()?)
    }

    /// Copies the changes since the previous pass. Without the time, the pass saves a sync, and
    /// the next one reads the changed files again.
    fn pass(&mut self, time_secs: Option<i64>, stop: &CancellationToken) -> Result<(), Error> {
        let Self { sender, receiver, .. } = self;
        let source = &self.source;
        let store = self.store.as_ref();
        let (reader, pipe) = io::pipe().map_err(failed_to("copy", source))?;
        std::thread::scope(|scope| {
            let sending = std::thread::Builder::new()
                .spawn_scoped(scope, || {
                    let mut writer =
                        BufWriter::with_capacity(BUFFER_BYTES, Stoppable { pipe, stop, store });
                    sender.pass(source, time_secs, &mut writer)?;
                    writer.flush()
                })
                .map_err(failed_to("copy", source))?;
            let received = receiver.pass(&mut BufReader::with_capacity(BUFFER_BYTES, reader));
            let sent = sending.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            // If the receiver fails, the sender only sees a broken pipe, which is not the cause.
            match sent {
                Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
                    Err(failed_to("copy", source)(error).into())
                }
                Ok(()) | Err(_) => Ok(received?),
            }
        })
    }
}

struct Stoppable<'a> {
    pipe: io::PipeWriter,
    stop: &'a CancellationToken,
    store: Option<&'a VolumeStore>,
}

impl Write for Stoppable<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.stop.is_cancelled() {
            return Err(io::Error::other("the copy was stopped"));
        }
        if let Some(store) = self.store
            && !store.free_cheap_entries().map_err(io::Error::other)?
        {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.pipe.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.pipe.flush()
    }
}

/// The Unix time, for a pass of a [`Sender`].
pub(crate) fn now_secs() -> i64 {
    Duration::from_nanos(Timestamp::now().0).as_secs().cast_signed()
}
