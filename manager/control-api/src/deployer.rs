//! Confines deployers to their stacks. For all other callers, these checks succeed at once.
//!
//! Reads need no check, because [`ControlApi::state`] lacks the services of others. A change is
//! compared with the [allow-list](allow_list) three times:
//!
//! ```text
//! request   before any registry is contacted, and before errors could describe others' objects
//! stored    so a stack to which an operator has added privileges is closed to deployers
//! planned   the result of a deployment or rollback, with the totals of all stacks of the deployer
//! ```

mod additions;
mod allow_list;
mod exec;
mod firewall;
mod grants;

use std::collections::BTreeSet;
use std::sync::Arc;

use oci::Digest;
use store::{Kind, State};
use types::blocked::BLOCKED_LABEL;
use types::deployer::{Confinement, MANAGERS};
use types::image::{ImageName, Reference};
use types::node::{Availability, NodeDescription, NodeImage, NodeState};
use types::one_off::owning_stack;
use types::risk::Risk;
use types::service::{ServiceMode, Spelling};
use types::stack::STACK_LABEL;
use types::{Labels, Node, NodeRole, ServiceSpec, StackSpec};

pub(crate) use self::additions::restart_warning;
use self::allow_list::AllowList;
pub(crate) use self::allow_list::Stage;
pub(crate) use self::grants::{needs_managers, release_earlier};
use crate::service::stack_services;
use crate::{ContainerTarget, ControlApi, Error};

/// The operations that also show the stacks that a deployer only reads. None changes anything,
/// enters a container or returns data of a volume. `Watch` is that of events.
pub(crate) const READING: &str = "GetService GetTask ListBackups ListDeployments ListFailingRoutes \
    ListRoutes ListServices ListTasks ServiceLogs Watch WatchRequests WatchService WatchStack";

/// Limits for all stacks of a deployer together.
const TASKS_MAX: u64 = 100;
const PORTS_MAX: u64 = 100;
const CONTENTS_MAX: u64 = 100;

/// The effects of a deployer's additions on the services that have run without them.
#[derive(Default)]
pub(crate) struct Takeover {
    pub(crate) risks: Vec<Risk>,
    pub(crate) warnings: Vec<String>,
}

impl ControlApi {
    /// The stacks and grants of the caller, if it is a deployer.
    pub fn confinement(&self) -> Option<&Confinement> {
        self.deployer.as_deref()
    }

    /// The error is the same whether or not the stack exists.
    pub(crate) fn check_own_stack(&self, name: &str) -> Result<(), Error> {
        let Some(deployer) = &self.deployer else { return Ok(()) };
        if deployer.has_stack(name) && !self.has_namesake(name) {
            return self.check_masked(name);
        }
        let own = if deployer.stacks.is_empty() { "none" } else { &deployer.stacks.join(", ") };
        let advice = if deployer.may_read(name) { ", and only reads this one" } else { "" };
        let problem = format!("this deployer cannot use stack {name}: it has {own}{advice}");
        Err(Error::Precondition(problem))
    }

    /// Like [`Self::check_own_stack`], but also accepts the stacks that the caller only reads.
    pub(crate) fn check_readable_stack(&self, name: &str) -> Result<(), Error> {
        let Some(deployer) = &self.deployer else { return Ok(()) };
        if deployer.may_read(name) && !self.has_namesake(name) {
            return self.check_masked(name);
        }
        let problem = format!("this deployer cannot use stack {name} without --allow read={name}");
        Err(Error::Precondition(problem))
    }

    /// Unmasked data is only for the keys that could copy it themselves.
    pub(crate) fn check_masked(&self, name: &str) -> Result<(), Error> {
        let state = self.store.state();
        match self.deployer.as_ref().zip(state.unmasked_source(name)) {
            Some((deployer, source)) if !deployer.has_stack(source) => Err(Error::Precondition(
                format!("stack {name} is closed until its job has masked a copy: ask an operator"),
            )),
            Some(_) | None => Ok(()),
        }
    }

    /// The confinement with which a node saves volumes. It lacks the stacks that are closed to it.
    pub fn confinement_for_saving(&self) -> Option<Confinement> {
        let mut deployer = self.confinement()?.clone();
        let state = self.store.state();
        let mut own = Vec::from_iter(state.stacks().map(|stack| stack.name.clone()));
        own.retain(|name| deployer.has_stack(name));
        if own.extract_if(.., |name| self.check_masked(name).is_err()).count() > 0 {
            deployer.stacks = own;
        }
        Some(deployer)
    }

    /// The store ignores the case of names, so `shop` could find the history of `Shop`.
    fn has_namesake(&self, name: &str) -> bool {
        self.store.state().stack_by_name(name).is_some_and(|old| old.name != name)
    }

