//! The target node of a move: receives volumes in *passes*, each with the changes since the last.
//! A *fence* forbids containers to use the received volumes until the managers declare them valid.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read};
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};

use archive::mirror::{Receiver, fingerprint};
use files::{FileError, failed_to};
use types::backup::RestoredVolume;
use types::volume::restored_name;
use types::volume_move::MoveStep;
use types::{Labels, Timestamp};

use super::writeback::{self, Writeback};
use super::{CAUGHT_UP, Header, LAST_PASS, PASS, SYNC};
use crate::Error;
use crate::owner_record::OwnerRecord;
use crate::reservation::{Purpose, Reservation};
use crate::store::VolumeStore;
use crate::volume::{Fence, NewVolume, Volume};

const HEADER_BYTES_MAX: usize = 4 << 20;
/// Space that must stay free after a move.
const SPARE_BYTES: u64 = 16 * MIB;
/// The volumes can grow while they are copied, so their size divided by this is reserved too.
const GROWTH_DIVISOR: u64 = 20;
const MIB: u64 = 1 << 20;
const FINGERPRINT_BYTES: usize = 32;

/// The receiving side of the move `id`. It reserves the names of the volumes until it is dropped.
#[derive(Debug)]
pub struct Incoming {
    store: VolumeStore,
    pub(super) id: u64,
    reservations: Vec<Reservation>,
}

impl VolumeStore {
    /// Reserves the names of the volumes of a move on its target. An existing volume is never
    /// changed, not even an earlier copy of this move: the managers may have made it the valid one.
    pub fn begin_receive(&self, id: u64, names: &BTreeSet<String>) -> Result<Incoming, Error> {
        let reservations = self.reserve_all(names, Purpose::Receive(id), |state, name| {
            match state.volumes.get(name) {
                None => state.check_idle(name),
                // The volume is a copy from an earlier transfer of this move.
                Some(volume) if volume.fence.is_some_and(|fence| fence.id == id) => {
                    Err(Error::Transfer(io::Error::other("the target has restarted")))
                }
                Some(_) => Err(Error::Occupied(name.to_owned())),
            }
        })?;
        Ok(Incoming { store: self.clone(), id, reservations })
    }
}

impl Incoming {
    /// Receives the volumes, verifies them, and syncs them to disk. Whatever the result, they
    /// stay until [`VolumeStore::settle_move`]. Blocks.
    pub fn receive(self, mut input: impl Read) -> Result<(), Error> {
        let header = read_header(&mut input, self.reservations.len()).map_err(Error::Transfer)?;
        self.check_space(header.bytes)?;
        self.store.report_move(self.id, |report| report.total_bytes = header.bytes);
        let mut paths = vec![];
        let mut receivers = vec![];
        for (reservation, labels) in self.reservations.iter().zip(header.labels) {
            let name = &reservation.name;
            let path = self.create(name, labels, None)?;
            let trash = self.store.shared.directory.create_replaced(name)?;
            let receiver = Receiver::new(&path, &trash, &format!("volume {name}"))?;
            paths.push(path);
            receivers.push(receiver);
        }
        // All volumes are on one file system, so any serves to sync it. Without one, opening fails.
        let first_path = paths.first().cloned().unwrap_or_default();
        let disk = File::open(&first_path).map_err(failed_to("open", &first_path))?;
        let sync = || writeback::sync(&disk).map_err(failed_to("sync", &first_path));
        let fingerprints = std::thread::scope(|scope| -> Result<Vec<_>, Error> {
            // `writeback` passes the input on, and lets a thread sync what has arrived.
            let (mut writeback, syncing) =
                Writeback::start(scope, &disk, &mut input).map_err(Error::Transfer)?;
            self.apply_commands(&mut writeback, &mut receivers, &sync)?;
            receivers.iter_mut().try_for_each(Receiver::finish)?;
            // Dropping the `Writeback` starts the last sync, which overlaps with the verification.
            drop(writeback);
            let hash = |path: &PathBuf| fingerprint(path).map_err(failed_to("verify", path));
            let fingerprints = paths.iter().map(hash).collect::<Result<Vec<_>, _>>()?;
            let synced = syncing.join().unwrap_or_else(|panic| resume_unwind(panic));
            synced.map_err(failed_to("sync", &first_path))?;
            Ok(fingerprints)
        })?;
        for (reservation, own_fingerprint) in self.reservations.iter().zip(fingerprints) {
            if own_fingerprint != read_array::<FINGERPRINT_BYTES>(&mut input)? {
                return Err(Error::Differs(reservation.name.clone()));
            }
        }
        Ok(())
    }

