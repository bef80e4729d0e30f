//! The names under which the services of a stack reach each other.
//!
//! On one machine, the alias of a link such as `db:mysql` only exists for the service that has the
//! link. The names of a swarm belong to networks, so `mysql` becomes an alias of `db` on the
//! networks that both services use.

use std::collections::BTreeMap;

use types::ServiceSpec;

use crate::context::Context;
use crate::names::is_alias;
use crate::origin;
use crate::project::Project;
use crate::references::Link;

/// Adds the alias of each link to its target, or warns why that is not possible.
pub(crate) fn apply_links(context: &Context, project: &mut Project) {
    let mut names = Names::new(project, &context.input.deployed.services);
    for user in 0..project.services.len() {
        for link in std::mem::take(&mut project.services[user].links) {
            if let Err(problem) = names.add(project, user, &link) {
                context.warning_at(&link.origin, format_args!("it has no effect: {problem}"));
            }
        }
    }
}

/// The names in a stack. A service is identified by its index in the project.
struct Names<'a> {
    by_key: BTreeMap<String, usize>,
    /// The service that has a name, by the key of the network and the name in lowercase.
    owners: BTreeMap<(String, String), usize>,
    deployed: BTreeMap<&'a str, &'a ServiceSpec>,
}

impl<'a> Names<'a> {
    fn new(project: &Project, deployed: &'a [ServiceSpec]) -> Self {
        let mut owners = BTreeMap::new();
        for (index, service) in project.services.iter().enumerate() {
            let full_name = project.service_name(&service.name);
            let own = [&service.name, &full_name, &service.spec.task.container.hostname];
            for attachment in &service.networks {
                let aliases = attachment.aliases.iter().chain(&attachment.container_name_alias);
                for name in aliases.chain(own) {
                    owners.insert((attachment.network.clone(), name.to_lowercase()), index);
                }
            }
        }
        let deployed = deployed.iter().map(|spec| (spec.name.as_str(), spec)).collect();
        Self { by_key: project.service_indexes(), owners, deployed }
    }

    fn add(&mut self, project: &mut Project, user: usize, link: &Link) -> Result<(), String> {
        let Link { service, alias, .. } = link;
        let Some(&target) = self.by_key.get(service) else {
            return Err(format!("service {service:?} does not exist, or needs --profile"));
        };
        let networks_of = |index: usize| -> Vec<String> {
            project.services[index].networks.iter().map(|used| used.network.clone()).collect()
        };
        let key = |network: &String| (network.clone(), alias.to_lowercase());
        let mut networks = networks_of(user);
        let mut owners = networks.iter().filter_map(|network| self.owners.get(&key(network)));
        if let Some(other) = owners.find(|owner| **owner != target) {
            let other = &project.services[*other].name;
            return Err(format!("{alias:?} leads to service {other:?}: use another alias"));
        }
        let of_target = networks_of(target);
        networks.retain(|network| of_target.contains(network) && project.has_names(network));
        if networks.is_empty() {
            return Err("connect both services to the same network".to_owned());
        }
        networks.retain(|network| !self.owners.contains_key(&key(network)));
        if networks.is_empty() {
            return Ok(());
        }
        if !is_alias(alias) {
            return Err(format!("{alias:?} is not a valid DNS name"));
        }
        if self.would_change_deployed(project, user, link) {
            return Err(format!(
                "service {service:?} runs without this name: add {alias:?} to the \"aliases\" of \
                 its network, which restarts it"
            ));
        }
        for attachment in &mut project.services[target].networks {
            if networks.contains(&attachment.network) {
                attachment.aliases.push(alias.clone());
                self.owners.insert(key(&attachment.network), target);
            }
        }
        Ok(())
    }

    /// Docker ignores links, so stored stacks can have both services without the alias. The same
    /// files must not restart the target then, which is usually a database.
    fn would_change_deployed(&self, project: &Project, user: usize, link: &Link) -> bool {
        let deployed = |key: &str| self.deployed.get(project.service_name(key).as_str()).copied();
        let lacks_alias = |spec: &ServiceSpec| {
            !spec.task.networks.iter().any(|network| network.aliases.contains(&link.alias))
        };
        !project.is_compose_stack()
            && deployed(&project.services[user].name).is_some()
            && deployed(&link.service).is_some_and(lacks_alias)
    }
}

/// Adds the other names that Docker Compose resolves, and warns of names that DNS cannot have.
pub(crate) fn add_compose_names(context: &Context, project: &mut Project) {
    let mut services = std::mem::take(&mut project.services);
    for service in &mut services {
        let key = &service.name;
        for attachment in &mut service.networks {
            for name in attachment.aliases.iter().chain([key]).filter(|name| !is_alias(name)) {
                let origin = origin::locate(&project.tree, &["services", key], None);
                let valid = project.service_name(key);
                let message = format!("{name:?} is not a valid DNS name: connect to {valid}");
                context.warning_at(&origin, message);
            }
            if service.container_name.is_none() {
                attachment.container_name_alias = Some(project.generated_name(key, 1));
            }
            // Nodes resolve `SERVICE.NETWORK`, but they only know the derived name of a network.
            let network = project.object_name(&project.networks, &attachment.network);
            if network != project.network_name(&attachment.network) {
                attachment.aliases.push(format!("{key}.{network}"));
            }
        }
    }
    project.services = services;
}
