//! Signatures in a registry. Cosign 2 keeps those of an image in one manifest with the tag
//! `sha256-HEX.sig`. Cosign 3 writes each as a bundle (a JSON file) in a referrer: a manifest that
//! names the image as its subject. A registry lists the referrers through its referrers API, or
//! else clients maintain an index with the tag `sha256-HEX`.

use oci::Digest;
use oci::manifest::{Descriptor, Document, Manifest, OCI_CONFIG, OCI_INDEX, OCI_MANIFEST};
use oci::referrers::{Referrer, Referrers};
use registry::{Client, Credentials, Error};
use serde_json::{Value, json};
use signature::{
    BUNDLE, BUNDLE_V3, BYTES_MAX, PublicKey, SIGN_PREDICATE, SIGNATURE_ANNOTATION, SIMPLE_SIGNING,
    Unverified, Verified, verify,
};
use types::image::Reference;
use types::trust::Signature;

/// Maximum number of signatures of an image that are read in each format.
const SIGNATURES_MAX: usize = 64;
/// The annotation that distinguishes a bundle with a signature from one with other content.
const PREDICATE_ANNOTATION: &str = "dev.sigstore.bundle.predicateType";
/// Suffix of the tag `sha256-HEX` for the signatures of cosign 2. The index of referrers has none.
const SIGNATURES_SUFFIX: &str = ".sig";
const INDEX_SUFFIX: &str = "";
/// Media type of [`EMPTY_CONFIG`], the configuration of an artifact that needs none.
const EMPTY_TYPE: &str = "application/vnd.oci.empty.v1+json";
const EMPTY_CONFIG: &[u8] = b"{}";

pub struct RegistrySignatures<'a> {
    pub client: &'a Client,
    /// Its tag and digest are ignored.
    pub repository: &'a Reference,
    pub credentials: Option<&'a Credentials>,
}

