//! Gives the paths of a stack with Compose's rules their nodes, and refuses those that have none.

use std::collections::{BTreeMap, BTreeSet};

use scheduler::NoNode;
use store::{Kind, State};
use types::constraint::all_match;
use types::container_spec::Mount;
use types::risk::{Risk, RiskKind};
use types::stack::STACK_LABEL;
use types::stack::volumes::{Derived, is_member_volume};
use types::volume::allows_many_writers;
use types::{NodeId, Service, ServiceSpec};
use volumes::{Obstacle, Volumes, hostname, named_volumes, runs_on_one_node};

use super::draft::Draft;
use super::home;
use super::inputs::{Inputs, problem_of};
use crate::{Error, ObjectProblem};

pub(super) const MOUNTS_FIELD: &str = "ContainerSpec.Mounts";

/// Selects the nodes for the planned services.
pub(super) fn plan(draft: &mut Draft<'_>, inputs: &Inputs) -> Result<(), Error> {
    let wishes = draft.wishes(inputs, home::requested_node(draft, inputs)?);
    let state = &draft.without_outdated_paths(&wishes);
    let services = compose_services(state, &draft.stack);
    if services.is_empty() {
        return Ok(());
    }
    let sites = scheduler::select_nodes(state, &draft.stack, &wishes);
    home::describe(draft, &wishes, &sites);
    let paths = Paths {
        state,
        volumes: Volumes::new(state).without_reservations(),
        directories: Volumes::new(&draft.before).directory_volumes(&draft.stack),
        nodes: sites.sources,
        requested: wishes.sent,
    };
    for service in services {
        let spec = &service.spec;
        let stored = draft.before.service(service.id).map(|old| &**old);
        let mounts = spec.task.container.mounts.iter();
        let problem = mounts.filter(|mount| spec.task.is_project_path(mount)).find_map(|mount| {
            let problem = spread_problem(service)
                .or_else(|| paths.nesting_problem(mount))
                .or_else(|| paths.node_problem(mount))
                .or_else(|| paths.joining_problem(stored, service, mount))?;
            Some(ObjectProblem {
                value: mount.target.to_string(),
                ..problem_of(Kind::Service, &spec.name, MOUNTS_FIELD, &problem)
            })
        });
        draft.problems.extend(problem);
        draft.changes.risks.extend(paths.external_risk(stored, service));
        if is_tied_unawares(spec) && !stored.is_some_and(|old| is_tied_unawares(&old.spec)) {
            draft.changes.warnings.push(format!(
                "all replicas of service {} run on one node, because they share local files: to \
                 spread them, use configs for settings, and an NFS volume for data",
                spec.name
            ));
        }
    }
    // The tasks of an existing stack show which copy is in use.
    if wishes.is_first {
        draft
            .changes
            .warnings
            .extend(paths.nodes.keys().filter_map(|name| paths.copies_warning(name)));
    }
    let selected = paths.nodes.into_iter().filter_map(|(source, node)| Some((source, node.ok()?)));
    draft.changes.source_nodes = selected.collect();
    Ok(())
}

impl Draft<'_> {
    /// The sources for the stack's record. Earlier ones stay while they may have data.
    pub(super) fn sources(&self) -> BTreeMap<String, Option<NodeId>> {
        let services = compose_services(&self.state, &self.stack);
        if services.is_empty() && self.state.services_of_stack(&self.stack).next().is_some() {
            return BTreeMap::new();
        }
        let volumes = Volumes::new(&self.state);
        let mounts = services.iter().flat_map(|service| &service.spec.task.container.mounts);
        let mounted: BTreeSet<_> = mounts.map(|mount| &mount.source).collect();
        let mut sources = self.stored().map(|stored| stored.sources.clone()).unwrap_or_default();
        // The last tasks of a removed stack can have volumes that no node has reported yet.
        sources.retain(|source, node| {
            services.is_empty() || mounted.contains(source) || volumes.may_have_data(source, *node)
        });
        // External volumes lack the label. They would keep the record of a removed stack forever.
        let named = services.iter().flat_map(|service| named_volumes(&service.spec.task));
        for mount in named.filter(|mount| mount.volume.labels.contains_key(STACK_LABEL)) {
            sources.entry(mount.source.clone()).or_default();
        }
        let selected = self.changes.source_nodes.iter();
        sources.extend(selected.map(|(source, node)| (source.clone(), Some(*node))));
        sources
    }
}

pub(super) fn compose_services<'s>(state: &'s State, stack: &str) -> Vec<&'s Service> {
    let services = state.services_of_stack(stack).map(|service| &**service);
    services.filter(|service| service.spec.task.rules().sends_paths()).collect()
}

/// Whether several replicas must stay on one node, and no mount says that they share it on purpose.
fn is_tied_unawares(spec: &ServiceSpec) -> bool {
    spec.mode.replicas().is_some_and(|count| count > 1)
        && runs_on_one_node(spec)
        && !allows_many_writers(&spec.labels)
        && !named_volumes(&spec.task).any(|mount| {
            mount.volume.driver_config.is_local() && allows_many_writers(&mount.volume.labels)
        })
}

