//! Asks the nodes which of them have the absolute paths and devices of a stack.

use std::collections::BTreeSet;
use std::time::Duration;

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::flags::node;
use futures::StreamExt as _;
use proto::daemon::FindPathsRequest;
use types::node::NodeState;
use types::stack::home::{FoundPaths, Survey, node_paths};
use types::{Node, ServiceSpec, StackSpec};

const NODE_TIMEOUT: Duration = Duration::from_secs(10);
const CONCURRENT_NODES_MAX: usize = 32;

/// Asks for the paths that the services of `spec` do not use yet.
#[boxed::local_future]
pub(super) async fn of_new_paths(
    connection: &Connection,
    spec: &StackSpec,
    deployed: &[ServiceSpec],
) -> Result<Survey, Error> {
    let paths_of = |service: &ServiceSpec| {
        BTreeSet::from_iter(node_paths(&service.task.container).map(|used| used.path))
    };
    let mut paths = BTreeSet::new();
    for service in spec.services.iter().filter(|service| !service.mode.is_global()) {
        let old = deployed.iter().find(|old| old.name == service.name);
        paths.extend(&paths_of(service) - &old.map(paths_of).unwrap_or_default());
    }
    let mut survey = Survey { paths: paths.clone(), ..Survey::default() };
    if paths.is_empty() {
        return Ok(survey);
    }
    let mut nodes = node::nodes(connection).await?;
    // A node that has never registered has no tasks, and so no data of the stack.
    nodes.retain(|node| node.description.is_some());
    let paths = &paths;
    let requests =
        nodes.iter().map(|node| async move { (node, find_paths(connection, node, paths).await) });
    let mut answers = futures::stream::iter(requests).buffered(CONCURRENT_NODES_MAX);
    while let Some((node, answer)) = answers.next().await {
        match answer {
            Ok(found) => drop(survey.answers.insert(node.id, found)),
            Err(_) => drop(survey.silent_nodes.insert(node.id)),
        }
    }
    Ok(survey)
}

pub(super) async fn find_paths(
    connection: &Connection,
    node: &Node,
    paths: &BTreeSet<String>,
) -> Result<FoundPaths, Error> {
    if node.status.state == NodeState::Down {
        return Err(Error::Failed("it is down".to_owned()));
    }
    let request = FindPathsRequest { paths: paths.iter().cloned().collect() };
    let asking = async {
        let response = connection.on_node(node.id.as_str()).volumes()?.find_paths(request).await?;
        Ok(response.found.unwrap_or_default().try_into()?)
    };
    let timeout = |_| Error::Failed(format!("no answer in {} seconds", NODE_TIMEOUT.as_secs()));
    tokio::time::timeout(NODE_TIMEOUT, asking).await.map_err(timeout)?
}