    /// A change does not find a service that the caller only reads. Returns the real reason then.
    #[must_use]
    pub fn explain(&self, error: Error) -> Error {
        let (false, Error::NotFound { key, .. }) = (self.only_reads, &error) else { return error };
        let state = Self { only_reads: true, ..self.clone() }.state();
        let service = crate::key::service(&state, key).ok();
        let stack = service.and_then(|service| owning_stack(&service.spec.labels));
        stack.and_then(|stack| self.check_own_stack(stack).err()).unwrap_or(error)
    }

    /// Adds the settings that the services of a deployer must have, and checks its request.
    pub(crate) fn confine_request(&self, spec: &mut StackSpec) -> Result<Takeover, Error> {
        let state = self.store.state();
        let Some(deployer) = &self.deployer else {
            keep_additions(&state, spec);
            return Ok(Takeover::default());
        };
        self.check_own_stack(&spec.name)?;
        let stored =
            |name: &str| state.service_by_name(name).filter(|old| deployer.owns(&old.spec.labels));
        let mut takeover = Takeover::default();
        for service in &mut spec.services {
            if let Some(old) = stored(&service.name) {
                takeover.risks.extend(additions::memory_risk(old, &service.task));
                takeover.warnings.extend(restart_warning(old));
            }
            // Docker's clients would show this text instead of the settings, and write it back.
            service.spelling = Spelling::default();
            additions::add(deployer, &spec.name, Arc::make_mut(&mut service.task));
        }
        firewall::add_labels(deployer, spec);
        let mut list = AllowList::new(deployer, &state, &spec.name, Stage::Request(spec));
        spec.networks.iter().for_each(|network| list.check_network(network));
        spec.secrets.iter().for_each(|secret| list.check_content(Kind::Secret, &secret.spec));
        spec.configs.iter().for_each(|config| list.check_content(Kind::Config, &config.spec));
        for service in &spec.services {
            list.check_service(service);
            if let Some(old) = stored(&service.name)
                && let Some(problem) =
                    additions::placement_problem(deployer, &state, old, &service.task)
            {
                list.add_problem("Placement", "", problem);
            }
        }
        list.finish().map(|()| takeover)
    }

    /// Confines a spec to which a deployer returns, and which an operator may have deployed.
    pub(crate) fn confine_earlier(&self, state: &State, stack: &str, spec: &mut ServiceSpec) {
        let Some(deployer) = &self.deployer else { return };
        let task = Arc::make_mut(&mut spec.task);
        additions::add_to_earlier(state, stack, task);
        // A version with a weaker label has needed a grant, so it is refused instead.
        if !task.container.labels.contains_key(BLOCKED_LABEL) {
            deployer.blocked().add_to(&mut task.container.labels);
        }
    }

    /// The obstacles and risks that a new deployer will meet in the stacks that already run.
    #[must_use]
    pub fn takeover_warnings(&self, deployer: &Confinement) -> Vec<String> {
        let state = self.store.state();
        let mut warnings = vec![];
        let mut stacks = BTreeSet::new();
        for service in state.services().filter(|service| deployer.owns(&service.spec.labels)) {
            let ServiceSpec { name, labels, task, .. } = &service.spec;
            // A one-off job lacks this label, and is never deployed.
            let Some(stack) = labels.get(STACK_LABEL) else { continue };
            if stacks.insert(stack)
                && let Err(error) = check_stack(deployer, &state, stack, Stage::Stored)
            {
                warnings.push(format!("this deployer can only read stack {stack}: {error}"));
            }
            let problem = additions::placement_problem(deployer, &state, service, task);
            warnings.extend(problem.map(|problem| format!("service {name}: {problem}")));
            warnings.extend(additions::memory_risk(service, task).map(|risk| risk.to_string()));
            warnings.extend(restart_warning(service));
        }
        let totals = check_totals(deployer, &state, Unlimited::GetsDefault);
        warnings.extend(totals.err().map(|error| error.to_string()));
        warnings
    }

    /// Fails if the stored stack is not the deployer's, or has something that it cannot use.
    pub(crate) fn check_open_stack(&self, state: &State, name: &str) -> Result<(), Error> {
        let Some(deployer) = &self.deployer else { return Ok(()) };
        self.check_own_stack(name)?;
        check_stack(deployer, state, name, Stage::Stored).map_err(|error| {
            Error::Precondition(format!(
                "only an operator can change stack {name}, because it has settings that this \
                 deployer lacks: {error}"
            ))
        })
    }

