//! Turns the top-level key `x-swarm` into the labels of services.
//!
//! ```text
//! x-swarm:
//!   route: photos.example.com    the service with a published port gets `swarm.route` in its place
//!   backup: every=1h             the services that write data get `swarm.backup`
//!   after-copy: mask             this service becomes a job, and gets `swarm.after-copy`
//! ```

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use types::ServiceSpec;
use types::backup::PathRefusal;
use types::container_spec::MountKind;
use types::dependency::DependencyCondition;
use types::network::{Protocol, PublishedPort};
use types::route::Route;
use types::service::ServiceMode;
use types::service::labels::{self, BACKUP, BACKUP_IF_UNNAMED};
use types::task::RestartCondition;
use types::update::UpdateConfig;
use types::volume_layout::is_data_path;

use crate::context::Context;
use crate::fields::{Fields, Item, STACK_KEY, has_stack_settings};
use crate::problem::Origin;
use crate::project::Project;
use crate::service::Service;

/// Proxies listen on these ports of all nodes, so a service with a route cannot publish them.
const PROXY_PORTS: [u16; 2] = [80, 443];

/// The setting `backup`.
pub(crate) struct Schedule {
    text: String,
    origin: Origin,
}

/// Gives the services their routes, and returns the schedule for [`schedule_backups`].
pub(crate) fn read(root: &mut Fields, services: &mut [Service]) -> Option<Schedule> {
    if root.item.context.is_local() {
        return None;
    }
    let mut fields = root.get(STACK_KEY).filter(|item| has_stack_settings(item.node))?.fields()?;
    add_routes(&fields.items_or_text("route"), services);
    if let Some(index) = fields.parse("after-copy", |name| index_of(name, services)) {
        let spec = &mut services[index].spec;
        spec.labels.insert(labels::AFTER_COPY.to_owned(), "true".to_owned());
        spec.mode = ServiceMode::ReplicatedJob { max_concurrent: 1, total_completions: 1 };
        spec.update_config = UpdateConfig::default();
        Arc::make_mut(&mut spec.task).restart_policy.condition = RestartCondition::None;
    }
    let schedule =
        fields.parse("backup", |text| labels::check(BACKUP, text).map(|()| text.trim().to_owned()));
    let origin = fields.item.origin();
    fields.report_unknown_keys();
    schedule.map(|text| Schedule { text, origin })
}

fn add_routes(items: &[Item], services: &mut [Service]) {
    let mut replaced = BTreeSet::new();
    for item in items {
        for text in item.text().unwrap_or_default().split_whitespace() {
            let Some((index, route)) = item.ok_or_report(text, parse_route(text, services)) else {
                continue;
            };
            if route.redirect.is_none() {
                replaced.insert((index, route.port));
            }
            let label = services[index].spec.labels.entry(labels::ROUTE.to_owned()).or_default();
            *label = format!("{label} {route}").trim().to_owned();
        }
    }
    // Several routes can lead to one port, so it stays until all have found it.
    for (index, target) in replaced {
        services[index].spec.endpoint.ports.retain(|port| {
            !is_tcp(port)
                || (port.target_port != target && !PROXY_PORTS.contains(&port.published_port))
        });
    }
}

fn is_tcp(port: &PublishedPort) -> bool {
    port.protocol == Protocol::Tcp
}

/// A route with the index of its service. Published ports supply what its options do not name.
fn parse_route(text: &str, services: &[Service]) -> Result<(usize, Route), String> {
    let (named, options): (Vec<_>, Vec<_>) =
        text.split(',').partition(|part| part.starts_with("service="));
    let mut route: Route = options.join(",").parse()?;
    let has_port = options.iter().any(|part| part.to_ascii_lowercase().starts_with("port="));
    let index = match named[..] {
        [] => None,
        [option] => Some(index_of(option.trim_start_matches("service="), services)?),
        _ => return Err("option service is there twice".to_owned()),
    };
    if route.redirect.is_some() {
        let with_route = || services.iter().position(|service| service.spec.has_routes());
        let problem = "a redirect must follow another route, or have the option service=NAME";
        return Ok((index.or_else(with_route).ok_or(problem)?, route));
    }
    let mut published = BTreeSet::new();
    for (position, service) in services.iter().enumerate() {
        let ports = service.spec.endpoint.ports.iter().filter(|port| is_tcp(port));
        published.extend(ports.map(|port| (position, port.target_port)));
    }
    let matching = published.iter().copied().filter(|(position, port)| {
        index.is_none_or(|index| index == *position) && (!has_port || *port == route.port)
    });
    match (&Vec::from_iter(matching)[..], index) {
        (&[(position, port)], _) => {
            route.port = port;
            Ok((position, route))
        }
        ([], Some(index)) if has_port => Ok((index, route)),
        ([], _) if published.is_empty() || index.is_some() => {
            Err("no published port shows its target: add service=NAME and port=NUMBER".to_owned())
        }
        _ => {
            let choices = published.iter().map(|(position, port)| {
                format!("service={},port={port}", services[*position].name)
            });
            let choices = Vec::from_iter(choices).join(" or ");
            Err(format!("select the service and the port in its container, such as {choices}"))
        }
    }
}

