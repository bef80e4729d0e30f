//! Creation of containers, with the download of their images.

use std::fs::File;
use std::io::{ErrorKind, Write as _};
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::flags::content_trust::ContentTrustFlag;
use ctl_client::output;
use ctl_client::output::object::parse;
use proto::daemon::InspectImageRequest;
use proto::daemon::images_client::ImagesClient;
use proto::local::{CreateRequest, CreateResponse};
use serde_json::Value;
use tonic::Code;
use types::Timestamp;

use super::elsewhere::check_volumes;
use super::flags::SpecFlags;
use super::unsent::warn_of_unsent_mounts;
use crate::image;
use crate::image::platform::PlatformFlag;
use crate::network::scopes::Scopes;

/// Flags that `container create` and `container run` share.
#[derive(Args, Clone, Debug)]
pub(super) struct CreationFlags {
    /// Assign a name to the container [default: a random name]
    #[arg(long)]
    name: Option<String>,
    /// Write the container ID to a new file
    #[arg(long, value_name = "FILE")]
    cidfile: Option<PathBuf>,
    /// Pull the image before creating the container
    #[arg(long, value_enum, value_name = "WHEN", default_value = "missing")]
    pull: PullPolicy,
    #[command(flatten)]
    platform: PlatformFlag,
    #[command(flatten)]
    _trust: ContentTrustFlag,
    /// Has no effect, because --memory includes the memory of the kernel
    #[arg(long, hide = true, value_name = "BYTES", value_parser = types::size::bytes)]
    kernel_memory: Option<u64>,
    /// Suppress the pull output
    #[arg(short, long)]
    quiet: bool,
    #[command(flatten)]
    pub(super) spec: SpecFlags,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum PullPolicy {
    Always,
    Missing,
    Never,
}

impl CreationFlags {
    pub(super) async fn create(
        self,
        host: &Host,
        connection: &Connection,
    ) -> Result<CreateResponse, Error> {
        let image = Image::new(connection, self.spec.image(), self.pull, self.quiet)?;
        let mut spec = self.spec.into_spec(|name| std::env::var(name).ok())?;
        warn_of_unsent_mounts(host, &spec.task.container.mounts)?;
        Box::pin(check_volumes(connection, &spec.task.container.mounts)).await?;
        if !spec.networks.is_empty() {
            // A key can match a local and a swarm network, and the daemon would take the local one.
            let scopes = Scopes::new(connection).await?;
            for endpoint in &mut spec.networks {
                endpoint.network = scopes.key_for_container(&endpoint.network).await?;
            }
        }
        let request =
            CreateRequest { name: self.name.unwrap_or_default(), spec: Some((&spec).into()) };
        let id_file = self.cidfile.map(IdFile::create).transpose()?;
        image.refresh().await?;
        // The platform of an image can only be checked once it is on this node.
        if self.platform.wanted().is_some() {
            image.pull_if_missing().await?;
            self.platform.check_image(connection, &image.name).await?;
        }
        if self.kernel_memory.is_some_and(|bytes| bytes > 0) {
            output::note(
                "warning: --kernel-memory is deprecated and has no effect: --memory includes the memory \
                 of the kernel",
            );
        }
        let created = Box::pin(image.create_container(connection, request)).await?;
        if let Some(file) = id_file {
            file.write(&created.id)?;
        }
        Ok(created)
    }
}

/// The image of a new container.
pub(crate) struct Image {
    name: String,
    policy: PullPolicy,
    /// The image is downloaded again if the node has had it for this long.
    age_max: Option<Duration>,
    is_quiet: bool,
    images: ImagesClient,
}

impl Image {
    pub(crate) fn new(
        connection: &Connection,
        name: &str,
        policy: PullPolicy,
        is_quiet: bool,
    ) -> Result<Self, Error> {
        Ok(Self {
            name: name.to_owned(),
            policy,
            age_max: None,
            is_quiet,
            images: connection.images()?,
        })
    }

    pub(crate) fn with_age_max(self, age_max: Option<Duration>) -> Self {
        Self { age_max, ..self }
    }

