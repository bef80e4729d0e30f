//! The addresses at which the services of a stack answer: their routes and published ports.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::output;
use futures::future::join_all;
use proto::local::FindClosedPortsRequest;
use types::network::{Protocol, PublishMode, PublishedPort};
use types::node::{NodeState, is_public};
use types::route::RouteList;
use types::{Node, NodeId, Service, Task, TaskState};

use crate::commands::route;

/// Maximum number of addresses of one service. A range can have thousands of ports.
const SHOWN_MAX: usize = 8;

/// A node runs the program of its firewall for its answer.
const FIREWALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Prints one line for each address. A failure to list the routes or the nodes only counts if these
/// services need them.
pub(super) async fn print(
    connection: &Connection,
    services: &[Service],
    routes: Result<RouteList, Error>,
    nodes: Result<Vec<Node>, Error>,
) -> Result<(), Error> {
    let has_routes = services.iter().any(|service| service.spec.has_routes());
    let has_ports = services.iter().any(|service| !service.spec.endpoint.ports.is_empty());
    let routes = if has_routes { routes? } else { RouteList::default() };
    let nodes = if has_ports { nodes? } else { vec![] };
    let tasks = tasks_with_host_ports(connection, services).await?;
    let addresses = by_service(services, routes.settings.ports(), &nodes, &tasks);
    route::warn_of_outdated_proxies(connection, routes).await;
    let width = addresses.keys().map(|name| name.len()).max().unwrap_or(0);
    for (name, mut texts) in addresses {
        if texts.len() > SHOWN_MAX {
            let more = texts.split_off(SHOWN_MAX - 1).len();
            texts.push(format!("and {more} more"));
        }
        for text in texts {
            output::line(format!("  {name:width$}  {text}"))?;
        }
    }
    let ports = ports_by_node(services, &nodes, &tasks);
    let questions = ports.into_values().map(|(node, ports)| closed_ports(connection, node, ports));
    output::warnings(&Vec::from_iter(join_all(questions).await.into_iter().flatten()));
    Ok(())
}

/// The warning if the firewall of a node closes some of the ports. It is only advice, so there is none
/// if the node does not answer, or if the user may not ask it.
async fn closed_ports(
    connection: &Connection,
    node: &Node,
    ports: Vec<&PublishedPort>,
) -> Option<String> {
    let request = FindClosedPortsRequest { ports: ports.into_iter().map(Into::into).collect() };
    let networks = connection.on_node(node.id.as_str()).local_networks().ok()?;
    let answer = tokio::time::timeout(FIREWALL_TIMEOUT, networks.find_closed_ports(request)).await;
    Some(format!("node {}: {}", node.hostname(), answer.ok()?.ok()?.advice?))
}

/// The published ports, each with the node whose address is printed for it.
fn ports_by_node<'a>(
    services: &'a [Service],
    nodes: &'a [Node],
    tasks: &'a [Task],
) -> BTreeMap<NodeId, (&'a Node, Vec<&'a PublishedPort>)> {
    let published = services.iter().flat_map(|service| &service.endpoint.ports);
    let in_mesh = published.filter(|port| port.mode != PublishMode::Host);
    let entry = entry_node(nodes);
    let running = tasks.iter().filter(|task| task.status.state == TaskState::Running);
    let of_tasks = running.flat_map(|task| {
        let node = nodes.iter().find(|node| Some(node.id) == task.node_id);
        let ports = task.status.container_status.iter().flat_map(|status| &status.ports);
        ports.map(move |port| (node, port))
    });
    let mut found = BTreeMap::new();
    for (node, port) in in_mesh.map(|port| (entry, port)).chain(of_tasks) {
        if let Some(node) = node {
            found.entry(node.id).or_insert((node, vec![])).1.push(port);
        }
    }
    found
}

/// Every node serves the ports of the routing mesh. The user most likely reaches a public one, or else
/// a manager.
fn entry_node(nodes: &[Node]) -> Option<&Node> {
    nodes.iter().filter(|node| node.status.state == NodeState::Ready).min_by_key(|node| {
        let has_public_address = node.address_for_clients().is_some_and(is_public);
        (!has_public_address, node.manager_status.is_none(), node.hostname())
    })
}

async fn tasks_with_host_ports(
    connection: &Connection,
    services: &[Service],
) -> Result<Vec<Task>, Error> {
    let with_host_ports = services.iter().filter(|service| {
        service.spec.endpoint.ports.iter().any(|port| port.mode == PublishMode::Host)
    });
    let services = Vec::from_iter(with_host_ports.map(|service| service.id.to_string()));
    if services.is_empty() {
        return Ok(vec![]);
    }
    connection.list_tasks(services).await
}

