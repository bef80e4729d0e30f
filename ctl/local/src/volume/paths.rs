//! Finds a second writer on a bind mount, where a task meets a local container.
//! Paths have no owners, and nodes do not report them, so the client asks for the containers.

use std::collections::BTreeSet;

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use proto::local::{Container, ListRequest};
use types::container_spec::clean_path;
use types::local::PROJECT_LABEL;
use types::risk::{Risk, RiskKind};
use types::volume_layout::data_binds;
use types::{StackSpec, TaskSpec};

/// The containers that may already use the paths.
#[derive(Clone, Copy)]
pub enum Rival<'a> {
    Tasks,
    /// The local containers of a project with the name of this stack, or with one of its images.
    LocalCopy(&'a StackSpec),
}

/// The sources of the writable bind mounts that can have data.
pub fn written_paths<'s>(specs: impl Iterator<Item = &'s TaskSpec>) -> BTreeSet<String> {
    let written = specs.flat_map(|spec| data_binds(&spec.container));
    written.map(|mount| clean_path(&mount.source)).collect()
}

/// A risk for each of the paths that a running container of the rival mounts on this node. It names no
/// service.
pub async fn second_writers(
    connection: &Connection,
    rival: Rival<'_>,
    paths: &BTreeSet<String>,
) -> Result<Vec<Risk>, Error> {
    if paths.is_empty() {
        return Ok(vec![]);
    }
    match connection.local_containers()?.list(ListRequest::default()).await {
        Ok(listed) => Ok(describe(&listed.containers, rival, paths)),
        Err(status) if status.code() == tonic::Code::Unimplemented => Ok(vec![]),
        Err(status) => Err(status.into()),
    }
}

fn describe(containers: &[Container], rival: Rival<'_>, paths: &BTreeSet<String>) -> Vec<Risk> {
    let is_rival = |container: &Container| match rival {
        Rival::Tasks => container.is_task,
        Rival::LocalCopy(stack) => {
            let mut images =
                stack.services.iter().map(|spec| spec.task.container.image.to_string());
            !container.is_task
                && (container.labels.get(PROJECT_LABEL) == Some(&stack.name)
                    || images.any(|image| image == container.image))
        }
    };
    let remedy = match rival {
        Rival::Tasks => "scale its service to 0",
        Rival::LocalCopy(_) => "remove that container, as `swarmctl compose down` does",
    };
    let risks = paths.iter().filter_map(|path| {
        let user = containers.iter().find(|container| {
            is_rival(container)
                && container.mounts.iter().any(|source| source.starts_with('/') && clean_path(source) == *path)
        })?;
        Some(Risk {
            kind: RiskKind::SecondWriter,
            service: String::new(),
            subject: path.clone(),
            nodes: vec![],
            problem: format!(
                "container {} already uses bind mount {path}, and a second writer can corrupt its data",
                user.name
            ),
            remedy: format!("use another path, or first {remedy}"),
        })
    });
    risks.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_other_form_of_the_same_application_is_a_rival() {
        let mut service = types::ServiceSpec::default();
        std::sync::Arc::make_mut(&mut service.task).container.image = "pg:17".into();
        let containers = [Container {
            image: "pg:17".to_owned(),
            labels: [(PROJECT_LABEL.to_owned(), "shop".to_owned())].into(),
            mounts: vec!["/srv/pg/".to_owned(), "data".to_owned()],
            ..Container::default()
        }];
        let [shop, blog] =
            ["shop", "blog"].map(|name| StackSpec { name: name.into(), ..StackSpec::default() });
        let same_image = StackSpec { services: vec![service], ..blog.clone() };
        for (rival, path, count) in [
            (Rival::LocalCopy(&shop), "/srv/pg", 1),
            (Rival::LocalCopy(&shop), "/data", 0),
            (Rival::LocalCopy(&blog), "/srv/pg", 0),
            (Rival::LocalCopy(&same_image), "/srv/pg", 1),
            (Rival::Tasks, "/srv/pg", 0),
        ] {
            assert_eq!(describe(&containers, rival, &[path.to_owned()].into()).len(), count);
        }
    }
}
