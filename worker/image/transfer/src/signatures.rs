//! Signatures in a registry. Cosign 2 keeps those of an image in one manifest with the tag
//! `sha256-HEX.sig`. Cosign 3 writes a bundle for each, in a manifest that refers to the image.

use oci::Digest;
use oci::manifest::{Descriptor, Document, Manifest, OCI_CONFIG, OCI_MANIFEST};
use registry::{Client, Credentials, Error};
use serde_json::json;
use signature::{
    BUNDLE, BYTES_MAX, PublicKey, SIGNATURE_ANNOTATION, SIMPLE_SIGNING, Unverified, Verified,
    verify,
};
use types::image::Reference;
use types::trust::Signature;

/// Maximum number of signatures of an image that are read in each format.
const READ_MAX: usize = 64;

/// The signatures in a repository.
pub struct RegistrySignatures<'a> {
    pub client: &'a Client,
    /// Its tag and digest are ignored.
    pub repository: &'a Reference,
    pub credentials: Option<&'a Credentials>,
}

impl RegistrySignatures<'_> {
    /// Looks for a signature of one of the keys for one of the digests of an image.
    pub async fn find(
        &self,
        digests: &[Digest],
        keys: &[PublicKey],
    ) -> Result<Result<Verified, Unverified>, Error> {
        let mut signatures = Vec::new();
        for &digest in digests {
            let layers = self.tagged_layers(digest).await?;
            signatures.extend(self.read(&layers).await?);
            if verify(digests, &signatures, keys).is_err() {
                signatures.extend(self.read(&self.referring_layers(digest).await?).await?);
            }
            if let Ok(verified) = verify(digests, &signatures, keys) {
                return Ok(Ok(verified));
            }
        }
        Ok(verify(digests, &signatures, keys))
    }

    /// Adds a signature in the format of cosign 2, which cosign 3 reads too. Those of other keys stay.
    pub async fn add(&self, new: &Verified) -> Result<(), Error> {
        let (client, credentials) = (self.client, self.credentials);
        let mut layers = self.tagged_layers(new.digest).await?;
        let keys = std::slice::from_ref(&new.key);
        if verify(&[new.digest], &self.read(&layers).await?, keys).is_ok() {
            return Ok(());
        }
        let message = new.signature.message.as_bytes();
        let mut layer = describe(SIMPLE_SIGNING, message);
        let value = new.signature.value.clone();
        layer
            .annotations
            .insert(SIGNATURE_ANNOTATION.to_owned(), value);
        layers.push(layer);
        let diff_ids: Vec<Digest> = layers.iter().map(|layer| layer.digest).collect();
        let rootfs = json!({"type": "layers", "diff_ids": diff_ids});
        let config =
            json!({"architecture": "", "os": "", "config": {}, "rootfs": rootfs}).to_string();
        let manifest = Manifest {
            schema_version: 2,
            media_type: OCI_MANIFEST.to_owned(),
            config: describe(OCI_CONFIG, config.as_bytes()),
            layers,
        };
        let manifest = serde_json::to_vec(&manifest).expect("texts and numbers become JSON");
        let name = self.tag(new.digest, ".sig");
        client.upload_document(&name, message, credentials).await?;
        client
            .upload_document(&name, config.as_bytes(), credentials)
            .await?;
        client
            .put_manifest(&name, OCI_MANIFEST, &manifest, credentials)
            .await
    }

    /// The layers with signatures of cosign 2.
    async fn tagged_layers(&self, image: Digest) -> Result<Vec<Descriptor>, Error> {
        Ok(match self.tagged(image, ".sig").await? {
            Some(Document::Manifest(manifest)) => manifest.layers,
            Some(Document::Index(_)) | None => vec![],
        })
    }

    /// The layers of the manifests that refer to an image. Lists of referrers do not reliably say which of
    /// them have bundles.
    async fn referring_layers(&self, image: Digest) -> Result<Vec<Descriptor>, Error> {
        let listed = self
            .client
            .referrers(self.repository, image, READ_MAX, self.credentials);
        let referrers = match listed.await? {
            Some(referrers) => referrers,
            None => match self.tagged(image, "").await? {
                Some(Document::Index(index)) => index.manifests,
                Some(Document::Manifest(_)) | None => vec![],
            },
        };
        let mut layers = Vec::new();
        for referrer in referrers.iter().rev().take(READ_MAX) {
            if let Some(Document::Manifest(manifest)) = self.document(referrer).await? {
                layers.extend(manifest.layers.into_iter().next());
            }
        }
        Ok(layers)
    }

    /// Downloads the signatures in the newest of these layers.
    async fn read(&self, layers: &[Descriptor]) -> Result<Vec<Signature>, Error> {
        let mut signatures = Vec::new();
        for layer in layers.iter().rev().take(READ_MAX) {
            let is_bundle = layer.media_type.starts_with(BUNDLE);
            if !is_bundle && layer.media_type != SIMPLE_SIGNING || layer.size > BYTES_MAX as u64 {
                continue;
            }
            let content = self
                .client
                .document(self.repository, layer, self.credentials);
            let Some(content) = unless_missing(content.await)? else {
                continue;
            };
            signatures.extend(match is_bundle {
                true => signature::from_bundle(&content),
                false => annotated(layer, content),
            });
        }
        Ok(signatures)
    }

    async fn tagged(&self, image: Digest, suffix: &str) -> Result<Option<Document>, Error> {
        let name = self.tag(image, suffix);
        match unless_missing(self.client.resolve(&name, self.credentials).await)? {
            Some(descriptor) => self.document(&descriptor).await,
            None => Ok(None),
        }
    }

    /// Downloads a manifest or index. `None` if it has been deleted, or is something else.
    async fn document(&self, descriptor: &Descriptor) -> Result<Option<Document>, Error> {
        let bytes = self
            .client
            .manifest(self.repository, descriptor, self.credentials);
        let bytes = unless_missing(bytes.await)?;
        Ok(bytes.and_then(|bytes| Document::parse(&bytes, "", "the manifest").ok()))
    }

    fn tag(&self, image: Digest, suffix: &str) -> Reference {
        let tag = format!("sha256-{}{suffix}", image.hex());
        let name = self.repository.clone().with_tag(&tag);
        name.expect("a digest fits in a tag")
    }
}

fn annotated(layer: &Descriptor, message: Vec<u8>) -> Option<Signature> {
    Some(Signature {
        message: String::from_utf8(message).ok()?,
        value: layer.annotations.get(SIGNATURE_ANNOTATION)?.clone(),
    })
}

fn describe(media_type: &str, content: &[u8]) -> Descriptor {
    Descriptor::new(media_type, Digest::of(content), content.len() as u64)
}

fn unless_missing<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(error) if error.is_not_found() => Ok(None),
        result => result.map(Some),
    }
}