fn by_service<'s>(
    services: &'s [Service],
    route_ports: [u16; 2],
    nodes: &[Node],
    tasks: &[Task],
) -> BTreeMap<&'s str, Vec<String>> {
    let entry = entry_node(nodes);
    let ready = nodes.iter().filter(|node| node.status.state == NodeState::Ready);
    let nodes = BTreeMap::from_iter(ready.map(|node| (node.id, node)));
    let mut of_tasks = BTreeMap::<_, Vec<String>>::new();
    for task in tasks.iter().filter(|task| task.status.state == TaskState::Running) {
        let Some(node) = task.node_id.and_then(|id| nodes.get(&id)) else { continue };
        let ports = task.status.container_status.iter().flat_map(|status| &status.ports);
        of_tasks.entry(task.service_id).or_default().extend(ports.map(|port| address(port, node)));
    }
    let mut addresses = BTreeMap::new();
    for service in services.iter().filter(|service| !service.is_meant_to_rest()) {
        let routes = service.spec.routes();
        let mut texts =
            Vec::from_iter(routes.iter().map(|own| route::marked(own.url(route_ports), own)));
        let in_mesh = service.endpoint.ports.iter().filter(|port| port.mode != PublishMode::Host);
        texts.extend(in_mesh.filter_map(|port| Some(address(port, entry?))));
        texts.extend(of_tasks.remove(&service.id).into_iter().flatten());
        if !texts.is_empty() {
            addresses.insert(service.spec.name.as_str(), texts);
        }
    }
    addresses
}

/// The address of a port on a node. It has no scheme, because not every port serves HTTP.
fn address(port: &PublishedPort, node: &Node) -> String {
    let number = port.published_port;
    let protocol = match port.protocol {
        Protocol::Tcp => String::new(),
        Protocol::Udp | Protocol::Sctp => format!("/{}", port.protocol),
    };
    let at = |ip: IpAddr| format!("{}{protocol}", SocketAddr::new(ip, number));
    let hostname = node.hostname();
    match port.host_ip.filter(|ip| !ip.is_unspecified()) {
        Some(ip) if ip.is_loopback() => format!("{} on {hostname}, not public", at(ip)),
        Some(ip) => at(ip),
        None if !port.interface.is_empty() => {
            format!("port {number}{protocol} of interface {}", port.interface)
        }
        None => node.address_for_clients().map_or(format!("{hostname}:{number}{protocol}"), at),
    }
}

#[cfg(test)]
mod tests {
    use types::task::ContainerStatus;
    use types::testing;

    use super::*;

    #[test]
    fn each_port_has_an_address_at_which_it_answers() {
        let mut nodes = [1, 2, 3].map(|number: u8| {
            let mut node = testing::node(number.into());
            node.status.addr = Some(IpAddr::from([10, 0, 0, number]));
            node
        });
        nodes[0].status.state = NodeState::Down;
        for (text, mode, expected) in [
            ("8080:80", PublishMode::Ingress, "10.0.0.2:8080"),
            ("0.0.0.0:53:53/udp", PublishMode::Ingress, "10.0.0.2:53/udp"),
            ("[fd00::1]:81:80", PublishMode::Ingress, "[fd00::1]:81"),
            ("8080:80", PublishMode::Host, "10.0.0.3:8080"),
            ("127.0.0.1:81:80", PublishMode::Host, "127.0.0.1:81 on n3, not public"),
        ] {
            let port = PublishedPort { mode, ..syntax::port::ports(text).unwrap().remove(0) };
            let mut service = testing::service(1);
            service
                .spec
                .set_routes(&types::route::list("shop.test,port=80 old.test,maintenance").unwrap());
            service.endpoint.ports.push(port.clone());
            let mut task =
                Task { service_id: service.id, node_id: Some(nodes[2].id), ..testing::task(1) };
            task.status.state = TaskState::Running;
            task.status.container_status = (mode == PublishMode::Host)
                .then(|| ContainerStatus { ports: vec![port], ..ContainerStatus::default() });
            let services = [service];
            let found = by_service(&services, [80, 8443], &nodes, &[task]).into_values().flatten();
            assert_eq!(
                Vec::from_iter(found),
                ["https://shop.test:8443", "https://old.test:8443 (in maintenance)", expected]
            );
        }
    }
}
