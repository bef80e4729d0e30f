//! The source node of a move: sends its volumes until their tasks have stopped. Each *pass* sends
//! the changes since the previous one, so the last pass, without running tasks, is short.
//! The [parent module](super) describes the protocol, and the fences that forbid containers.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use archive::mirror::{Sender, fingerprint};
use types::id::{OsRandom, RandomSource as _};
use types::volume_move::MovePhase;

use super::{CAUGHT_UP, Header, LAST_PASS, PASS, SYNC};
use crate::reservation::{Purpose, Reservation};
use crate::shadow::now_secs;
use crate::store::{State, VolumeStore};
use crate::volume::{Fence, Volume};
use crate::{Error, directory};

/// The copy has caught up, and the tasks can stop, after a pass this short or after this many.
const QUICK_PASS: Duration = Duration::from_secs(1);
const PASSES_UNTIL_CAUGHT_UP: u32 = 3;
/// Time after which another pass begins if the managers have not stopped the tasks.
const PASS_PAUSE: Duration = Duration::from_secs(5);
/// Time in which the containers must end. Otherwise the move fails, so that their services start
/// again.
const STOP_MAX: Duration = Duration::from_secs(15 * 60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Volumes that cannot be removed or replaced while they are sent.
#[derive(Debug)]
pub struct Outgoing {
    store: VolumeStore,
    id: u64,
    volumes: Vec<Volume>,
    _reservations: Vec<Reservation>,
}

impl VolumeStore {
    pub fn begin_send(&self, id: u64, names: &BTreeSet<String>) -> Result<Outgoing, Error> {
        let reservations = self.reserve_all(names, Purpose::Send(id), |state, name| {
            let volume = state.find(name)?;
            volume.check_directory()?;
            volume.check_unfenced()?;
            check_no_local_user(state, name)
        })?;
        let volumes = names.iter().map(|name| Ok(self.get(name)?.volume));
        Ok(Outgoing {
            store: self.clone(),
            id,
            volumes: volumes.collect::<Result<_, Error>>()?,
            _reservations: reservations,
        })
    }
}

impl Outgoing {
    /// Sends the volumes. `phase` returns the present phase of the move, or `None` if the target is
    /// gone. Blocks.
    pub fn send(
        self,
        mut out: impl Write,
        phase: impl Fn() -> Option<MovePhase>,
    ) -> Result<(), Error> {
        let is_stopping = || match phase() {
            Some(MovePhase::Copying) => Ok(false),
            Some(MovePhase::Stopping) => Ok(true),
            Some(MovePhase::Switched | MovePhase::Canceled) | None => {
                Err(io::Error::other("the move was canceled"))
            }
        };
        let mut senders = self.catch_up(&mut out, &is_stopping).map_err(Error::Transfer)?;
        self.set_fences()?;
        let start = Instant::now();
        while let Err(error) = self.check_idle() {
            is_stopping().map_err(Error::Transfer)?; // Fails if the move was canceled.
            if start.elapsed() > STOP_MAX {
                return Err(error);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        for volume in &self.volumes {
            // The target would take some of an image's files for all, but fills an empty volume.
            let _writing = self.store.shared.begin_write();
            self.store.shared.directory.discard_partial_copy(volume)?;
        }
        self.finish(&mut senders, &mut out).map_err(Error::Transfer)
    }

    /// Sends the header, and then passes until the managers stop the tasks.
    fn catch_up(
        &self,
        out: &mut impl Write,
        is_stopping: &dyn Fn() -> io::Result<bool>,
    ) -> io::Result<Vec<Sender>> {
        let header = serde_json::to_vec(&Header {
            labels: self.volumes.iter().map(|volume| volume.labels.clone()).collect(),
            bytes: self.paths().map(|path| directory::size(&path)).sum(),
        })?;
        // The target rejects a header long before its length would overflow.
        out.write_all(&u32::try_from(header.len()).unwrap_or(u32::MAX).to_le_bytes())?;
        out.write_all(&header)?;
        out.flush()?;
        let hash_key = OsRandom.bytes(); // For the hashes that detect changed blocks.
        let mut senders =
            self.volumes.iter().map(|_| Sender::new(&hash_key)).collect::<io::Result<Vec<_>>>()?;
        let mut passes = 0;
        while !is_stopping()? {
            let pass_start = Instant::now();
            self.pass(&mut senders, PASS, out)?;
            passes += 1;
            // A sync of the target now shortens the downtime later, if there is a running task.
            let is_idle = self.check_idle().is_ok();
            if !is_idle {
                send_command(SYNC, out)?;
            }
            if is_idle || pass_start.elapsed() < QUICK_PASS || passes >= PASSES_UNTIL_CAUGHT_UP {
                send_command(CAUGHT_UP, out)?;
                let pause_start = Instant::now();
                while pause_start.elapsed() < PASS_PAUSE && !is_stopping()? {
                    std::thread::sleep(POLL_INTERVAL);
                }
            }
        }
        Ok(senders)
    }

    fn pass(&self, senders: &mut [Sender], command: u8, out: &mut impl Write) -> io::Result<()> {
        out.write_all(&[command])?;
        for (sender, path) in senders.iter_mut().zip(self.paths()) {
            // The time serves to detect changes in the next pass, so the last one needs none.
            sender.pass(&path, (command == PASS).then(now_secs), out)?;
        }
        out.flush()
    }

    /// Sends the last pass, and a hash of each volume's metadata for the target to compare.
    fn finish(&self, senders: &mut [Sender], out: &mut impl Write) -> io::Result<()> {
        self.pass(senders, LAST_PASS, out)?;
        for path in self.paths() {
            out.write_all(&fingerprint(&path)?)?;
        }
        out.flush()
    }

    fn paths(&self) -> impl Iterator<Item = PathBuf> {
        let directory = &self.store.shared.directory;
        self.volumes.iter().map(move |volume| directory.data(volume))
    }

    /// Stores a fence in each volume: it forbids further containers, even after a restart.
    fn set_fences(&self) -> Result<(), Error> {
        let shared = &self.store.shared;
        let fence = Fence { id: self.id, is_incoming: false };
        let _writing = shared.begin_write();
        for Volume { name, .. } in &self.volumes {
            // The fence is set in memory first, so that a cancellation also removes the fence's
            // file if syncing it has failed.
            if let Some(volume) = shared.lock().volumes.get_mut(name) {
                volume.fence = Some(fence);
            }
            shared.directory.set_fence(name, fence)?;
            // A local container may have started since `begin_send`.
            check_no_local_user(&shared.lock(), name)?;
        }
        Ok(())
    }

    /// Fails if a container can write to one of the volumes.
    fn check_idle(&self) -> Result<(), Error> {
        let state = self.store.shared.lock();
        self.volumes.iter().try_for_each(|volume| state.check_idle(&volume.name))
    }
}

fn send_command(command: u8, out: &mut impl Write) -> io::Result<()> {
    out.write_all(&[command])?;
    out.flush()
}

/// Fails if a local container uses the volume: it stays on this node, and would get an empty one.
pub(super) fn check_no_local_user(state: &State, name: &str) -> Result<(), Error> {
    state.users_of(name).find(|user| user.is_local).map_or(Ok(()), |user| Err(user.in_use(name)))
}
