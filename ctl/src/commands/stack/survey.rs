//! Asks the nodes which of them have the absolute paths and devices of a stack.

use std::collections::BTreeSet;
use std::time::Duration;

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::flags::node;
use ctl_client::output;
use futures::StreamExt as _;
use proto::daemon::FindPathsRequest;
use types::feature_level::{STACK_NODE_LEVEL, supports};
use types::node::NodeState;
use types::stack::home::{FoundPaths, Survey, node_paths};
use types::{Node, ServiceSpec, StackSpec};

use super::failure::list;

const NODE_TIMEOUT: Duration = Duration::from_secs(10);
const CONCURRENT_NODES_MAX: usize = 32;

pub(super) enum Answer {
    Found(FoundPaths),
    /// The node runs a release without this question.
    TooOld,
    Failed(String),
}

/// Asks for the paths that the services of `spec` do not use yet.
pub(super) async fn fill(
    survey: &mut Survey,
    connection: &Connection,
    spec: &StackSpec,
    deployed: &[ServiceSpec],
) -> Result<(), Error> {
    let paths_of = |service: &ServiceSpec| {
        BTreeSet::from_iter(node_paths(&service.task.container).map(|used| used.path))
    };
    let mut paths = BTreeSet::new();
    for service in spec.services.iter().filter(|service| !service.mode.is_global()) {
        let old = deployed.iter().find(|old| old.name == service.name);
        paths.extend(&paths_of(service) - &old.map(paths_of).unwrap_or_default());
    }
    survey.paths.clone_from(&paths);
    if paths.is_empty() {
        return Ok(());
    }
    let nodes = node::nodes(connection).await?;
    let paths = &paths;
    let requests =
        nodes.iter().map(|node| async move { (node, find_paths(connection, node, paths).await) });
    let mut answers = futures::stream::iter(requests).buffered(CONCURRENT_NODES_MAX);
    let mut old = BTreeSet::new();
    while let Some((node, answer)) = answers.next().await {
        match answer {
            Answer::Found(found) => drop(survey.answers.insert(node.id, found)),
            Answer::TooOld => drop(old.insert(node.hostname())),
            Answer::Failed(_) => drop(survey.silent_nodes.insert(node.id)),
        }
    }
    if !old.is_empty() {
        output::note(format!(
            "warning: cannot look for the stack's paths on {} before `swarmctl upgrade`",
            list(&old.iter().map(String::as_str).collect())
        ));
    }
    Ok(())
}

pub(super) async fn find_paths(
    connection: &Connection,
    node: &Node,
    paths: &BTreeSet<String>,
) -> Answer {
    if node.status.state == NodeState::Down {
        return Answer::Failed("it is down".to_owned());
    }
    if !supports(node, STACK_NODE_LEVEL) {
        return Answer::TooOld;
    }
    let request = FindPathsRequest { paths: paths.iter().cloned().collect() };
    let asking = async {
        match connection.on_node(node.id.as_str()).volumes()?.find_paths(request).await {
            Ok(response) => Ok(Answer::Found(response.found.unwrap_or_default().try_into()?)),
            Err(status) if status.code() == tonic::Code::Unimplemented => Ok(Answer::TooOld),
            Err(status) => Err(Error::from(status)),
        }
    };
    match tokio::time::timeout(NODE_TIMEOUT, asking).await {
        Ok(Ok(answer)) => answer,
        Ok(Err(error)) => Answer::Failed(error.to_string()),
        Err(_) => Answer::Failed(format!("no answer in {} seconds", NODE_TIMEOUT.as_secs())),
    }
}
