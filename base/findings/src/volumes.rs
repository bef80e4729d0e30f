//! Problems of volumes: unreachable or missing data, unused copies that remain after an import, and
//! the risks that last.

use std::collections::HashMap;

use proto::convert::ServiceView;
use types::backup::BackupView;
use types::finding::{Check, Finding};
use types::node::NodeState;
use types::volume_view::{Owner, SwarmVolumes, VolumeState, VolumeView};
use types::{Node, NodeId, Service, ServiceId};

use crate::sets::Sets;
use crate::{NamedFinding, Subject};

pub(crate) fn findings(
    list: &SwarmVolumes,
    services: &[ServiceView],
    (nodes, backups): (&[Node], &[BackupView]),
) -> Vec<NamedFinding> {
    let swarm = Swarm {
        backups,
        services: services.iter().map(|view| (view.service.id, &view.service)).collect(),
        nodes: nodes.iter().map(|node| (node.id, node)).collect(),
    };
    let sets = Sets::new(services);
    let mut found = sets.crowded_nodes(&list.volumes, nodes);
    for copies in list.volumes.chunk_by(|left, right| left.name == right.name) {
        for volume in copies.iter().filter(|volume| !volume.is_shared) {
            let Some(node) = swarm.node_of(volume) else { continue };
            let finding = match volume.state {
                VolumeState::Missing => swarm.missing(volume, node),
                VolumeState::Present if is_running(node) => {
                    swarm.rejoined(volume).or_else(|| swarm.unused_copy(volume, node, copies))
                }
                VolumeState::Present => swarm.unreachable(volume, node, copies, &sets),
                // The tasks that wait for these explain why.
                VolumeState::New
                | VolumeState::Moving
                | VolumeState::Restoring
                | VolumeState::Lost => None,
            };
            found.extend(finding.map(|finding| (Subject::of_node(node), finding)));
        }
    }
    found.extend(list.risks.iter().map(|risk| {
        (
            Subject::Service(risk.service.clone()),
            Finding::warning(Check::Volumes, &risk.problem, &risk.remedy),
        )
    }));
    found.extend(list.failed_returns.iter().map(|(stack, error)| {
        let problem =
            format!("the return of its data has failed, and has changed nothing: {error}");
        let remedy = format!("remove the cause, and repeat `swarmctl rollback --data {stack}`");
        (Subject::Stack(stack.clone()), Finding::warning(Check::Volumes, problem, remedy))
    }));
    found
}

struct Swarm<'a> {
    backups: &'a [BackupView],
    services: HashMap<ServiceId, &'a Service>,
    nodes: HashMap<NodeId, &'a Node>,
}

