//! Finds a second writer on a bind mount, where a task meets a local container.
//! Paths have no owners, and nodes do not report them, so the client asks for the containers.

use std::collections::{BTreeMap, BTreeSet};

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use proto::local::{Container, ListRequest};
use types::container_spec::clean_path;
use types::local::PROJECT_LABEL;
use types::risk::{Risk, RiskKind};
use types::volume_layout::data_binds;
use types::{Node, StackSpec, TaskSpec};

/// A running container that mounts a path to which another one is about to write.
#[derive(derive_more::Display)]
#[display("{}: {}", self.problem(), self.remedy())]
pub(crate) struct SecondWriter {
    container: Container,
    path: String,
}

impl SecondWriter {
    fn find<'c>(mut rivals: impl Iterator<Item = &'c Container>, path: &str) -> Option<Self> {
        let is_path = |source: &String| source.starts_with('/') && clean_path(source) == path;
        let container = rivals.find(|container| container.mounts.iter().any(is_path))?;
        Some(Self { container: container.clone(), path: path.to_owned() })
    }

    fn problem(&self) -> String {
        format!(
            "container {} already uses bind mount {}, and a second writer can corrupt its data",
            self.container.name, self.path
        )
    }

    fn remedy(&self) -> &'static str {
        if self.container.is_task {
            "use another path, or first scale its service to 0"
        } else {
            "use another path, or first remove that container, as `swarmctl compose down` does"
        }
    }
}

/// The sources of the writable bind mounts that can have data.
pub fn written_paths<'s>(specs: impl Iterator<Item = &'s TaskSpec>) -> BTreeSet<String> {
    let written = specs.flat_map(|spec| data_binds(&spec.container));
    written.map(|mount| clean_path(&mount.source)).collect()
}

/// The tasks on this node that mount one of the paths.
pub(crate) async fn writing_tasks(
    connection: &Connection,
    paths: &BTreeSet<String>,
) -> Result<Vec<SecondWriter>, Error> {
    if paths.is_empty() {
        return Ok(vec![]);
    }
    let containers = running_containers(connection).await?;
    let tasks = containers.iter().filter(|container| container.is_task);
    Ok(paths.iter().filter_map(|path| SecondWriter::find(tasks.clone(), path)).collect())
}

/// A risk for each of these paths of a stack that a local copy of it mounts on a node: a container
/// of a project with the name of the stack, or with one of its images.
pub async fn risks_of_local_copy(
    connection: &Connection,
    node: &Node,
    stack: &StackSpec,
    paths: &BTreeSet<String>,
) -> Result<Vec<Risk>, Error> {
    if paths.is_empty() {
        return Ok(vec![]);
    }
    let containers = running_containers(&connection.on_node(node.id.as_str())).await?;
    Ok(risks(&containers, &node.hostname(), stack, paths))
}

async fn running_containers(connection: &Connection) -> Result<Vec<Container>, Error> {
    Ok(connection.local_containers()?.list(ListRequest::default()).await?.containers)
}

fn risks(
    containers: &[Container],
    hostname: &str,
    stack: &StackSpec,
    paths: &BTreeSet<String>,
) -> Vec<Risk> {
    let copies = containers.iter().filter(|container| {
        let mut images = stack.services.iter().map(|spec| spec.task.container.image.to_string());
        !container.is_task
            && (container.labels.get(PROJECT_LABEL) == Some(&stack.name)
                || images.any(|image| image == container.image))
    });
    // A path that several services write has one risk, which names the first of them.
    let mut services_by_path = BTreeMap::new();
    for spec in &stack.services {
        for path in written_paths(std::iter::once(&*spec.task)) {
            services_by_path.entry(path).or_insert(&spec.name);
        }
    }
    let to_risk = |path: &String| {
        let writer = SecondWriter::find(copies.clone(), path)?;
        Some(Risk {
            kind: RiskKind::SecondWriter,
            service: (*services_by_path.get(path)?).clone(),
            subject: path.clone(),
            nodes: vec![hostname.to_owned()],
            is_accepted: false,
            problem: format!("on node {hostname}, {}", writer.problem()),
            remedy: writer.remedy().to_owned(),
        })
    };
    paths.iter().filter_map(to_risk).collect()
}

#[cfg(test)]
mod tests {
    use types::ServiceSpec;
    use types::container_spec::{Mount, MountKind};

    use super::*;

    #[test]
    fn only_the_other_form_of_the_same_application_is_a_rival() {
        for (stack, image, path, is_task, expected) in [
            ("shop", "pg:18", "/srv/pg", false, Some("db")),
            ("shop", "pg:18", "/data", false, None),
            ("blog", "pg:18", "/srv/pg", false, None),
            ("blog", "pg:17", "/srv/pg", false, Some("db")),
            ("shop", "pg:17", "/srv/pg", true, None),
        ] {
            let running = Container {
                image: "pg:17".to_owned(),
                labels: [(PROJECT_LABEL.to_owned(), "shop".to_owned())].into(),
                mounts: vec!["/srv/pg/".to_owned(), "data".to_owned()],
                is_task,
                ..Container::default()
            };
            let mut service = ServiceSpec { name: "db".to_owned(), ..ServiceSpec::default() };
            let container = &mut std::sync::Arc::make_mut(&mut service.task).container;
            container.image = image.into();
            container.mounts.push(Mount {
                kind: MountKind::Bind,
                source: path.to_owned(),
                target: "/db".into(),
                ..Mount::default()
            });
            let spec =
                StackSpec { name: stack.into(), services: vec![service], ..StackSpec::default() };
            let found = risks(&[running], "n1", &spec, &[path.to_owned()].into());
            assert_eq!(found.first().map(|risk| risk.service.as_str()), expected, "{stack} {path}");
        }
    }
}
