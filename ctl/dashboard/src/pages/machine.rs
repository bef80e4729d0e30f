//! The containers that belong to no service, and the volumes: tables, and the page of a container.
//! In `view.feeds.machines`, the key `None` is the machine of the daemon. A function returns
//! `None` if its table has no rows, or if its container does not exist.

use std::collections::BTreeSet;

use maud::{Html, html};
use proto::local::{Container, State};
use types::volume_view::{VolumeState, VolumeView};
use types::{Node, Timestamp};

use super::{charts, streams};
use crate::parts::{Tone, ago, badge, facts, image, labels, link, node_link, table, terminal_link};
use crate::view::View;

fn state_badge(container: &Container) -> Html {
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

pub(super) fn containers(view: &View<'_>) -> Option<Html> {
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

pub(super) fn container(view: &View<'_>, name: &str) -> Option<Html> {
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

pub(super) fn volumes(view: &View<'_>) -> Option<Html> {
    if view.swarm.is_swarm() { swarm_volumes(view) } else { machine_volumes(view) }
}

fn machine_volumes(view: &View<'_>) -> Option<Html> {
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

fn swarm_volumes(view: &View<'_>) -> Option<Html> {
    let swarm = view.swarm;
    let Some(volumes) = &swarm.volumes else {
        return Some(html! { p.note { "A deployer cannot see the volumes of the swarm." } });
    };
    let shown = volumes.iter().filter(|volume| view.feeds.matches([&*volume.name]));
    table(&["Name", "Owner", "Node", "Size", "State", "Last backup"], shown, |volume| {
        let holder = volume.node.and_then(|id| swarm.nodes.get(&id));
        let size = volume.node.and_then(|id| {
            let machine = (Some(id) != swarm.own_node).then_some(id);
            view.feeds.volume_sizes.get(&machine)?.get(&volume.name)
        });
        html! { tr {
            td { b { (volume.name) } }
            td.wide.list { @for owner in &volume.owners { (link("services", &owner.service_name)) } }
            td {
                @if holder.is_some() { (node_link(holder)) }
                @else if let Some(hostname) = &volume.hostname { (hostname) }
            }
            td { @if let Some(bytes) = size { (syntax::human::size(*bytes)) } }
            td { (volume_badge(volume, holder.map(|holder| &holder.node))) }
            td { @if let Some(time) = volume.saved_at { (ago(view.now, time)) } @else { "never" } }
        } }
    })
}

fn volume_badge(volume: &VolumeView, node: Option<&Node>) -> Html {
    let is_used = volume.owners.iter().any(|owner| !owner.slots.is_empty());
    let tone = match volume.state {
        _ if report::volumes::is_unreachable(volume, node) => Tone::Bad,
        VolumeState::Missing | VolumeState::Lost => Tone::Bad,
        VolumeState::Moving | VolumeState::Restoring => Tone::Busy,
        VolumeState::Present if is_used => Tone::Good,
        VolumeState::Present | VolumeState::New => Tone::Quiet,
    };
    badge(tone, report::volumes::state(volume, node))
}