    /// Checks the state that a change of a stack would produce.
    pub(crate) fn check_planned_stack(
        &self,
        state: &State,
        name: &str,
        stage: Stage<'_>,
    ) -> Result<(), Error> {
        let Some(deployer) = &self.deployer else { return Ok(()) };
        check_stack(deployer, state, name, stage)?;
        for service in stack_services(state, name) {
            firewall::check(deployer, &service.spec.name, &service.spec.task)?;
        }
        check_totals(deployer, state, Unlimited::Stays)
    }

    /// The node on which a deployer builds. Unless it has `requested` one, it is always the same,
    /// so that its cache is reused.
    pub fn find_build_node(&self, requested: Option<&str>) -> Result<ContainerTarget, Error> {
        let deployer = self.deployer.clone().unwrap_or_default();
        let requested = requested.map(|key| self.find_node(key)).transpose()?;
        let is_eligible = |node: &&Arc<Node>| {
            let is_worker = node.spec.role == NodeRole::Worker && node.manager_status.is_none();
            (is_worker || deployer.has(MANAGERS))
                && node.status.state == NodeState::Ready
                && node.spec.availability == Availability::Active
                && requested.as_ref().is_none_or(|target| target.node == node.id)
        };
        let rank =
            |node: &&Arc<Node>| Digest::of(format!("{} {:?}", node.id, deployer.stacks).as_bytes());
        let state = self.store.state();
        let node = state.nodes().filter(is_eligible).min_by_key(rank).ok_or_else(|| {
            let problem = "a deployer builds on an active worker, or with the grant managers on \
                           any active node, and none was found";
            Error::Precondition(problem.to_owned())
        })?;
        Ok(ContainerTarget { node: node.id, task: None })
    }

    /// Finds a node to which this deployer may send the files of a project. Unlike that of a build,
    /// it can be paused or drained, because it may still have the volume.
    pub fn find_files_node(&self, key: &str) -> Result<ContainerTarget, Error> {
        let target = self.find_node(key)?;
        let state = self.store.state();
        let is_worker = state.node(target.node).is_some_and(|node| {
            node.spec.role == NodeRole::Worker && node.manager_status.is_none()
        });
        if is_worker || self.deployer.as_ref().is_some_and(|deployer| deployer.has(MANAGERS)) {
            return Ok(target);
        }
        let problem = "a deployer needs the grant managers to send files to a manager";
        Err(Error::Precondition(problem.to_owned()))
    }
}

/// Keeps the additions of the stack's deployers in the request of an operator.
fn keep_additions(state: &State, request: &mut StackSpec) {
    let stack = &request.name;
    let clients = state.cluster().into_iter().flat_map(|cluster| cluster.access.clients.values());
    let deployers = clients.filter_map(|client| client.confinement.as_ref());
    for deployer in deployers.filter(|deployer| deployer.has_stack(stack)) {
        for spec in &mut request.services {
            let Some(stored) = state.service_by_name(&spec.name) else { continue };
            // The additions could defeat a setting that only operators have, such as a node's network.
            let mut list = AllowList::new(deployer, state, stack, Stage::Stored);
            list.check_task(&spec.task);
            if list.finish().is_ok() {
                additions::keep(
                    deployer,
                    state,
                    stack,
                    &stored.spec.task,
                    Arc::make_mut(&mut spec.task),
                );
            }
        }
    }
}

fn check_stack(
    deployer: &Confinement,
    state: &State,
    stack: &str,
    stage: Stage<'_>,
) -> Result<(), Error> {
    let is_own = |labels: &Labels| labels.get(STACK_LABEL).is_some_and(|label| label == stack);
    let mut list = AllowList::new(deployer, state, stack, stage);
    for network in state.networks().filter(|network| is_own(&network.spec.labels)) {
        list.check_network(&network.spec);
    }
    for secret in state.secrets().filter(|secret| is_own(&secret.spec.labels)) {
        list.check_content(Kind::Secret, &secret.spec);
    }
    for config in state.configs().filter(|config| is_own(&config.spec.labels)) {
        list.check_content(Kind::Config, &config.spec);
    }
    for service in stack_services(state, stack) {
        list.check_service(&service.spec);
        // A deployer can make an update fail, and so return to the version before it.
        if let Some(fallback) = service.fallback().filter(|_| matches!(stage, Stage::Stored)) {
            list.check_service(fallback);
        }
    }
    list.finish()
}

/// How a service counts to which an operator has given no memory limit.
#[derive(Clone, Copy)]
enum Unlimited {
    Stays,
    /// The totals are those after the deployer has deployed it.
    GetsDefault,
}