fn index_of(name: &str, services: &[Service]) -> Result<usize, String> {
    services.iter().position(|service| service.name == name).ok_or_else(|| {
        let names = Vec::from_iter(services.iter().map(|service| service.name.as_str()));
        format!("there is no service {name:?}: use one of {}", names.join(", "))
    })
}

/// Gives the schedule to enough services that all written data is saved. Those with the most data
/// come first, so that a snapshot has as much as possible from one moment.
pub(crate) fn schedule_backups(context: &Context, project: &mut Project, schedule: &Schedule) {
    if schedule.text.is_empty() {
        for service in &mut project.services {
            service.spec.labels.entry(BACKUP.to_owned()).or_default();
        }
        return;
    }
    let specs =
        Vec::from_iter(project.services.iter().map(|service| project.service_spec(service)));
    let dependencies = specs.iter().flat_map(|spec| &spec.depends_on);
    let migrations: BTreeSet<_> = dependencies
        .filter(|dependency| dependency.condition == DependencyCondition::Completed)
        .map(|dependency| &dependency.service)
        .collect();
    let mut saved = BTreeSet::new();
    let mut candidates = vec![];
    for (index, spec) in specs.iter().enumerate() {
        if spec.backup().is_some() {
            saved.extend(written_data(spec));
        } else if !spec.labels.contains_key(BACKUP)
            && spec.mode.replicas().is_some()
            && !migrations.contains(&spec.name)
        {
            candidates.push((index, written_data(spec)));
        }
    }
    // A service that does not always restart may only prepare the data, and then has no task to save.
    let may_end =
        |index: usize| specs[index].task.restart_policy.condition != RestartCondition::Any;
    candidates
        .sort_by_key(|(index, data)| (may_end(*index), Reverse(data.len()), &specs[*index].name));
    // A stopped service keeps its schedule, but must not be the only one that saves shared data.
    candidates.sort_by_key(|(index, _)| specs[*index].mode.replicas() == Some(0));
    for (index, data) in candidates {
        let has_unsaved_data = !data.is_subset(&saved);
        // The managers only name what the services with a schedule omit.
        let paths = specs[index].written_paths().filter(|_| !has_unsaved_data);
        for path in paths.filter(|path| is_data_path(path) || path == "/") {
            if let Some(reason) = PathRefusal::of(&path) {
                let name = &project.services[index].name;
                let message = format!("the backups omit {path} of service {name:?}: {reason}");
                context.warning_at(&schedule.origin, message);
            }
        }
        let label = if has_unsaved_data {
            BACKUP
        } else if project.is_compose_stack() {
            BACKUP_IF_UNNAMED
        } else {
            continue;
        };
        if !may_end(index) {
            saved.extend(data);
        }
        project.services[index].spec.labels.insert(label.to_owned(), schedule.text.clone());
    }
}

/// The local volumes and the absolute paths that a service writes, and that a backup can save.
fn written_data(spec: &ServiceSpec) -> BTreeSet<String> {
    let volumes = spec.task.container.mounts.iter().filter(|mount| {
        mount.kind == MountKind::Volume
            && !mount.read_only
            && !mount.source.is_empty()
            && mount.volume.driver_config.is_directory()
    });
    let names = volumes.map(|mount| mount.source.clone()).chain(spec.savable_paths());
    names.filter(|name| !spec.leaves_unsaved(name)).collect()
}
