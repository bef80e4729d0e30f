//! Gives a new stack with Compose's rules its node, and says what the nodes lack of its paths.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use scheduler::{Neighbor, Reason, Shared, Sites, Wishes};
use store::{Action, Kind, State, Transaction};
use types::constraint::all_match;
use types::container_spec::clean_path;
use types::risk::{Risk, RiskKind};
use types::stack::STACK_LABEL;
use types::stack::home::{Access, Home, NodePath, node_paths, path_on_node};
use types::{NodeId, Service, Stack, Version};
use volumes::{Volumes, hostname, runs_on_one_node};

use super::draft::Draft;
use super::inputs::{Inputs, problem_of};
use super::sources::{MOUNTS_FIELD, compose_services};
use crate::{Error, key};

/// The node that the user has named. An existing stack only accepts its own.
pub(super) fn requested_node(draft: &Draft<'_>, inputs: &Inputs) -> Result<Option<NodeId>, Error> {
    let Some(name) = &inputs.node else { return Ok(None) };
    let state = &draft.state;
    let stack = &draft.stack;
    let node = key::node(state, name, draft.api.membership.self_id())?;
    let name = node.hostname();
    let refuse = |problem: String| Err(Error::Precondition(format!("--node {name}: {problem}")));
    let services = compose_services(state, stack);
    if services.is_empty() && draft.problems.is_empty() {
        return refuse(format!("stack {stack} has Docker's rules: use constraints"));
    }
    let mut members = services;
    state.remove_spread_sets(&mut members);
    members.retain(|service| {
        !service.spec.mode.is_global() && all_match(&service.spec.task.placement.constraints, node)
    });
    if members.is_empty() && draft.problems.is_empty() {
        return refuse("each service is spread, or has constraints that exclude it".to_owned());
    }
    let volumes = Volumes::new(&draft.before);
    if !draft.is_first() {
        let mut earlier = draft.before.stack_by_name(stack).into_iter();
        let is_there = earlier.all(|record| {
            scheduler::StackMove::new(&draft.before, record, node).sources().is_empty()
        });
        if is_there || volumes.node_of_stack(stack) == Some(node.id) {
            return Ok(Some(node.id));
        }
        return refuse(format!(
            "stack {stack} already runs elsewhere: omit the option, or run `swarmctl stack move \
             {stack} --to {name}`"
        ));
    }
    let volumes = Volumes::new(state);
    for member in members.iter().filter(|member| runs_on_one_node(&member.spec)) {
        let data = volumes.data_of(member);
        let is_there = |volume: &String| data.contains(&(volume.clone(), node.id));
        if let Some((volume, holder)) = data.iter().find(|(volume, _)| !is_there(volume)) {
            return refuse(format!(
                "volume {volume} is on node {}: omit the option, or run `swarmctl volume move \
                 {volume} --to {name}`",
                hostname(state, *holder)
            ));
        }
    }
    let is_usable = |member: &&Service| scheduler::is_eligible(&member.spec.task.placement, node);
    if !members.is_empty() && !members.iter().any(is_usable) {
        return refuse(format!(
            "the node is {} and {}, but it must be ready and active, and have the platform of the \
             images",
            node.status.state, node.spec.availability
        ));
    }
    Ok(Some(node.id))
}

impl Draft<'_> {
    fn is_first(&self) -> bool {
        self.before.services_of_stack(&self.stack).next().is_none()
    }

    /// The planned state, without those nodes of a removed stack's paths that no longer count: the
    /// user has named a node, or the recorded one has nothing there and another one has.
    pub(super) fn without_outdated_paths(&self, wishes: &Wishes<'_>) -> State {
        let mut state = self.state.clone();
        let Some(stored) = self.stored().filter(|_| self.is_first()) else { return state };
        let mut record = Stack::clone(stored);
        record.sources.retain(|source, node| {
            let holders = wishes.survey.nodes_with(&clean_path(source));
            let is_elsewhere = node.is_some_and(|node| {
                wishes.survey.answers.contains_key(&node)
                    && !holders.is_empty()
                    && !holders.contains(&node)
            });
            !source.starts_with('/') || !(wishes.node.is_some() || is_elsewhere)
        });
        let version = Version { index: state.version().index + 1 };
        let update = Transaction { now: self.now, actions: vec![Action::Update(record.into())] };
        if state.apply(version, &update).is_ok() { state } else { self.state.clone() }
    }

    pub(super) fn wishes<'i>(&self, inputs: &'i Inputs, node: Option<NodeId>) -> Wishes<'i> {
        let new_paths = compose_services(&self.state, &self.stack).into_iter().map(|service| {
            let old = self.before.service(service.id).into_iter();
            let old_paths = old.flat_map(|old| node_paths(&old.spec.task.container));
            let known = BTreeSet::from_iter(old_paths.map(|used| used.path));
            let paths = node_paths(&service.spec.task.container).filter(|used| {
                inputs.survey.paths.contains(&used.path) && !known.contains(&used.path)
            });
            (service.id, paths.collect())
        });
        Wishes {
            is_first: self.is_first(),
            node,
            sent: &inputs.volume_nodes,
            survey: &inputs.survey,
            new_paths: new_paths.collect(),
        }
    }

    /// The home for the stack's record.
    pub(super) fn home(&self) -> Home {
        let services = compose_services(&self.state, &self.stack);
        if services.is_empty() {
            return Home::default();
        }
        let mut home = self.stored().map(|stored| stored.home.clone()).unwrap_or_default();
        home.node = self.changes.home.or(home.node);
        home.readers.extend(self.changes.readers.clone());
        home.readers.retain(|name, _| {
            let reader = self.state.service_by_name(name);
            reader.is_some_and(|reader| node_paths(&reader.spec.task.container).next().is_some())
        });
        home
    }
}

