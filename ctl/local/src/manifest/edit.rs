//! `swarmctl manifest create`, `annotate` and `rm`: changes of local manifest lists.

use clap::Args;
use ctl_client::error::Error;
use ctl_client::output;
use types::image::Reference;

use super::list::{Entry, List};
use super::parse_reference;
use super::remote::{Fetched, Remote};

/// Create a local manifest list for annotating and pushing to a registry
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl manifest create team/web:1 team/web:1-amd64 team/web:1-arm64")]
pub struct Create {
    /// Name for the images of all platforms
    #[arg(value_name = "MANIFEST_LIST")]
    list: String,
    /// Image in the same registry
    #[arg(value_name = "MANIFEST", required = true)]
    images: Vec<String>,
    /// Amend an existing manifest list
    #[arg(short, long)]
    amend: bool,
    /// Allow plain HTTP and invalid certificates
    #[arg(long)]
    insecure: bool,
}

impl Create {
    pub(super) async fn run(self) -> Result<(), Error> {
        let name = parse_reference(&self.list)?;
        if name.digest().is_some() {
            let problem = format!("the name {name} has a digest: give a tag instead");
            return Err(Error::Usage(problem));
        }
        let existing = List::find(&name)?;
        if existing.is_some() && !self.amend {
            let problem = format!("manifest list {name} already exists: use --amend, or remove it");
            return Err(Error::Failed(problem));
        }
        let mut list = existing.unwrap_or_default();
        for image_name in &self.images {
            let image = parse_reference(image_name)?;
            if image.domain() != name.domain() {
                return Err(Error::Usage(format!(
                    "image {image} is not in the registry of the list: push it to {}",
                    name.domain()
                )));
            }
            // An image that is given again replaces its entries.
            list.entries.retain(|entry| entry.image != image.canonical());
            list.entries.extend(fetch_entries(image, self.insecure).await?);
        }
        // As in Docker, the digest of the list does not depend on the order of the arguments.
        list.entries.sort_by(|left, right| left.image.cmp(&right.image));
        list.write(&name)?;
        Ok(output::line(format!("Created manifest list {}", name.canonical()))?)
    }
}

/// Fetches one entry for each platform of an image. Unlike Docker, this accepts an index (a
/// manifest list in the registry), because buildx pushes one even for a single platform.
async fn fetch_entries(image: Reference, is_insecure: bool) -> Result<Vec<Entry>, Error> {
    let remote = Remote::new(image.clone(), is_insecure);
    let index = match Box::pin(remote.fetch_document()).await? {
        Fetched::Image(entry) => return Ok(vec![*entry]),
        Fetched::Index(index) => index,
    };
    let mut entries = vec![];
    for descriptor in index.images() {
        entries.push(remote.fetch_entry(descriptor).await?);
    }
    if entries.is_empty() {
        return Err(Error::Failed(format!("{image} lists no image")));
    }
    Ok(entries)
}

/// Add additional information to a local image manifest
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl manifest annotate --arch arm --variant v7 team/web:1 team/web:1-arm")]
pub struct Annotate {
    /// Local manifest list
    #[arg(value_name = "MANIFEST_LIST")]
    list: String,
    /// Image in the list
    #[arg(value_name = "MANIFEST")]
    image: String,
    /// Set architecture
    #[arg(long, value_parser = parse_architecture)]
    arch: Option<String>,
    /// Set operating system
    #[arg(long, value_parser = parse_operating_system)]
    os: Option<String>,
    /// Set operating system feature
    #[arg(long, value_name = "FEATURE", value_delimiter = ',')]
    os_features: Vec<String>,
    /// Set operating system version
    #[arg(long, value_name = "VERSION")]
    os_version: Option<String>,
    /// Set architecture variant
    #[arg(long)]
    variant: Option<String>,
}

impl Annotate {
    pub(super) fn run(self) -> Result<(), Error> {
        let name = parse_reference(&self.list)?;
        let mut list = List::read(&name)?;
        let image = parse_reference(&self.image)?;
        let platform = &mut list.entry_mut(&image)?.platform;
        for (field, value) in [
            (&mut platform.architecture, self.arch),
            (&mut platform.os, self.os),
            (&mut platform.os_version, self.os_version),
            (&mut platform.variant, self.variant),
        ] {
            // An empty value changes nothing: scripts pass one for platforms without a variant.
            if let Some(value) = value.filter(|value| !value.is_empty()) {
                *field = value;
            }
        }
        for feature in self.os_features {
            if !platform.os_features.contains(&feature) {
                platform.os_features.push(feature);
            }
        }
        list.write(&name)
    }
}

/// Accepts only OCI architecture names: no client would select a kernel name such as `aarch64`.
fn parse_architecture(text: &str) -> Result<String, String> {
    const NAMES: &str =
        "386 amd64 arm arm64 loong64 mips mips64 mips64le mipsle ppc64 ppc64le riscv64 s390x wasm";
    if text.is_empty() || NAMES.split(' ').any(|name| name == text) {
        return Ok(text.to_owned());
    }
    Err(format!("it must be one of {}", NAMES.replace(' ', ", ")))
}

fn parse_operating_system(text: &str) -> Result<String, String> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    if text.bytes().all(is_allowed) {
        return Ok(text.to_owned());
    }
    Err("it must have only lowercase letters and digits, such as linux".to_owned())
}

/// Delete one or more manifest lists from local storage
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl manifest rm team/web:1")]
pub struct Rm {
    /// Local manifest list; the registry keeps its copy
    #[arg(value_name = "MANIFEST_LIST", required = true)]
    lists: Vec<String>,
}

impl Rm {
    pub(super) fn run(&self) -> Result<(), Error> {
        let remove = |name: &String| -> Result<(), Error> { List::remove(&parse_reference(name)?) };
        Error::join(self.lists.iter().map(remove).filter_map(Result::err).collect())
    }
}
