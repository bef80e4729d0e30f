//! Finds a second writer on a bind mount, where one application runs both as a stack and as a project.
//! Paths have no owners, and nodes do not report them, so the client asks for the containers.

use std::collections::BTreeSet;

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use proto::local::{Container, ListRequest};
use types::TaskSpec;
use types::container_spec::{MountKind, clean_path};
use types::local::PROJECT_LABEL;
use types::stack::STACK_LABEL;

/// The containers that may already use the paths.
#[derive(Clone, Copy)]
pub enum Rival<'a> {
    Stack(&'a str),
    Project(&'a str),
}

/// The sources of the writable bind mounts, except for sockets.
pub fn written_paths<'s>(specs: impl Iterator<Item = &'s TaskSpec>) -> BTreeSet<String> {
    let written = specs.flat_map(|spec| &spec.container.mounts).filter(|mount| {
        mount.kind == MountKind::Bind && !mount.read_only && !mount.source.ends_with(".sock")
    });
    written.map(|mount| clean_path(&mount.source)).collect()
}

/// A sentence for each of the paths that a running container of the rival mounts on this node.
pub async fn second_writers(
    connection: &Connection,
    rival: Rival<'_>,
    paths: &BTreeSet<String>,
) -> Result<Vec<String>, Error> {
    if paths.is_empty() {
        return Ok(vec![]);
    }
    match connection.local_containers()?.list(ListRequest::default()).await {
        Ok(listed) => Ok(describe(&listed.containers, rival, paths)),
        Err(status) if status.code() == tonic::Code::Unimplemented => Ok(vec![]),
        Err(status) => Err(status.into()),
    }
}

fn describe(containers: &[Container], rival: Rival<'_>, paths: &BTreeSet<String>) -> Vec<String> {
    let (is_task, label, name, command) = match rival {
        Rival::Stack(name) => (true, STACK_LABEL, name, format!("stack rm {name}")),
        Rival::Project(name) => (false, PROJECT_LABEL, name, "compose down".to_owned()),
    };
    let sentences = paths.iter().filter_map(|path| {
        let user = containers.iter().find(|container| {
            container.is_task == is_task
                && container.labels.get(label).is_some_and(|value| value == name)
                && container.mounts.iter().any(|source| source.starts_with('/') && clean_path(source) == *path)
        })?;
        Some(format!(
            "container {} already uses bind mount {path}, and a second writer can corrupt its data: \
             use another path, or first run `swarmctl {command}`",
            user.name
        ))
    });
    sentences.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_other_form_of_the_same_application_is_a_rival() {
        let containers = [Container {
            labels: [(PROJECT_LABEL.to_owned(), "shop".to_owned())].into(),
            mounts: vec!["/srv/pg/".to_owned(), "data".to_owned()],
            ..Container::default()
        }];
        for (rival, path, count) in [
            (Rival::Project("shop"), "/srv/pg", 1),
            (Rival::Project("shop"), "/data", 0),
            (Rival::Project("blog"), "/srv/pg", 0),
            (Rival::Stack("shop"), "/srv/pg", 0),
        ] {
            assert_eq!(describe(&containers, rival, &[path.to_owned()].into()).len(), count);
        }
    }
}