/// Notes the selected nodes in the draft, with what the user should know about them.
pub(super) fn describe(draft: &mut Draft<'_>, wishes: &Wishes<'_>, sites: &Sites<'_>) {
    let state = draft.state.clone();
    // The names and nodes of other stacks are hidden from a deployer.
    let is_confined = draft.api.deployer.is_some();
    draft.changes.home = sites.home.as_ref().map(|(node, _)| *node);
    draft.changes.readers.clone_from(&sites.readers);
    if let Some((node, reason)) = &sites.home {
        let because = match reason {
            Reason::Requested => String::new(),
            Reason::Data => ", which has its data".to_owned(),
            Reason::Path(path) => format!(", which has {path}"),
            Reason::Docker => ", on which Docker has run it".to_owned(),
            Reason::Neighbor(_) if is_confined => String::new(),
            Reason::Neighbor(neighbor) => match &neighbor.shared {
                Shared::Path { path, .. } => {
                    format!(", where it shares {path} with {}", owner(neighbor.other))
                }
                Shared::Proxy { name } => format!(
                    ", where it shares a network and the proxy {name} with {}",
                    owner(neighbor.other)
                ),
            },
            Reason::Load => ", which has the fewest tasks of those that suit it".to_owned(),
        };
        let line = format!("Placing {} on node {}{because}", draft.stack, hostname(&state, *node));
        draft.changes.placement.push(line);
    }
    let reason = sites.home.as_ref().map(|(_, reason)| reason);
    let mut seen = BTreeSet::new();
    for (id, paths) in &wishes.new_paths {
        let Some(service) = state.service(*id) else { continue };
        let node = sites.services.get(id).copied();
        for used in paths.iter().filter(|used| seen.insert((&used.path, node))) {
            let is_shared = sites.neighbors.iter().any(
                |neighbor| matches!(&neighbor.shared, Shared::Path { path, .. } if *path == used.path),
            );
            let check = PathCheck { state: &state, wishes, service, used, is_shared, reason };
            if let Some(node) = node {
                check.run(draft, node);
            }
        }
    }
    if !is_confined {
        let is_one_directory =
            |path: &str| wishes.survey.is_everywhere(path) && !wishes.survey.has_copies(path);
        let mut neighbors = sites.neighbors.clone();
        neighbors.retain(|neighbor| match &neighbor.shared {
            Shared::Path { path, .. } => !is_one_directory(path),
            Shared::Proxy { .. } => true,
        });
        let node_of = |own: &Service| sites.services.get(&own.id).copied();
        draft.changes.warnings.extend(separations(&state, &neighbors, node_of));
    }
}

