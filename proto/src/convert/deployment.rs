//! Conversions of deployments.

use types::deployment::ReturnOrder;
use types::deployment::data::{DataProgress, DataRollback};
use types::deployment::release::UpdateDefaults;
use types::deployment::verdict::{Cause, Goal, Verdict};
use types::deployment::{
    Commit, DataReturn, Deployment, DeploymentView, Outcome, ReturnedVolume, Rollout, Saving,
    Stage, Working,
};

use super::message::{enums, messages};
use crate::{control, objects};

// `Domain = Message { … }` generates the conversions in both directions; see `message.rs`.
enums! {
    Stage = objects::DeploymentStage { Free, Waiting, Blocked, Skipped }
    Outcome = objects::DeploymentOutcome { Unfinished, Succeeded, Failed }
    Goal = control::WatchGoal { Update, OtherChange, Unchanged }
    Working = objects::WorkingSide { Neither, Previous, Spec }
    DataProgress = control::DataProgress { Planned, Copying, Stopped, Started }
}

// Decoding fails for an unset field of a `required` type.
messages! {
    required Deployment = objects::Deployment {
        number, created_at, user, restores, is_automatic, replaced, changes, rejects, created_index,
        commit, data, saving, source,
    }
    required Saving = objects::Saving { is_release, copies }
    required ReturnOrder = objects::ReturnOrder {
        stack, attempt, present, target, author, deployer, copies, source,
    }
    required DataReturn = objects::DataReturn { target, volumes }
    required ReturnedVolume = objects::ReturnedVolume {
        name, saved_at, source, service, slot, original; node = node_id
    }
    required DataRollback = control::RollbackStackDataResponse {
        plan, progress, attempt, present, data, recorded, suitable, written, volumes,
    }
    required Commit = objects::Commit { hash, has_changes }
    required Rollout = objects::Rollout {
        outcome, working, previous_number, has_taken_over, has_touched_data, stage, queued_at,
        is_migration, queued_index, has_passed_monitor, recovered_at, stops_anyway_until,
        returns_with_release, may_return,
    }
    required UpdateDefaults = control::UpdateDefaults {
        returns, selects_order, selects_rollback_order,
    }
    required DeploymentView = control::DeploymentView {
        number, created_at, user, restores, is_automatic, outcome, changes, trial, is_rejected,
        commit, returns_data, source,
    }
}

/// Converts in both directions between the verdicts, and the causes of a failure, and their names.
macro_rules! verdicts {
    ($($state:ident),+; $($cause:ident),+) => {
        impl From<Verdict> for control::Verdict {
            fn from(verdict: Verdict) -> Self {
                match verdict {
                    $(Verdict::$state => Self::$state,)+
                    $(Verdict::Failed(Cause::$cause) => Self::$cause,)+
                }
            }
        }

        impl From<control::Verdict> for Verdict {
            fn from(verdict: control::Verdict) -> Self {
                match verdict {
                    $(control::Verdict::$state => Self::$state,)+
                    $(control::Verdict::$cause => Self::Failed(Cause::$cause),)+
                }
            }
        }
    };
}
verdicts! {
    Progressing, Monitored, AwaitsPromotion, Succeeded;
    Paused, RolledBack, Ended, Crashing, Removed
}
