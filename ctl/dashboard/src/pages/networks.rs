//! The networks of the swarm: their table, and the page of one.

use std::collections::BTreeSet;

use maud::{Html, html};
use types::Network;

use super::states;
use crate::parts::{facts, labels, link, node_link, section, table};
use crate::view::View;

fn options(Network { spec, .. }: &Network) -> String {
    let all = [
        ("carries published ports", spec.ingress),
        ("encrypted", spec.encrypted),
        ("internal", spec.internal),
        ("attachable", spec.attachable),
    ];
    let set = all.into_iter().filter(|(_, is_set)| *is_set);
    set.map(|(name, _)| name).collect::<Vec<_>>().join(", ")
}

pub(super) fn list(view: &View<'_>) -> Option<Html> {
    let networks = view.swarm.networks.iter().filter(|network| {
        view.shows(&[&network.spec.name, &network.id.to_string()], &network.spec.labels)
    });
    table(&["Name", "Subnets", "Options", "Used by", "Labels"], networks, |network| {
        let tasks = view.swarm.tasks.iter().filter(|task| {
            task.attachments.iter().any(|attachment| attachment.network == network.id)
        });
        let users: BTreeSet<_> = tasks.map(|task| &task.service_name).collect();
        html! { tr {
            td { (link("networks", &network.spec.name)) }
            td.list { @for subnet in &network.subnets { span { (subnet.subnet) } } }
            td { (options(network)) }
            td.wide.list { @for name in users { (link("services", name)) } }
            td.wide { (labels(&network.spec.labels)) }
        } }
    })
}

pub(super) fn page(view: &View<'_>, name: &str) -> Option<Html> {
    let swarm = view.swarm;
    let network = swarm.networks.iter().find(|network| network.spec.name == name)?;
    let details = facts(&[
        ("Subnets", html! { @for subnet in &network.subnets { (subnet.subnet) " " } }),
        ("Gateways", html! { @for subnet in &network.subnets { (subnet.gateway) " " } }),
        ("Options", html! { (options(network)) }),
        ("ID", html! { (network.id) }),
        ("Labels", labels(&network.spec.labels)),
    ]);
    let virtual_ips = swarm.services.iter().flat_map(|service| {
        let all = service.service.endpoint.virtual_ips.iter();
        all.filter(|ip| ip.network == network.id).map(|ip| (service.name(), ip.address.addr()))
    });
    let services = table(&["Name", "Virtual IP"], virtual_ips, |(name, ip)| {
        html! { tr { td { (link("services", name)) } td.wide { (ip) } } }
    });
    let attached = swarm.tasks.iter().filter(|task| swarm.is_running(task)).filter_map(|task| {
        Some((task, task.attachments.iter().find(|attachment| attachment.network == network.id)?))
    });
    let tasks = table(&["Name", "Node", "Addresses", "Aliases"], attached, |(task, attachment)| {
        html! { tr #(task.id) {
            td { b { (states::task_name(swarm, task)) } }
            td { (node_link(swarm.node_of(task))) }
            td.list { @for address in &attachment.addresses { span { (address.addr()) } } }
            td.wide { (attachment.aliases.join(", ")) }
        } }
    });
    Some(html! {
        header { h1 { (name) } }
        (details)
        (section("Services", services))
        (section("Tasks", tasks))
    })
}
