//! Requests of users that add and verify signatures of images.

use failure::chain;
use image::{Digest, Reference};
use image_transfer::RegistrySignatures;
use proto::daemon::{AddSignatureRequest, VerifyImageRequest, VerifyImageResponse};
use registry::Credentials;
use signature::{PublicKey, Unverified, Verified, verify};
use tonic::Status;

use crate::NodeImages;
use crate::image_service::{credentials_of, reference};

/// Stores a valid signature with its image, and uploads it if the request says so.
pub(crate) async fn add(images: &NodeImages, request: AddSignatureRequest) -> Result<(), Status> {
    let name = reference(&request.name)?;
    let credentials = credentials_of(&request.credentials)?;
    let keys = [public_key(&request.public_key)?];
    let signature = request.signature.and_then(|it| it.try_into().ok());
    let digest = name.digest().and_then(|digest| digest.parse().ok());
    let new = verify(digest.as_slice(), signature.as_slice(), &keys)
        .map_err(|_| Status::invalid_argument(format!("the signature is not valid for {name}")))?;
    if request.push {
        let registry = in_registry(images, &name, credentials.as_ref());
        let added = registry.add(&new).await;
        added.map_err(|error| failed("upload the signature", &error))?;
    }
    let stored = images.with_store(move |store| {
        let id = match store.resolve(&name.canonical()) {
            // The upload has created the manifest, so the signature is only of use in the registry.
            Err(image::Error::UnknownImage { .. }) if request.push => return Ok(()),
            id => id?,
        };
        match verify(&[new.digest], &store.signed(&id).signatures, &keys) {
            Ok(_) => Ok(()),
            Err(_) => store.add_signature(&id, new.signature),
        }
    });
    stored.await
}

pub(crate) async fn check(
    images: &NodeImages,
    request: VerifyImageRequest,
) -> Result<VerifyImageResponse, Status> {
    let name = reference(&request.name)?.with_default_tag();
    let credentials = credentials_of(&request.credentials)?;
    let keys = request.public_keys.iter().map(|key| public_key(key));
    let keys: Vec<PublicKey> = keys.collect::<Result<_, _>>()?;
    let registry = in_registry(images, &name, credentials.as_ref());
    let refuse = |reason: Unverified, problem: String| {
        Status::failed_precondition(format!("image {name} {reason}{problem}"))
    };
    let verified = match images.store().find(&name).filter(|_| !request.remote) {
        Some(id) => {
            let signed = images.store().signed(&id);
            match verify(&signed.digests, &signed.signatures, &keys) {
                Ok(verified) => verified,
                Err(here) => find(&registry, &signed.digests, &keys)
                    .await
                    .map_err(|error| refuse(here, format!(" on this node; {}", error.message())))?
                    .map_err(|there| refuse(here.max(there), String::new()))?,
            }
        }
        None => {
            let image = registry.client.resolve(&name, registry.credentials).await;
            let image = image.map_err(|error| Status::unknown(chain(&error)))?;
            let found = find(&registry, &[image.digest], &keys).await?;
            found.map_err(|reason| refuse(reason, String::new()))?
        }
    };
    Ok(VerifyImageResponse {
        digest: verified.digest.to_string(),
        key_id: verified.key.id(),
    })
}

async fn find(
    registry: &RegistrySignatures<'_>,
    digests: &[Digest],
    keys: &[PublicKey],
) -> Result<Result<Verified, Unverified>, Status> {
    let found = Box::pin(registry.find(digests, keys)).await;
    found.map_err(|error| failed("look for signatures in the registry", &error))
}

fn in_registry<'a>(
    images: &'a NodeImages,
    repository: &'a Reference,
    credentials: Option<&'a Credentials>,
) -> RegistrySignatures<'a> {
    RegistrySignatures {
        client: images.registry(),
        repository,
        credentials,
    }
}

fn public_key(pem: &str) -> Result<PublicKey, Status> {
    let key = pem.parse();
    key.map_err(|error| Status::invalid_argument(format!("invalid public key: {error}")))
}

fn failed(action: &str, error: &registry::Error) -> Status {
    Status::unknown(format!("failed to {action}: {}", chain(error)))
}
