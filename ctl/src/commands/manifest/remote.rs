//! Reads the manifests of an image from its registry.

use oci::manifest::{Descriptor, Document, Index};
use registry::{Client, Credentials};
use types::image::Reference;

use super::failed;
use super::list::{Entry, Platform};
use crate::commands::registry::{credentials, direct_client};
use crate::error::Error;

/// An image in a registry.
pub(super) struct Remote {
    client: Client,
    image: Reference,
    credentials: Option<Credentials>,
}

/// The document that the name of an image refers to.
pub(super) enum Found {
    /// The manifest of a single platform.
    Image(Box<Entry>),
    /// A list of the manifests of several platforms.
    Index(Index),
}

impl Remote {
    pub(super) fn new(image: Reference, is_insecure: bool) -> Self {
        Self {
            client: direct_client(image.domain(), is_insecure),
            credentials: credentials(image.domain()),
            image,
        }
    }

    /// Requests the digest and media type of the document that the name refers to.
    pub(super) async fn resolve(&self) -> Result<Descriptor, Error> {
        let descriptor = self.client.resolve(&self.image, self.credentials.as_ref());
        descriptor.await.map_err(failed)
    }

    pub(super) async fn manifest(&self, descriptor: &Descriptor) -> Result<String, Error> {
        let credentials = self.credentials.as_ref();
        let content = self.client.manifest(&self.image, descriptor, credentials);
        String::from_utf8(content.await.map_err(failed)?)
            .map_err(|error| Error::Failed(format!("the manifest is not valid JSON: {error}")))
    }

    /// Downloads the document that the name refers to.
    pub(super) async fn find(&self) -> Result<Found, Error> {
        let descriptor = self.resolve().await?;
        let manifest = self.manifest(&descriptor).await?;
        let name = self.image.to_string();
        let document = Document::parse(manifest.as_bytes(), &descriptor.media_type, &name);
        let config_descriptor = match document.map_err(failed)? {
            Document::Index(index) => return Ok(Found::Index(index)),
            Document::Manifest(parsed) => parsed.config,
        };
        let credentials = self.credentials.as_ref();
        let config = self.client.document(&self.image, &config_descriptor, credentials);
        // The platform is in the image configuration. For other artifacts, it stays empty.
        let platform = serde_json::from_slice(&config.await.map_err(failed)?).unwrap_or_default();
        let entry = self.new_entry(descriptor, platform, manifest);
        Ok(Found::Image(Box::new(entry)))
    }

    /// Downloads a manifest that an index lists.
    pub(super) async fn fetch_entry(&self, descriptor: &Descriptor) -> Result<Entry, Error> {
        let listed = descriptor.platform.clone().unwrap_or_default();
        let platform = Platform {
            architecture: listed.architecture,
            os: listed.os,
            variant: listed.variant,
            ..Platform::default()
        };
        let manifest = self.manifest(descriptor).await?;
        Ok(self.new_entry(descriptor.clone(), platform, manifest))
    }

    fn new_entry(&self, descriptor: Descriptor, platform: Platform, manifest: String) -> Entry {
        Entry { image: self.image.canonical(), descriptor, platform, manifest }
    }
}
