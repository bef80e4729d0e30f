//! Problems of [sets](types::stack::sets), such as a replicated database.

use std::collections::{BTreeMap, BTreeSet};

use proto::convert::ServiceView;
use types::finding::{Check, Finding};
use types::node::{Availability, NodeState};
use types::stack::STACK_LABEL;
use types::stack::sets::set_of;
use types::volume_view::{VolumeState, VolumeView};
use types::{Node, NodeId, ServiceId};

use crate::{NamedFinding, Subject};

/// The services of each set.
pub(crate) struct Sets<'a>(Vec<Vec<&'a ServiceView>>);

/// A slot of a set, with one of its volumes.
struct Member<'a> {
    view: &'a ServiceView,
    volume: &'a VolumeView,
}

impl<'a> Sets<'a> {
    pub(crate) fn new(views: &'a [ServiceView]) -> Self {
        let mut stacks = BTreeMap::<_, Vec<&ServiceView>>::new();
        for view in views.iter().filter(|view| !view.service.is_migration()) {
            if let Some(stack) = view.service.spec.labels.get(STACK_LABEL) {
                stacks.entry(stack).or_default().push(view);
            }
        }
        let mut sets = vec![];
        for mut rest in stacks.into_values() {
            while let Some(last) = rest.last().copied() {
                let specs = set_of(&last.service.spec, rest.iter().map(|view| &view.service.spec));
                let is_member = |view: &mut &ServiceView| {
                    specs.iter().any(|spec| spec.name == view.service.spec.name)
                };
                if specs.is_empty() {
                    rest.pop();
                } else {
                    sets.push(rest.extract_if(.., is_member).collect());
                }
            }
        }
        Self(sets)
    }

    /// Whether a service is in a set of which more than half of the members run.
    pub(crate) fn has_majority(&self, service: ServiceId) -> bool {
        let mut sets = self.0.iter();
        sets.find(|set| set.iter().any(|view| view.service.id == service)).is_some_and(|set| {
            let size: u64 = set.iter().filter_map(|view| view.service.spec.mode.replicas()).sum();
            2 * set.iter().map(|view| view.running_tasks).sum::<u64>() > size
        })
    }

    /// The nodes with several members of a set, of which one could move to a node without any.
    pub(crate) fn crowded_nodes(
        &self,
        volumes: &[VolumeView],
        nodes: &[Node],
    ) -> Vec<NamedFinding> {
        let is_usable = |node: &&Node| {
            node.status.state == NodeState::Ready && node.spec.availability == Availability::Active
        };
        let is_spread = |set: &&Vec<&ServiceView>| {
            set.iter().all(|view| view.service.spec.task.rules().spreads_sets())
        };
        let mut found = vec![];
        for set in self.0.iter().filter(is_spread) {
            let members = members_by_node(set, volumes);
            let mut free =
                nodes.iter().filter(is_usable).filter(|node| !members.contains_key(&node.id));
            for node in nodes.iter().filter(is_usable) {
                if let Some(together) = members.get(&node.id).filter(|together| together.len() > 1)
                    && let Some(movable) = together.values().rfind(|member| member.can_move_alone())
                    && let Some(target) = free.next()
                {
                    let names = Vec::from_iter(together.keys().map(String::as_str)).join(" and ");
                    let problem = format!(
                        "{names} are members of one set, and would stop together with this node"
                    );
                    let remedy = format!(
                        "run `swarmctl volume move {} --from {} --to {}`",
                        movable.volume.name,
                        node.hostname(),
                        target.hostname()
                    );
                    found.push((
                        Subject::of_node(node),
                        Finding::warning(Check::Volumes, problem, remedy),
                    ));
                }
            }
        }
        found
    }
}

impl Member<'_> {
    /// A user who has written constraints has chosen the node, and a shared volume takes others along.
    fn can_move_alone(&self) -> bool {
        let slots = self.volume.owners.iter().map(|owner| owner.slots.len());
        self.view.service.spec.task.placement.constraints.is_empty() && slots.sum::<usize>() == 1
    }
}

