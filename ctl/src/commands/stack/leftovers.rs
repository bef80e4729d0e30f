//! The services that have left the files of their stack, and would keep running.

use compose::Project;
use types::ServiceSpec;
use types::risk::{Risk, RiskKind};

use super::notes::Notes;

/// The leftovers for which a deployment without `--prune` is refused.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Refused {
    /// All that have tasks, or a schedule.
    Running,
    /// Those with a route or a published port. Users of Docker often deploy a stack in parts.
    Open,
}

/// The risks of the `deployed` services that the files lack. Each is a risk only once: a deployment
/// that accepts it notes that. The services of other profiles are no leftovers.
pub(super) fn risks(
    project: &Project,
    deployed: &[ServiceSpec],
    refused: Refused,
    notes: &mut Notes,
) -> Vec<Risk> {
    let listed =
        Vec::from_iter(project.keys("services").iter().map(|key| project.service_name(key)));
    let has_other_profiles = listed.len() > project.services.len();
    let mut risks = vec![];
    for spec in deployed.iter().filter(|spec| !listed.contains(&spec.name)) {
        let name = &spec.name;
        let is_open = spec.has_routes() || !spec.endpoint.ports.is_empty();
        let runs = if spec.mode.is_job() {
            spec.schedule.is_some()
        } else {
            spec.mode.replicas() != Some(0)
        };
        let effect = if is_open { "stays open to visitors" } else { "keeps running" };
        let problem = format!("service {name} has left the files, but {effect}");
        if runs && (is_open || refused == Refused::Running) && notes.add(&problem) {
            // `--prune` would also remove the services of the profiles that are not enabled.
            let remedy = if has_other_profiles {
                format!("remove it with `swarmctl service rm {name}`")
            } else {
                "remove it with --prune".to_owned()
            };
            risks.push(Risk::new(RiskKind::Leftover, name, name, problem, &remedy));
        }
    }
    risks
}
