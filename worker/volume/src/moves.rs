//! Moves of volumes from a source node to a target node: the progress of this node, and what it
//! does with its copy at the end.
//!
//! The source sends the length of a [`Header`] in 4 bytes, the header, and then commands of one
//! byte. A *pass* sends the files that have changed since the previous one; the first sends all.
//!
//! ```text
//! phase      source                               target
//! Copying    header                               creates the volumes, each with a fence
//!            PASS, SYNC, ..., CAUGHT_UP           reports CaughtUp to the managers
//! Stopping   sets its fences, waits for the tasks
//!            LAST_PASS, fingerprints              compares them, and reports Verified
//! Switched   renames its copy, removes the fence  removes the fence
//! Canceled   removes the fence                    removes its copy
//! ```
//!
//! A fingerprint is a hash of the metadata of all files. The last two phases are the alternative
//! decisions of the managers. After a switch, the source keeps its *old copy* under a new name.
//! A fence is a durable file that forbids containers to use a copy while the managers could still
//! declare the other copy valid. [`VolumeStore::settle_move`] removes it. If the managers have
//! forgotten the move, a user must remove the volume, or replace it with an import.

mod incoming;
mod outgoing;
mod returns;
mod writeback;

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use types::Labels;
use types::volume::{old_copy_name, restored_name};
use types::volume_move::{MovePhase, MoveReport};

use crate::reservation::{Purpose, Reservation};
use crate::store::{State, VolumeStore};
use crate::volume::{Fence, Volume};
use crate::{Error, VolumeRequest};
pub use incoming::Incoming;
pub use outgoing::Outgoing;

/// Command: a pass for each volume follows.
const PASS: u8 = 1;
/// Command: few changes remain, so the target reports that the managers can stop the tasks.
const CAUGHT_UP: u8 = 2;
/// Command: the last pass for each volume follows, and then the fingerprint of each.
const LAST_PASS: u8 = 3;
/// Command: write the copies to disk now, while the tasks run, to shorten their downtime later.
const SYNC: u8 = 4;

/// How long a new task waits for the decision that makes an incoming copy valid, before its attach
/// fails with a temporary error.
const ARRIVAL_MAX: Duration = Duration::from_secs(2);

/// The first message of a transfer.
#[derive(Serialize, Deserialize)]
struct Header {
    /// The labels of each volume, in the order of their names.
    labels: Vec<Labels>,
    /// Size of all files.
    bytes: u64,
}

impl VolumeStore {
    /// Sets the moves in which this node takes part, and forgets its progress in others.
    pub fn set_moves(&self, ids: &BTreeSet<u64>) {
        let mut state = self.shared.lock();
        let moves = state.moves.get_or_insert_default(); // `None` until the first call.
        let is_same = moves.keys().eq(ids);
        moves.retain(|id, _| ids.contains(id));
        for &id in ids {
            moves.entry(id).or_insert_with(|| MoveReport { id, ..MoveReport::default() });
        }
        drop(state);
        if !is_same {
            self.shared.notify();
        }
    }

    /// Changes the progress of this node in one of its moves.
    pub fn report_move(&self, id: u64, change: impl FnOnce(&mut MoveReport)) {
        let mut state = self.shared.lock();
        if let Some(report) = state.moves.as_mut().and_then(|moves| moves.get_mut(&id)) {
            change(report);
        }
        drop(state);
        self.shared.notify();
    }

    /// The progress for the managers. Call this before [`Self::describe`], so that the described
    /// volumes are not older than the progress.
    ///
    /// Until the managers have sent their orders, it names the moves that have fenced a volume.
    /// Such a volume is not described, and the managers would otherwise count it as lost.
    pub fn describe_moves(&self) -> Vec<MoveReport> {
        let state = self.shared.lock();
        if let Some(moves) = &state.moves {
            return moves.values().cloned().collect();
        }
        let fences = state.volumes.values().filter_map(|volume| volume.fence);
        let ids: BTreeSet<u64> = fences.map(|fence| fence.id).collect();
        ids.into_iter().map(|id| MoveReport { id, ..MoveReport::default() }).collect()
    }

    /// If an import has replaced a volume while this node was away, the node returns as the source
    /// of a switched move, but its copies have no fence. This adds the fences, so that
    /// [`Self::settle_move`] renames the copies.
    ///
    /// # Errors
    /// A temporary error until the tasks that use the copies have stopped.
    pub fn fence_replaced(&self, id: u64, names: &BTreeSet<String>) -> Result<(), Error> {
        let mut state = self.shared.lock();
        for name in names {
            let lacks_fence = |volume: &Volume| volume.fence.is_none() && volume.has_directory();
            // If the old copy was already renamed, the name belongs to a new volume, which stays.
            let is_renamed = state.volumes.contains_key(&old_copy_name(name, id));
            // A local container cannot follow its volume to another node.
            let has_local_user = state.users_of(name).any(|user| user.is_local);
            if is_renamed || has_local_user || !state.volumes.get(name).is_some_and(lacks_fence) {
                continue;
            }
            if state.is_in_use(name) || state.reserved.contains_key(name) {
                return Err(Error::busy(name, "it is still in use"));
            }
            if let Some(volume) = state.volumes.get_mut(name) {
                volume.fence = Some(Fence { id, is_incoming: false });
            }
        }
        Ok(())
    }

