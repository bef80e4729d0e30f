//! The model of volumes: where each one is, in which state, and which services own it.
//!
//! No object of the store describes a volume. Nodes report what they have, the cluster records
//! moves, losses and backups, and tasks show where they have run. [`Volumes`] combines these
//! sources, and nothing else interprets them. It answers in three steps:
//!
//! ```text
//! copies      What does node n2 have under the name `db`?   a copy in the state Present
//! slots       Which copy belongs to the slot db.1?           that on n2, where its last task ran
//! placement   Where can the next task of db.1 start?         on n2, so it waits while n2 is down
//! ```
//!
//! [`TABLE`] has the effect of each event in each state. `reports` and `losses` record the events
//! that change a state. `owners` and `groups` derive from the specs whose a volume is, and which
//! services must run together. `stacks` adds what Compose's rules record, and `layouts` has the paths at which
//! programs expect their files. `docs/design/volumes.md` gives the reasons.

mod binds;
mod copies;
mod groups;
mod imports;
mod layouts;
mod losses;
mod mounts;
mod obstacle;
mod owners;
mod paths;
mod placement;
mod reports;
mod saved_paths;
mod sharing;
mod slots;
mod stacks;
mod table;
mod views;
mod written;

use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeSet, HashMap};

use store::State;
use types::volume_move::VolumeMove;
use types::{NodeId, ServiceId};

pub use binds::has_shared;
pub use copies::{VolumeCopy, hostname, is_evicted};
pub use groups::{Bond, Group, asks_to_spread, is_single, runs_on_one_node};
pub use layouts::{
    PGDATA, Shift, data_directories, image_key, image_paths, keys_of_image, layout, shift,
};
pub use losses::{abandon_lost, abandon_missing, note_switch};
pub use mounts::{
    fixed_name, has_node_in_name, has_slot_in_name, has_task_in_name, has_volumes, is_data_bind,
    name_on, named_volumes, saved_mounts, written_binds,
};
pub use obstacle::Obstacle;
pub use paths::nodes_to_note;
pub use placement::Placement;
pub use reports::{Occasion, note_description, reject_without_volumes, with_noted_slots};
pub use saved_paths::uses_restored_path;
pub use table::{Effect, Event, TABLE};

/// The volumes of a swarm in one state of the store. Its indexes are built on first use, so one
/// value should serve all questions about that state.
#[derive(Debug)]
pub struct Volumes<'s> {
    state: &'s State,
    /// The moves that a node has yet to finish, oldest first.
    open_moves: OnceCell<Vec<&'s VolumeMove>>,
    /// The nodes of open moves and of lost volumes, by the name of the volume.
    unreported: OnceCell<HashMap<&'s str, BTreeSet<NodeId>>>,
    /// The slots of each service that have used a node, or that [`Self::assign`] has given to it.
    slots_by_node: RefCell<HashMap<ServiceId, slots::SlotsByNode>>,
    ignores_reservations: bool,
}

impl<'s> Volumes<'s> {
    #[must_use]
    pub fn new(state: &'s State) -> Self {
        Self {
            state,
            open_moves: OnceCell::new(),
            unreported: OnceCell::new(),
            slots_by_node: RefCell::default(),
            ignores_reservations: false,
        }
    }
}

#[cfg(test)]
mod tests;
