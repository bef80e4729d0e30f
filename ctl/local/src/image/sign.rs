//! `swarmctl image sign`

use std::path::PathBuf;

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::flags::signing_keys;
use ctl_client::output;
use proto::daemon::images_client::ImagesClient;
use proto::daemon::{AddSignatureRequest, InspectImageRequest, ListImagesRequest};
use signature::PrivateKey;
use types::image::Reference;

use super::pull::parse_reference;

/// Sign an image of the swarm, without a registry
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl image sign --key cosign.key shop:1

Other nodes receive the signature when they run the image for a service. `image push --sign-by`
signs an image in a registry. The password of the key is read from the terminal or from
COSIGN_PASSWORD.")]
pub struct Sign {
    /// Image on this node, or else on another one
    #[arg(value_name = "NAME[:TAG|@DIGEST]")]
    image: String,
    /// File with the private key
    #[arg(long, value_name = "FILE")]
    key: PathBuf,
}

impl Sign {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let image = parse_reference(&self.image)?.with_default_tag();
        let key = signing_keys::private(&self.key)?;
        let images = host.connect().await?.images()?;
        let stored = images.list(ListImagesRequest {}).await?.images;
        let name = image.to_string();
        let local_image = stored.iter().find(|listed| listed.names.contains(&name));
        // Of the digests of an image, the first is signed, because services are pinned to it.
        let first_digest =
            local_image.and_then(|listed| listed.digests.first()).map(String::as_str);
        // The node's own image has priority, because any other node can move the tag.
        let digest = if let Some(digest) = image.digest().or(first_digest) {
            digest.to_owned()
        } else {
            images
                .inspect(InspectImageRequest { key: name, searches_swarm: true })
                .await?
                .swarm_digest
        };
        let push_credentials = None;
        Ok(output::line(sign(&images, &key, &image, &digest, push_credentials).await?)?)
    }
}

/// Signs a digest like [`sign_digest`], and on the node also the other manifests of the same image.
/// A push that compresses layers adds a manifest, and services can be pinned to each of them.
pub(super) async fn sign(
    images: &ImagesClient,
    key: &PrivateKey,
    image: &Reference,
    digest: &str,
    push_credentials: Option<Vec<u8>>,
) -> Result<String, Error> {
    let mut lines = vec![sign_digest(images, key, image, digest, push_credentials).await?];
    // The digest selects the image, because its tag may have moved in the meantime.
    let pinned = format!("{}@{digest}", image.familiar_name());
    let request = InspectImageRequest { key: pinned, searches_swarm: false };
    let manifests = match images.inspect(request).await {
        // After a push, it is enough that the registry has the image.
        Err(status) if status.code() == tonic::Code::NotFound => Vec::new(),
        inspected => inspected?.manifests,
    };
    for other in manifests.iter().filter(|other| *other != digest) {
        lines.push(sign_digest(images, key, image, other, None).await?);
    }
    Ok(lines.join("\n"))
}

/// Signs a digest of an image, and returns a line for the user. With `push_credentials`, which are
/// empty for anonymous access, the signature is also uploaded to the registry.
async fn sign_digest(
    images: &ImagesClient,
    key: &PrivateKey,
    image: &Reference,
    digest: &str,
    push_credentials: Option<Vec<u8>>,
) -> Result<String, Error> {
    let (Ok(pinned), Ok(parsed_digest)) = (image.clone().pinned_to(digest), digest.parse()) else {
        return Err(Error::Failed(format!("cannot sign {digest}: it is not a SHA-256 digest")));
    };
    let request = AddSignatureRequest {
        name: pinned.canonical(),
        signature: Some((&key.sign(image, parsed_digest)).into()),
        public_key: key.public_key().pem(),
        push: push_credentials.is_some(),
        credentials: push_credentials.unwrap_or_default(),
    };
    images.add_signature(request.clone()).await?;
    if request.push {
        // The signature above has the format of cosign 2. Cosign 3 ignores that format as soon as
        // the image has any Sigstore bundle, so a bundle is uploaded too.
        let bundle_request = AddSignatureRequest {
            signature: Some((&key.sign_statement(parsed_digest)).into()),
            ..request
        };
        // A bundle is an OCI referrer, which not every registry accepts: a failure only warns.
        if let Err(status) = images.add_signature(bundle_request).await {
            let error = Error::from(status);
            output::note(format!(
                "warning: the signature has only the format of cosign 2: {error}"
            ));
        }
    }
    Ok(format!("Signed {pinned} with key {}", key.public_key().id()))
}
