//! Finds what `compose up` or Docker has created for an application that now becomes a stack, and
//! the containers that hold its ports. The managers do not know them, so the client asks the nodes.

mod docker;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use compose::Project;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::flags::node;
use ctl_client::output;
use futures::StreamExt as _;
use proto::control::GetNodeRequest;
use proto::daemon::{
    FindDockerProjectRequest, FindDockerProjectResponse, ListVolumesRequest, Volume,
};
use proto::local::{Container, ListRequest, State};
use tokio::time::timeout;
use types::local::{DIRECTORY_LABEL, PROJECT_LABEL};
use types::node::NodeState;
use types::risk::{Risk, RiskKind};
use types::{Node, NodeId, ServiceSpec, StackSpec};

use self::docker::{Machine, Mounts};
use super::failure::list;
use crate::commands::service::local_ports::{self, fixed_ports};

const NODE_TIMEOUT: Duration = Duration::from_secs(5);
/// The node reads files for its answer, perhaps from disks that first have to spin up.
const DOCKER_TIMEOUT: Duration = Duration::from_secs(30);
const CONCURRENT_NODES_MAX: usize = 32;

/// The containers and data that the nodes have of the application of a new stack.
#[derive(Default)]
pub(super) struct Predecessors {
    /// Of the containers that `compose up` has created, and of the stack of a renamed directory.
    pub(super) risks: Vec<Risk>,
    /// The nodes on which dockerd has the project.
    pub(super) docker_nodes: Vec<NodeId>,
    endangers_data: bool,
    /// The volumes whose files are dockerd's data on this machine, and so may well be large.
    pub(super) sent: BTreeSet<String>,
}

impl Predecessors {
    /// Asks the nodes. Prints which of the added ports are taken, the commands that get the data of
    /// dockerd, and which nodes cannot tell.
    #[boxed::local_future]
    pub(super) async fn find(
        host: &Host,
        connection: &Connection,
        project: &Project,
        deployed: &[ServiceSpec],
    ) -> Result<Self, Error> {
        let spec = project.stack();
        let known = BTreeSet::from_iter(
            deployed.iter().flat_map(fixed_ports).map(|port| (port.protocol, port.published_port)),
        );
        let mut ports = Vec::from_iter(spec.services.iter().flat_map(fixed_ports));
        ports.retain(|port| !known.contains(&(port.protocol, port.published_port)));
        let mut found = Self::default();
        let mounts = Mounts::of(project, &spec);
        let question = &mounts.request(&project.directory, deployed);
        if question.is_none() && ports.is_empty() {
            return Ok(found);
        }
        let nodes = node::nodes(connection).await?;
        let ready = nodes.iter().filter(|node| node.status.state == NodeState::Ready);
        let requests = ready.map(|node| async move {
            let local = timeout(NODE_TIMEOUT, objects_of(connection, node)).await;
            // A node that has not answered gets no second question.
            let question = question.clone().filter(|_| matches!(local, Ok(Ok(_))));
            (node, (local, timeout(DOCKER_TIMEOUT, in_docker(connection, node, question)).await))
        });
        let answers = futures::stream::iter(requests).buffered(CONCURRENT_NODES_MAX);
        let mut silent = BTreeSet::new();
        for (node, (local, docker)) in answers.collect::<Vec<_>>().await {
            let hostname = node.hostname();
            let Ok(Ok(local)) = local else {
                silent.insert(hostname);
                continue;
            };
            let risk = describe(&spec.name, &hostname, &local.0);
            let risk = risk.or_else(|| of_renamed(&spec, &project.directory, &local));
            found.risks.extend(risk.filter(|_| deployed.is_empty()));
            let place = format!("node {hostname}");
            local_ports::warnings(&ports, &local.0, &place).iter().for_each(output::note);
            match docker.unwrap_or_else(|_| Err(Error::Failed("it does not answer".to_owned()))) {
                Ok(None) => {}
                Ok(Some(answer)) => {
                    let machine = machine(host, connection, node, &nodes).await?;
                    found.add(node, &nodes, mounts.clone(), machine, answer).await?;
                }
                Err(error) => output::note(format!(
                    "warning: cannot check whether Docker on {place} has data of the project: {error}"
                )),
            }
        }
        if !silent.is_empty() {
            let names = list(&silent.iter().map(String::as_str).collect());
            output::note(format!("warning: cannot check the local containers of {names}"));
        }
        Ok(found)
    }

    async fn add(
        &mut self,
        node: &Node,
        nodes: &[Node],
        mounts: Mounts,
        machine: Machine,
        answer: FindDockerProjectResponse,
    ) -> Result<(), Error> {
        let others = nodes.iter().filter(|other| other.id != node.id);
        let volumes = others.flat_map(|other| &other.description).flat_map(|other| &other.volumes);
        let elsewhere = volumes.map(|volume| volume.name.clone()).collect();
        let handover =
            background::blocking(move || mounts.handover(&machine, &answer, &elsewhere)).await;
        handover.lines.iter().for_each(output::note);
        self.docker_nodes.push(node.id);
        self.endangers_data |= handover.endangers_data;
        self.sent.extend(handover.sent);
        Ok(())
    }

