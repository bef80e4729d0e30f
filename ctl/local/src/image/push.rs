//! `swarmctl image push`

use std::path::PathBuf;

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::flags::content_trust::ContentTrustFlag;
use ctl_client::flags::signing_keys;
use ctl_client::output;
use proto::daemon::images_client::ImagesClient;
use proto::daemon::{ListImagesRequest, PushRequest, push_response};
use signature::PrivateKey;
use types::image::Reference;

use super::platform::PlatformFlag;
use super::pull::{parse_reference, user_credentials};
use super::sign::sign;

/// Upload an image to a registry
#[derive(Args, Debug, Default)]
#[command(after_help = "Examples:
  swarmctl image tag web:1 registry.example.com/team/web:1
  swarmctl image push registry.example.com/team/web:1
  swarmctl image push --sign-by cosign.key registry.example.com/team/web:1")]
pub struct Push {
    /// Image, whose name contains the registry
    #[arg(value_name = "NAME[:TAG]")]
    image: String,
    /// Upload all tags of the repository
    #[arg(short, long)]
    all_tags: bool,
    /// Only display the digest
    #[arg(short, long)]
    quiet: bool,
    /// Sign the image with this private key; its password is read from the terminal or `COSIGN_PASSWORD`
    #[arg(long, value_name = "FILE")]
    sign_by: Option<PathBuf>,
    #[command(flatten)]
    platform: PlatformFlag,
    #[command(flatten)]
    _trust: ContentTrustFlag,
}

impl Push {
    pub(crate) fn for_image(image: &str, quiet: bool) -> Self {
        Self { image: image.to_owned(), quiet, ..Self::default() }
    }

    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let image = parse_reference(&self.image)?;
        let signing_key = self.sign_by.as_deref().map(signing_keys::private).transpose()?;
        let credentials = user_credentials(&image);
        let connection = host.connect().await?;
        let images = connection.images()?;
        if !self.all_tags {
            let tagged = image.with_default_tag();
            self.platform.check_image(&connection, &tagged.to_string()).await?;
            return self.push(&images, &tagged, &credentials, signing_key.as_ref()).await;
        }
        if image.tag().is_some() || image.digest().is_some() {
            let message = "a name with a tag cannot be combined with --all-tags";
            return Err(Error::Usage(message.to_owned()));
        }
        let stored = images.list(ListImagesRequest {}).await?.images;
        let texts = stored.iter().flat_map(|listed| &listed.names);
        let mut names: Vec<Reference> = texts.filter_map(|name| name.parse().ok()).collect();
        names.retain(|name| name.is_same_repository(&image));
        if names.is_empty() {
            return Err(Error::Usage(format!("No such image: {image}")));
        }
        // Nothing is uploaded unless all images have the wanted platform.
        for name in &names {
            self.platform.check_image(&connection, &name.to_string()).await?;
        }
        for name in names {
            self.push(&images, &name, &credentials, signing_key.as_ref()).await?;
        }
        Ok(())
    }

    async fn push(
        &self,
        images: &ImagesClient,
        image: &Reference,
        credentials: &[u8],
        signing_key: Option<&PrivateKey>,
    ) -> Result<(), Error> {
        let request = PushRequest { name: image.canonical(), credentials: credentials.to_vec() };
        let mut responses = images.push(request).await?;
        while let Some(response) = responses.message().await? {
            match response.response {
                Some(push_response::Response::Layer(layer)) if !self.quiet => {
                    output::note(format!("{}: {}", layer.digest, layer.status));
                }
                Some(push_response::Response::Digest(digest)) => {
                    let tag = image.tag().unwrap_or_default();
                    let prefix =
                        if self.quiet { String::new() } else { format!("{tag}: digest: ") };
                    output::line(prefix + &digest)?;
                    if let Some(key) = signing_key {
                        let signing_note =
                            sign(images, key, image, &digest, Some(credentials.to_vec())).await?;
                        if !self.quiet {
                            output::note(signing_note);
                        }
                    }
                }
                Some(push_response::Response::Layer(_)) | None => {}
            }
        }
        Ok(())
    }
}