fn check_totals(deployer: &Confinement, state: &State, unlimited: Unlimited) -> Result<(), Error> {
    let node_count = state.nodes().count() as u64;
    let mut tasks = 0_u64;
    let mut memory_bytes = 0_u64;
    let mut nano_cpus = 0_u64;
    let mut ports = 0;
    for service in state.services().filter(|service| deployer.owns(&service.spec.labels)) {
        let spec = &service.spec;
        let latest_task =
            || state.tasks_of_service(service.id).max_by_key(|task| task.meta.creation());
        let is_finished_command = spec.task.is_one_off()
            && latest_task().is_some_and(|task| task.status.state.is_terminal());
        let count = match spec.mode {
            _ if is_finished_command => 0,
            ServiceMode::Replicated { replicas } => {
                replicas.max(spec.autoscale().map_or(0, |autoscale| autoscale.max))
            }
            ServiceMode::ReplicatedJob { total_completions, .. } => total_completions,
            ServiceMode::Global {} | ServiceMode::GlobalJob {} => node_count,
        };
        // A service without tasks also takes addresses and ports.
        tasks = tasks.saturating_add(count.max(1));
        ports += spec.endpoint.ports.len();
        let limit = match (spec.task.resources.limits.memory_bytes, unlimited) {
            (0, Unlimited::GetsDefault) => additions::MEMORY_BYTES_DEFAULT,
            (bytes, _) => bytes,
        };
        memory_bytes = memory_bytes.saturating_add(count.saturating_mul(limit));
        let reserved = count.saturating_mul(spec.task.resources.reservations.nano_cpus);
        nano_cpus = nano_cpus.saturating_add(reserved);
    }
    let networks = state.networks().filter(|network| deployer.owns(&network.spec.labels)).count();
    let contents = state.secrets().filter(|secret| deployer.owns(&secret.spec.labels)).count()
        + state.configs().filter(|config| deployer.owns(&config.spec.labels)).count();
    for (count, limit, what) in [
        (tasks, TASKS_MAX, "tasks"),
        (ports as u64, PORTS_MAX, "published ports"),
        (networks as u64, deployer.networks_max(), "networks (see the grant max-networks=NUMBER)"),
        (contents as u64, CONTENTS_MAX, "secrets and configs"),
    ] {
        if count > limit {
            return Err(Error::Precondition(format!(
                "the stacks of this deployer would have {count} {what}, but the limit is {limit}"
            )));
        }
    }
    if nano_cpus > deployer.nano_cpus() {
        let needed = types::cpus::decimal(nano_cpus);
        return Err(Error::Precondition(format!(
            "this deployer's tasks would reserve {needed} processors: lower \
             deploy.resources.reservations.cpus, or the grant cpus={needed} would allow it"
        )));
    }
    if memory_bytes > deployer.memory_bytes() {
        let needed = memory_bytes.div_ceil(1 << 20);
        return Err(Error::Precondition(format!(
            "the memory limits of this deployer's tasks would add up to {needed} MiB, but it has \
             {} MiB: lower deploy.resources.limits.memory, or the grant memory={needed}m would \
             allow it",
            deployer.memory_bytes() >> 20
        )));
    }
    Ok(())
}

/// A node without its volumes, and with only the deployer's images, because a digest gives access
/// to an image. `visible` is the state with only the deployer's services.
pub(crate) fn visible_part(deployer: &Confinement, visible: &State, node: &Node) -> Arc<Node> {
    let is_own_name = |name: &String| {
        name.parse::<Reference>().is_ok_and(|name| deployer.stack_of_image(&name).is_some())
    };
    let is_used = |image: &NodeImage| {
        visible.services().any(|service| match service.spec.task.container.image.value() {
            Ok(ImageName::Reference(used)) => {
                image.digests.iter().any(|digest| used.digest() == Some(digest))
            }
            Ok(ImageName::Id(_)) | Err(_) => false,
        })
    };
    let mut node = node.clone();
    // Only deployments and builds need the labels, platforms and sizes of machines.
    if deployer.stacks.is_empty() {
        node.spec.labels.clear();
        node.description = node.description.map(|description| NodeDescription {
            hostname: description.hostname,
            engine_version: description.engine_version,
            feature_level: description.feature_level,
            ..NodeDescription::default()
        });
    }
    if let Some(description) = &mut node.description {
        description.images.retain_mut(|image| {
            image.names.retain(is_own_name);
            !image.names.is_empty() || is_used(image)
        });
        description.used_paths.clear();
        description.volumes.clear();
        description.removed_volumes.clear();
        description.given_up_volumes.clear();
        description.pruned_volumes.clear();
        description.shared_paths.clear();
        description.missing_volumes.clear();
        description.unlisted_volumes.clear();
        description.volume_moves.clear();
    }
    Arc::new(node)
}

#[cfg(test)]
mod tests;
