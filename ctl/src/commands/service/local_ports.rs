//! Warns if a service publishes a port that a container of this node already uses.

use ctl_client::connection::connect::Connection;
use ctl_client::output;
use proto::local::{Container, ListRequest};
use types::network::{PublishMode, PublishedPort};
use types::{Service, ServiceSpec};

/// Warns if a local container of this node occupies a published port of the service, so that
/// clients reach the container instead. `swarmctl doctor` reports this for other nodes.
pub(super) async fn warn_if_occupied(connection: &Connection, service: &Service) {
    let ports = Vec::from_iter(fixed_ports(&service.spec));
    // A remote client has no node of its own whose containers it could list.
    if ports.is_empty() || connection.is_remote() {
        return;
    }
    // Errors are ignored, because they would suggest that the creation of the service has failed.
    let Ok(client) = connection.local_containers() else { return };
    if let Ok(list) = client.list(ListRequest::default()).await {
        warnings(&ports, &list.containers, "this node").iter().for_each(output::note);
    }
}

/// The ports that a service takes on every node. The managers choose a published port of 0.
pub(crate) fn fixed_ports(spec: &ServiceSpec) -> impl Iterator<Item = &PublishedPort> {
    let ports = spec.endpoint.ports.iter();
    ports.filter(|port| port.mode == PublishMode::Ingress && port.published_port != 0)
}

pub(crate) fn warnings(
    published: &[&PublishedPort],
    containers: &[Container],
    node: &str,
) -> Vec<String> {
    let address = |port: &PublishedPort| (port.protocol, port.published_port);
    let mut texts = vec![];
    for container in containers.iter().filter(|container| !container.is_task) {
        // A port that cannot be decoded cannot be compared, so it is skipped.
        for used in container.ports.iter().cloned().flat_map(PublishedPort::try_from) {
            if published.iter().any(|port| address(port) == address(&used)) {
                texts.push(format!(
                    "warning: clients of port {}/{} reach container {} on {node}: publish \
                     another port for one of them",
                    used.published_port, used.protocol, container.name
                ));
            }
        }
    }
    texts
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
        let container = |name: &str, published_port| Container {
            name: name.to_owned(),
            ports: vec![(&port(published_port)).into()],
            ..Container::default()
        };
        let task = Container { is_task: true, ..container("task", 8080) };
        let containers = [task, container("web", 8080), container("other", 8081)];
        let found = warnings(&[&port(8080)], &containers, "this node");
        assert_eq!(found.len(), 1);
        assert!(found[0].contains("8080/tcp reach container web"), "{found:?}");
    }
}
