//! Requests of users that add and verify signatures of images.

use failure::chain;
use image::{Digest, Reference};
use image_transfer::RegistrySignatures;
use registry::Credentials;
use signature::{PublicKey, Unverified, Verified};
use types::trust::Signature;

use super::Images;
use crate::{Error, ErrorKind};

/// A signature that a user has made.
pub struct NewSignature {
    /// The image, with its digest.
    pub name: Reference,
    /// `None` if it is malformed, which causes the same error as an invalid one.
    pub signature: Option<Signature>,
    pub key: PublicKey,
    /// Whether the registry receives it too.
    pub push: bool,
}

impl Images {
    /// Copies the image with this tag from another node, and returns it as `REPOSITORY@DIGEST`.
    pub async fn copy_tagged(&self, tag: &Reference) -> Result<Option<Reference>, Error> {
        self.puller.copy_tagged(tag).await.map_err(|error| ErrorKind::External.error(chain(&error)))
    }

    /// Stores a valid signature with its image, and uploads it if the request says so.
    #[boxed::future]
    pub async fn add_signature(
        &self,
        request: NewSignature,
        credentials: Option<&Credentials>,
    ) -> Result<(), Error> {
        let NewSignature { name, signature, key, push } = request;
        let keys = [key];
        let digest = name.digest().and_then(|digest| digest.parse().ok());
        let verified =
            signature::verify(digest.as_slice(), signature.as_slice(), &keys).map_err(|_| {
                ErrorKind::Invalid.error(format!("the signature is not valid for {name}"))
            })?;
        if push {
            let registry = self.registry_signatures(&name, credentials);
            registry
                .add(&verified)
                .await
                .map_err(|error| failed("upload the signature", &error))?;
        }
        self.with_store(move |store| {
            let id = match store.resolve(&name.canonical()) {
                // A missing local image is fine, because the registry got the signature.
                Err(image::Error::UnknownImage { .. }) if push => return Ok(()),
                id => id?,
            };
            match signature::verify(&[verified.digest], &store.signed(&id).signatures, &keys) {
                // The image already has a signature by this key.
                Ok(_) => Ok(()),
                Err(_) => store.add_signature(&id, verified.signature),
            }
        })
        .await
    }

    /// Finds a signature by one of the keys: first on this machine, then in the registry. With
    /// `is_remote`, it ignores the image on this machine.
    #[boxed::future]
    pub async fn verify(
        &self,
        name: Reference,
        keys: &[PublicKey],
        is_remote: bool,
        credentials: Option<&Credentials>,
    ) -> Result<Verified, Error> {
        let name = name.with_default_tag();
        let registry = self.registry_signatures(&name, credentials);
        let refuse =
            |reason: Unverified| ErrorKind::Conflict.error(format!("image {name} {reason}"));
        let local_image = if is_remote { None } else { self.store.find(&name) };
        let Some(id) = local_image else {
            let image = registry
                .client
                .resolve(&name, credentials)
                .await
                .map_err(|error| ErrorKind::External.error(chain(&error)))?;
            let found = find_in_registry(&registry, &[image.digest], keys).await?;
            return found.map_err(refuse);
        };
        let signed = self.store.signed(&id);
        let local_reason = match signature::verify(&signed.digests, &signed.signatures, keys) {
            Ok(verified) => return Ok(verified),
            Err(reason) => reason,
        };
        let found = find_in_registry(&registry, &signed.digests, keys).await.map_err(|error| {
            ErrorKind::Conflict.error(format!("image {name} {local_reason} on this node; {error}"))
        })?;
        // The greater of two reasons is the more specific one.
        found.map_err(|registry_reason| refuse(local_reason.max(registry_reason)))
    }

    fn registry_signatures<'a>(
        &'a self,
        repository: &'a Reference,
        credentials: Option<&'a Credentials>,
    ) -> RegistrySignatures<'a> {
        RegistrySignatures { client: self.registry(), repository, credentials }
    }
}

/// Searches the registry. The outer error is a failed request, the inner one a missing signature.
async fn find_in_registry(
    registry: &RegistrySignatures<'_>,
    digests: &[Digest],
    keys: &[PublicKey],
) -> Result<Result<Verified, Unverified>, Error> {
    let found = Box::pin(registry.find(digests, keys)).await;
    found.map_err(|error| failed("look for signatures in the registry", &error))
}

fn failed(action: &str, error: &registry::Error) -> Error {
    ErrorKind::External.error(format!("failed to {action}: {}", chain(error)))
}