    /// Creates a container. If the image is missing, downloads it and tries again.
    pub(crate) async fn create_container(
        &self,
        connection: &Connection,
        request: CreateRequest,
    ) -> Result<CreateResponse, Error> {
        let containers = connection.local_containers()?;
        let mut result = containers.create(request.clone()).await;
        let is_not_found = result.as_ref().is_err_and(|status| status.code() == Code::NotFound);
        // `NotFound` can also mean another object, so retry only if the image was pulled.
        if is_not_found {
            match self.pull_if_missing().await {
                Ok(true) => result = containers.create(request).await,
                Ok(false) => {}
                Err(error) => return Err(self.with_holder(connection, error).await),
            }
        }
        let created = result?;
        output::warnings(&created.warnings);
        Ok(created)
    }

    /// Adds a node that has the image to the error of a registry. Only managers know the nodes.
    async fn with_holder(&self, connection: &Connection, error: Error) -> Error {
        let Ok(name) = self.name.parse::<types::image::Reference>() else { return error };
        let name = name.with_default_tag().canonical();
        let nodes = ctl_client::flags::node::nodes(connection).await.unwrap_or_default();
        let holder = nodes.iter().find(|node| {
            let mut images = node.description.iter().flat_map(|description| &description.images);
            images.any(|image| image.names.contains(&name))
        });
        let Some(holder) = holder else { return error };
        Error::Failed(format!(
            "{error}; node {} has this image, but only services receive images from other nodes: \
             run the container there, or use `swarmctl service create`",
            holder.hostname()
        ))
    }

    /// Downloads the image if the policy requires that even though the node may have it.
    pub(crate) async fn refresh(&self) -> Result<(), Error> {
        if self.policy == PullPolicy::Always || self.is_too_old().await? {
            self.pull().await?;
        }
        Ok(())
    }

    async fn is_too_old(&self) -> Result<bool, Error> {
        let Some(age_max) = self.age_max else { return Ok(false) };
        match self
            .images
            .inspect(InspectImageRequest { key: self.name.clone(), searches_swarm: false })
            .await
        {
            Ok(image) => Ok(Timestamp::now().since(Timestamp(image.tagged_at)) >= age_max),
            Err(status) if status.code() == Code::NotFound => Ok(false),
            Err(status) => Err(status.into()),
        }
    }

    /// Downloads the image as the policy requires, before a container needs it.
    pub(crate) async fn pull_by_policy(&self) -> Result<(), Error> {
        self.refresh().await?;
        self.pull_if_missing().await.map(drop)
    }

    async fn pull(&self) -> Result<(), Error> {
        image::pull(&self.images, &self.name, self.is_quiet).await
    }

    /// Downloads a missing image if the policy is `Missing`. Returns whether it did.
    async fn pull_if_missing(&self) -> Result<bool, Error> {
        let is_missing = self.policy == PullPolicy::Missing && self.inspect().await?.is_none();
        if is_missing {
            if !self.is_quiet {
                output::note(format_args!("Unable to find image '{}' locally", self.name));
            }
            self.pull().await?;
        }
        Ok(is_missing)
    }

    /// The description of the image, if this node has it.
    pub(crate) async fn inspect(&self) -> Result<Option<Value>, Error> {
        let request = InspectImageRequest { key: self.name.clone(), searches_swarm: false };
        match self.images.inspect(request).await {
            Ok(response) => parse(&response.json).map(Some),
            Err(status) if status.code() == Code::NotFound => Ok(None),
            Err(status) => Err(status.into()),
        }
    }
}

/// A new file for the ID of a container. It is removed if no container is created.
struct IdFile {
    path: PathBuf,
    file: File,
    is_kept: bool,
}

impl IdFile {
    fn create(path: PathBuf) -> Result<Self, Error> {
        match File::create_new(&path) {
            Ok(file) => Ok(Self { path, file, is_kept: false }),
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Err(Error::Usage(format!(
                "container ID file {} exists: remove it if its container is no longer needed",
                path.display()
            ))),
            Err(source) => Err(Error::File { path, source }),
        }
    }

    fn write(mut self, id: &str) -> Result<(), Error> {
        self.is_kept = true;
        self.file.write_all(id.as_bytes()).map_err(Error::at(&self.path))
    }
}

impl Drop for IdFile {
    fn drop(&mut self) {
        if !self.is_kept {
            // A failure is ignored, because it only leaves an empty file.
            let _ = std::fs::remove_file(&self.path);
        }
    }
}
