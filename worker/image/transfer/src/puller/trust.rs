//! Verifies images with the trusted keys of the swarm. A signature comes from the image store,
//! another node or the registry, and is then stored with the image.

use std::net::IpAddr;
use std::time::Duration;

use background::blocking;
use executor::{SignatureSources, WantedImage};
use futures::future::join_all;
use image::ImageId;
use oci::Digest;
use registry::Credentials;
use signature::{PublicKey, Unverified, Verified, verify};
use tokio::time::{Instant, timeout};
use types::image::{ImageName, Reference};
use types::trust::{Signature, TrustedKey};
use types::{NodeId, Task};

use super::{ImagePuller, LOOKUP_PAUSE};
use crate::RegistrySignatures;
use crate::pull_error::with_causes;

/// Time limit for the request for signatures to another node.
pub(super) const NODE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for all requests to the registry.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of keys that an error names.
const NAMED_KEYS_MAX: usize = 3;

/// The swarm does not permit an image. The reason comes first: `service ps` cuts off long errors.
#[derive(Clone, Debug, thiserror::Error)]
#[error("image {reason}: {image} needs a signature of key {key_ids}{details}")]
pub struct Untrusted {
    reason: Unverified,
    image: String,
    key_ids: String,
    /// End of the message, or empty: a hint, or why the search may have missed a signature.
    details: String,
}

impl Untrusted {
    fn new(reason: Unverified, image: &str, keys: &[PublicKey]) -> Self {
        let mut ids: Vec<String> = keys.iter().take(NAMED_KEYS_MAX).map(PublicKey::id).collect();
        if keys.len() > NAMED_KEYS_MAX {
            ids.push("another trusted one".to_owned());
        }
        let key_ids = ids.join(" or ");
        Self { reason, image: image.to_owned(), key_ids, details: String::new() }
    }

    fn with_failure(mut self, action: &str, error: impl std::fmt::Display) -> Self {
        self.details = format!("{}; failed to {action}: {error}", self.details);
        self
    }
}

/// A search for a signature of one of the `digests` of an image, by one of the `keys`.
struct SignatureSearch<'a> {
    image: &'a Reference,
    id: ImageId,
    digests: Vec<Digest>,
    keys: &'a [PublicKey],
}

/// The keys, one of which must have signed the image `name`. `None` if it needs no signature.
fn required_keys(keys: &[TrustedKey], name: &str) -> Option<Vec<PublicKey>> {
    let applicable: Vec<_> = keys.iter().filter(|key| key.applies_to(name)).collect();
    if applicable.is_empty() {
        return None;
    }
    // A key of a kind that only newer daemons know is skipped, but a signature is still required.
    Some(applicable.iter().filter_map(|key| key.public_key.parse().ok()).collect())
}

impl ImagePuller {
    /// Checks that an image may run under this name, with the signatures on this node.
    pub async fn check_trust(&self, name: &str, id: ImageId) -> Result<(), Untrusted> {
        let Some(keys) = self.required_task_keys(name).await else { return Ok(()) };
        self.verify_stored(id, &keys).map_err(|reason| Untrusted::new(reason, name, &keys))
    }

    /// Makes sure that the node has a trusted signature of an image that a task uses, if it needs
    /// one.
    pub async fn prepare_signature(&self, task: &Task, name: &str) -> Result<(), Untrusted> {
        let Some(keys) = self.required_task_keys(name).await else { return Ok(()) };
        // A search needs an image on this node and a name that is a reference. Otherwise, later
        // steps report the missing image, or verify it with its stored signatures.
        let Ok(id) = self.shared.images.resolve(name) else { return Ok(()) };
        let Ok(image) = name.parse::<Reference>() else { return Ok(()) };
        let start = Instant::now();
        // The tasks of a service start at the same time, but only one of them needs to search.
        let _permit = self.shared.pulls.acquire(&image).await;
        let Err(reason) = self.verify_stored(id, &keys) else { return Ok(()) };
        let lock_refusals = || self.shared.refusals.lock();
        // If another task's search failed while this task waited, its error is reused.
        if let Some((_, error)) = lock_refusals().get(&image).filter(|(time, _)| *time > start) {
            return Err(error.clone());
        }
        let with_tag = image.clone().with_default_tag();
        let wanted = if *task.spec.container.image == *name {
            WantedImage::OfTask(task.id, &image)
        } else {
            WantedImage::Other(task.id, &with_tag)
        };
        let sources = self.sources().await.signature_sources(&wanted).await;
        let untrusted = Untrusted::new(reason, name, &keys);
        let search = SignatureSearch {
            image: &image,
            id,
            digests: self.shared.images.signed(&id).digests,
            keys: &keys,
        };
        // The future is boxed because it is large.
        let found = Box::pin(self.search(search, &sources, None, untrusted)).await;
        found.inspect_err(|error| {
            let mut refusals = lock_refusals();
            // Old failures are forgotten, so that the map stays small.
            refusals.retain(|_, (time, _)| time.elapsed() < LOOKUP_PAUSE);
            refusals.insert(image, (Instant::now(), error.clone()));
        })
    }