/// The problem of a service with a path, if its tasks must be on several nodes.
fn spread_problem(service: &Service) -> Option<String> {
    let spec = &service.spec;
    let per_node = spec.task.placement.max_replicas;
    let exceeds_node = per_node > 0 && spec.mode.replicas().is_some_and(|count| count > per_node);
    let setting = if exceeds_node { "max_replicas_per_node" } else { "the mode global" };
    (exceeds_node || spec.mode.is_global()).then(|| {
        format!(
            "a path beside the file is on one node, but {setting} spreads the tasks: use configs \
             for settings, and a named volume for data"
        )
    })
}

struct Paths<'a> {
    /// The state after the deployment.
    state: &'a State,
    volumes: Volumes<'a>,
    /// The volumes that held directories before it.
    directories: BTreeSet<String>,
    nodes: BTreeMap<String, Result<NodeId, NoNode>>,
    requested: &'a BTreeMap<String, NodeId>,
}

impl Paths<'_> {
    /// A new volume would hide the data of one for a directory inside it or around it.
    fn nesting_problem(&self, mount: &Mount) -> Option<String> {
        let new = &mount.source;
        if Derived::of(new)?.1 != Derived::Directory || self.directories.contains(new) {
            return None;
        }
        let contains = |outer: &str, inner: &str| {
            inner.strip_prefix(outer).is_some_and(|rest| rest.starts_with('.'))
                && !is_member_volume(inner)
        };
        let old = self.directories.iter().find(|old| contains(new, old) || contains(old, new))?;
        Some(format!(
            "the new volume {new} would hide the data that volume {old} has for this path: mount \
             the same directories as before, and add only files or directories beside them"
        ))
    }

    fn copies_warning(&self, volume: &str) -> Option<String> {
        let copies = self.volumes.copies(volume).into_iter().filter(|copy| copy.has_local_data());
        let nodes = Vec::from_iter(copies.map(|copy| hostname(self.state, copy.node)));
        (nodes.len() > 1).then(|| {
            format!(
                "nodes {} each have a volume {volume}, and the one that this deployment names may \
                 be outdated: compare their data before you remove one",
                nodes.join(", ")
            )
        })
    }

    /// The files of a service would go to a node before the external volume that they must follow.
    fn external_risk(&self, stored: Option<&Service>, service: &Service) -> Option<Risk> {
        let ServiceSpec { name, task, .. } = &service.spec;
        task.container.mounts.iter().find(|mount| task.is_project_path(mount))?;
        let obstacle = self.volumes.placement_of_member(service, None)?.obstacle?;
        let Obstacle::External { volume } = &obstacle else { return None };
        let has_it =
            |old: &Service| named_volumes(&old.spec.task).any(|mount| mount.source == *volume);
        let problem =
            format!("service {name} needs the external volume {volume}, which no node has");
        let remedy =
            format!("correct its name, or run `swarmctl volume create --node NODE {volume}`");
        (!stored.is_some_and(has_it))
            .then(|| Risk::new(RiskKind::LeftData, name, volume, problem, &remedy))
    }

    fn node_problem(&self, mount: &Mount) -> Option<String> {
        let volume = &mount.source;
        match self.nodes.get(volume)? {
            Ok(node) => self.requested.get(volume).filter(|sent_to| *sent_to != node).map(|sent_to| {
                format!(
                    "the files were sent to node {}, but volume {volume} now belongs on node {}: \
                     deploy again",
                    hostname(self.state, *sent_to),
                    hostname(self.state, *node)
                )
            }),
            Err(NoNode::Constraints) => Some(format!(
                "no node suits the constraints and platforms of all services with volume {volume}: \
                 allow them a common node, or use configs"
            )),
            Err(NoNode::Data(data)) => Some(match &data.obstacle {
                // Unlike a waiting task, a refused deployment leaves no service to restore.
                Some(obstacle @ Obstacle::OnlyBackup { .. }) => format!(
                    "the services of the new volume {volume} are {obstacle}; to get the data back, \
                     do the same, deploy, and at once run `swarmctl service restore SERVICE`"
                ),
                Some(obstacle) => format!("the services of the new volume {volume} are {obstacle}"),
                None => apart(volume, &data.volumes),
            }),
        }
    }

    /// A service gains a path, but its constraints or its other data keep it from that path's node.
    fn joining_problem(
        &self,
        stored: Option<&Service>,
        service: &Service,
        mount: &Mount,
    ) -> Option<String> {
        let volume = &mount.source;
        let mut earlier = stored.into_iter().flat_map(|old| named_volumes(&old.spec.task));
        if earlier.any(|old| old.source == *volume) {
            return None;
        }
        let node = self.state.node(*self.nodes.get(volume)?.as_ref().ok()?)?;
        if !all_match(&service.spec.task.placement.constraints, node) {
            return Some(format!(
                "its constraints exclude node {}, which has volume {volume}: allow that node, run \
                 `swarmctl volume move {volume} --to NODE`, or use configs",
                node.hostname()
            ));
        }
        let data = self.volumes.placement_of_member(service, None)?;
        (data.obstacle.is_none() && !data.nodes.contains(&node.id))
            .then(|| apart(volume, &data.volumes))
    }
}

fn apart(volume: &str, data: &[String]) -> String {
    let others: BTreeSet<_> =
        data.iter().map(String::as_str).filter(|name| *name != volume).collect();
    format!(
        "the services of volume {volume} must run on one node, but no suitable one has all their \
         data ({}): bring it together with `swarmctl volume move VOLUME --to NODE`, or use configs",
        Vec::from_iter(others).join(", ")
    )
}