/// The slots of a set on each node, by their names. A volume that several share takes precedence.
fn members_by_node<'a>(
    set: &[&'a ServiceView],
    volumes: &'a [VolumeView],
) -> BTreeMap<NodeId, BTreeMap<String, Member<'a>>> {
    let ids = BTreeSet::from_iter(set.iter().map(|view| view.service.id));
    let mut found = BTreeMap::<_, BTreeMap<_, Member<'a>>>::new();
    let local =
        volumes.iter().filter(|volume| !volume.is_shared && volume.state == VolumeState::Present);
    for volume in local {
        for owner in volume.owners.iter().filter(|owner| ids.contains(&owner.service)) {
            let view = set.iter().find(|view| view.service.id == owner.service);
            let Some((view, node)) = view.zip(volume.node) else { continue };
            for slot in &owner.slots {
                let name = format!("{}.{slot}", owner.service_name);
                let members = found.entry(node).or_default();
                if members.get(&name).is_none_or(Member::can_move_alone) {
                    members.insert(name, Member { view, volume });
                }
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use types::container_spec::{Mount, MountKind};
    use types::stack::ComposeOptions;
    use types::testing::{node, service};
    use types::volume_view::{Owner, SwarmVolumes};

    use super::*;

    /// The findings about `db1` to `db3`, whose volumes are on these nodes.
    fn findings(holders: [u128; 3], nodes: &[Node]) -> Vec<Finding> {
        let mut views = vec![];
        let mut volumes = vec![];
        for (number, holder) in (1..).zip(holders.map(NodeId::from_number)) {
            let name = format!("db{number}");
            let mut member = service(number);
            member.spec.name.clone_from(&name);
            member.spec.labels.insert(STACK_LABEL.to_owned(), "pg".to_owned());
            let task = Arc::make_mut(&mut member.spec.task);
            task.compose = Some(ComposeOptions::default());
            task.container.mounts =
                vec![Mount { kind: MountKind::Volume, source: name.clone(), ..Mount::default() }];
            volumes.push(VolumeView {
                name: name.clone(),
                node: Some(holder),
                hostname: None,
                state: VolumeState::Present,
                is_shared: false,
                imported_at: None,
                is_tmpfs: false,
                former_node: None,
                saved_at: None,
                owners: vec![Owner {
                    service: member.id,
                    service_name: name,
                    stack: None,
                    slots: [1].into(),
                }],
            });
            let is_up = |node: &Node| node.id == holder && node.status.state == NodeState::Ready;
            views.push(ServiceView {
                service: member,
                running_tasks: u64::from(nodes.iter().any(is_up)),
                desired_tasks: 1,
                completed_tasks: 0,
                job: None,
                crashes: 0,
                needs_managers: None,
                awaits_masking: false,
            });
        }
        let list = SwarmVolumes { volumes, ..SwarmVolumes::default() };
        let found = crate::volumes::findings(&list, &views, (nodes, &[]));
        found.into_iter().map(|(_, finding)| finding).collect()
    }

    #[test]
    fn node_with_two_members_is_named_if_another_one_has_none() {
        let nodes = [node(1), node(2), node(3)];
        assert_eq!(findings([1, 2, 3], &nodes), []);
        assert_eq!(findings([1, 2, 2], &nodes[..2]), []);
        let [finding] = &findings([1, 2, 2], &nodes)[..] else { panic!("there is one finding") };
        assert!(finding.problem.starts_with("db2.1 and db3.1 are members of one set"));
        assert_eq!(finding.remedy, "run `swarmctl volume move db3 --from n2 --to n3`");
    }

    #[test]
    fn member_on_a_lost_node_only_needs_a_backup_without_a_majority() {
        let mut nodes = [node(1), node(2), node(3)];
        nodes[2].status.state = NodeState::Down;
        let [finding] = &findings([1, 2, 3], &nodes)[..] else { panic!("there is one finding") };
        assert!(finding.remedy.contains("node abandon") && !finding.remedy.contains("backup"));
        let found = findings([1, 3, 3], &nodes);
        assert_eq!(found.len(), 2);
        assert!(found.iter().all(|finding| finding.remedy.contains("restore a backup")));
    }
}
