//! Conversions of deployments.

use types::deployment::{Deployment, DeploymentView, Outcome, Rollout, Stage, Working};

use super::message::{enums, messages};
use crate::{control, objects};

// `Domain = Message { … }` generates the conversions in both directions; see `message.rs`.
enums! {
    Stage = objects::DeploymentStage { Free, Waiting, Blocked, Skipped }
    Outcome = objects::DeploymentOutcome { Unfinished, Succeeded, Failed }
    Working = objects::WorkingSide { Neither, Previous, Spec }
}

// Decoding fails for an unset field of a `required` type.
messages! {
    required Deployment = objects::Deployment {
        number, created_at, user, restores, is_automatic, replaced, changes, rejects, created_index,
    }
    required Rollout = objects::Rollout {
        outcome, working, previous_number, has_taken_over, has_touched_data, stage, queued_at,
        is_migration, queued_index,
    }
    required DeploymentView = control::DeploymentView {
        number, created_at, user, restores, is_automatic, outcome, changes, trial, is_rejected,
    }
}
