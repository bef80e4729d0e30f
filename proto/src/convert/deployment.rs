//! Conversions of deployments.

use types::deployment::{Deployment, DeploymentView, Outcome, Rollout, Working};

use super::message::{enums, messages};
use crate::{control, objects};

enums! {
    Outcome = objects::DeploymentOutcome { Unfinished, Succeeded, Failed }
    Working = objects::WorkingSide { Neither, Previous, Spec }
}

// `Domain = Message { fields }` converts both ways. If the message is absent, `required` fails.
messages! {
    required Deployment = objects::Deployment {
        number, created_at, user, restores, is_automatic, replaced, changes, rejects,
    }
    required Rollout = objects::Rollout { outcome, working, previous_number, has_taken_over, has_touched_data }
    required DeploymentView = control::DeploymentView {
        number, created_at, user, restores, is_automatic, outcome, changes, trial, is_rejected,
    }
}
