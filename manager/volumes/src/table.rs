//! The effect of each command and event in each state of a volume. For example:
//!
//! ```text
//! state     event     effect   result
//! New       Start     Create   the node of the task has the volume, which is Present
//! Present   Absence   Miss     the node has returned with an empty disk, and it is Missing
//! Missing   Start     Wait     no task creates an empty one
//! Missing   Abandon   Forget   the user has given up the data, and it is New again
//! ```

use types::volume_view::VolumeState;

/// A command of a user, or an observation of the leader. These are the rows of [`TABLE`], in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A task that mounts the volume needs a node.
    Start,
    /// A user moves it to another node.
    Move,
    /// A user or a failover restores it from a backup.
    Restore,
    /// A user imports it on another node while a task waits for it.
    Import,
    /// Its node connects without it, although no user has removed it.
    Absence,
    /// Its node connects with it, or a user imports it there.
    Return,
    /// Its node is removed from the swarm.
    NodeRemoval,
    /// A user gives up its data.
    Abandon,
}

/// The reaction to an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    Nothing,
    /// The user's command fails, and nothing changes.
    Refuse,
    /// The task starts on any node, which creates the volume.
    Create,
    /// The task starts on the node of the volume, as soon as that node can take it.
    Mount,
    /// Like [`Self::Mount`], but the task waits while the copies are being switched.
    Follow,
    /// The task does not start.
    Wait,
    /// A move or a restore begins.
    Begin,
    /// A repeated request joins the operation in progress. Any other one is refused.
    Join,
    /// The other copy becomes the valid one.
    Replace,
    /// Like [`Self::Replace`], but only if the node is down, or is drained and has stopped the task.
    Yield,
    /// The volume is missing.
    Miss,
    /// Like [`Self::Miss`], unless the node reports that this very operation has fenced the volume.
    Verify,
    /// The volume is present.
    Recover,
    /// The volume is lost, if a service needs it.
    Lose,
    /// The volume is new.
    Forget,
}

/// The effects, indexed by [`Event`] and then by [`VolumeState`].
#[rustfmt::skip]
pub const TABLE: [[Effect; 6]; 8] = {
    use Effect::{
        Begin, Create, Follow, Forget, Join, Lose, Miss, Mount, Nothing, Recover, Refuse, Replace,
        Verify, Wait, Yield,
    };
    [
        // New    Present  Moving   Restoring Missing  Lost
        [Create,  Mount,   Follow,  Follow,   Wait,    Wait],    // Start
        [Refuse,  Begin,   Join,    Refuse,   Refuse,  Refuse],  // Move
        [Begin,   Begin,   Refuse,  Join,     Begin,   Begin],   // Restore
        [Replace, Yield,   Yield,   Yield,    Replace, Replace], // Import
        [Nothing, Miss,    Verify,  Verify,   Nothing, Nothing], // Absence
        [Recover, Nothing, Nothing, Nothing,  Recover, Nothing], // Return
        [Nothing, Lose,    Lose,    Lose,     Lose,    Nothing], // NodeRemoval
        [Refuse,  Refuse,  Refuse,  Refuse,   Forget,  Forget],  // Abandon
    ]
};

impl Event {
    #[must_use]
    pub fn effect(self, state: VolumeState) -> Effect {
        TABLE[self as usize][state as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manual_shows_the_table_of_volumes() {
        let manual = include_str!("../../../docs/design/volumes.md");
        // Skips the header and the separator line, and in each row the name of the event.
        let rows = manual
            .lines()
            .skip_while(|line| !line.contains("| new | present |"))
            .skip(2)
            .take_while(|line| line.starts_with('|'));
        let cells = |row: &str| -> Vec<String> {
            row.split_terminator('|').skip(2).map(|cell| cell.trim().to_owned()).collect()
        };
        let name = |effect| match effect {
            Effect::Nothing => String::new(),
            effect => format!("{effect:?}").to_lowercase(),
        };
        assert_eq!(rows.map(cells).collect::<Vec<_>>(), TABLE.map(|row| row.map(name)));
    }
}
