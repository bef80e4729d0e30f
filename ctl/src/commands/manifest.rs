//! `swarmctl manifest`: manifests of images in a registry.

use clap::{Args, Subcommand};
use oci::manifest::{DOCKER_MANIFEST, Descriptor, Document, Manifest};
use registry::{Client, Credentials};
use serde::Serialize as _;
use serde_json::{Value, json};
use types::image::Reference;

use crate::commands::registry::{credentials, direct_client};
use crate::error::Error;
use crate::output;

/// The subcommands of `swarmctl manifest`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Inspect(Inspect),
}

impl Command {
    pub(crate) async fn run(self) -> Result<(), Error> {
        match self {
            Self::Inspect(command) => command.run().await,
        }
    }
}

/// Display the manifest or the platforms of an image in a registry
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl manifest inspect golang:1.25
  swarmctl manifest inspect --verbose --insecure 10.0.0.1:5000/web:1")]
pub(crate) struct Inspect {
    /// Image in a registry
    #[arg(value_name = "IMAGE")]
    image: String,
    /// Allow plain HTTP and invalid certificates
    #[arg(long)]
    insecure: bool,
    /// Also show digests, and the manifests of all platforms
    #[arg(short, long)]
    verbose: bool,
}

/// An image in a registry.
struct Remote {
    client: Client,
    image: Reference,
    credentials: Option<Credentials>,
}

impl Inspect {
    async fn run(self) -> Result<(), Error> {
        let invalid = |error| Error::Usage(format!("{:?} is not an image: {error}", self.image));
        let image: Reference = self.image.parse().map_err(invalid)?;
        let image = image.with_default_tag();
        let remote = Remote {
            client: direct_client(image.domain(), self.insecure),
            credentials: credentials(image.domain()),
            image,
        };
        let descriptor = remote
            .client
            .resolve(&remote.image, remote.credentials.as_ref());
        let descriptor = descriptor.await.map_err(|error| failed(&error))?;
        let content = remote.manifest(&descriptor).await?;
        let shown = match self.verbose {
            true => remote.describe(descriptor, &content).await?,
            false => parse(&content)?,
        };
        Ok(output::text(indented(&shown))?)
    }
}

impl Remote {
    async fn manifest(&self, descriptor: &Descriptor) -> Result<Vec<u8>, Error> {
        let credentials = self.credentials.as_ref();
        let content = self.client.manifest(&self.image, descriptor, credentials);
        content.await.map_err(|error| failed(&error))
    }

    /// The manifest with its digest and platform, or those of all platforms.
    async fn describe(&self, mut descriptor: Descriptor, content: &[u8]) -> Result<Value, Error> {
        let name = self.image.to_string();
        let document = Document::parse(content, &descriptor.media_type, &name);
        match document.map_err(|error| Error::Failed(error.to_string()))? {
            Document::Manifest(manifest) => {
                descriptor.platform = Some(self.platform(&manifest).await?);
                entry(&self.image.canonical(), &descriptor, content)
            }
            Document::Index(index) => {
                let mut entries = vec![];
                for descriptor in &index.manifests {
                    let content = self.manifest(descriptor).await?;
                    let name = format!("{}@{}", self.image.canonical(), descriptor.digest);
                    entries.push(entry(&name, descriptor, &content)?);
                }
                Ok(Value::Array(entries))
            }
        }
    }

    /// The platform of an image, which only its configuration contains.
    async fn platform(&self, manifest: &Manifest) -> Result<oci::manifest::PlatformFields, Error> {
        let credentials = self.credentials.as_ref();
        let config = self
            .client
            .document(&self.image, &manifest.config, credentials);
        let config = config.await.map_err(|error| failed(&error))?;
        // Other artifacts than images have none.
        Ok(serde_json::from_slice(&config).unwrap_or_default())
    }
}

/// A manifest in the format of `docker manifest inspect --verbose`.
fn entry(name: &str, descriptor: &Descriptor, content: &[u8]) -> Result<Value, Error> {
    let field = match descriptor.media_type.as_str() {
        DOCKER_MANIFEST => "SchemaV2Manifest",
        _ => "OCIManifest",
    };
    Ok(json!({ "Ref": name, "Descriptor": descriptor, field: parse(content)? }))
}

fn parse(content: &[u8]) -> Result<Value, Error> {
    let parsed = serde_json::from_slice(content);
    parsed.map_err(|error| Error::Failed(format!("the manifest is not valid JSON: {error}")))
}

fn failed(error: &registry::Error) -> Error {
    Error::Failed(error.to_string())
}

/// JSON that is indented with tabs, as in Docker.
fn indented(value: &Value) -> String {
    let mut text = vec![];
    let indent = serde_json::ser::PrettyFormatter::with_indent(b"\t");
    let mut serializer = serde_json::Serializer::with_formatter(&mut text, indent);
    let written = value.serialize(&mut serializer);
    written.expect("JSON values can be serialized");
    String::from_utf8_lossy(&text).into_owned()
}