    /// Carries out the decision of the managers, as far as that has not happened yet. Any phase
    /// other than `Switched` counts as `Canceled`. Blocks.
    ///
    /// # Errors
    /// A temporary error until the transfer has ended.
    pub fn settle_move(
        &self,
        id: u64,
        names: &BTreeSet<String>,
        decision: MovePhase,
    ) -> Result<(), Error> {
        let is_switched = decision == MovePhase::Switched;
        let shared = &self.shared;
        let directory = &self.shared.directory;
        let _writing = shared.begin_write();
        let fenced: Vec<(Volume, Fence)> = {
            let state = shared.lock();
            let transfers = [Purpose::Send(id), Purpose::Receive(id)];
            if let Some((name, purpose)) =
                state.reserved.iter().find(|(_, purpose)| transfers.contains(purpose))
            {
                return Err(purpose.busy_error(name));
            }
            let with_fence = |volume: &Volume| volume.fence.map(|fence| (volume.clone(), fence));
            let all_fenced = state.volumes.values().filter_map(with_fence);
            all_fenced.filter(|(_, fence)| fence.id == id).collect()
        };
        let mark = directory.read_mark(id)?;
        for (mut volume, fence) in fenced {
            if fence.is_incoming && !is_switched {
                directory.remove(&volume)?;
                shared.lock().volumes.remove(&volume.name);
                continue;
            }
            // If an earlier attempt has renamed the old copy, its name is no longer in `names`.
            if !fence.is_incoming && is_switched && names.contains(&volume.name) {
                volume = self.rename(&volume.name, old_copy_name(&volume.name, id))?;
            }
            if let Some(name) = names.iter().find(|name| restored_name(name, id) == volume.name) {
                self.set_aside(name, id, mark.is_some())?;
                if mark.iter().flatten().any(|linked| linked == name) {
                    self.discard_copies(name, "a return has taken its files")?;
                }
                volume = self.rename(&volume.name, name.clone())?;
            }
            // After a crash, the old copy must not have its former name without a fence.
            directory.sync_root()?;
            directory.remove_fence(&volume.name)?;
            volume.fence = None;
            shared.lock().volumes.insert(volume.name.clone(), volume.clone());
            if is_switched {
                self.report("move", &volume);
            }
        }
        directory.remove_mark(id)?;
        shared.notify();
        Ok(())
    }

    /// Frees a name for a restored volume. The present one goes to the trash in a return, and
    /// otherwise gets the name of an old copy.
    fn set_aside(&self, name: &str, id: u64, is_return: bool) -> Result<(), Error> {
        let mut state = self.shared.lock();
        if state.is_in_use(name) || state.reserved.contains_key(name) {
            return Err(Error::busy(name, "it is still in use"));
        }
        let Some(present) = state.volumes.get(name).cloned() else { return Ok(()) };
        // No container may start with the volume while it gets its new name.
        let _reservation = Reservation::new(&self.shared, &mut state, name, Purpose::Import)?;
        drop(state);
        if !is_return {
            return self.rename(name, old_copy_name(name, id)).map(drop);
        }
        self.keep_rolled_back(&present)?;
        self.shared.lock().volumes.remove(name);
        Ok(())
    }

    /// The caller must exclude other writers, and sync the directory of all volumes.
    fn rename(&self, name: &str, new_name: String) -> Result<Volume, Error> {
        let volume = Volume { name: new_name, ..self.get(name)?.volume };
        self.shared.directory.rename(name, &volume.name)?;
        let mut state = self.shared.lock();
        state.volumes.remove(name);
        state.volumes.insert(volume.name.clone(), volume.clone());
        Ok(volume)
    }

    /// Fails if a restore could not replace this volume, because a local container uses it or it
    /// is no plain directory.
    pub fn check_replaceable(&self, name: &str) -> Result<(), Error> {
        let state = self.shared.lock();
        let Some(volume) = state.volumes.get(name) else { return Ok(()) };
        volume.check_directory()?;
        volume.check_unfenced()?;
        outgoing::check_no_local_user(&state, name)
    }

    /// Waits briefly for the fence of a requested incoming volume to go. The managers assign the
    /// task when they switch the move, so the task can reach this node before their decision.
    pub(crate) async fn wait_for_arrival(&self, requests: &[VolumeRequest]) {
        let mut changes = self.watch();
        if !self.is_any_arriving(requests) {
            return;
        }
        let arrived =
            async { while changes.changed().await.is_ok() && self.is_any_arriving(requests) {} };
        // The caller reports a volume that has not arrived.
        let _ = tokio::time::timeout(ARRIVAL_MAX, arrived).await;
    }

    fn is_any_arriving(&self, requests: &[VolumeRequest]) -> bool {
        let state = self.shared.lock();
        let mut fences =
            requests.iter().filter_map(|request| state.volumes.get(&request.name)?.fence);
        fences.any(|fence| fence.is_incoming)
    }

    /// Reserves all volumes of a move if each of them passes a check.
    fn reserve_all(
        &self,
        names: &BTreeSet<String>,
        purpose: Purpose,
        check: impl Fn(&State, &str) -> Result<(), Error>,
    ) -> Result<Vec<Reservation>, Error> {
        // The state is locked separately for each volume, because dropping the earlier reservations
        // after an error locks it too.
        let reserve = |name: &String| {
            let mut state = self.shared.lock();
            check(&state, name)?;
            Reservation::new(&self.shared, &mut state, name, purpose)
        };
        names.iter().map(reserve).collect()
    }
}
