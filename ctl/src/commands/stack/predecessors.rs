//! Finds the containers that `compose up` has created for an application that now becomes a stack,
//! and those that hold its ports. The managers do not know them, so the client asks the nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::flags::node;
use ctl_client::output;
use futures::StreamExt as _;
use proto::local::{Container, ListRequest, State};
use types::local::PROJECT_LABEL;
use types::node::NodeState;
use types::risk::{Risk, RiskKind};
use types::{Node, ServiceSpec, StackSpec};

use super::failure::list;
use crate::commands::service::local_ports::{self, fixed_ports};

const NODE_TIMEOUT: Duration = Duration::from_secs(5);
const CONCURRENT_NODES_MAX: usize = 32;

/// The risks of the projects with the name of a new stack. Prints which of the added ports are
/// taken, and which nodes cannot tell.
pub(super) async fn find(
    connection: &Connection,
    spec: &StackSpec,
    deployed: &[ServiceSpec],
) -> Result<Vec<Risk>, Error> {
    let stack = &spec.name;
    let known = BTreeSet::from_iter(
        deployed.iter().flat_map(fixed_ports).map(|port| (port.protocol, port.published_port)),
    );
    let mut ports = Vec::from_iter(spec.services.iter().flat_map(fixed_ports));
    ports.retain(|port| !known.contains(&(port.protocol, port.published_port)));
    if !deployed.is_empty() && ports.is_empty() {
        return Ok(vec![]);
    }
    let nodes = node::nodes(connection).await?;
    let ready = nodes.iter().filter(|node| node.status.state == NodeState::Ready);
    let requests = ready.map(|node| async move {
        (node.hostname(), tokio::time::timeout(NODE_TIMEOUT, containers_of(connection, node)).await)
    });
    let mut answers = futures::stream::iter(requests).buffered(CONCURRENT_NODES_MAX);
    let mut risks = vec![];
    let mut silent = BTreeSet::new();
    while let Some((hostname, answer)) = answers.next().await {
        if let Ok(Ok(containers)) = answer {
            risks.extend(describe(stack, &hostname, &containers).filter(|_| deployed.is_empty()));
            let node = format!("node {hostname}");
            local_ports::warnings(&ports, &containers, &node).iter().for_each(output::note);
        } else {
            silent.insert(hostname);
        }
    }
    if !silent.is_empty() {
        let names = list(&silent.iter().map(String::as_str).collect());
        output::note(format!("warning: cannot check the local containers of {names}"));
    }
    Ok(risks)
}

async fn containers_of(connection: &Connection, node: &Node) -> Result<Vec<Container>, Error> {
    let request = ListRequest { all: true, ..ListRequest::default() };
    match connection.on_node(node.id.as_str()).local_containers()?.list(request).await {
        Ok(listed) => Ok(listed.containers),
        // A daemon without this method has no local containers.
        Err(status) if status.code() == tonic::Code::Unimplemented => Ok(vec![]),
        Err(status) => Err(status.into()),
    }
}

fn describe(stack: &str, hostname: &str, containers: &[Container]) -> Option<Risk> {
    let own = containers.iter().filter(|container| {
        let project = container.labels.get(PROJECT_LABEL);
        !container.is_task && project.is_some_and(|name| name.eq_ignore_ascii_case(stack))
    });
    let names = Vec::from_iter(own.clone().map(|container| match container.mounts.as_slice() {
        [] => container.name.clone(),
        mounts => format!("{} (with {})", container.name, mounts.join(", ")),
    }));
    let mut states = own.map(Container::state);
    let effect = if states
        .any(|state| matches!(state, State::Running | State::Paused | State::Restarting))
    {
        "they keep their ports, and the stack gets neither their later writes to the project's \
         paths nor their unnamed volumes"
    } else {
        "the stack does not get their unnamed volumes"
    };
    (!names.is_empty()).then(|| Risk {
        kind: RiskKind::LeftData,
        service: String::new(),
        subject: stack.to_owned(),
        nodes: vec![hostname.to_owned()],
        problem: format!(
            "node {hostname} has containers of the Compose project {stack}: {}; {effect}",
            names.join(", ")
        ),
        remedy: "copy such data to a named volume, and run `swarmctl compose down` there before you deploy".to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn project_with_the_name_of_the_stack_is_reported_with_its_mounts() {
        for (state, has_ports) in [(State::Running, true), (State::Exited, false)] {
            let containers = [Container {
                name: "shop-db-1".to_owned(),
                labels: [(PROJECT_LABEL.to_owned(), "shop".to_owned())].into(),
                mounts: vec!["/shop/data".to_owned()],
                state: state.into(),
                ..Container::default()
            }];
            let text = describe("shop", "n1", &containers).unwrap().to_string();
            assert!(text.contains("shop-db-1 (with /shop/data)"), "{text}");
            assert_eq!(text.contains("ports"), has_ports, "{text}");
            assert_eq!(describe("blog", "n1", &containers), None);
        }
    }
}
