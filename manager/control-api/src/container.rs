//! Finds the containers of tasks, and obtains the permission to send requests such as `exec` to
//! their nodes.

use std::net::IpAddr;
use std::sync::Arc;

use store::{Kind, State};
use types::node::NodeState;
use types::{ClientId, ContainerRequest, Node, NodeId, Task, TaskId, task_key};

use crate::{ControlApi, Error, key};

/// The container of a task, or all containers of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContainerTarget {
    pub node: NodeId,
    /// `None` stands for all containers of the node.
    pub task: Option<TaskId>,
}

/// Another node that accepts requests to its containers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContainerNode {
    pub id: NodeId,
    pub hostname: String,
    pub addr: IpAddr,
}

impl ControlApi {
    /// Finds the container of a task by ID, by name, by a service with one running task, or by a
    /// unique ID prefix.
    pub fn find_container(&self, key: &str) -> Result<ContainerTarget, Error> {
        let state = self.state();
        let task = find_task(&state, key)?;
        let Some(node) = task.node_id else {
            let problem =
                format!("task {} has no node yet: its state is {}", task.name(), task.status.state);
            return Err(Error::Precondition(problem));
        };
        Ok(ContainerTarget { node, task: Some(task.id) })
    }

    /// Whether a key names a task in a trial, where only the managers know which of a slot's two
    /// tasks it selects.
    pub fn names_task_in_trial(&self, key: &str) -> bool {
        key::task_in_trial(&self.state(), key).is_some()
    }

    /// Finds the first task of any service whose ID satisfies `is_match`. Skips containers
    /// without a service.
    pub fn find_task_id(&self, is_match: impl Fn(TaskId) -> bool) -> Option<TaskId> {
        let state = self.state();
        let mut tasks = state.tasks().filter(|task| !task.is_local());
        tasks.find(|task| is_match(task.id)).map(|task| task.id)
    }

    /// Finds a node by ID, hostname or unique ID prefix, as the target for all its containers.
    pub fn find_node(&self, key: &str) -> Result<ContainerTarget, Error> {
        let node = key::node(&self.state(), key, self.membership.self_id())?.id;
        Ok(ContainerTarget { node, task: None })
    }

    /// The address of a node for requests to its containers. `None` for the node of this manager.
    ///
    /// # Errors
    /// Fails if the node does not run, or its address is unknown.
    pub fn container_node(&self, id: NodeId) -> Result<Option<ContainerNode>, Error> {
        if id == self.membership.self_id() {
            return Ok(None);
        }
        let state = self.state();
        let node = node_by_id(&state, id)?;
        let hostname = node.hostname();
        let reason = match node.status.state {
            NodeState::Down => Some("is down"),
            NodeState::Disconnected => Some("has no connection to the managers"),
            NodeState::Unknown | NodeState::Ready => None,
        };
        if let Some(reason) = reason {
            return Err(Error::Precondition(format!("node {hostname} {reason}")));
        }
        let unknown = || Error::Precondition(format!("the address of node {hostname} is unknown"));
        let addr = state.peer_address(node).ok_or_else(unknown)?;
        Ok(Some(ContainerNode { id, hostname, addr }))
    }

    /// Obtains the leader's permission to send a request to a node, and returns the ID of that
    /// permission. The leader records the user.
    pub async fn permit_container(
        &self,
        node: NodeId,
        request: ContainerRequest,
    ) -> Result<String, Error> {
        self.leader.permit_container(node, request).await
    }

    /// Name of a remote client.
    pub fn client_name(&self, id: ClientId) -> Option<String> {
        let state = self.state();
        let client = state.cluster()?.access.clients.get(&id)?;
        Some(client.name.clone())
    }
}

fn node_by_id(state: &State, id: NodeId) -> Result<&Arc<Node>, Error> {
    state.node(id).ok_or_else(|| key::not_found(Kind::Node, id.as_str()))
}

