//! The containers that belong to no service, and the volumes: tables, and the page of a container.
//! In `view.feeds.machines`, the key `None` is the machine of the daemon.

use std::collections::{BTreeSet, HashMap};

use maud::{Markup, html};
use proto::local::{Container, State};
use types::Timestamp;
use types::volume::can_name;

use super::{charts, states, streams};
use crate::parts::{Tone, ago, badge, facts, image, labels, link, node_link, shell, table};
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

fn ports(container: &Container) -> String {
    let published = container.ports.iter().filter(|port| port.published_port > 0);
    let ports: BTreeSet<_> =
        published.map(|port| format!("{} → {}", port.published_port, port.target_port)).collect();
    Vec::from_iter(ports).join(", ")
}

pub(super) fn containers(view: &View<'_>) -> Option<Markup> {
    let swarm = view.swarm;
    // The containers of tasks are left out in a swarm, which has its own table for them.
    let containers = view
        .feeds
        .machines
        .iter()
        .flat_map(|(node, machine)| machine.containers.iter().map(|container| (*node, container)))
        .filter(|(_, container)| {
            !(container.is_task && swarm.is_swarm())
                && view
                    .shows(&[&container.name, &container.id, &container.image], &container.labels)
        });
    let columns = [
        "Name",
        "State",
        if swarm.is_swarm() { "Node" } else { "" },
        "Image",
        "Ports",
        "Created",
        "",
    ];
    table(&columns, containers, |(node, container)| {
        html! { tr {
            td { @if node.is_none() { (link("containers", &container.name)) } @else { b { (container.name) } } }
            td { (state_badge(container)) }
            td { (node_link(node.or(swarm.own_node).and_then(|id| swarm.nodes.get(&id)))) }
            td { (image(&container.image)) }
            td.wide { (ports(container)) }
            td { (ago(view.now, Timestamp(container.created))) }
            td.end { @if node.is_none() && container.state() == State::Running { (shell(swarm, &container.name)) } }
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
        header { h1 { (name) (state_badge(container)) } (shell(view.swarm, name)) }
        (details)
        (charts::without_requests(view))
        h2 { "Logs" }
        (streams::logs(view))
    })
}

pub(super) fn volumes(view: &View<'_>) -> Option<Markup> {
    if !view.swarm.is_swarm() {
        let volumes = view
            .feeds
            .machines
            .get(&None)?
            .volumes
            .iter()
            .filter(|volume| view.shows(&[&volume.name], &volume.labels));
        return table(&["Name", "Driver", "Used by", "Created"], volumes, |volume| {
            html! { tr {
                td { b { (volume.name) } }
                td { (volume.driver) }
                td.wide { (volume.tasks.join(", ")) }
                td { (ago(view.now, Timestamp(volume.created_at))) }
            } }
        });
    }
    let mut mounts_by_node = HashMap::<_, Vec<_>>::new();
    for task in view.swarm.tasks.iter().filter(|task| !task.status.state.is_terminal()) {
        mounts_by_node.entry(task.node_id).or_default().extend(
            task.spec.container.mounts.iter().map(|mount| (&mount.source, &task.service_name)),
        );
    }
    let nodes = view.swarm.nodes_by_name().into_iter();
    let volumes = nodes.flat_map(|node| {
        node.node
            .description
            .iter()
            .flat_map(|description| &description.volumes)
            .map(move |volume| (node, volume))
    });
    table(
        &["Name", "Node", "Data", "Services"],
        volumes.filter(|(_, volume)| view.feeds.matches([&*volume.name])),
        |(node, volume)| {
            let mounts = mounts_by_node.get(&Some(node.node.id)).into_iter().flatten();
            // The source of a mount can be a template, which `can_name` matches against the name.
            let users: BTreeSet<_> = mounts
                .filter(|(source, _)| can_name(source, &volume.name))
                .map(|(_, service)| *service)
                .collect();
            html! { tr {
                td { b { (volume.name) } }
                td { (node_link(Some(node))) @if !node.is_ready() { " " (states::node(node)) } }
                td { @if volume.is_shared { "shared" } @else { "only on this node" } }
                td.wide.list { @for name in users { (link("services", name)) } }
            } }
        },
    )
}
