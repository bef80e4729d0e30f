//! The received files of a volume, on its node. The directory of such a volume contains:
//!
//! ```text
//! files/                       what containers mount
//! .swarm-received/record.json  the digest of each received file, and the listings of services
//! .swarm-received/objects/     listings and contents by their digests, also those for rollbacks
//! .swarm-received/ready        exists once the mounted files are in files/
//! ```
//!
//! Moves, backups and exports copy all of it, so the record always fits the files. An import can
//! contain anything, so nothing in the directory is trusted.

mod dir;
mod plan;
mod record;
mod staging;
mod tasks;
mod write;

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use files::optional;
use oci::Digest;

use crate::{FilePath, Listing, Offer, Owner};
use dir::Dir;
pub use record::Mounter;
use record::Record;
pub use staging::Delivery;

const FILES: &str = "files";
const STATE: &[u8] = b".swarm-received";
const RECORD: &[u8] = b"record.json";
const OBJECTS: &[u8] = b"objects";
const READY: &[u8] = b"ready";
/// In [`STATE`]: the directory that is about to become [`FILES`].
const NEW_FILES: &[u8] = b"new";

/// The received files of one volume. The caller lets only one operation work on it at a time.
#[derive(Debug)]
pub struct FileStore {
    /// The directory of the volume, which may not exist yet.
    pub volume: PathBuf,
    /// A directory on the same file system, in which files wait until the volume exists.
    pub waiting: PathBuf,
}

impl FileStore {
    /// The directory in a volume that containers mount; `None` before the first [`Self::start`].
    pub fn mounted(volume: &Path) -> io::Result<Option<PathBuf>> {
        let Some(state) = optional(state_in(volume))? else { return Ok(None) };
        if state.metadata(READY)?.is_none() {
            return Ok(None);
        }
        // This fails for a link, which would let a container mount any directory of the node.
        let files = optional(Dir::open(volume)?.child(FILES.as_bytes()))?;
        Ok(files.map(|_| volume.join(FILES)))
    }

    /// Whether containers have neither added nor changed a file, so that the volume has no data.
    pub fn has_only_received(&self) -> io::Result<bool> {
        let (Some(top), Some(state)) = (self.top()?, self.state()?) else { return Ok(false) };
        let is_data = |path: &FilePath, metadata: &Metadata| {
            !metadata.is_dir() && !plan::is_as_received(&top, &state.record, path)
        };
        Ok(!top.contains(&FilePath::default(), &is_data)?)
    }

    /// The files that containers see, or will see. `None` if there are none yet.
    fn top(&self) -> io::Result<Option<Dir>> {
        let Some(volume) = optional(Dir::open(&self.volume))? else { return Ok(None) };
        if Self::mounted(&self.volume)?.is_some() {
            return volume.child(FILES.as_bytes()).map(Some);
        }
        let is_imported = !imported_names(&volume)?.is_empty();
        Ok(is_imported.then_some(volume))
    }

    /// An imported archive has no history. Until its first task, the offered files that it has
    /// therefore count as received.
    fn adopt(&self, top: &Dir, record: &mut Record, offer: &Offer) -> io::Result<()> {
        if Self::mounted(&self.volume)?.is_some() {
            return Ok(());
        }
        plan::adopt(top, record, &offer.listing)
    }

    fn state(&self) -> io::Result<Option<State>> {
        let dir = match optional(state_in(&self.volume))? {
            Some(dir) => Some(dir),
            None => optional(state_in(&self.waiting))?,
        };
        dir.map(State::open).transpose()
    }

    /// Like [`Self::state`], but creates it, and moves it into a volume that exists by now.
    fn ensure_state(&self) -> io::Result<State> {
        let Some(volume) = optional(Dir::open(&self.volume))? else {
            files::create_private_dir(&self.waiting)?;
            let waiting = Dir::open(&self.waiting)?;
            // The caller removes files that have waited for too long.
            let now = rustix::fs::Timespec { tv_sec: 0, tv_nsec: rustix::fs::UTIME_NOW };
            let times = rustix::fs::Timestamps { last_access: now, last_modification: now };
            rustix::fs::futimens(&waiting.0, &times)?;
            return State::open(waiting.ensure_child(STATE)?);
        };
        if let Some(waiting) = optional(Dir::open(&self.waiting))? {
            if volume.metadata(STATE)?.is_none() {
                optional(waiting.rename(STATE, &volume, STATE))?;
            }
            files::remove_tree(&self.waiting)?;
        }
        State::open(volume.ensure_child(STATE)?)
    }

    /// Opens [`FILES`]. At first, it is created with this owner and mode, unless a user has imported
    /// a plain archive: then it receives those files. After a crash, the next call continues.
    fn ensure_top(&self, state: &Dir, owner: Owner, mode: u32) -> io::Result<Dir> {
        let volume = Dir::open(&self.volume)?;
        if state.metadata(READY)?.is_none() {
            let new = state.ensure_child(NEW_FILES)?;
            for name in imported_names(&volume)? {
                volume.rename(&name, &new, &name)?;
            }
            if new.names()?.next().is_some() {
                let imported = volume.0.metadata()?;
                Owner::of(&imported).take(&new.0, imported.mode())?;
            } else {
                owner.take(&new.0, mode)?;
            }
            new.0.sync_all()?;
            state.replace(READY, b"")?;
        }
        if optional(state.rename(NEW_FILES, &volume, FILES.as_bytes()))?.is_some() {
            volume.0.sync_all()?;
        }
        volume.child(FILES.as_bytes())
    }
}

fn state_in(dir: &Path) -> io::Result<Dir> {
    Dir::open(dir)?.child(STATE)
}

fn imported_names(volume: &Dir) -> io::Result<Vec<Vec<u8>>> {
    volume.names()?.filter(|name| !name.as_ref().is_ok_and(|name| name == STATE)).collect()
}

/// The open directory [`STATE`].
struct State {
    dir: Dir,
    objects: Dir,
    record: Record,
}

impl State {
    fn open(dir: Dir) -> io::Result<Self> {
        let record = match dir.read(RECORD)?.map(|json| serde_json::from_slice::<Record>(&json)) {
            None => Record::default(),
            Some(Ok(record)) => record,
            // Without a record, all files count as the node's own, so none is replaced or removed.
            Some(Err(error)) => {
                tracing::error!(%error, "the record of a volume's received files is damaged");
                Record::default()
            }
        };
        Ok(Self { objects: dir.ensure_child(OBJECTS)?, dir, record })
    }

    fn save(&self) -> io::Result<()> {
        self.dir.replace(RECORD, &serde_json::to_vec(&self.record)?)
    }

    /// `None` if the listing is absent or damaged. The next deployment then stages it.
    fn listing(&self, digest: Digest) -> io::Result<Option<Listing>> {
        let json = self.objects.read(digest.hex().as_bytes())?;
        Ok(json
            .filter(|json| Digest::of(json) == digest)
            .and_then(|json| serde_json::from_slice::<Listing>(&json).ok())
            .filter(|listing| listing.check().is_ok()))
    }
}