fn find_task<'a>(state: &'a State, key: &str) -> Result<&'a Task, Error> {
    // The key may be a task ID, or end with one, as Docker's container name `service.slot.ID` does.
    let id = key.rsplit('.').next().and_then(|id| id.parse().ok());
    // The task of a container without a service is hidden: only users of its node may access it.
    if let Some(task) = id.and_then(|id| state.task(id)).filter(|task| !task.is_local()) {
        return Ok(task);
    }
    if let Some(task) = key::task_in_trial(state, key) {
        return Ok(task);
    }
    // Otherwise it is `service`, `service.slot` or an ID prefix.
    let service = state.service_by_name(key).or_else(|| {
        let (service, _slot) = key.rsplit_once('.')?;
        state.service_by_name(service)
    });
    let tasks: Vec<&Task> = match service {
        Some(service) => state.tasks_of_service(service.id).map(Arc::as_ref).collect(),
        None => {
            let tasks = state.tasks().map(Arc::as_ref);
            tasks.filter(|task| !task.is_local() && task.id.as_str().starts_with(key)).collect()
        }
    };
    // Among the tasks that the key names, a running one is preferred. An ambiguous key fails.
    let selected =
        task_key::select(&tasks, key).map_err(|error| Error::Precondition(error.to_string()))?;
    if let Some(selected) = selected {
        return Ok(selected.task);
    }
    if service.is_some_and(|service| service.spec.name.eq_ignore_ascii_case(key)) {
        return Err(Error::Precondition(format!("service {key} has no running task")));
    }
    Err(key::not_found(Kind::Task, key))
}

#[cfg(test)]
mod tests {
    use store::{Action, Object};
    use types::TaskState;
    use types::id::SHORT_ID_LEN;

    use super::*;
    use crate::testing::{Fixture, node_id};

    #[tokio::test]
    async fn containers_are_found_on_their_node() {
        let fixture = Fixture::with_managers_and_workers(2, 1).await;
        let web = fixture.add_service("web").await;
        let db = fixture.add_service("db").await;
        fixture.add_service("new").await;
        let tasks = [
            fixture.add_task(1, &web, "n2", TaskState::Running).await,
            fixture.add_task(2, &web, "n3", TaskState::Running).await,
            fixture.add_task(1, &db, "n3", TaskState::Running).await,
            fixture.add_task(1, &db, "n2", TaskState::Failed).await,
        ];
        let name_in_docker = format!("web.2.{}", tasks[1]);
        for (key, expected) in [
            ("web.1", Ok(("n2", tasks[0]))),
            (&name_in_docker, Ok(("n3", tasks[1]))),
            ("db", Ok(("n3", tasks[2]))),
            (tasks[3].as_str(), Ok(("n2", tasks[3]))),
            (&tasks[1].as_str()[..SHORT_ID_LEN], Ok(("n3", tasks[1]))),
            ("web", Err("select one of web.1, web.2")),
            ("new", Err("service new has no running task")),
            ("web.3", Err("task web.3 not found")),
            ("", Err("not found")),
        ] {
            match (fixture.api.find_container(key), expected) {
                (Ok(found), Ok((hostname, task))) => {
                    let target = ContainerTarget { node: node_id(hostname), task: Some(task) };
                    assert_eq!(found, target, "{key}");
                }
                (Err(error), Err(text)) => assert!(error.to_string().contains(text), "{error}"),
                (found, _) => panic!("{key}: {found:?}"),
            }
        }
    }

    #[tokio::test]
    async fn only_running_nodes_receive_requests() {
        let addr: IpAddr = [192, 0, 2, 1].into();
        // n1 handles the request, and `state` applies to n2. `Ok` holds the address of the target,
        // which n1 does not need for itself.
        for (target, state, expected) in [
            ("n1", NodeState::Ready, Ok(None)),
            ("n2", NodeState::Ready, Ok(Some(addr))),
            ("n2", NodeState::Unknown, Ok(Some(addr))),
            ("n2", NodeState::Down, Err("n2 is down")),
            ("n2", NodeState::Disconnected, Err("no connection")),
            ("n3", NodeState::Ready, Err("not found")),
        ] {
            let fixture = Fixture::manager_with_workers(1).await;
            let mut node = Node::clone(fixture.api.state().node(node_id("n2")).unwrap());
            node.status.state = state;
            node.status.addr = Some(addr);
            fixture.commit(Action::Update(Object::from(node))).await;
            let found = fixture.api.container_node(node_id(target));
            match (found, expected) {
                (Ok(found), Ok(expected)) => assert_eq!(found.map(|node| node.addr), expected),
                (Err(error), Err(text)) => assert!(error.to_string().contains(text), "{error}"),
                (found, _) => panic!("{target} {state}: {found:?}"),
            }
        }
    }
}