    /// Sets the keys for the images of containers without a service, and of builds.
    pub fn set_local_keys(&self, keys: Vec<TrustedKey>) {
        self.shared.local_keys.send_replace(keys);
    }

    /// Checks an image for a container without a service or for a build. Never waits for managers.
    /// `index` is the digest of an index that lists the image but was not stored with it. A
    /// signature of that index also counts.
    #[boxed::future]
    pub async fn verify_local(
        &self,
        name: &str,
        id: ImageId,
        index: Option<Digest>,
        credentials: Option<&Credentials>,
    ) -> Result<(), Untrusted> {
        let Some(keys) = required_keys(&self.shared.local_keys.borrow(), name) else {
            return Ok(());
        };
        let mut signed = self.shared.images.signed(&id);
        if let Some(index) = index {
            signed.digests.insert(0, index); // The digests start with the outermost one.
        }
        let Err(reason) = verify(&signed.digests, &signed.signatures, &keys) else { return Ok(()) };
        let mut untrusted = Untrusted::new(reason, name, &keys);
        untrusted.details = " (add one with `swarmctl image sign`)".to_owned();
        // A search in the registry needs a repository and a digest. An ID has no repository.
        let Ok(ImageName::Reference(image)) = name.parse() else { return Err(untrusted) };
        if signed.digests.is_empty() {
            return Err(untrusted);
        }
        let search = SignatureSearch { image: &image, id, digests: signed.digests, keys: &keys };
        self.search(search, &SignatureSources::default(), credentials, untrusted).await
    }

    /// Whether [`Self::verify_local`] needs a signature.
    #[must_use]
    pub fn verifies_local(&self, name: &str) -> bool {
        required_keys(&self.shared.local_keys.borrow(), name).is_some()
    }

    async fn required_task_keys(&self, name: &str) -> Option<Vec<PublicKey>> {
        required_keys(&self.sources().await.trusted_keys().await, name)
    }

    fn verify_stored(&self, id: ImageId, keys: &[PublicKey]) -> Result<(), Unverified> {
        let signed = self.shared.images.signed(&id);
        verify(&signed.digests, &signed.signatures, keys).map(drop)
    }

    /// Looks for a trusted signature on other nodes and then in the registry, and stores it. On
    /// failure, returns `untrusted` with the most specific reason, which is the greatest one.
    async fn search(
        &self,
        SignatureSearch { image, id, digests, keys }: SignatureSearch<'_>,
        sources: &SignatureSources,
        of_user: Option<&Credentials>,
        mut untrusted: Untrusted,
    ) -> Result<(), Untrusted> {
        let requests = sources.nodes.iter().map(|&(node, addr)| async move {
            let response = timeout(NODE_TIMEOUT, self.signatures_of_node(image, node, addr)).await;
            // A node that fails or is too slow contributes no signatures.
            response.ok().flatten().unwrap_or_default()
        });
        let mut found = verify(&digests, &join_all(requests).await.concat(), keys);
        if let Err(reason) = &found {
            untrusted.reason = untrusted.reason.max(*reason);
            let in_registry = async {
                let stored = self.accepted_login(image, &sources.logins).await;
                let registry = RegistrySignatures {
                    client: &self.shared.registry,
                    repository: image,
                    credentials: of_user.or(stored.as_ref()),
                };
                registry.find(&digests, keys).await
            };
            let action = "look for one in the registry";
            found = match timeout(REGISTRY_TIMEOUT, in_registry).await {
                Ok(Ok(in_registry)) => in_registry,
                Ok(Err(error)) => {
                    return Err(untrusted.with_failure(action, with_causes(&error)));
                }
                Err(_) => return Err(untrusted.with_failure(action, "it does not respond")),
            };
        }
        match found {
            Ok(Verified { signature, .. }) => {
                let images = self.shared.images.clone();
                let stored = blocking(move || images.add_signature(&id, signature)).await;
                stored.map_err(|error| untrusted.with_failure("store it", with_causes(&error)))
            }
            Err(reason) => {
                untrusted.reason = untrusted.reason.max(reason);
                Err(untrusted)
            }
        }
    }

    /// Requests the signatures that another node has. `None` after any failure.
    pub(super) async fn signatures_of_node(
        &self,
        image: &Reference,
        node: NodeId,
        addr: IpAddr,
    ) -> Option<Vec<Signature>> {
        let digest: Digest = image.digest()?.parse().ok()?;
        let channel = self.shared.peers.as_ref()?.dial(node, addr).await.ok()?;
        crate::transfer::Peer::new(channel).signatures(digest).await.ok()
    }
}
