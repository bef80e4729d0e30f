//! Validates the placement of tasks.

use types::ServiceSpec;
use types::service::ServiceMode;
use types::task::Placement;

use super::{Checked, Invalid, check_each, valid};

/// Validates constraints and preferences, which `value` parses, and the limit of replicas per node.
pub fn placement(placement: &Placement, mode: ServiceMode) -> Checked {
    check_each("Placement.Constraints", &placement.constraints, |constraint| constraint.value())?;
    for (index, preference) in placement.preferences.iter().enumerate() {
        let field = format!("Placement.Preferences[{index}].Spread.SpreadDescriptor");
        valid(field, preference.value())?;
    }
    let has_replica_limit = placement.max_replicas != 0;
    if mode.is_global() && has_replica_limit {
        let problem = "replicas-max-per-node can only be used with replicated mode: a global \
                       service runs once on each node";
        return Err(Invalid::new("Placement.MaxReplicas", problem));
    }
    Ok(())
}

/// A warning for each constraint with an unknown key, which no node can match.
#[must_use]
pub(super) fn warnings(spec: &ServiceSpec) -> Vec<String> {
    let constraints = &spec.task.placement.constraints;
    let unknown = constraints.iter().filter(|constraint| !constraint.has_known_key());
    let warning = |constraint| {
        format!(
            "constraint \"{constraint}\" has an unknown key, so no node matches: valid keys are \
             node.id, node.hostname, node.ip, node.role, node.platform.os, node.platform.arch, \
             node.labels.NAME and engine.labels.NAME"
        )
    };
    unknown.map(warning).collect()
}
