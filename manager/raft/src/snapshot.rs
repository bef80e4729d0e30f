//! The snapshot file, which is encrypted and replaced atomically.
//!
//! Layout: 8 bytes of magic; the length of the encrypted header (4 bytes, big-endian); the
//! encrypted header; the encrypted state. The associated data of the encrypted state contains the
//! ID of its last entry, so the header and the state of two snapshots cannot be mixed.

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
/// Associated data of the encrypted header.
const HEADER_NAME: &[u8] = b"snapshot/header";
/// Maximum size of a header, which only contains member IDs and addresses.
const HEADER_BYTES_MAX: u32 = 16 << 20;
/// Space reserved for a typical header.
const HEADER_BYTES_SPARE: u64 = 64 << 10;
/// Interval for checking whether a full disk has space again.
const FULL_DISK_PAUSE: Duration = Duration::from_secs(1);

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
        let tmp = dir.join(TEMPORARY_FILE);
        match std::fs::remove_file(&tmp) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => {
                return Err(failed_to("remove", &tmp)(e).into());
            }
            Ok(()) | Err(_) => {}
        }
        Self::read(dir.to_owned(), None, keyring)
    }

    /// Opens the snapshot on a simulated disk, if there is one.
    pub(crate) fn in_memory(disk: AttachedDisk, keyring: Keyring) -> Result<Self, Error> {
        Self::read(PathBuf::from("memory"), Some(disk), keyring)
    }

    fn read(dir: PathBuf, disk: Option<AttachedDisk>, keyring: Keyring) -> Result<Self, Error> {
        let this = Self { dir, disk, keyring, current: Arc::default() };
        *this.current.lock() = this.read_header()?;
        Ok(this)
    }

    pub(crate) fn current(&self) -> Option<Snapshot> {
        self.current.lock().clone()
    }

    /// Whether the snapshot file already contains `snapshot`.
    pub(crate) fn holds(&self, snapshot: &Snapshot) -> bool {
        let current = self.current.lock();
        match (&snapshot.state, current.as_ref().map(|c| &c.state)) {
            (StateBytes::File(a), Some(StateBytes::File(b))) => Arc::ptr_eq(a, b),
            (StateBytes::Memory(_) | StateBytes::File(_), _) => false,
        }
    }

    /// Returns the state of `snapshot`, which is read and decrypted if it is in a file.
    pub(crate) fn state(&self, snapshot: &Snapshot) -> Result<Arc<Vec<u8>>, Error> {
        let file = match &snapshot.state {
            StateBytes::Memory(bytes) => return Ok(Arc::clone(bytes)),
            StateBytes::File(file) => file,
        };
        let path = self.dir.join(FILE);
        let mut sealed = Vec::new();
        {
            let mut file = file.lock();
            let mut read = || {
                file.rewind()?;
                file.read_to_end(&mut sealed)
            };
            read().map_err(failed_to("read", &path))?;
        }
        // The state follows the header.
        let start = sealed
            .get(MAGIC.len()..PREFIX_BYTES)
            .and_then(|length| length.try_into().ok())
            .map(|length| PREFIX_BYTES + u32::from_be_bytes(length) as usize)
            .filter(|start| *start <= sealed.len())
            .ok_or_else(|| self.corrupt("the file is too short"))?;
        let state = self
            .keyring
            .sealer()
            .open(&state_name(&snapshot.header), &sealed[start..])
            .map_err(|e| self.corrupt(e.to_string()))?;
        Ok(Arc::new(state))
    }

    /// Waits until the disk has space for a snapshot of this size. A member that cannot write its
    /// snapshot would have to stop, whereas waiting only makes the log longer.
    pub(crate) async fn wait_for_room(&self, bytes: usize) {
        let mut is_reported = false;
        while self.disk.is_none()
            && let Err(error) = self.allocate(bytes)
        {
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
        self.replace(&mut current, header, state, &|_| ())
    }

    /// Re-encrypts the snapshot with the current key. Tests simulate a crash at each `progress`.
    pub(crate) fn reseal(
        &self,
        progress: &(dyn Fn(&'static str) + Send + Sync),
    ) -> Result<(), Error> {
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
        progress: &(dyn Fn(&'static str) + Send + Sync),
    ) -> Result<Snapshot, Error> {
        let sealer = self.keyring.sealer();
        header.size_bytes = state.len() as u64;
        let path = self.dir.join(TEMPORARY_FILE);
        let mut write = || -> io::Result<File> {
            let nonce = sealer.seal_in_place(&state_name(&header), &mut state)?;
            let sealed_header = sealer.seal(HEADER_NAME, &header.encode_to_vec())?;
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
            progress("the next snapshot was written in part");
            file.sync_all()?;
            progress("the next snapshot was synced");
            match &self.disk {
                Some(disk) => disk.set_snapshot(&file)?,
                None => std::fs::rename(&path, self.dir.join(FILE))?,
            }
            progress("the snapshot was replaced");
            Ok(file)
        };
        let file = write().map_err(failed_to("write", &path))?;
        if self.disk.is_none() {
            sync_dir(&self.dir)?;
        }
        let snapshot = Snapshot { header, state: StateBytes::File(Arc::new(Mutex::new(file))) };
        *current = Some(snapshot.clone());
        Ok(snapshot)
    }

    fn read_header(&self) -> Result<Option<Snapshot>, Error> {
        let path = self.dir.join(FILE);
        let opened = match &self.disk {
            Some(disk) => disk.snapshot(),
            None => match File::open(&path) {
                Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
                opened => opened.map(Some),
            },
        };
        let Some(mut file) = opened.map_err(failed_to("open", &path))? else { return Ok(None) };
        let mut prefix = [0; PREFIX_BYTES];
        file.read_exact(&mut prefix).map_err(|_| self.corrupt("the file is too short"))?;
        let (magic, length) = prefix.split_at(MAGIC.len());
        if magic != MAGIC {
            return Err(self.unknown_format(magic));
        }
        let length = u32::from_be_bytes(length.try_into().expect("four bytes follow the magic"));
        if length > HEADER_BYTES_MAX {
            return Err(self.corrupt("the header is too long"));
        }
        let mut sealed = vec![0; length as usize];
        file.read_exact(&mut sealed).map_err(|_| self.corrupt("the file is too short"))?;
        let plain = self
            .keyring
            .sealer()
            .open(HEADER_NAME, &sealed)
            .map_err(|e| self.corrupt(e.to_string()))?;
        let header = pb::SnapshotHeader::decode(plain.as_slice())
            .map_err(|e| self.corrupt(e.to_string()))?;
        Ok(Some(Snapshot { header, state: StateBytes::File(Arc::new(Mutex::new(file))) }))
    }

    /// Opens the file of the next snapshot without truncating it, so that allocated space remains.
    fn open_temporary_file(&self) -> io::Result<File> {
        if self.disk.is_some() {
            return memory::new_file();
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
        let format = |magic: &[u8]| match magic.strip_prefix(b"swarmsn")? {
            [digit @ b'0'..=b'9'] => Some(u32::from(digit - b'0')),
            _ => None,
        };
        match (format(magic), format(MAGIC)) {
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

fn last_index(header: &pb::SnapshotHeader) -> Option<u64> {
    header.last_log_id.map(|id| id.index)
}

/// Associated data of the encrypted state.
fn state_name(header: &pb::SnapshotHeader) -> Vec<u8> {
    let id = header.last_log_id.unwrap_or_default();
    format!("snapshot/state/{}/{}/{}", id.term, id.leader, id.index).into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::encryption::{DataKey, Sealer};

    fn keyring(byte: u8) -> Keyring {
        Keyring::new(Sealer::new(&DataKey::new([byte; 32]), &[]))
    }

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
        assert!(!good.windows(8).any(|w| w == [7; 8]), "the state is encrypted");
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 1;
            std::fs::write(&path, bad).unwrap();
            let opened = SnapshotFile::open(dir.path(), keyring(1))
                .and_then(|f| f.state(&f.current().expect("the file exists")));
            assert!(matches!(opened, Err(Error::Corrupt { .. })), "byte {at}");
        }
        for length in 0..good.len() {
            std::fs::write(&path, &good[..length]).unwrap();
            let opened = SnapshotFile::open(dir.path(), keyring(1))
                .and_then(|f| f.state(&f.current().expect("the file exists")));
            assert!(matches!(opened, Err(Error::Corrupt { .. })), "{length} bytes");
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
