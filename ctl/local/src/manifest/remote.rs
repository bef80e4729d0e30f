//! Reads the manifests of an image from its registry.

use ctl_client::credentials::{credentials, direct_client};
use ctl_client::error::Error;
use oci::manifest::{Descriptor, Document, Index};
use registry::{Client, Credentials};
use types::image::Reference;

use super::list::{Entry, Platform};
use super::registry_error;

/// An image in a registry.
pub(super) struct Remote {
    client: Client,
    image: Reference,
    credentials: Option<Credentials>,
}

/// The document that the name of an image refers to.
pub(super) enum Fetched {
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
        self.client.resolve(&self.image, self.credentials.as_ref()).await.map_err(registry_error)
    }

    pub(super) async fn fetch_text(&self, descriptor: &Descriptor) -> Result<String, Error> {
        let credentials = self.credentials.as_ref();
        let download = self.client.manifest(&self.image, descriptor, credentials);
        String::from_utf8(download.await.map_err(registry_error)?)
            .map_err(|error| Error::Failed(format!("the manifest is not valid JSON: {error}")))
    }

    /// Downloads the document that the name refers to.
    pub(super) async fn fetch_document(&self) -> Result<Fetched, Error> {
        let descriptor = self.resolve().await?;
        let manifest = self.fetch_text(&descriptor).await?;
        let name = self.image.to_string();
        let document = Document::parse(manifest.as_bytes(), &descriptor.media_type, &name);
        let config_descriptor = match document.map_err(registry_error)? {
            Document::Index(index) => return Ok(Fetched::Index(index)),
            Document::Manifest(parsed) => parsed.config,
        };
        let credentials = self.credentials.as_ref();
        let download = self.client.document(&self.image, &config_descriptor, credentials);
        let config = download.await.map_err(registry_error)?;
        // The platform stays empty if the configuration is invalid, or not that of an image.
        let platform = serde_json::from_slice(&config).unwrap_or_default();
        let entry = self.new_entry(descriptor, platform, manifest);
        Ok(Fetched::Image(Box::new(entry)))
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
        let manifest = self.fetch_text(descriptor).await?;
        Ok(self.new_entry(descriptor.clone(), platform, manifest))
    }

    fn new_entry(&self, descriptor: Descriptor, platform: Platform, manifest: String) -> Entry {
        Entry { image: self.image.canonical(), descriptor, platform, manifest }
    }
}
