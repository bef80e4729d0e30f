//! The snapshot file, which is encrypted and replaced atomically.
//!
//! Layout: 8 bytes of magic; the length of the encrypted header (4 bytes, big-endian); the
//! encrypted header; the encrypted state. Both start with their nonce. The associated data of the
//! state contains the ID of its last entry, so the parts of two snapshots cannot be mixed.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use files::failed_to;
use parking_lot::Mutex;
use prost::Message as _;
use proto::raft as pb;
use rustix::fs::{FallocateFlags, fallocate};

use crate::Error;
use crate::log::encryption::Keyring;
use crate::log::memory::{self, AttachedDisk};
use crate::log::reserve::is_disk_full;
use crate::log::sync_dir;

const FILE: &str = "snapshot";
const TEMPORARY_FILE: &str = "snapshot.tmp";
/// Start of the file. The last digit is the version of the format.
const MAGIC: &[u8; 8] = b"swarmsn1";
/// Length of the magic and of the following length of the header.
const PREFIX_BYTES: usize = MAGIC.len() + 4;
const HEADER_ASSOCIATED_DATA: &[u8] = b"snapshot/header";
/// Maximum size of a header, which only contains member IDs and addresses.
const HEADER_BYTES_MAX: u32 = 16 << 20;
/// Added to the size of the state when disk space is allocated, for a typical header.
const HEADER_BYTES_SPARE: u64 = 64 << 10;
/// Interval for checking whether a full disk has space again.
const FULL_DISK_PAUSE: Duration = Duration::from_secs(1);

/// Test hook that receives a description of each change on disk, to simulate a crash there.
type Progress<'a> = dyn Fn(&'static str) + Send + Sync + 'a;

/// An encoded state of the state machine, in memory or in the snapshot file.
#[derive(Clone, Debug)]
pub(crate) struct Snapshot {
    pub(crate) header: pb::SnapshotHeader,
    state: StateBytes,
}

#[derive(Clone, Debug)]
enum StateBytes {
    Memory(Arc<Vec<u8>>),
    /// Kept open, so that it still refers to this snapshot after the file was replaced.
    File(Arc<Mutex<File>>),
}

impl Snapshot {
    pub(crate) fn in_memory(header: pb::SnapshotHeader, state: Vec<u8>) -> Self {
        Self { header, state: StateBytes::Memory(Arc::new(state)) }
    }

    /// Size of a state that is not yet in a file.
    pub(crate) fn bytes_in_memory(&self) -> Option<usize> {
        match &self.state {
            StateBytes::Memory(bytes) => Some(bytes.len()),
            StateBytes::File(_) => None,
        }
    }
}

/// Reads and replaces the snapshot file of a member.
#[derive(Clone)]
pub(crate) struct SnapshotFile {
    dir: PathBuf,
    /// Replaces the directory in simulations.
    disk: Option<AttachedDisk>,
    keyring: Keyring,
    current: Arc<Mutex<Option<Snapshot>>>,
}

impl SnapshotFile {
    /// Opens the snapshot in `dir`, if there is one, and removes an unfinished one.
    pub(crate) fn open(dir: &Path, keyring: Keyring) -> Result<Self, Error> {
        let temporary = dir.join(TEMPORARY_FILE);
        files::remove(&temporary).map_err(failed_to("remove", &temporary))?;
        Self::load(dir.to_owned(), None, keyring)
    }

    /// Opens the snapshot on a simulated disk, if there is one. The path only appears in errors.
    pub(crate) fn on_simulated_disk(disk: AttachedDisk, keyring: Keyring) -> Result<Self, Error> {
        Self::load(PathBuf::from("memory"), Some(disk), keyring)
    }

    fn load(dir: PathBuf, disk: Option<AttachedDisk>, keyring: Keyring) -> Result<Self, Error> {
        let this = Self { dir, disk, keyring, current: Arc::default() };
        *this.current.lock() = this.open_current()?;
        Ok(this)
    }

    pub(crate) fn current(&self) -> Option<Snapshot> {
        self.current.lock().clone()
    }

    /// Whether the snapshot file already contains `snapshot`.
    pub(crate) fn holds(&self, snapshot: &Snapshot) -> bool {
        let current = self.current.lock();
        match (&snapshot.state, current.as_ref().map(|stored| &stored.state)) {
            (StateBytes::File(file), Some(StateBytes::File(stored))) => Arc::ptr_eq(file, stored),
            _ => false,
        }
    }