/// One warning for each other stack that would not see the files or the containers of this one.
pub(super) fn separations(
    state: &State,
    neighbors: &[Neighbor<'_>],
    node_of: impl Fn(&Service) -> Option<NodeId>,
) -> Vec<String> {
    let mut warnings = BTreeMap::new();
    for Neighbor { own, other, nodes, shared } in neighbors {
        let Some(node) = node_of(own).filter(|node| !nodes.contains(node)) else { continue };
        let effect = match shared {
            Shared::Path { is_written: false, .. } => continue,
            Shared::Path { path, .. } => format!("each has its own {path}"),
            Shared::Proxy { name } => {
                format!("the proxy {name} does not find the other one through docker.sock")
            }
        };
        warnings.entry(owner(other)).or_insert_with(|| {
            format!(
                "service {} gets node {}, but {} is on {}, so {effect}: `swarmctl stack move` \
                 brings them together",
                own.spec.name,
                hostname(state, node),
                other.spec.name,
                names(state, nodes)
            )
        });
    }
    warnings.into_values().collect()
}

fn owner(service: &Service) -> String {
    match service.spec.labels.get(STACK_LABEL) {
        Some(stack) => format!("stack {stack}"),
        None => format!("service {}", service.spec.name),
    }
}

/// Such as `node n1` or `nodes n1, n2`.
fn names(state: &State, nodes: &BTreeSet<NodeId>) -> String {
    let mut names = Vec::from_iter(nodes.iter().map(|id| hostname(state, *id)));
    names.sort();
    format!("{} {}", if names.len() == 1 { "node" } else { "nodes" }, names.join(", "))
}

/// Compares a new path of a service with the answers of the nodes.
struct PathCheck<'a> {
    state: &'a State,
    wishes: &'a Wishes<'a>,
    service: &'a Service,
    used: &'a NodePath,
    /// Whether another stack shows on which node the path is.
    is_shared: bool,
    /// Why a new stack gets its node.
    reason: Option<&'a Reason<'a>>,
}

impl PathCheck<'_> {
    fn run(&self, draft: &mut Draft<'_>, node: NodeId) {
        let Self { state, wishes, used, .. } = self;
        let Wishes { survey, is_first, .. } = wishes;
        let path = &used.path;
        let service = &self.service.spec.name;
        let name = hostname(state, node);
        let holders = survey.nodes_with(path);
        let silent = self.candidates(&survey.silent_nodes);
        if !silent.is_empty() {
            let problem = format!("cannot ask {} for {path}", names(state, &silent));
            if holders.is_empty() && *is_first && !self.is_shared {
                let problem = format!(
                    "{problem}, and no other node has it: try again when all nodes are ready, or \
                     select the stack's node with --node"
                );
                draft.problems.push(problem_of(Kind::Service, service, MOUNTS_FIELD, &problem));
                return;
            }
            draft.changes.warnings.push(format!("{problem}: service {service} uses node {name}"));
        }
        let Some(found) = survey.answers.get(&node) else { return };
        if holders.contains(&node) {
            let rivals = self.candidates(&holders);
            // The node of a stack that runs, or whose data exists, is no choice.
            let is_placed = !*is_first || matches!(self.reason, Some(Reason::Data));
            let is_open =
                rivals.len() > 1 && !is_placed && !self.is_shared && used.access != Access::Device;
            if is_open && survey.has_copies(path) && !self.is_monitoring() {
                let problem = format!(
                    "{} each have their own {path}, and service {service} uses that of {name}",
                    names(state, &rivals)
                );
                let remedy = "select another node with --node";
                draft.changes.risks.push(self.risk(RiskKind::SplitVolume, problem, remedy));
            }
        } else if !holders.is_empty() {
            // Each member of a set has its own directory, and a new member starts with an empty one.
            if used.access == Access::Write && !state.spread_set_of(self.service).is_empty() {
                return;
            }
            let problem = format!(
                "service {service} would start on node {name} without {path}, which is on {}",
                names(state, &holders)
            );
            let remedy = "copy it, or let the service run there";
            draft.changes.risks.push(self.risk(RiskKind::LeftData, problem, remedy));
        } else if found.paths.contains_key(path) {
            // The directory exists, and is empty.
        } else if used.is_created {
            let line = format!("Creating {path} on node {name}, because no node has files there");
            draft.changes.placement.push(line);
        } else {
            draft.changes.warnings.push(format!(
                "no node has {path}, so service {service} cannot start: add it to node {name}"
            ));
        }
    }

    /// Whether the service reads the path to watch its machine, so that any node has the right copy.
    fn is_monitoring(&self) -> bool {
        let is_of_kernel =
            |path: &Path| path == "/" || path.ends_with("proc") || path.ends_with("sys");
        let mut sources = self.service.spec.task.container.mounts.iter().filter_map(path_on_node);
        self.used.access == Access::Read
            && (Path::new(&self.used.path).starts_with("/var/log")
                || sources.any(|source| is_of_kernel(Path::new(&source))))
    }

    /// Those of the nodes among which the user has left a choice.
    fn candidates(&self, nodes: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let constraints = &self.service.spec.task.placement.constraints;
        let known = nodes.iter().filter_map(|id| self.state.node(*id));
        let allowed =
            known.filter(|node| self.wishes.node.is_none() && all_match(constraints, node));
        allowed.map(|node| node.id).collect()
    }

    fn risk(&self, kind: RiskKind, problem: String, remedy: &str) -> Risk {
        Risk::new(kind, &self.service.spec.name, &self.used.path, problem, remedy)
    }
}
