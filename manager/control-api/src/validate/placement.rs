//! Validates the placement of tasks.

use types::ServiceSpec;
use types::service::ServiceMode;
use types::task::Placement;

use super::{Checked, Invalid, each, valid};

/// Validates constraints, preferences and the maximum number of replicas per node.
pub fn placement(placement: &Placement, mode: ServiceMode) -> Checked {
    each("Placement.Constraints", &placement.constraints, |constraint| constraint.value())?;
    for (index, preference) in placement.preferences.iter().enumerate() {
        let field = format!("Placement.Preferences[{index}].Spread.SpreadDescriptor");
        valid(field, preference.value())?;
    }
    match mode {
        ServiceMode::Global {} | ServiceMode::GlobalJob {} if placement.max_replicas != 0 => {
            Err(Invalid::new(
                "Placement.MaxReplicas",
                "replicas-max-per-node can only be used with replicated mode: a global service runs once \
             on each node",
            ))
        }
        ServiceMode::Global {}
        | ServiceMode::GlobalJob {}
        | ServiceMode::Replicated { .. }
        | ServiceMode::ReplicatedJob { .. } => Ok(()),
    }
}

/// A warning for each constraint with an unknown key, which no node can match.
#[must_use]
pub(super) fn warnings(spec: &ServiceSpec) -> Vec<String> {
    let constraints = spec.task.placement.constraints.iter();
    constraints
        .filter(|constraint| !constraint.has_known_key())
        .map(|constraint| {
            format!(
                "constraint \"{constraint}\" has an unknown key, so no node matches: valid \
                 keys are node.id, node.hostname, node.ip, node.role, node.platform.os, \
                 node.platform.arch, node.labels.NAME and engine.labels.NAME"
            )
        })
        .collect()
}
