//! Dependencies between services: their existence, and the order of builds, starts and restarts.

use std::collections::{BTreeMap, BTreeSet};

use types::dependency::DependencyCondition;

use crate::context::Context;
use crate::origin;
use crate::project::Project;
use crate::service::Service;

impl Project {
    /// The services whose images must be built before that of `service`, in the order of building.
    ///
    /// # Errors
    /// If one of them cannot be built, or they need each other.
    pub fn build_bases<'a>(&'a self, service: &'a Service) -> Result<Vec<&'a Service>, String> {
        let mut order: Vec<&Service> = Vec::new();
        // Each service in the trail needs the image of the next one.
        let mut trail = vec![service];
        while let Some(&current) = trail.last() {
            // The bases of a service are the services that its `additional_contexts` name.
            let contexts = current.build.iter().flat_map(|build| &build.services);
            let mut bases = contexts.map(|(_context_name, base)| base);
            let Some(name) = bases.find(|name| order.iter().all(|done| done.name != **name)) else {
                // All bases of `current` are in the order, so it can follow them.
                order.extend(trail.pop());
                continue;
            };
            let error_message = |problem: &str| {
                let user = &current.name;
                format!("services.{user}.build.additional_contexts: service {name:?} {problem}")
            };
            match self.services.iter().find(|other| other.name == *name) {
                None => return Err(error_message("does not exist, or needs --profile")),
                Some(other) if other.build.is_none() => {
                    return Err(error_message("has no section build: use docker-image://IMAGE"));
                }
                Some(_) if trail.iter().any(|waiting| waiting.name == *name) => {
                    return Err(error_message("needs this image itself"));
                }
                Some(other) => trail.push(other),
            }
        }
        // The last entry is `service` itself.
        order.pop();
        Ok(order)
    }

    /// The services with each one after those that it depends on.
    pub fn start_order(&self) -> Vec<&Service> {
        self.start_levels().into_iter().flatten().collect()
    }

    /// Groups of services that can start together, after all groups before them.
    pub fn start_levels(&self) -> Vec<Vec<&Service>> {
        sort_for_start(&self.services).levels
    }

    /// The named services and all that they depend on, in start order. Without names, all services.
    pub fn with_dependencies(&self, names: &[String]) -> Vec<&Service> {
        let mut order = self.start_order();
        if names.is_empty() {
            return order;
        }
        let mut needed: BTreeSet<&str> = names.iter().map(String::as_str).collect();
        // In reverse, a service comes before its dependencies, so one pass finds indirect ones too.
        for service in order.iter().rev() {
            if needed.contains(service.name.as_str()) {
                needed.extend(service.all_dependencies());
            }
        }
        order.retain(|service| needed.contains(service.name.as_str()));
        order
    }
}

struct StartOrder<'s> {
    /// Groups of services that can start together.
    levels: Vec<Vec<&'s Service>>,
    /// By name, the services that can never start, because they are in a cycle or depend on one.
    blocked: BTreeMap<&'s str, &'s Service>,
}

/// Sorts services topologically. No service waits for one that is missing or not enabled.
fn sort_for_start(services: &[Service]) -> StartOrder<'_> {
    let names: BTreeSet<&str> = services.iter().map(|service| service.name.as_str()).collect();
    // For each service, by its index, the names of the services that it still waits for.
    let mut waiting: Vec<BTreeSet<&str>> = vec![];
    let mut dependents: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (index, service) in services.iter().enumerate() {
        let dependencies: BTreeSet<&str> =
            service.all_dependencies().filter(|name| names.contains(name)).collect();
        for name in &dependencies {
            dependents.entry(name).or_default().push(index);
        }
        waiting.push(dependencies);
    }
    let mut levels = vec![];
    let mut ready: BTreeSet<usize> =
        (0..services.len()).filter(|index| waiting[*index].is_empty()).collect();
    while !ready.is_empty() {
        let level: Vec<&Service> = ready.iter().map(|index| &services[*index]).collect();
        ready.clear();
        for service in &level {
            for index in dependents.get(service.name.as_str()).into_iter().flatten() {
                waiting[*index].remove(service.name.as_str());
                if waiting[*index].is_empty() {
                    ready.insert(*index);
                }
            }
        }
        levels.push(level);
    }
    let rest = services.iter().zip(&waiting).filter(|(_, awaited)| !awaited.is_empty());
    let blocked = rest.map(|(service, _)| (service.name.as_str(), service)).collect();
    StartOrder { levels, blocked }
}

/// The service in `SERVICE[:SUFFIX]`, which is the syntax of `links` and `volumes_from`.
fn service_name(reference: &str) -> &str {
    reference.split_once(':').map_or(reference, |(service, _)| service)
}

