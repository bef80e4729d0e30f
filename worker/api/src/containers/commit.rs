//! Images from the files of containers.

use background::blocking;
use containers::inspect::ContainerDocument;
use image::{CommitChanges, ImageConfig, ImageId, ImageStore, Reference};
use runtime::Container;
use runtime::files::FileRequest;
use types::container_spec::{Healthcheck, clean_path};
use types::task_key::has_container;
use types::{ContainerSpec, Timestamp};

use super::Containers;
use crate::{Error, ErrorKind};

/// A request to create an image from a container.
#[derive(Clone, Debug)]
pub struct Commit {
    /// Name of the image; empty for an image without a name.
    pub image: String,
    pub author: String,
    pub message: String,
    /// Replaces the health check of the container.
    pub healthcheck: Option<Healthcheck>,
    /// Dockerfile instructions, such as `ENV A=1`, that change the configuration of the image.
    pub changes: Vec<String>,
    /// Whether a local container is paused during the commit. The container of a task never is.
    pub pause: bool,
}

impl Containers {
    /// Creates an image from the settings of a container and the files that it has changed.
    #[boxed::future]
    pub async fn commit(&self, key: &str, request: Commit) -> Result<ImageId, Error> {
        let target = self.any_container(key).await?;
        let container = self.layers_of(&target).await?;
        let images = self.executor()?.images().clone();
        let name: Option<Reference> = match request.image.as_str() {
            "" => None,
            text => Some(text.parse().map_err(|problem| {
                ErrorKind::Invalid.error(format!("invalid image name {text:?}: {problem}"))
            })?),
        };
        let spec = &target.spec.container;
        let local = if target.is_local() { Some(self.local()?) } else { None };
        let parent_key = match local {
            // The tag in the spec may have moved to another image since the creation.
            Some(local) => local.get(target.id.as_str())?.image.to_string(),
            None => spec.image.to_string(),
        };
        let parent = images.inspect(&parent_key)?;
        let mut config = merged_config(parent.config, spec);
        let with_size = false;
        add_inspected_settings(&mut config, self.describe(target.id.as_str(), with_size).await?);
        config.healthcheck = request.healthcheck.or(config.healthcheck);
        config.apply_all(&request.changes)?;
        let task_id = target.id;
        let comment = request.message.clone();
        let image_ref = name.clone().map(|name| name.with_default_tag().to_string());
        let changes = CommitChanges {
            parent: parent.id,
            created_by: config.cmd.join(" "),
            config,
            created: Timestamp::now(),
            author: request.author,
            message: request.message,
        };
        let pausing_store =
            if request.pause && has_container(&target) { local.cloned() } else { None };
        // The work is spawned, so that a client that disconnects cannot leave the container paused.
        let joined = self
            .commits
            .spawn(async move {
                // Pausing fails if the container has ended, or if a user has paused it.
                let is_paused = match &pausing_store {
                    Some(local) => local.set_paused(target.id.as_str(), true).await.is_ok(),
                    None => false,
                };
                let committed = create_image(&container, images, name, changes).await;
                if is_paused && let Some(local) = &pausing_store {
                    // The container may have ended in the meantime.
                    drop(local.set_paused(target.id.as_str(), false).await);
                }
                committed
            })
            .await;
        let image = joined.map_err(|error| ErrorKind::Internal.error(error.to_string()))??;
        let attributes = [
            ("comment", comment),
            ("imageID", image.to_string()),
            ("imageRef", image_ref.unwrap_or_default()),
        ];
        self.report(task_id, "commit", &attributes).await;
        self.puller.announce(&[image]).await?;
        Ok(image)
    }
}

/// Creates an image from the files that a container has changed. The caller pauses the container,
/// so that the files are consistent.
async fn create_image(
    container: &Container,
    images: ImageStore,
    name: Option<Reference>,
    changes: CommitChanges,
) -> Result<ImageId, Error> {
    let mut transfer = container.transfer_files(&FileRequest::Layer)?;
    let layer =
        transfer.take_output().map_err(|error| ErrorKind::Internal.error(error.to_string()))?;
    let committed = blocking(move || images.commit(layer, name, changes)).await;
    match (committed, transfer.finish().await) {
        // If the layer ends early, the error of its writer names the cause.
        (Err(image::Error::Truncated { .. }), Err(error)) => Err(error.into()),
        (committed, _) => Ok(committed?),
    }
}

/// The defaults of an image, replaced by the settings of a container, as in Docker.
fn merged_config(mut config: ImageConfig, spec: &ContainerSpec) -> ImageConfig {
    if !spec.command.is_empty() {
        config.entrypoint.clone_from(&spec.command);
        config.cmd.clear();
    }
    if !spec.args.is_empty() {
        config.cmd.clone_from(&spec.args);
    }
    // The container's variables come first, and replace those of the image with the same name.
    let is_same_name =
        |own: &str, default: &str| own.split('=').next() == default.split('=').next();
    config.env.retain(|default| !spec.env.iter().any(|own| is_same_name(own, default)));
    config.env = [spec.env.clone(), config.env].concat();
    let check = spec.healthcheck.clone().filter(|check| !check.test.is_empty());
    config.healthcheck = check.or(config.healthcheck);
    if !spec.user.is_empty() {
        config.user.clone_from(&spec.user);
    }
    if !spec.dir.is_empty() {
        config.working_dir = clean_path(&spec.dir);
    }
    config.labels.extend(spec.labels.clone());
    config
}

/// Copies settings from the `inspect` document of a container: stop signal, exposed ports and
/// volumes, which already include those of its image, and `ONBUILD` and `SHELL` if it has its own.
fn add_inspected_settings(config: &mut ImageConfig, document: ContainerDocument) {
    for (name, list) in [("OnBuild", &mut config.on_build), ("Shell", &mut config.shell)] {
        // These fields are the client's unchecked JSON. Anything except a list counts as absent.
        let json = document.requested.get(name).cloned().unwrap_or_default();
        let requested: Vec<String> = serde_json::from_value(json).unwrap_or_default();
        if !requested.is_empty() {
            *list = requested;
        }
    }
    let inspected = document.config;
    config.stop_signal = inspected.stop_signal;
    config.exposed_ports = inspected.exposed_ports.into_keys().collect();
    config.volumes = inspected.volumes.unwrap_or_default().into_keys().collect();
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
            dir: "/srv/".into(),
            ..ContainerSpec::default()
        };
        let config = merged_config(image.clone(), &spec);
        assert_eq!(config.entrypoint, ["/start"]);
        assert_eq!(config.cmd, ["sh"]);
        assert_eq!(config.env, ["B=4", "C", "A=1"], "a name without a value replaces one too");
        assert_eq!((&*config.user, &*config.working_dir), ("web", "/srv"));
        let command = ContainerSpec { command: texts(&["/other"]), ..ContainerSpec::default() };
        assert!(merged_config(image, &command).cmd.is_empty(), "a new entrypoint clears `cmd`");
    }
}