    /// The risk if the stack starts before the printed commands have run.
    pub(super) fn kind(&self) -> Option<RiskKind> {
        self.endangers_data.then_some(RiskKind::LeftData)
    }
}

/// `None` if dockerd has nothing of the project, or there is no question.
async fn in_docker(
    connection: &Connection,
    node: &Node,
    question: Option<FindDockerProjectRequest>,
) -> Result<Option<FindDockerProjectResponse>, Error> {
    let Some(request) = question else { return Ok(None) };
    let found =
        connection.on_node(node.id.as_str()).volumes()?.find_docker_project(request).await?;
    Ok((found != FindDockerProjectResponse::default()).then_some(found))
}

async fn machine(
    host: &Host,
    connection: &Connection,
    node: &Node,
    nodes: &[Node],
) -> Result<Machine, Error> {
    let response = connection.control().get_node(GetNodeRequest { key: "self".to_owned() }).await?;
    let hostname = node.hostname();
    let is_ambiguous = nodes.iter().filter(|other| other.hostname() == hostname).count() > 1;
    Ok(Machine {
        key: if is_ambiguous { node.id.to_string() } else { hostname.clone() },
        hostname,
        login: host.login(node, response.into_view()?.node.id)?,
        swarmctl: crate::cli::selection::program_for(host),
    })
}

/// The containers and the volumes of a node.
type Local = (Vec<Container>, Vec<Volume>);

async fn objects_of(connection: &Connection, node: &Node) -> Result<Local, Error> {
    let connection = connection.on_node(node.id.as_str());
    let request = ListRequest { all: true, ..ListRequest::default() };
    let containers = connection.local_containers()?.list(request).await?.containers;
    Ok((containers, connection.volumes()?.list(ListVolumesRequest::default()).await?.volumes))
}

/// The risk if Compose has created a volume of the stack for a directory beside `directory` that is now gone.
fn of_renamed(stack: &StackSpec, directory: &Path, (containers, volumes): &Local) -> Option<Risk> {
    let mounts = stack.services.iter().flat_map(|service| &service.task.container.mounts);
    let endings = mounts.filter_map(|mount| mount.source.strip_prefix(&stack.name));
    volumes.iter().filter(|volume| volume.owners.is_empty()).find_map(
        |Volume { name, labels, .. }| {
            let project = labels.get(PROJECT_LABEL).filter(|project| **project != stack.name)?;
            endings.clone().find(|ending| *name == format!("{project}{ending}"))?;
            // Only a container knows the directory. After `compose down`, its name must do.
            let earlier = match containers.iter().find(|container| container.mounts.contains(name))
            {
                Some(container) => container.labels.get(DIRECTORY_LABEL)?.into(),
                None => directory.with_file_name(project),
            };
            let problem = format!(
                "stack {} starts without volume {name}, whose directory is gone",
                stack.name
            );
            let remedy =
                format!("only if you have renamed that, write \"name: {project}\" in the file");
            (earlier.parent() == directory.parent() && !earlier.exists())
                .then(|| Risk::new(RiskKind::LeftData, "", name, problem, &remedy))
        },
    )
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
    // The stack takes over the named volumes of a stopped project.
    let has_own_data = own.clone().flat_map(|container| &container.mounts).any(|source| {
        source.starts_with('/')
            || (source.len() == 64 && source.bytes().all(|byte| byte.is_ascii_hexdigit()))
    });
    let is_running = own
        .map(Container::state)
        .any(|state| matches!(state, State::Running | State::Paused | State::Restarting));
    let effect = if is_running {
        "they keep their ports, and the stack gets neither their later writes to the project's \
         paths nor their unnamed volumes"
    } else {
        "the stack does not get their unnamed volumes"
    };
    (is_running || has_own_data).then(|| Risk {
        kind: RiskKind::LeftData,
        service: String::new(),
        subject: stack.to_owned(),
        nodes: vec![hostname.to_owned()],
        is_accepted: false,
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
    fn project_of_a_directory_that_is_gone_keeps_its_data() {
        let mut service = ServiceSpec::default();
        let mount =
            types::container_spec::Mount { source: "new_data".into(), ..Default::default() };
        std::sync::Arc::make_mut(&mut service.task).container.mounts.push(mount);
        let stack =
            StackSpec { name: "new".into(), services: vec![service], ..StackSpec::default() };
        for (project, earlier, ending, expected) in [
            ("old", Some("/gone"), "data", true),
            ("old", Some("/gone"), "cache", false),
            ("old", Some("/usr"), "data", false),
            ("old", Some("/laptop/gone"), "data", false),
            ("gone", None, "data", true),
            ("usr", None, "data", false),
        ] {
            let name = format!("{project}_{ending}");
            let containers = earlier.map(|earlier| Container {
                labels: [(DIRECTORY_LABEL.to_owned(), earlier.to_owned())].into(),
                mounts: vec![name.clone()],
                ..Container::default()
            });
            let labels = [(PROJECT_LABEL.to_owned(), project.to_owned())].into();
            let local =
                (Vec::from_iter(containers), vec![Volume { name, labels, ..Volume::default() }]);
            assert_eq!(of_renamed(&stack, Path::new("/new"), &local).is_some(), expected);
        }
    }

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
