//! Conversions of deployments.

use types::deployment::{Deployment, DeploymentView, Outcome};

use super::message::{enums, messages};
use crate::{control, objects};

enums! {
    Outcome = objects::DeploymentOutcome { Unfinished, Succeeded, Failed }
}

messages! {
    required Deployment = objects::Deployment {
        number, created_at, user, restores, is_automatic, replaced, changes,
    }
    required DeploymentView = control::DeploymentView {
        number, created_at, user, restores, is_automatic, outcome, changes, trial,
    }
}
