//! The containers that belong to no service, and the volumes: tables, and the page of a container.
//! In `view.feeds.machines`, the key `None` is the machine of the daemon. A function returns
//! `None` if its table has no rows, or if its container does not exist.

use std::collections::{BTreeSet, HashMap};

use maud::{Markup, html};
use proto::local::{Container, State};
use types::Timestamp;
use types::volume::can_name;

use super::{charts, states, streams};
use crate::parts::{Tone, ago, badge, facts, image, labels, link, node_link, table, terminal_link};
use crate::view::View;

fn state_badge(container: &Container) -> Markup {
    match (container.state(), container.health.as_str()) {
        (State::Running, "unhealthy") => badge(Tone::Bad, "unhealthy"),
        (State::Running, "starting") => badge(Tone::Busy, "starting"),
        (State::Running, _) => badge(Tone::Good, "running"),
        (State::Exited, _) if container.exit_code == 0 => badge(Tone::Quiet, "exited"),
        (State::Exited | State::Dead, _) => {
            badge(Tone::Bad, &format!("exited with {}", container.exit_code))
        }
        (State::Restarting, _) => badge(Tone::Warning, "restarting"),
        (State::Created, _) => badge(Tone::Quiet, "created"),
        (State::Paused, _) => badge(Tone::Quiet, "paused"),
        (State::Removing, _) => badge(Tone::Quiet, "removing"),
    }
}

/// The published ports, each once. The `published_port` of a port that is only exposed is 0.
fn ports(container: &Container) -> String {
    let published = container.ports.iter().filter(|port| port.published_port > 0);
    let ports: BTreeSet<_> =
        published.map(|port| format!("{} → {}", port.published_port, port.target_port)).collect();
    Vec::from_iter(ports).join(", ")
}

pub(super) fn containers(view: &View<'_>) -> Option<Markup> {
    let swarm = view.swarm;
    let all =
        view.feeds.machines.iter().flat_map(|(node, machine)| {
            machine.containers.iter().map(|container| (*node, container))
        });
    let containers = all.filter(|(_, container)| {
        let is_in_task_table = container.is_task && swarm.is_swarm();
        let texts = [container.name.as_str(), &container.id, &container.image];
        !is_in_task_table && view.shows(&texts, &container.labels)
    });
    // Outside a swarm, the column for the node stays empty. The last column is for a button.
    let node_title = if swarm.is_swarm() { "Node" } else { "" };
    let columns = ["Name", "State", node_title, "Image", "Ports", "Created", ""];
    table(&columns, containers, |(node, container)| {
        let name = &container.name;
        let is_here = node.is_none();
        let can_exec = is_here && container.state() == State::Running;
        html! { tr {
            td { @if is_here { (link("containers", name)) } @else { b { (name) } } }
            td { (state_badge(container)) }
            td { (node_link(node.or(swarm.own_node).and_then(|id| swarm.nodes.get(&id)))) }
            td { (image(&container.image)) }
            td.wide { (ports(container)) }
            td { (ago(view.now, Timestamp(container.created))) }
            td.end { @if can_exec { (terminal_link(swarm, name)) } }
        } }
    })
}

pub(super) fn container(view: &View<'_>, name: &str) -> Option<Markup> {
    // Until the feed has delivered the containers, only the heading is shown.
    let Some(machine) = view.feeds.machines.get(&None) else {
        return Some(html! { header { h1 { (name) } } });
    };
    let container = machine.containers.iter().find(|container| container.name == name)?;
    let details = facts(&[
        ("Image", image(&container.image)),
        ("Command", html! { (container.command.join(" ")) }),
        ("Ports", html! { (ports(container)) }),
        ("Networks", html! { (container.networks.join(", ")) }),
        ("Mounts", html! { (container.mounts.join(", ")) }),
        ("Labels", labels(&container.labels)),
    ]);
    Some(html! {
        header { h1 { (name) (state_badge(container)) } (terminal_link(view.swarm, name)) }
        (details)
        (charts::resources(view))
        h2 { "Logs" }
        (streams::logs(view))
    })
}

pub(super) fn volumes(view: &View<'_>) -> Option<Markup> {
    if view.swarm.is_swarm() { swarm_volumes(view) } else { machine_volumes(view) }
}

fn machine_volumes(view: &View<'_>) -> Option<Markup> {
    let machine = view.feeds.machines.get(&None)?;
    let shown = machine.volumes.iter().filter(|volume| view.shows(&[&volume.name], &volume.labels));
    table(&["Name", "Driver", "Used by", "Created"], shown, |volume| {
        html! { tr {
            td { b { (volume.name) } }
            td { (volume.driver) }
            td.wide { (volume.tasks.join(", ")) }
            td { (ago(view.now, Timestamp(volume.created_at))) }
        } }
    })
}

fn swarm_volumes(view: &View<'_>) -> Option<Markup> {
    // Each mount is a pair of its source and the name of its service.
    let mut mounts_by_node = HashMap::<_, Vec<_>>::new();
    for task in view.swarm.tasks.iter().filter(|task| !task.status.state.is_terminal()) {
        mounts_by_node.entry(task.node_id).or_default().extend(
            task.spec.container.mounts.iter().map(|mount| (&mount.source, &task.service_name)),
        );
    }
    let all = view.swarm.nodes_by_name().into_iter().flat_map(|owner| {
        let volumes = owner.node.description.iter().flat_map(|description| &description.volumes);
        volumes.map(move |volume| (owner, volume))
    });
    let shown = all.filter(|(_, volume)| view.feeds.matches([&*volume.name]));
    table(&["Name", "Node", "Data", "Services"], shown, |(owner, volume)| {
        let mounts = mounts_by_node.get(&Some(owner.node.id)).into_iter().flatten();
        // The source of a mount can be a template, which `can_name` matches against the name.
        let users: BTreeSet<_> = mounts
            .filter(|(source, _)| can_name(source, &volume.name))
            .map(|(_, service)| *service)
            .collect();
        html! { tr {
            td { b { (volume.name) } }
            td { (node_link(Some(owner))) @if !owner.is_ready() { " " (states::node(owner)) } }
            td { @if volume.is_shared { "shared" } @else { "only on this node" } }
            td.wide.list { @for name in users { (link("services", name)) } }
        } }
    })
}
