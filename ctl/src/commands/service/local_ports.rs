//! Warns if a service publishes a port that a container of this node already uses.

use proto::local::{Container, ListRequest};
use types::Service;
use types::network::{PublishMode, PublishedPort};

use crate::connection::connect::Connection;
use crate::output;

/// Warns if a local container of this node occupies a published port of the service, so that
/// clients reach the container instead. `swarmctl doctor` reports this for other nodes.
pub(super) async fn warn(connection: &Connection, service: &Service) {
    // A published port of 0 is not fixed: the managers choose it.
    let is_fixed_ingress_port =
        |port: &&PublishedPort| port.mode == PublishMode::Ingress && port.published_port != 0;
    let ports: Vec<&PublishedPort> =
        service.spec.endpoint.ports.iter().filter(is_fixed_ingress_port).collect();
    if ports.is_empty() || connection.is_remote() {
        return;
    }
    // Errors are ignored, because they would suggest that the creation of the service has failed.
    let Ok(client) = connection.local_containers() else { return };
    if let Ok(list) = client.list(ListRequest::default()).await {
        warnings(&ports, &list.containers).for_each(output::note);
    }
}

fn warnings(ports: &[&PublishedPort], containers: &[Container]) -> impl Iterator<Item = String> {
    let local = containers.iter().filter(|container| !container.is_task);
    local.flat_map(|container| {
        let used = container.ports.iter().filter_map(|port| PublishedPort::try_from(port.clone()).ok());
        let is_published = |used: &PublishedPort| {
            let mut ports = ports.iter();
            ports.any(|port| {
                (port.protocol, port.published_port) == (used.protocol, used.published_port)
            })
        };
        used.filter(is_published).map(|port| {
            format!(
                "warning: clients of port {}/{} reach container {} on this node: publish another port \
                 for one of them",
                port.published_port, port.protocol, container.name
            )
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_common_ports_are_reported() {
        let port = |published_port| PublishedPort {
            target_port: 80,
            published_port,
            ..PublishedPort::default()
        };
        let container = |name: &str, is_task, published_port| Container {
            name: name.to_owned(),
            is_task,
            ports: vec![(&port(published_port)).into()],
            ..Container::default()
        };
        let containers = [
            container("task", true, 8080),
            container("web", false, 8080),
            container("other", false, 8081),
        ];
        let found: Vec<String> = warnings(&[&port(8080)], &containers).collect();
        assert_eq!(found.len(), 1);
        assert!(found[0].contains("8080/tcp reach container web"), "{found:?}");
    }
}