impl Service {
    /// Names of the services in whose namespaces it runs.
    pub fn namespace_owners(&self) -> impl Iterator<Item = &str> {
        let local = &self.local;
        [&local.network_of, &local.pid_of, &local.ipc_of].into_iter().filter_map(Option::as_deref)
    }

    /// Names of the services whose namespaces, links or volumes it uses. Its containers are
    /// replaced whenever theirs are.
    pub fn references(&self) -> impl Iterator<Item = &str> {
        let references = self.local.spec.links.iter().chain(&self.local.spec.volumes_from);
        self.namespace_owners().chain(references.map(|reference| service_name(reference)))
    }

    /// Whether it restarts when another service is restarted or replaced.
    pub fn restarts_with(&self, other: &str) -> bool {
        let restarting = self.dependencies().iter().filter(|dependency| dependency.restart);
        let explicit = restarting.map(|dependency| dependency.service.as_str());
        let linked = self.local.spec.links.iter().map(|link| service_name(link));
        explicit.chain(linked).chain(self.namespace_owners()).any(|name| name == other)
    }

    /// Names of all services that must start before it, also for another reason than `depends_on`.
    fn all_dependencies(&self) -> impl Iterator<Item = &str> {
        let explicit = self.dependencies().iter().map(|dependency| dependency.service.as_str());
        explicit.chain(self.references())
    }
}

/// Reports dependencies that can never be fulfilled, and removes those on missing or blocked
/// services. Docker's rules only warn of these, as `docker stack deploy` ignores `depends_on`.
pub(crate) fn check_and_prune_dependencies(context: &Context, project: &mut Project) {
    let only_warns = !context.follows_compose();
    let locate = |service: &Service, name: &str| {
        origin::locate(&project.tree, &["services", &service.name, "depends_on", name], Some(name))
    };
    let reject = |service: &Service, name: &str, message: String| {
        context.error_at(&locate(service, name), message);
    };
    let reject_or_warn = |service: &Service, name: &str, message: String| {
        if only_warns {
            context.warning_at(&locate(service, name), format!("it has no effect: {message}"));
        } else {
            reject(service, name, message);
        }
    };
    let services = &project.services;
    let mut absent = BTreeSet::new();
    for service in services {
        for dependency in service.dependencies() {
            let name = &dependency.service;
            match services.iter().find(|other| other.name == *name) {
                Some(other) => {
                    // Docker expresses a disabled health check as the test `NONE`.
                    let healthcheck = other.spec.task.container.healthcheck.as_ref();
                    let is_disabled = healthcheck.is_some_and(|check| check.test == ["NONE"]);
                    let needs_check =
                        dependency.required && dependency.condition == DependencyCondition::Healthy;
                    if needs_check && is_disabled {
                        let problem = "has no health check: use service_started";
                        reject(service, name, format!("service {name:?} {problem}"));
                    }
                }
                None if !dependency.required => {}
                None if project.has_service(name) => {
                    let problem = "belongs to a profile that is not enabled: use --profile";
                    reject(service, name, format!("service {name:?} {problem}"));
                }
                None => {
                    let message = format!("service {name:?} does not exist");
                    reject_or_warn(service, name, message);
                    absent.insert(name.clone());
                }
            }
        }
    }
    let blocked = sort_for_start(services).blocked;
    if let Some((service, trail)) = find_cycle(&blocked) {
        let mut message = format!("services wait for each other: {}", trail.join(" -> "));
        if only_warns {
            let names: Vec<&str> = blocked.keys().copied().collect();
            message += &format!(", so none waits for {}", names.join(", "));
        }
        // The trail starts and ends with `service`, so it has at least two names.
        let first_dependency = trail[1];
        reject_or_warn(service, first_dependency, message);
    }
    let blocked_names: BTreeSet<String> = blocked.into_keys().map(str::to_owned).collect();
    for service in &mut project.services {
        service.spec.depends_on.retain(|dependency| {
            !absent.contains(&dependency.service) && !blocked_names.contains(&dependency.service)
        });
    }
}

/// A service that waits for itself, and the names that lead from it back to it.
fn find_cycle<'s>(blocked: &BTreeMap<&'s str, &'s Service>) -> Option<(&'s Service, Vec<&'s str>)> {
    let mut service = *blocked.values().next()?;
    // Each service in `blocked` waits for another one in it, so this walk must repeat a service.
    let mut trail: Vec<&str> = vec![];
    while !trail.contains(&service.name.as_str()) {
        trail.push(&service.name);
        service = service.all_dependencies().find_map(|name| blocked.get(name).copied())?;
    }
    let start = trail.iter().position(|name| *name == service.name)?;
    trail.push(&service.name);
    Some((service, trail.split_off(start)))
}