    /// Returns the state of `snapshot`, which is read and decrypted if it is in a file.
    pub(crate) fn state(&self, snapshot: &Snapshot) -> Result<Arc<Vec<u8>>, Error> {
        let file = match &snapshot.state {
            StateBytes::Memory(bytes) => return Ok(Arc::clone(bytes)),
            StateBytes::File(file) => file,
        };
        let content =
            read_whole(&mut file.lock()).map_err(failed_to("read", &self.dir.join(FILE)))?;
        // The state follows the header.
        let sealed_state = content
            .first_chunk()
            .and_then(|prefix| content.get(PREFIX_BYTES + header_length(prefix) as usize..))
            .ok_or_else(|| self.corrupt("the file is too short"))?;
        let state = self
            .keyring
            .sealer()
            .open(&state_associated_data(&snapshot.header), sealed_state)
            .map_err(|error| self.corrupt(error.to_string()))?;
        Ok(Arc::new(state))
    }

    /// Waits until the disk has space for a snapshot of this size, and allocates it. A member that
    /// cannot write its snapshot would have to stop, whereas waiting only makes the log longer.
    pub(crate) async fn wait_for_disk_space(&self, bytes: usize) {
        if self.disk.is_some() {
            return;
        }
        let mut is_reported = false;
        while let Err(error) = self.allocate(bytes) {
            if !is_disk_full(&error) {
                // Not every file system can allocate in advance. The write reports real errors.
                return;
            }
            if !is_reported {
                tracing::warn!(bytes, "disk is full, waiting to write Raft snapshot");
                is_reported = true;
            }
            tokio::time::sleep(FULL_DISK_PAUSE).await;
        }
    }

    fn allocate(&self, bytes: usize) -> io::Result<()> {
        let file = self.open_temporary_file()?;
        let bytes = bytes as u64 + HEADER_BYTES_SPARE;
        Ok(fallocate(file, FallocateFlags::KEEP_SIZE, 0, bytes)?)
    }

    /// Replaces the snapshot with `state`. It is durable when this returns.
    ///
    /// If a newer snapshot has arrived from the leader meanwhile, it is kept and returned instead.
    pub(crate) fn write(
        &self,
        header: pb::SnapshotHeader,
        state: Vec<u8>,
    ) -> Result<Snapshot, Error> {
        let mut current = self.current.lock();
        if let Some(snapshot) = &*current
            && last_index(&snapshot.header) > last_index(&header)
        {
            return Ok(snapshot.clone());
        }
        let no_progress = |_: &'static str| ();
        self.replace(&mut current, header, state, &no_progress)
    }

    /// Re-encrypts the snapshot with the current key.
    pub(crate) fn reseal(&self, progress: &Progress<'_>) -> Result<(), Error> {
        let mut current = self.current.lock();
        let Some(snapshot) = current.clone() else { return Ok(()) };
        let state = self.state(&snapshot)?;
        self.replace(&mut current, snapshot.header, Arc::unwrap_or_clone(state), progress)?;
        progress("the directory of the snapshot was synced");
        Ok(())
    }

    /// Writes a new file and makes it the `current` snapshot. The caller holds the lock until the
    /// end, because a key rotation must see either the old or the new file.
    fn replace(
        &self,
        current: &mut Option<Snapshot>,
        mut header: pb::SnapshotHeader,
        mut state: Vec<u8>,
        progress: &Progress<'_>,
    ) -> Result<Snapshot, Error> {
        let sealer = self.keyring.sealer();
        header.size_bytes = state.len() as u64;
        let temporary = self.dir.join(TEMPORARY_FILE);
        let mut write = || -> io::Result<File> {
            let nonce = sealer.seal_in_place(&state_associated_data(&header), &mut state)?;
            let sealed_header = sealer.seal(HEADER_ASSOCIATED_DATA, &header.encode_to_vec())?;
            let header_bytes = u32::try_from(sealed_header.len())
                .map_err(|_| io::Error::other("the header is too large"))?;
            let mut file = self.open_temporary_file()?;
            file.write_all(MAGIC)?;
            file.write_all(&header_bytes.to_be_bytes())?;
            file.write_all(&sealed_header)?;
            file.write_all(&nonce)?;
            file.write_all(&state)?;
            // Also releases the space that was allocated in advance.
            let length = file.stream_position()?;
            file.set_len(length)?;
            // Until the sync, a crash can leave any part of the file.
            progress("the next snapshot was written in part");
            file.sync_all()?;
            progress("the next snapshot was synced");
            match &self.disk {
                Some(disk) => disk.set_snapshot(&file)?,
                None => std::fs::rename(&temporary, self.dir.join(FILE))?,
            }
            progress("the snapshot was replaced");
            Ok(file)
        };
        let file = write().map_err(failed_to("write", &temporary))?;
        if self.disk.is_none() {
            sync_dir(&self.dir)?;
        }
        let snapshot = Snapshot { header, state: StateBytes::File(Arc::new(Mutex::new(file))) };
        *current = Some(snapshot.clone());
        Ok(snapshot)
    }

