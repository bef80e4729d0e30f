//! `swarmctl image pull`

use std::collections::BTreeMap;

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::credentials;
use ctl_client::error::Error;
use ctl_client::flags::content_trust::ContentTrustFlag;
use ctl_client::output;
use ctl_client::output::human;
use proto::daemon::images_client::ImagesClient;
use proto::daemon::{ListTagsRequest, PullRequest, PulledImage, pull_response};
use types::image::Reference;

use super::platform::PlatformFlag;
use crate::cells::short_digest;

/// Download images from a registry
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl image pull nginx:1.29
  swarmctl image pull --all-tags registry.example.com/team/web")]
pub struct Pull {
    /// Image, with a tag or a digest
    #[arg(value_name = "NAME[:TAG|@DIGEST]")]
    image: String,
    /// Download all tags of the repository
    #[arg(short, long)]
    all_tags: bool,
    #[command(flatten)]
    platform: PlatformFlag,
    #[command(flatten)]
    _trust: ContentTrustFlag,
    /// Only display the name of the image
    #[arg(short, long)]
    quiet: bool,
}

impl Pull {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let image = parse_reference(&self.image)?;
        let credentials = user_credentials(&image);
        let connection = host.connect().await?;
        let images = connection.images()?;
        let names: Vec<Reference> = if self.all_tags {
            if image.tag().is_some() || image.digest().is_some() {
                let problem = "--all-tags requires a repository without tag and digest";
                return Err(Error::Usage(problem.to_owned()));
            }
            let request =
                ListTagsRequest { repository: image.canonical(), credentials: credentials.clone() };
            let tags = images.list_tags(request).await?.tags;
            // Some registries also list digests, which are not valid tags and are skipped.
            tags.iter().filter_map(|tag| image.clone().with_tag(tag).ok()).collect()
        } else {
            vec![image.with_default_tag()]
        };
        for name in names {
            let pulled = download(&images, &name, &credentials, self.quiet).await?;
            self.platform.check_image(&connection, &name.to_string()).await?;
            self.print_result(&name, &pulled)?;
        }
        Ok(())
    }

    fn print_result(&self, name: &Reference, image: &PulledImage) -> Result<(), Error> {
        if !self.quiet {
            output::line(format!("Digest: {}", image.digest))?;
        }
        Ok(output::line(name.canonical())?)
    }
}

/// The user's credentials for the registry of an image, as JSON; empty if there are none.
pub(crate) fn user_credentials(image: &Reference) -> Vec<u8> {
    credentials::credentials(image.domain()).as_ref().map(credentials::json).unwrap_or_default()
}

/// Downloads the image of a new container, with progress on standard error.
pub(crate) async fn pull(images: &ImagesClient, name: &str, is_quiet: bool) -> Result<(), Error> {
    let name = parse_reference(name)?.with_default_tag();
    let credentials = user_credentials(&name);
    download(images, &name, &credentials, is_quiet).await.map(drop)
}

async fn download(
    images: &ImagesClient,
    name: &Reference,
    credentials: &[u8],
    is_quiet: bool,
) -> Result<PulledImage, Error> {
    let request = PullRequest { name: name.canonical(), credentials: credentials.to_owned() };
    let mut responses = images.pull(request).await?;
    let mut progress = Progress::new(is_quiet);
    let mut pulled = None;
    while let Some(response) = responses.message().await? {
        match response.response {
            Some(pull_response::Response::Layer(layer)) => {
                progress.update(layer.layer, layer.bytes);
            }
            Some(pull_response::Response::Image(image)) => {
                progress.draw("Pull complete");
                pulled = Some(image);
            }
            None => {}
        }
    }
    pulled.ok_or_else(|| Error::Failed(format!("the download of {name} was interrupted")))
}

/// Parses an image name for a registry.
pub(super) fn parse_reference(text: &str) -> Result<Reference, Error> {
    if text == "scratch" {
        let problem = "'scratch' is a reserved name: it means an empty image";
        return Err(Error::Usage(problem.to_owned()));
    }
    text.parse().map_err(|error| Error::Usage(format!("{text:?} is not an image name: {error}")))
}

/// Shows the layers of a pull: redrawn on a terminal, one line per layer elsewhere.
struct Progress {
    /// Downloaded bytes by layer digest.
    layers: BTreeMap<String, u64>,
    is_quiet: bool,
    /// Width of the terminal; `None` if standard error is not a terminal.
    width: Option<usize>,
    drawn_line_count: usize,
}

impl Progress {
    fn new(is_quiet: bool) -> Self {
        let size = terminal_size::terminal_size_of(std::io::stderr());
        let width = size.map(|(columns, _)| usize::from(columns.0));
        Self { layers: BTreeMap::new(), is_quiet, width, drawn_line_count: 0 }
    }

    fn update(&mut self, layer: String, bytes: u64) {
        let is_new = self.layers.insert(layer.clone(), bytes).is_none();
        if self.width.is_some() {
            self.draw("Downloading");
        } else if is_new && !self.is_quiet {
            output::note(format!("{}: Downloading", short_digest(&layer)));
        }
    }

    /// Overwrites the lines of the last call. Does nothing without a terminal.
    fn draw(&mut self, state: &str) {
        let Some(width) = self.width.filter(|_| !self.is_quiet) else { return };
        let line = |(layer, bytes): (&String, &u64)| {
            format!("{}: {state} {}", short_digest(layer), human::size(*bytes))
        };
        let lines: Vec<String> = self.layers.iter().map(line).collect();
        output::redraw(output::Stream::Stderr, self.drawn_line_count, &lines, width);
        self.drawn_line_count = lines.len();
    }
}
