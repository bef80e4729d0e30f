//! `swarmctl manifest push`

use clap::Args;
use ctl_client::credentials::{credentials, direct_client};
use ctl_client::error::Error;
use ctl_client::output;
use oci::Digest;
use oci::manifest::Manifest;
use registry::{Client, Credentials};
use types::image::Reference;

use super::list::{Entry, List};
use super::{parse_reference, registry_error};

/// Push a manifest list to a repository
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl manifest push --purge team/web:1")]
pub struct Push {
    /// Local manifest list
    #[arg(value_name = "MANIFEST_LIST")]
    list: String,
    /// Allow plain HTTP and invalid certificates
    #[arg(long)]
    insecure: bool,
    /// Remove the local manifest list after push
    #[arg(short, long)]
    purge: bool,
}

impl Push {
    pub(super) async fn run(self) -> Result<(), Error> {
        let name = parse_reference(&self.list)?;
        let list = List::read(&name)?;
        let lacks_platform =
            |entry: &&Entry| entry.platform.os.is_empty() || entry.platform.architecture.is_empty();
        if let Some(entry) = list.entries.iter().find(lacks_platform) {
            return Err(Error::Failed(format!(
                "image {} has no platform: run `swarmctl manifest annotate` with --os and --arch",
                entry.image
            )));
        }
        let client = direct_client(name.domain(), self.insecure);
        let credentials = credentials(name.domain());
        for entry in &list.entries {
            Box::pin(copy_to_list_repository(&client, entry, &name, credentials.as_ref())).await?;
        }
        let index = list.index().to_string().into_bytes();
        let pushing = client.put_manifest(&name, list.media_type(), &index, credentials.as_ref());
        pushing.await.map_err(registry_error)?;
        output::line(Digest::of(&index))?;
        if self.purge {
            List::remove(&name)?;
        }
        Ok(())
    }
}

/// Copies an image to the repository of the list, because a list cannot refer to other
/// repositories.
async fn copy_to_list_repository(
    client: &Client,
    entry: &Entry,
    list_name: &Reference,
    credentials: Option<&Credentials>,
) -> Result<(), Error> {
    let source = parse_reference(&entry.image)?;
    if source.is_same_repository(list_name) {
        return Ok(());
    }
    let manifest: Manifest = serde_json::from_str(&entry.manifest)
        .map_err(|error| Error::Failed(format!("the manifest of {source} is invalid: {error}")))?;
    for blob in manifest.layers.iter().chain([&manifest.config]) {
        // Foreign layers, such as the base layers of Windows, are not stored in registries.
        if blob.media_type.contains(".foreign.") || blob.media_type.contains(".nondistributable.") {
            continue;
        }
        // A cross-repository mount copies the blob inside the registry, without a transfer.
        let mounting = client.mount(list_name, blob.digest, &source, credentials);
        let is_mounted = mounting.await.map_err(registry_error)?;
        if !is_mounted {
            return Err(Error::Failed(format!(
                "the registry does not copy {} from {source}: push this image to {} first",
                blob.digest,
                list_name.familiar_name()
            )));
        }
    }
    let media_type = &entry.descriptor.media_type;
    let digest = entry.descriptor.digest;
    let target = list_name.clone().with_digest(&digest.to_string()).map_err(registry_error)?;
    let pushing = client.put_manifest(&target, media_type, entry.manifest.as_bytes(), credentials);
    pushing.await.map_err(registry_error)?;
    Ok(output::line(format!("Pushed ref {} with digest: {digest}", target.canonical()))?)
}