    /// Opens the snapshot and reads only its header. Any read error counts as a truncated file.
    fn open_current(&self) -> Result<Option<Snapshot>, Error> {
        let path = self.dir.join(FILE);
        let opened = match &self.disk {
            Some(disk) => disk.snapshot(),
            None => files::optional(File::open(&path)),
        };
        let Some(mut file) = opened.map_err(failed_to("open", &path))? else { return Ok(None) };
        let mut prefix = [0; PREFIX_BYTES];
        file.read_exact(&mut prefix).map_err(|_| self.corrupt("the file is too short"))?;
        let magic = &prefix[..MAGIC.len()];
        if magic != MAGIC {
            return Err(self.unknown_format(magic));
        }
        let length = header_length(&prefix);
        if length > HEADER_BYTES_MAX {
            return Err(self.corrupt("the header is too long"));
        }
        let mut sealed = vec![0; length as usize];
        file.read_exact(&mut sealed).map_err(|_| self.corrupt("the file is too short"))?;
        let plain = self
            .keyring
            .sealer()
            .open(HEADER_ASSOCIATED_DATA, &sealed)
            .map_err(|error| self.corrupt(error.to_string()))?;
        let header = pb::SnapshotHeader::decode(plain.as_slice())
            .map_err(|error| self.corrupt(error.to_string()))?;
        Ok(Some(Snapshot { header, state: StateBytes::File(Arc::new(Mutex::new(file))) }))
    }

    /// Opens the file of the next snapshot without truncating it, so that allocated space remains.
    fn open_temporary_file(&self) -> io::Result<File> {
        if self.disk.is_some() {
            return memory::new_memfd();
        }
        File::options()
            .create(true)
            .truncate(false)
            .read(true)
            .write(true)
            .mode(0o600)
            .open(self.dir.join(TEMPORARY_FILE))
    }

    /// The error for a file that starts with `magic`.
    fn unknown_format(&self, magic: &[u8]) -> Error {
        let name = &MAGIC[..MAGIC.len() - 1];
        let version_of = |magic: &[u8]| match magic.strip_prefix(name)? {
            [digit @ b'0'..=b'9'] => Some(u32::from(digit - b'0')),
            _ => None,
        };
        match (version_of(magic), version_of(MAGIC)) {
            (Some(found), Some(known)) if found > known => {
                Error::Newer { dir: self.dir.clone(), record: "Raft snapshot", found, known }
            }
            _ => self.corrupt("the file is not a snapshot"),
        }
    }

    fn corrupt(&self, reason: impl Into<String>) -> Error {
        Error::Corrupt { dir: self.dir.clone(), record: FILE.to_owned(), reason: reason.into() }
    }
}

fn read_whole(file: &mut File) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    file.rewind()?;
    file.read_to_end(&mut content)?;
    Ok(content)
}

fn header_length(prefix: &[u8; PREFIX_BYTES]) -> u32 {
    u32::from_be_bytes(*prefix.last_chunk().expect("the prefix ends with the length"))
}

fn last_index(header: &pb::SnapshotHeader) -> Option<u64> {
    header.last_log_id.map(|id| id.index)
}

