//! The states of a deployment, and the effect of each command and event in them.
//!
//! A service has its spec, and the previous spec to which a rollback returns. In a trial (canary or
//! blue-green), tasks of the new version, the candidates, run beside the stable ones, and get more
//! traffic in steps. The [`Effect`] of an [`Event`], both defined below, depends on the [`Phase`]:
//!
//! ```text
//! phase     event                 effect   result
//! Idle      NewVersion (web:2)    Begin    the service is Rolling, and web:1 is the previous spec
//! Rolling   Failure               Fail     with `--update-failure-action pause`, it is Paused
//! Paused    OtherChange (scale)   Share    web:1 and web:2 both get the new scale
//! Paused    Rollback              Reject   it is Returning to web:1
//! ```

/// The state of the deployment of a service. The variants are the columns of [`TABLE`], in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// No deployment is in progress.
    Idle,
    /// The deployments of its dependencies come first. Only the version that works has tasks.
    Waiting,
    /// New tasks replace those of the version that works.
    Rolling,
    /// Tasks have failed, and no further ones get the new version.
    Paused,
    /// Candidates run beside the stable tasks.
    Trial,
    /// Candidates have failed, and receive no traffic.
    TrialPaused,
    /// The new version has all traffic, but the deployment has not ended.
    Switched,
    /// The version that works gets new tasks: in a rollback, or after [`Event::Restart`].
    Returning,
}

/// A command of a user, or an observation of the leader. These are the rows of [`TABLE`], in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A write of the spec that replaces tasks, such as a new image.
    NewVersion,
    /// A write that changes how updates proceed.
    NewSettings,
    /// A write of an unchanged spec.
    SameSpec,
    /// Any other write, such as a scale, a label, a route or a new version of a secret.
    OtherChange,
    /// A service that this one awaits (`depends_on` with `restart: true`) was updated.
    Restart,
    Rollback,
    /// A user lets a trial proceed to its next step.
    Promotion,
    /// More new tasks or requests have failed than the settings allow, or a dependency has failed.
    Failure,
    /// All tasks have the new spec, and their monitoring has ended without too many failures.
    Success,
}

/// The reaction to an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    Nothing,
    /// The user's command fails, and nothing changes.
    Refuse,
    /// A deployment begins. The present spec becomes the previous one, as in Docker.
    Begin,
    /// Another deployment replaces this one. The previous spec stays.
    Replace,
    /// This deployment succeeds, and then another one begins.
    TakeOver,
    /// Both specs get the change, and the deployment continues or stays paused.
    Share,
    /// The deployment uses the new settings from its present position.
    Adjust,
    /// The deployment is tried again, beginning with what has failed.
    Retry,
    /// Both specs swap, as in Docker. A version that has not passed its trial starts it again.
    Exchange,
    /// A rollback: the deployment counts as failed, and the version that works returns.
    Reject,
    /// The step of the trial ends.
    Advance,
    /// The update pauses, continues or rolls back, as the failure action of the service specifies.
    Fail,
    /// The deployment pauses, whatever the failure action is.
    Pause,
    Succeed,
}

/// The effects, indexed by [`Event`] and then by [`Phase`].
#[rustfmt::skip]
pub const TABLE: [[Effect; 8]; 9] = {
    use Effect::{
        Adjust, Advance, Begin, Exchange, Fail, Nothing, Pause, Refuse, Reject, Replace, Retry,
        Share, Succeed, TakeOver,
    };
    [
        // Idle    Waiting  Rolling  Paused   Trial    TrialPaused Switched  Returning
        [Begin,    Replace, Replace, Replace, Replace, Replace,    TakeOver, Begin],    // NewVersion
        [Begin,    Adjust,  Adjust,  Retry,   Adjust,  Adjust,     Adjust,   Adjust],   // NewSettings
        [Nothing,  Nothing, Nothing, Retry,   Nothing, Nothing,    Nothing,  Nothing],  // SameSpec
        [Begin,    Share,   Share,   Share,   Share,   Share,      Share,    Share],    // OtherChange
        [Share,    Share,   Share,   Share,   Share,   Share,      Share,    Share],    // Restart
        [Exchange, Reject,  Reject,  Reject,  Reject,  Reject,     Reject,   Exchange], // Rollback
        [Refuse,   Refuse,  Refuse,  Refuse,  Advance, Retry,      Advance,  Refuse],   // Promotion
        [Nothing,  Fail,    Fail,    Nothing, Fail,    Nothing,    Fail,     Pause],    // Failure
        [Succeed,  Nothing, Succeed, Nothing, Nothing, Nothing,    Succeed,  Succeed],  // Success
    ]
};

impl Phase {
    #[must_use]
    pub fn effect(self, event: Event) -> Effect {
        TABLE[event as usize][self as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manual_shows_the_table() {
        let manual = include_str!("../../../../docs/design/updates.md");
        // Skips the header and the separator line, and in each row the name of the event.
        let rows = manual
            .lines()
            .skip_while(|line| !line.contains("| idle |"))
            .skip(2)
            .take_while(|line| line.starts_with('|'));
        let cells = |row: &str| -> Vec<String> {
            row.split_terminator('|').skip(2).map(|cell| cell.replace(' ', "")).collect()
        };
        let name = |effect| match effect {
            Effect::Nothing => String::new(),
            effect => format!("{effect:?}").to_lowercase(),
        };
        let expected = TABLE.map(|row| row.map(name));
        assert_eq!(rows.map(cells).collect::<Vec<_>>(), expected);
    }
}
