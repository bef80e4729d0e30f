//! Images and archives from the files of containers.

use image::{CommitChanges, ImageConfig, ImageId};
use local::LocalContainers;
use proto::local::{CommitRequest, ExportResponse};
use tonic::Status;
use types::{ContainerSpec, Timestamp};

use super::files::{commit, export};
use super::{ContainersService, Responses};
use crate::image_service::status as image_status;
use crate::local_service::status as local_status;

impl ContainersService {
    /// Returns all files of a container as an archive.
    pub async fn export(&self, key: &str) -> Result<Responses<ExportResponse>, Status> {
        let container = self.existing(key).await?;
        Ok(export(&self.connections, container))
    }

    /// Creates an image from the settings of a container and the files that it has changed.
    pub async fn commit(&self, request: CommitRequest) -> Result<ImageId, Status> {
        let found = self.any_container(&request.key).await?;
        let container = self.open(&found).await?;
        let images = self.executor()?.images().clone();
        let name = (!request.image.is_empty()).then(|| request.image.parse());
        let name = name.transpose();
        let name = name.map_err(|problem| {
            Status::invalid_argument(format!("invalid image name {:?}: {problem}", request.image))
        })?;
        let spec = &found.task.spec.container;
        let local = self.local.as_ref().filter(|_| found.task.is_local());
        let parent = match local.map(|local| local.get(found.id())).transpose() {
            Ok(Some(local)) => local.image.to_string(),
            Ok(None) => spec.image.to_string(),
            Err(error) => return Err(local_status(error)),
        };
        let parent = images
            .inspect(&parent)
            .map_err(|error| image_status(&error))?;
        let mut config = settings(parent.config, spec);
        let changed = config.apply_all(&request.changes);
        changed.map_err(|error| image_status(&error))?;
        let changes = CommitChanges {
            parent: parent.id,
            created_by: config.cmd.join(" "),
            config,
            created: Timestamp::now(),
            author: request.author,
            message: request.message,
        };
        let local = local
            .filter(|_| request.pause && found.is_running())
            .cloned();
        // A client that disconnects must not leave the container paused.
        let committed = self.connections.spawn(async move {
            let paused = match &local {
                Some(local) => pause(local, found.id(), true).await.then_some(local),
                None => None,
            };
            let committed = commit(&container, images, name, changes).await;
            if let Some(local) = paused {
                pause(local, found.id(), false).await;
            }
            committed
        });
        let committed = committed.await;
        committed.map_err(|error| Status::internal(error.to_string()))?
    }
}

/// Pauses or continues a container. Returns false if it has ended, or if a user has paused it.
async fn pause(local: &LocalContainers, id: &str, is_paused: bool) -> bool {
    local.pause(id, is_paused).await.is_ok()
}

/// The defaults of an image, replaced by the settings of a container, as in Docker.
fn settings(mut config: ImageConfig, spec: &ContainerSpec) -> ImageConfig {
    if !spec.command.is_empty() {
        config.entrypoint.clone_from(&spec.command);
        config.cmd.clear();
    }
    if !spec.args.is_empty() {
        config.cmd.clone_from(&spec.args);
    }
    for variable in &spec.env {
        let name = variable.split('=').next().unwrap_or_default();
        let is_other = |other: &String| other.split('=').next() != Some(name);
        config.env.retain(is_other);
        if variable.contains('=') {
            config.env.push(variable.clone());
        }
    }
    if !spec.user.is_empty() {
        config.user.clone_from(&spec.user);
    }
    if !spec.dir.is_empty() {
        config.working_dir = spec.dir.to_string();
    }
    config.labels.extend(spec.labels.clone());
    config
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_of_the_container_replace_those_of_the_image() {
        let texts = |texts: &[&str]| texts.iter().map(ToString::to_string).collect::<Vec<_>>();
        let image = ImageConfig {
            entrypoint: texts(&["/start"]),
            cmd: texts(&["serve"]),
            env: texts(&["A=1", "B=2", "C=3"]),
            user: "web".to_owned(),
            ..ImageConfig::default()
        };
        let spec = ContainerSpec {
            args: texts(&["sh"]),
            env: texts(&["B=4", "C"]),
            dir: "/srv".into(),
            ..ContainerSpec::default()
        };
        let config = settings(image.clone(), &spec);
        assert_eq!(config.entrypoint, ["/start"]);
        assert_eq!(config.cmd, ["sh"]);
        assert_eq!(config.env, ["A=1", "B=4"]);
        assert_eq!((&*config.user, &*config.working_dir), ("web", "/srv"));
        let command = ContainerSpec {
            command: texts(&["/other"]),
            ..ContainerSpec::default()
        };
        assert_eq!(settings(image, &command).cmd, [""; 0]);
    }
}