    /// Creates the empty volumes of a restore with this size, under their [`restored_name`]. Returns
    /// their directories, for the caller to fill and [`Self::sync`]. Blocks.
    pub fn create_restored(
        &self,
        volumes: &[RestoredVolume],
        bytes: u64,
    ) -> Result<Vec<PathBuf>, Error> {
        self.check_space(bytes)?;
        // As after an import, the managers then no longer count the volume as missing.
        let imported_at = Some(Timestamp::now().0);
        let create = |volume: &RestoredVolume| {
            self.create(&restored_name(&volume.name, self.id), volume.labels.clone(), imported_at)
        };
        volumes.iter().map(create).collect()
    }

    /// Makes the files of restored volumes durable. `path` is the directory of any of them. Blocks.
    pub fn sync(&self, path: &Path) -> Result<(), Error> {
        let synced = File::open(path).and_then(|disk| writeback::sync(&disk));
        Ok(synced.map_err(failed_to("sync", path))?)
    }

    /// Carries out the commands of the source, up to its last pass.
    fn apply_commands(
        &self,
        input: &mut impl Read,
        receivers: &mut [Receiver],
        sync: &dyn Fn() -> Result<(), FileError>,
    ) -> Result<(), Error> {
        loop {
            let [command] = read_array::<1>(input)?;
            match command {
                CAUGHT_UP => self.store.report_move(self.id, |report| {
                    // A restarted agent may already have reported a later step, which must stay.
                    if report.step == MoveStep::Copying {
                        report.step = MoveStep::CaughtUp;
                    }
                }),
                SYNC => sync()?,
                PASS | LAST_PASS => {
                    for receiver in &mut *receivers {
                        receiver.pass(input)?;
                    }
                    if command == LAST_PASS {
                        return Ok(());
                    }
                }
                _ => return Err(Error::Transfer(invalid("command"))),
            }
        }
    }

    /// Fails unless the disk has room for this much more. Shadows give way for it. Blocks.
    pub fn check_space(&self, volume_bytes: u64) -> Result<(), Error> {
        self.store
            .make_room(volume_bytes.saturating_add(volume_bytes / GROWTH_DIVISOR + SPARE_BYTES))
    }

    /// Creates an empty volume with a fence. Returns its directory.
    fn create(
        &self,
        name: &str,
        labels: Labels,
        imported_at: Option<u64>,
    ) -> Result<PathBuf, Error> {
        let new = NewVolume { name: name.to_owned(), labels, ..NewVolume::default() };
        new.check()?;
        // The owners are unknown until the leader lists them.
        let owners = OwnerRecord::default();
        self.create_fenced(Volume { imported_at, owners, ..Volume::new(new) })
    }

    pub(super) fn create_fenced(&self, unfenced: Volume) -> Result<PathBuf, Error> {
        let shared = &self.store.shared;
        let volume = Volume { fence: Some(Fence { id: self.id, is_incoming: true }), ..unfenced };
        let name = &volume.name.clone();
        let _writing = shared.begin_write();
        // A `volume create` that began before the reservation can have finished since.
        if shared.lock().volumes.contains_key(name) {
            return Err(Error::Occupied(name.to_owned()));
        }
        shared.directory.create(&volume)?;
        let path = shared.directory.data(&volume);
        shared.lock().volumes.insert(name.to_owned(), volume);
        Ok(path)
    }
}

fn read_header(input: &mut impl Read, volume_count: usize) -> io::Result<Header> {
    let mut prefix = [0; 4];
    input.read_exact(&mut prefix)?;
    let length = u32::from_le_bytes(prefix) as usize;
    if length > HEADER_BYTES_MAX {
        return Err(invalid("size of the header"));
    }
    let mut text = vec![0; length];
    input.read_exact(&mut text)?;
    let header: Header = serde_json::from_slice(&text)?;
    if header.labels.len() != volume_count {
        return Err(invalid("number of volumes"));
    }
    Ok(header)
}

fn read_array<const BYTES: usize>(input: &mut impl Read) -> Result<[u8; BYTES], Error> {
    let mut bytes = [0; BYTES];
    input.read_exact(&mut bytes).map_err(Error::Transfer)?;
    Ok(bytes)
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("invalid {what}"))
}
