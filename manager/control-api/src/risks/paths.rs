//! The data in bind mounts that a service may not get back, by the leader's notes of their last use.

use store::VolumeKey;
use types::container_spec::Mount;
use types::risk::{Risk, RiskKind};
use types::volume_layout::Layout;
use types::{Node, Service};

use super::losses::left_on_node;
use super::risk;
use super::survey::{Survey, admits, is_written_bind, mounts, source_in, target_of};

/// The nodes on which a service has written to the source of a bind mount, with its layouts. A
/// removed service counts too if it may be the same one under another name: it had the same target,
/// or a setting such as `PGDATA`. Others have probably just shared the directory, as for media.
pub(super) fn last_uses<'s>(
    survey: &Survey<'s>,
    service: &Service,
    mount: &Mount,
) -> Vec<(&'s Node, Vec<Layout>)> {
    let counts = |layout: &&Layout| {
        let mut sources = layout.image.iter().chain([&layout.spec]);
        let is_alike =
            layout.target == target_of(mount) || sources.any(|paths| !paths.settings.is_empty());
        layout.service == service.spec.name
            || (is_alike && survey.state.service_by_name(&layout.service).is_none())
    };
    let source = source_in(service, mount, 1);
    let uses = survey.state.nodes_with_volume(VolumeKey::Path(source.clone())).map(|node| {
        let same = node.used_paths().iter().filter(|path| path.source == source);
        (node, Vec::from_iter(same.map(|path| &path.layout).filter(counts).cloned()))
    });
    uses.filter(|(_, layouts)| !layouts.is_empty()).collect()
}

/// The nodes with the data of a bind mount. The record of a stack only changes with a deployment, so
/// it can name a node that the task has left since.
pub(super) fn nodes_of<'s>(survey: &Survey<'s>, service: &Service, mount: &Mount) -> Vec<&'s Node> {
    let uses = last_uses(survey, service, mount);
    if uses.is_empty() {
        return Vec::from_iter(survey.recorded_node(service, &mount.source));
    }
    uses.into_iter().map(|(node, _)| node).collect()
}

/// A service gets a path with earlier data, but may start on another node.
pub(super) fn of_added_bind<'s>(
    before: &Survey<'s>,
    after: &Survey<'s>,
    new: &Service,
    mount: &Mount,
) -> Option<Risk> {
    if !is_written_bind(mount) {
        return None;
    }
    // The write itself may remove the earlier service, or change the record of the stack.
    let survey = if last_uses(after, new, mount).is_empty() { before } else { after };
    let nodes = nodes_of(survey, new, mount);
    let selected = after.recorded_node(new, &mount.source);
    // A task keeps the node of its volumes, but if all of them are new, that is any node.
    let local =
        Vec::from_iter(mounts(new).iter().filter(|other| after.is_local_volume(new, other)));
    let starts_anywhere = selected.is_none()
        && new.spec.mode.replicas().is_some()
        && !local.is_empty()
        && local.iter().all(|other| after.reports_of(new, other).is_empty())
        && after.can_spread(new);
    let returns = !starts_anywhere
        && nodes
            .iter()
            .any(|node| admits(new, node) && selected.is_none_or(|own| own.id == node.id));
    nodes.first().filter(|_| !returns).map(|node| left_on_node(new, mount, node))
}

/// A removed service returns without a path to which it has written.
pub(super) fn of_creation(after: &Survey<'_>, new: &Service) -> Vec<Risk> {
    let name = &new.spec.name;
    let is_mounted = |source: &str| {
        mounts(new).iter().any(|mount| {
            volumes::has_node_in_name(mount)
                || source_in(new, mount, 1) == source
                || store::path_on_node(mount).is_some_and(|path| path == source)
        })
    };
    let mut risks: Vec<Risk> = vec![];
    for node in after.state.nodes_with_volume(VolumeKey::PathUser(name.clone())) {
        for path in node.used_paths().iter().filter(|path| path.layout.service == *name) {
            // A global service has had the same path on many nodes.
            if !is_mounted(&path.source) && risks.iter().all(|known| known.subject != path.source) {
                risks.push(missed_path(new, &path.source, node));
            }
        }
    }
    risks
}

pub(super) fn missed_path(new: &Service, source: &str, node: &Node) -> Risk {
    let problem = format!(
        "service {} starts without bind mount {source} on node {}, which may have its earlier data",
        new.spec.name,
        node.hostname()
    );
    risk(RiskKind::LeftData, new, source, problem, "if it needs the data, mount that path")
}