fn state_associated_data(header: &pb::SnapshotHeader) -> Vec<u8> {
    let id = header.last_log_id.unwrap_or_default();
    format!("snapshot/state/{}/{}/{}", id.term, id.leader, id.index).into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::encryption::{DataKey, Sealer};

    fn keyring(byte: u8) -> Keyring {
        Keyring::new(Sealer::with_key(&DataKey::new([byte; 32])))
    }

    /// The removed member is arbitrary: it shows that this field is stored too.
    fn header(index: u64) -> pb::SnapshotHeader {
        let last_log_id = Some(pb::LogId { term: 1, leader: 2, index });
        pb::SnapshotHeader { last_log_id, removed: vec![5], ..Default::default() }
    }

    #[test]
    fn snapshot_roundtrips_and_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let file = SnapshotFile::open(dir.path(), keyring(1)).unwrap();
        assert!(file.current().is_none());
        let first = file.write(header(10), b"first".to_vec()).unwrap();
        file.write(header(20), b"second".to_vec()).unwrap();
        assert_eq!(*file.state(&first).unwrap(), b"first", "a replaced file stays readable");

        let reopened = SnapshotFile::open(dir.path(), keyring(1)).unwrap();
        let current = reopened.current().unwrap();
        assert_eq!(current.header, pb::SnapshotHeader { size_bytes: 6, ..header(20) });
        assert_eq!(*reopened.state(&current).unwrap(), b"second");
        assert!(reopened.holds(&current) && !reopened.holds(&first));
    }

    #[test]
    fn older_snapshot_does_not_replace_newer_one() {
        let dir = tempfile::tempdir().unwrap();
        let file = SnapshotFile::open(dir.path(), keyring(1)).unwrap();
        file.write(header(20), b"newer".to_vec()).unwrap();
        let kept = file.write(header(10), b"older".to_vec()).unwrap();
        assert_eq!(*file.state(&kept).unwrap(), b"newer");
    }

    #[test]
    fn snapshot_of_a_newer_version_is_not_damaged() {
        let dir = tempfile::tempdir().unwrap();
        let file = SnapshotFile::open(dir.path(), keyring(1)).unwrap();
        file.write(header(1), b"state".to_vec()).unwrap();
        let path = dir.path().join(FILE);
        let mut bytes = std::fs::read(&path).unwrap();
        let version_digit = MAGIC.len() - 1;
        bytes[version_digit] += 1;
        std::fs::write(&path, bytes).unwrap();
        let opened = SnapshotFile::open(dir.path(), keyring(1)).err();
        assert!(matches!(opened, Some(Error::Newer { .. })), "{opened:?}");
    }

    #[test]
    fn every_modified_byte_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        SnapshotFile::open(dir.path(), keyring(1)).unwrap().write(header(1), vec![7; 40]).unwrap();
        let path = dir.path().join(FILE);
        let good = std::fs::read(&path).unwrap();
        assert!(!good.windows(8).any(|bytes| bytes == [7; 8]), "the state is encrypted");
        let is_rejected = |content: &[u8]| {
            std::fs::write(&path, content).unwrap();
            let state = SnapshotFile::open(dir.path(), keyring(1))
                .and_then(|file| file.state(&file.current().expect("the file exists")));
            matches!(state, Err(Error::Corrupt { .. }))
        };
        for offset in 0..good.len() {
            let mut bad = good.clone();
            bad[offset] ^= 1;
            assert!(is_rejected(&bad), "byte {offset} is modified");
            assert!(is_rejected(&good[..offset]), "the file ends at byte {offset}");
        }
    }

    #[test]
    fn rotation_reencrypts_snapshot_and_removes_unfinished_one() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(TEMPORARY_FILE), b"half").unwrap();
        let keys = keyring(1);
        let file = SnapshotFile::open(dir.path(), keys.clone()).unwrap();
        assert!(!dir.path().join(TEMPORARY_FILE).exists());
        file.write(header(3), b"state".to_vec()).unwrap();

        keys.replace(Sealer::new(&DataKey::new([2; 32]), &[DataKey::new([1; 32])]));
        file.reseal(&|_| ()).unwrap();
        assert!(SnapshotFile::open(dir.path(), keyring(1)).is_err(), "the old key is useless");
        let reopened = SnapshotFile::open(dir.path(), keyring(2)).unwrap();
        assert_eq!(*reopened.state(&reopened.current().unwrap()).unwrap(), b"state");
    }
}