impl RegistrySignatures<'_> {
    /// Looks for a signature of one of the keys for an image's manifest or one of its indexes. The
    /// outer error is a failure of the registry, and the inner one means that there is none.
    pub async fn find(
        &self,
        digests: &[Digest],
        keys: &[PublicKey],
    ) -> Result<Result<Verified, Unverified>, Error> {
        let mut signatures = Vec::new();
        for &digest in digests {
            let layers = self.tagged_layers(digest).await?;
            signatures.extend(self.download_signatures(&layers).await?);
            // The referrers are only read if the tag has no valid signature.
            if verify(digests, &signatures, keys).is_err() {
                let bundles = self.referring_layers(digest).await?;
                signatures.extend(self.download_signatures(&bundles).await?);
            }
            if let Ok(verified) = verify(digests, &signatures, keys) {
                return Ok(Ok(verified));
            }
        }
        Ok(verify(digests, &signatures, keys))
    }

    /// Adds a signature as a bundle if it has that format, otherwise under the `.sig` tag. Does
    /// nothing if the key has already signed the image in that format.
    pub async fn add(&self, verified: &Verified) -> Result<(), Error> {
        // The futures are boxed because they are large.
        match signature::to_bundle(&verified.signature, &verified.key) {
            Some(bundle) => Box::pin(self.add_bundle(verified, &bundle)).await,
            None => Box::pin(self.add_tagged(verified)).await,
        }
    }

    /// Whether `layers` already contain a signature of the same image by the same key.
    async fn has_signature(&self, layers: &[Descriptor], of: &Verified) -> Result<bool, Error> {
        let signatures = self.download_signatures(layers).await?;
        Ok(verify(&[of.digest], &signatures, std::slice::from_ref(&of.key)).is_ok())
    }

    async fn add_bundle(&self, verified: &Verified, bundle: &[u8]) -> Result<(), Error> {
        let client = self.client;
        let credentials = self.credentials;
        let layers = self.referring_layers(verified.digest).await?;
        if self.has_signature(&layers, verified).await? {
            return Ok(());
        }
        let image = self.by_digest(verified.digest);
        let subject = client.resolve(&image, credentials).await?;
        let annotations = json!({
            "dev.sigstore.bundle.content": "dsse-envelope",
            PREDICATE_ANNOTATION: SIGN_PREDICATE,
        });
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": OCI_MANIFEST,
            "artifactType": BUNDLE_V3,
            "config": describe(EMPTY_TYPE, EMPTY_CONFIG),
            "layers": [describe(BUNDLE_V3, bundle)],
            "subject": subject,
            "annotations": annotations,
        })
        .to_string()
        .into_bytes();
        client.upload_document(&image, EMPTY_CONFIG, credentials).await?;
        client.upload_document(&image, bundle, credentials).await?;
        let name = self.by_digest(Digest::of(&manifest));
        client.put_manifest(&name, OCI_MANIFEST, &manifest, credentials).await?;
        // The listing is dropped: it only shows whether the registry has the API.
        let has_referrers_api =
            client.referrers(&image, verified.digest, credentials, drop).await?;
        if has_referrers_api {
            return Ok(());
        }
        let mut entry = json!(describe(OCI_MANIFEST, &manifest));
        entry["artifactType"] = BUNDLE_V3.into();
        entry["annotations"] = annotations;
        self.add_to_index(verified.digest, entry).await
    }

    /// Adds a referrer to the index that replaces the referrers API in registries without it. The
    /// entries of other programs keep all their fields. An invalid index is replaced.
    async fn add_to_index(&self, image: Digest, entry: Value) -> Result<(), Error> {
        let old_bytes = self.download_tagged(image, INDEX_SUFFIX).await?.unwrap_or_default();
        let old: Value = serde_json::from_slice(&old_bytes).unwrap_or_default();
        let mut manifests = old["manifests"].as_array().cloned().unwrap_or_default();
        manifests.push(entry);
        let index = json!({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": manifests});
        let name = self.by_tag(image, INDEX_SUFFIX);
        let bytes = index.to_string().into_bytes();
        self.client.put_manifest(&name, OCI_INDEX, &bytes, self.credentials).await
    }

    async fn add_tagged(&self, verified: &Verified) -> Result<(), Error> {
        let client = self.client;
        let credentials = self.credentials;
        let mut layers = self.tagged_layers(verified.digest).await?;
        if self.has_signature(&layers, verified).await? {
            return Ok(());
        }
        let message = verified.signature.message.as_bytes();
        let mut layer = describe(SIMPLE_SIGNING, message);
        let value = verified.signature.value.clone();
        layer.annotations.insert(SIGNATURE_ANNOTATION.to_owned(), value);
        layers.push(layer);
        // In the format of cosign 2, the signatures are an image, so they need a configuration.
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
        let bytes = serde_json::to_vec(&manifest).expect("texts and numbers become JSON");
        let name = self.by_tag(verified.digest, SIGNATURES_SUFFIX);
        client.upload_document(&name, message, credentials).await?;
        client.upload_document(&name, config.as_bytes(), credentials).await?;
        client.put_manifest(&name, OCI_MANIFEST, &bytes, credentials).await
    }

    /// The layers with signatures of cosign 2.
    async fn tagged_layers(&self, image: Digest) -> Result<Vec<Descriptor>, Error> {
        Ok(layers_of(self.download_tagged(image, SIGNATURES_SUFFIX).await?))
    }

    /// Selects the referrers that are most likely signatures, and returns the first layer of each.
    async fn referring_layers(&self, image: Digest) -> Result<Vec<Descriptor>, Error> {
        let mut best: Vec<Referrer> = Vec::new();
        let mut add = |page: Referrers| {
            best.extend(page.entries());
            // Among equally likely referrers the last ones stay, which are the newest in most
            // registries.
            best.sort_by_key(likelihood);
            best.drain(..best.len().saturating_sub(SIGNATURES_MAX));
        };
        let has_referrers_api =
            self.client.referrers(self.repository, image, self.credentials, &mut add).await?;
        if !has_referrers_api
            && let Some(index) = self.download_tagged(image, INDEX_SUFFIX).await?
            && let Ok(page) = serde_json::from_slice::<Referrers>(&index)
        {
            add(page);
        }
        let mut layers = Vec::new();
        for referrer in &best {
            let manifest = self.manifest(&referrer.descriptor).await?;
            layers.extend(layers_of(manifest).into_iter().next());
        }
        Ok(layers)
    }

    /// Downloads the signatures in the newest of these layers. Implausibly large ones are skipped.
    async fn download_signatures(&self, layers: &[Descriptor]) -> Result<Vec<Signature>, Error> {
        let mut signatures = Vec::new();
        for layer in layers.iter().rev().take(SIGNATURES_MAX) {
            let is_bundle = layer.media_type.starts_with(BUNDLE);
            let is_signature = is_bundle || layer.media_type == SIMPLE_SIGNING;
            if !is_signature || layer.size > BYTES_MAX as u64 {
                continue;
            }
            let result = self.client.document(self.repository, layer, self.credentials).await;
            let Some(content) = unless_missing(result)? else { continue };
            signatures.extend(if is_bundle {
                signature::from_bundle(&content)
            } else {
                cosign_2_signature(layer, content)
            });
        }
        Ok(signatures)
    }

    /// Downloads the manifest or index with the tag `sha256-HEX` plus `suffix`, if it exists.
    async fn download_tagged(&self, image: Digest, suffix: &str) -> Result<Option<Vec<u8>>, Error> {
        let name = self.by_tag(image, suffix);
        match unless_missing(self.client.resolve(&name, self.credentials).await)? {
            Some(descriptor) => self.manifest(&descriptor).await,
            None => Ok(None),
        }
    }

    /// Downloads a manifest or index. `None` if it has been deleted.
    async fn manifest(&self, descriptor: &Descriptor) -> Result<Option<Vec<u8>>, Error> {
        unless_missing(self.client.manifest(self.repository, descriptor, self.credentials).await)
    }

    fn by_digest(&self, digest: Digest) -> Reference {
        let name = self.repository.clone().with_digest(&digest.to_string());
        name.expect("a SHA-256 digest is valid in a name")
    }

    fn by_tag(&self, image: Digest, suffix: &str) -> Reference {
        let tag = format!("sha256-{}{suffix}", image.hex());
        let name = self.repository.clone().with_tag(&tag);
        name.expect("a digest fits in a tag")
    }
}

/// Ranks a referrer by how likely it is a signature: it is annotated as one (3), has the type of
/// one (2), has no real type (1), or is something else (0). No type is excluded, because registries
/// do not reliably list artifact types.
fn likelihood(referrer: &Referrer) -> u8 {
    let kind = referrer.artifact_type.as_str();
    match referrer.descriptor.annotations.get(PREDICATE_ANNOTATION) {
        Some(predicate) if predicate == SIGN_PREDICATE => 3,
        None if kind.starts_with(BUNDLE) || kind.contains(".cosign.artifact.sig") => 2,
        None if ["", EMPTY_TYPE, OCI_CONFIG].contains(&kind) => 1,
        Some(_) | None => 0,
    }
}

/// The layers of a manifest. Missing, invalid and other documents have none, and so no signatures.
fn layers_of(document: Option<Vec<u8>>) -> Vec<Descriptor> {
    let no_media_type = "";
    match document.map(|bytes| Document::parse(&bytes, no_media_type, "the manifest")) {
        Some(Ok(Document::Manifest(manifest))) => manifest.layers,
        Some(Ok(Document::Index(_)) | Err(_)) | None => vec![],
    }
}

fn cosign_2_signature(layer: &Descriptor, message: Vec<u8>) -> Option<Signature> {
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

#[cfg(test)]
mod tests;
