//! `swarmctl manifest inspect`

use clap::Args;
use ctl_client::error::Error;
use ctl_client::output;
use ctl_client::output::format::indented;
use oci::manifest::DOCKER_MANIFEST;
use serde_json::{Value, json};

use super::list::{Entry, List};
use super::parse_reference;
use super::remote::{Fetched, Remote};

/// Display the manifest or the platforms of an image in a registry, or a local manifest list
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl manifest inspect golang:1.25
  swarmctl manifest inspect --verbose --insecure 10.0.0.1:5000/web:1")]
pub struct Inspect {
    /// Local manifest list, or else an image in a registry
    #[arg(value_name = "IMAGE")]
    image: String,
    /// Only show this image of the local manifest list
    #[arg(value_name = "MANIFEST")]
    member: Option<String>,
    /// Allow plain HTTP and invalid certificates
    #[arg(long)]
    insecure: bool,
    /// Also show digests, and the manifests of all platforms
    #[arg(short, long)]
    verbose: bool,
}

impl Inspect {
    pub(super) async fn run(self) -> Result<(), Error> {
        let name = parse_reference(&self.image)?;
        let document = if let Some(member) = &self.member {
            let mut list = List::read(&name)?;
            let entry: &Entry = list.entry_mut(&parse_reference(member)?)?;
            if self.verbose { describe(&entry.image, entry)? } else { parse(&entry.manifest)? }
        } else if let Some(list) = List::find(&name)? {
            if self.verbose {
                let entries = list.entries.iter().map(|entry| describe(&entry.image, entry));
                Value::Array(entries.collect::<Result<_, _>>()?)
            } else {
                list.index()
            }
        } else {
            self.fetch_from_registry(&Remote::new(name, self.insecure)).await?
        };
        // Docker indents this JSON with tabs.
        Ok(output::text(indented(&document, "\t"))?)
    }

    async fn fetch_from_registry(&self, remote: &Remote) -> Result<Value, Error> {
        if !self.verbose {
            let descriptor = remote.resolve().await?;
            return parse(&remote.fetch_text(&descriptor).await?);
        }
        let index = match Box::pin(remote.fetch_document()).await? {
            Fetched::Image(entry) => return describe(&entry.image, &entry),
            Fetched::Index(index) => index,
        };
        let mut entries = vec![];
        for descriptor in &index.manifests {
            let entry = remote.fetch_entry(descriptor).await?;
            let name = format!("{}@{}", entry.image, descriptor.digest);
            entries.push(describe(&name, &entry)?);
        }
        Ok(Value::Array(entries))
    }
}

/// A manifest in the format of `docker manifest inspect --verbose`.
fn describe(name: &str, entry: &Entry) -> Result<Value, Error> {
    let manifest_key = match entry.descriptor.media_type.as_str() {
        DOCKER_MANIFEST => "SchemaV2Manifest",
        _ => "OCIManifest",
    };
    let descriptor = entry.descriptor_with_platform();
    Ok(json!({ "Ref": name, "Descriptor": descriptor, manifest_key: parse(&entry.manifest)? }))
}

fn parse(manifest: &str) -> Result<Value, Error> {
    serde_json::from_str(manifest)
        .map_err(|error| Error::Failed(format!("the manifest is not valid JSON: {error}")))
}
