//! The health of the swarm in one line: the most severe problem, and its remedy.

use ctl_client::error::Error;
use proto::control::{NetworkView, NodeView, ServiceView};
use proto::daemon::GetStatusResponse;
use proto::daemon::get_status_response::State;
use proto::objects::{NodeRole, NodeState};
use types::finding::{Check, Finding};

use super::ClusterSummary;

/// Formats the health line, which is empty outside a swarm. Only managers have a `summary`.
pub(super) fn line(
    status: &GetStatusResponse,
    summary: Option<&Result<ClusterSummary, Error>>,
) -> String {
    if status.state() == State::Inactive {
        return String::new();
    }
    let mut problems: Vec<Finding> = status.problems.iter().cloned().map(Finding::from).collect();
    match summary {
        Some(Ok(summary)) => problems.extend(summary.problems.iter().cloned()),
        // If the node reports problems itself, they are the likely cause of the failed summary.
        Some(Err(error)) if problems.is_empty() => {
            let remedy = "run `swarmctl doctor`";
            problems.push(Finding::error(Check::Swarm, error.to_string(), remedy));
        }
        Some(Err(_)) | None => {}
    }
    // Errors come before warnings.
    problems.sort_by_key(|problem| !problem.is_error);
    let Some(most_severe) = problems.first() else {
        return match status.role() {
            NodeRole::Manager => "healthy".to_owned(),
            NodeRole::Worker => {
                "this node is healthy; managers know the health of the swarm".to_owned()
            }
        };
    };
    let more = match problems.len() - 1 {
        0 => String::new(),
        1 => " (and 1 more problem: see `swarmctl doctor`)".to_owned(),
        count => format!(" (and {count} more problems: see `swarmctl doctor`)"),
    };
    format!("{}: {}{more}", most_severe.problem, most_severe.remedy)
}

/// Problems of nodes, services and networks, as managers report them.
pub(super) fn problems(
    nodes: &[NodeView],
    services: &[ServiceView],
    networks: &[NetworkView],
) -> Vec<Finding> {
    let of_nodes = nodes.iter().filter_map(node_problem);
    let of_services = services.iter().filter_map(service_problem);
    of_nodes.chain(of_services).chain(networks.iter().filter_map(network_problem)).collect()
}

fn node_problem(view: &NodeView) -> Option<Finding> {
    let node = view.node.as_ref()?;
    let hostname = node.description.as_ref().map_or(&node.id, |description| &description.hostname);
    let is_unreachable = node.manager_status.is_some() && !view.leader && !view.reachable;
    let problem = match node.status.as_ref()?.state() {
        _ if is_unreachable => format!("manager {hostname} is unreachable"),
        NodeState::Down => format!("node {hostname} is down"),
        NodeState::Disconnected => format!("node {hostname} is disconnected"),
        NodeState::Ready | NodeState::Unknown => return None,
    };
    let remedy = "start the machine and swarmd; if it is gone for good, run `swarmctl node rm`";
    Some(Finding::error(Check::Node, problem, remedy))
}

fn service_problem(view: &ServiceView) -> Option<Finding> {
    let name = &view.service.as_ref()?.spec.as_ref()?.name;
    let running = view.running_tasks;
    let desired = view.desired_tasks;
    (running < desired).then(|| {
        let problem = format!("service {name} runs {running} of {desired} tasks");
        let remedy = format!("`swarmctl service ps {name}` shows the reason");
        Finding::warning(Check::Service, problem, remedy)
    })
}

fn network_problem(view: &NetworkView) -> Option<Finding> {
    // The managers send one text, `PROBLEM: REMEDY`, which is empty for a usable network.
    let (problem, remedy) = view.error.rsplit_once(": ")?;
    Some(Finding::warning(Check::Network, problem, remedy))
}

#[cfg(test)]
mod tests {
    use proto::objects::{ManagerStatus, Node, NodeStatus, Service, ServiceSpec};

    use super::*;

    fn worker(state: NodeState) -> NodeView {
        let status = NodeStatus { state: state.into(), ..NodeStatus::default() };
        let node = Node { id: "n1".to_owned(), status: Some(status), ..Node::default() };
        NodeView { node: Some(node), reachable: false, leader: false }
    }

    fn unreachable_manager() -> NodeView {
        let mut view = worker(NodeState::Ready);
        view.node.as_mut().unwrap().manager_status = Some(ManagerStatus::default());
        view
    }

    /// A service that should run three tasks.
    fn service(running_tasks: u64) -> ServiceView {
        let spec = ServiceSpec { name: "web".to_owned(), ..ServiceSpec::default() };
        ServiceView {
            service: Some(Service { spec: Some(spec), ..Service::default() }),
            running_tasks,
            desired_tasks: 3,
            ..ServiceView::default()
        }
    }

    #[test]
    fn nodes_services_and_networks_are_checked() {
        let network = NetworkView {
            error: "network net is full: remove a service".to_owned(),
            ..NetworkView::default()
        };
        let found = |nodes: &[NodeView], service, network| -> Vec<String> {
            problems(nodes, &[service], &[network]).into_iter().map(|item| item.problem).collect()
        };
        let healthy =
            [NodeView { reachable: true, ..unreachable_manager() }, worker(NodeState::Ready)];
        let usable = NetworkView::default();
        assert_eq!(found(&healthy, service(3), usable), Vec::<String>::new());
        let nodes =
            [unreachable_manager(), worker(NodeState::Down), worker(NodeState::Disconnected)];
        let expected = [
            "manager n1 is unreachable",
            "node n1 is down",
            "node n1 is disconnected",
            "service web runs 1 of 3 tasks",
            "network net is full",
        ];
        assert_eq!(found(&nodes, service(1), network), expected);
    }

    #[test]
    fn most_severe_problem_is_shown() {
        let mut status = GetStatusResponse {
            state: State::Active.into(),
            role: NodeRole::Manager.into(),
            ..GetStatusResponse::default()
        };
        let summary = |problems| Some(Ok(ClusterSummary { problems, ..ClusterSummary::default() }));
        assert_eq!(line(&status, summary(vec![]).as_ref()), "healthy");
        let problems = vec![
            Finding::warning(Check::Service, "slow", "wait"),
            Finding::error(Check::Node, "down", "start"),
        ];
        let with_problems = summary(problems);
        assert_eq!(
            line(&status, with_problems.as_ref()),
            "down: start (and 1 more problem: see `swarmctl doctor`)"
        );
        let failed = Some(Err(Error::Failed("no leader".to_owned())));
        let expected = "no leader: run `swarmctl doctor`";
        assert_eq!(line(&status, failed.as_ref()), expected);
        status.problems = vec![(&Finding::error(Check::Managers, "lost", "reconnect")).into()];
        assert_eq!(line(&status, failed.as_ref()), "lost: reconnect", "the node knows the cause");
        assert_eq!(line(&GetStatusResponse::default(), None), "");
    }
}
