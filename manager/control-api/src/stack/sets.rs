//! Says over how many nodes a deployment spreads the sets that get new members.

use std::collections::BTreeSet;

use scheduler::{SetSpread, expected_spread};
use types::Service;

use super::draft::Draft;

pub(super) fn describe_new(draft: &mut Draft<'_>) {
    let replicas = |service: &Service| service.spec.mode.replicas().unwrap_or(0);
    let mut described = BTreeSet::new();
    for service in draft.state.services_of_stack(&draft.stack) {
        let earlier = draft.before.service(service.id).map_or(0, |old| replicas(old));
        if replicas(service) <= earlier || described.contains(&service.id) {
            continue;
        }
        let set = draft.state.spread_set_of(service);
        if set.is_empty() {
            continue;
        }
        described.extend(set.iter().map(|member| member.id));
        let names = Vec::from_iter(set.iter().map(|member| member.spec.name.as_str())).join(", ");
        let SetSpread { members, nodes, is_tied } =
            expected_spread(&draft.state, &set, &draft.changes.source_nodes);
        let subject = format!("the {members} members of the set {names}");
        if is_tied {
            draft.changes.warnings.push(format!(
                "{subject} cannot each get a node, because they share local files or docker.sock, \
                 so the loss of one node stops several: use configs for their settings"
            ));
        } else if nodes > 1 {
            draft.changes.new_sets.push(format!("Spreading {subject} over {nodes} nodes"));
        } else if nodes == 1 {
            draft
                .changes
                .new_sets
                .push(format!("Keeping {subject} on the only node that suits them"));
        }
    }
}