impl Swarm<'_> {
    fn node_of(&self, volume: &VolumeView) -> Option<&Node> {
        self.nodes.get(&volume.node?).copied()
    }

    /// Tasks of global services belong to their node, so they never wait for another one.
    fn follows_volume(&self, owner: &Owner) -> bool {
        self.services.get(&owner.service).is_some_and(|service| !service.spec.mode.is_global())
    }

    /// The command that restores a volume, if one of its owners has scheduled backups.
    fn restore_command(&self, volume: &VolumeView) -> Option<String> {
        let mut owners = volume.owners.iter().filter_map(|owner| self.services.get(&owner.service));
        let is_listed = |name| self.backups.iter().any(|view| view.service == name);
        let saved = owners.find(|own| own.spec.backup().is_some() || is_listed(&*own.spec.name))?;
        Some(format!("swarmctl service restore {}", saved.spec.name))
    }

    fn missing(&self, volume: &VolumeView, node: &Node) -> Option<Finding> {
        volume.owners.first()?;
        let name = &volume.name;
        let problem = format!(
            "this node has returned without volume {name}, so no task that mounts it starts here"
        );
        let remedy = self.restore_command(volume).map_or_else(
            || types::cluster::missing_volume_remedy(node, name),
            |command| format!("mount its disk and restart swarmd, or restore it with `{command}`"),
        );
        Some(Finding::error(Check::Volumes, problem, remedy))
    }

    /// Reports the copy of a machine that has joined again, while a slot waits for its former node.
    fn rejoined(&self, volume: &VolumeView) -> Option<Finding> {
        let former = volume.former_node?;
        let name = &volume.name;
        let problem = format!(
            "this node has a volume {name}, but tasks wait for that of node {former}, which had the \
             same hostname"
        );
        let mut commands = format!("`{}`", types::cluster::abandon_command(former, &[name]));
        if self.nodes.contains_key(&former) {
            commands = format!("`swarmctl node rm {former}` and {commands}");
        }
        let remedy = format!(
            "if the machine has joined again with its data, run {commands} to use this copy"
        );
        Some(Finding::error(Check::Volumes, problem, remedy))
    }

    /// Reports a volume of a node that does not run, if a slot needs this copy.
    fn unreachable(
        &self,
        volume: &VolumeView,
        node: &Node,
        copies: &[VolumeView],
        sets: &Sets<'_>,
    ) -> Option<Finding> {
        if copies.iter().any(|copy| copy.former_node == Some(node.id)) {
            return None; // A backup would replace the newer data that the machine has kept.
        }
        let name = &volume.name;
        let owner = volume
            .owners
            .iter()
            .find(|owner| !owner.slots.is_empty() && self.follows_volume(owner))?;
        let service = &owner.service_name;
        let state = node.status.state;
        let problem =
            format!("volume {name} of service {service} is on this node, which is {state}");
        // A backup would give one member older data than its peers have.
        if sets.has_majority(owner.service) {
            let remedy = format!(
                "start the node; if it is lost, switch it off, and run `swarmctl node rm {}` and \
                 `{}`, so that the member copies the data from the others",
                node.hostname(),
                types::cluster::abandon_command(node.id, &[name])
            );
            return Some(Finding::error(Check::Volumes, problem, remedy));
        }
        let command = self
            .restore_command(volume)
            .unwrap_or_else(|| format!("swarmctl volume import --node NODE --replace {name} FILE"));
        let mut remedy = format!("start the node, or restore a backup with `{command}`");
        // The machine can also have joined again under another hostname.
        let unused = copies.iter().find(|copy| {
            copy.state.has_data() && copy.owners.iter().all(|user| user.slots.is_empty())
        });
        if let Some(other) = unused.and_then(|copy| self.node_of(copy)) {
            let hostname = other.hostname();
            remedy += &format!("; first export the copy on node {hostname}, which may be newer");
        }
        Some(Finding::error(Check::Volumes, problem, remedy))
    }

    /// Reports a copy that no slot uses while another running node has one too, if either comes from
    /// `swarmctl volume import`. Otherwise, unused copies are normal remains of earlier replicas.
    fn unused_copy(
        &self,
        volume: &VolumeView,
        node: &Node,
        copies: &[VolumeView],
    ) -> Option<Finding> {
        if volume.owners.iter().any(|owner| !owner.slots.is_empty()) {
            return None;
        }
        let name = &volume.name;
        let owner = volume.owners.iter().find(|owner| self.follows_volume(owner))?;
        let competing = copies.iter().filter(|copy| {
            copy.node != volume.node
                && copy.state.has_data()
                && !copy.is_shared
                && (copy.imported_at.is_some() || volume.imported_at.is_some())
        });
        let other =
            competing.filter_map(|copy| self.node_of(copy)).find(|other| is_running(other))?;
        let problem = format!(
            "no task uses this copy of volume {name} of service {}, and node {} has another one",
            owner.service_name,
            other.hostname()
        );
        let origin = if volume.imported_at.is_some() { "imported" } else { "original" };
        let remedy = format!(
            "if this {origin} copy is outdated, remove it with `swarmctl volume rm --node {} {name}`",
            node.hostname()
        );
        Some(Finding::warning(Check::Volumes, problem, remedy))
    }
}

fn is_running(node: &Node) -> bool {
    matches!(node.status.state, NodeState::Ready | NodeState::Unknown)
}

#[cfg(test)]
mod tests {
    use types::Timestamp;
    use types::testing::{node, service};

    use super::*;

    /// A copy of the volume `db` of the service `web`, with the properties that `words` names.
    fn copy(node_number: u128, words: &str) -> VolumeView {
        let owner = Owner {
            service: service(1).id,
            service_name: "web".to_owned(),
            stack: None,
            slots: words.contains("used").then_some(1).into_iter().collect(),
        };
        VolumeView {
            name: "db".to_owned(),
            node: Some(NodeId::from_number(node_number)),
            hostname: None,
            state: if words.contains("missing") {
                VolumeState::Missing
            } else {
                VolumeState::Present
            },
            is_shared: words.contains("shared"),
            imported_at: words.contains("imported").then_some(Timestamp(5)),
            is_tmpfs: false,
            former_node: words.contains("rejoined").then(|| NodeId::from_number(1)),
            saved_at: None,
            owners: if words.contains("ownerless") { vec![] } else { vec![owner] },
        }
    }

    #[test]
    fn needed_and_competing_copies_are_reported() {
        let services = [ServiceView {
            service: service(1),
            running_tasks: 0,
            desired_tasks: 0,
            completed_tasks: 0,
            job: None,
            crashes: 0,
            needs_managers: None,
            awaits_masking: false,
        }];
        for (first, second, expected) in [
            ("used", "", ""),
            ("down used", "", "volume db of service web is on this node, which is down"),
            ("down used", "used imported", "which is down"),
            ("down used", "rejoined", "which had the same hostname"),
            ("down", "used imported", ""),
            ("down used shared", "", ""),
            ("missing", "", "has returned without volume db"),
            ("missing ownerless", "", ""),
            ("imported", "used", "this copy of volume db of service web, and node n2 has another"),
            ("used imported", "used", ""),
        ] {
            let mut nodes = [node(1), node(2)];
            if first.contains("down") {
                nodes[0].status.state = NodeState::Down;
            }
            let list = SwarmVolumes {
                volumes: vec![copy(1, first), copy(2, second)],
                ..SwarmVolumes::default()
            };
            let found = findings(&list, &services, (&nodes, &[]));
            assert_eq!(found.len(), usize::from(!expected.is_empty()), "{first}, {second}");
            assert!(
                found.iter().all(|(_, finding)| finding.problem.contains(expected)),
                "{found:?}"
            );
        }
    }
}
