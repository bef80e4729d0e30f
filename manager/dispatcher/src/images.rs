//! Answers requests for the images of tasks: from where the node downloads them, with which
//! credentials, which nodes have their signatures, and which other images it can remove for them.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use proto::dispatcher as wire;
use seal::{SealKey, StoreKey};
use store::State;
use tokio::time::Instant;
use types::access::RegistryLogin;
use types::image::{ImageName, Reference};
use types::node::{NODE_IMAGES_MAX, NodeImage, NodeState};
use types::{NodeId, SecretBytes, Service, Task};

use crate::image_sources::Source;
use crate::image_use;
use crate::leadership::Leadership;

/// Maximum number of other nodes that a node asks for signatures.
const SIGNATURE_SOURCES_MAX: usize = 4;

impl Leadership {
    /// Selects a source for the image of a task, and allows the node to read it there. A request
    /// can instead list unused images to free disk space, report an abandoned download, or request
    /// only signatures. `seal_key` is the agent's public key, for registry credentials. `None` if
    /// the node has no such task, needs no response, or would need that key and has none.
    pub(crate) fn image_source(
        &self,
        node: NodeId,
        request: &wire::ImageRequest,
        seal_key: Option<&SealKey>,
    ) -> Option<wire::ImageSource> {
        let state = self.store.state();
        let task = state.task(request.task_id.parse().ok()?)?;
        if task.node_id != Some(node) {
            return None;
        }
        let mut source =
            wire::ImageSource { task_id: request.task_id.clone(), ..wire::ImageSource::default() };
        if !request.unused_images.is_empty() {
            let unused = request.unused_images.iter().take(NODE_IMAGES_MAX);
            let images: Vec<NodeImage> = unused.cloned().map(Into::into).collect();
            let plan = self.copy_plan();
            source.removable_images = image_use::removable(&state, node, &images, plan.of(node));
            return Some(source);
        }
        let Ok(ImageName::Reference(image)) = task.spec.container.image.value() else {
            return None;
        };
        if request.is_abandoned {
            if let Some(digest) = image.digest() {
                self.image_sources().failed(digest, node);
            }
            return None;
        }
        if request.needs_signatures {
            if let Some(digest) = image.digest() {
                source.holders = self.signature_sources(&state, digest, node);
            }
            source.credentials = credentials(&state, task, image, seal_key?).unwrap_or_default();
            return Some(source);
        }
        let failed: BTreeSet<NodeId> =
            request.failed_node_ids.iter().filter_map(|id| id.parse().ok()).collect();
        // Only an image with a digest is read from nodes: a tag can mean different images on them.
        let source_node =
            image.digest().and_then(|digest| self.select_source_node(&state, digest, node, failed));
        match source_node {
            Some((id, addr)) => {
                source.node_id = id.to_string();
                source.addr = addr;
            }
            None => {
                let credentials = credentials(&state, task, image, seal_key?);
                source.credentials = credentials.unwrap_or_default();
                // If no registry has the image either, the node learns where it used to be.
                let pinned = task.spec.image_without_registry();
                if let Some(digest) = pinned.and_then(Reference::digest) {
                    source.lost_on = self.former_holders(&state, digest);
                }
            }
        }
        Some(source)
    }

    /// The hostnames of the nodes that had an image, including removed ones.
    fn former_holders(&self, state: &State, digest: &str) -> Vec<String> {
        let planned = self.copy_plan().hostnames.get(digest).cloned();
        let mut hostnames = planned.unwrap_or_default();
        let lost = state
            .cluster()
            .into_iter()
            .flat_map(|cluster| &cluster.lost_images)
            .filter(|lost| lost.digest == digest);
        hostnames.extend(lost.map(|lost| lost.hostname.clone()));
        hostnames.into_iter().collect()
    }

    /// A connected node that has the image or downloads it, and its address.
    fn select_source_node(
        &self,
        state: &State,
        digest: &str,
        node: NodeId,
        mut failed: BTreeSet<NodeId>,
    ) -> Option<(NodeId, String)> {
        let holders: BTreeSet<NodeId> = holders(state, digest).map(|(id, _)| id).collect();
        loop {
            let now = Instant::now();
            let selected = self.image_sources().select(digest, node, &failed, &holders, now);
            let Source::Node(id) = selected else { return None };
            if let Some(addr) = self.permit_reader(state, id, digest, node) {
                return Some((id, addr));
            }
            failed.insert(id);
        }
    }

    /// Other nodes with the image, which `node` is then permitted to read. A node that reports no
    /// signatures is included, because it can have received one a moment ago.
    fn signature_sources(
        &self,
        state: &State,
        digest: &str,
        node: NodeId,
    ) -> Vec<wire::ImageHolder> {
        let mut others: Vec<_> = holders(state, digest).filter(|(id, _)| *id != node).collect();
        others.sort_by_key(|(_, image)| Reverse(image.signatures));
        let permitted = others.into_iter().filter_map(|(id, _)| {
            let addr = self.permit_reader(state, id, digest, node)?;
            let node_id = id.to_string();
            Some(wire::ImageHolder { node_id, addr })
        });
        permitted.take(SIGNATURE_SOURCES_MAX).collect()
    }

    /// Allows `reader` to read an image from `holder`. Returns the address of the holder; `None` if
    /// it is not connected.
    pub(crate) fn permit_reader(
        &self,
        state: &State,
        holder: NodeId,
        digest: &str,
        reader: NodeId,
    ) -> Option<String> {
        let addr = state.node(holder)?.status.addr?;
        let mailbox = self.liveness().session(holder).cloned()?;
        mailbox.mark(|dirty| {
            dirty.image_readers.insert((reader, digest.to_owned()));
        });
        Some(addr.to_string())
    }
}

/// The ready nodes that have an image.
fn holders<'a>(state: &'a State, digest: &'a str) -> impl Iterator<Item = (NodeId, &'a NodeImage)> {
    let ready = state.nodes().filter(|node| node.status.state == NodeState::Ready);
    ready.filter_map(move |node| {
        let mut images = node.description.as_ref()?.images.iter();
        let image = images.find(|image| image.digests.iter().any(|known| known == digest))?;
        Some((node.id, image))
    })
}

/// Credentials for the registry of an image, encrypted for the node: those of the service, or those
/// of the cluster.
fn credentials(
    state: &State,
    task: &Task,
    image: &Reference,
    seal_key: &SealKey,
) -> Option<Vec<u8>> {
    let cluster = state.cluster()?;
    // During a trial, the credentials of the service belong to the registry of its candidates, and
    // must not be sent to another registry from which a stable task pulls.
    let service = state.service(task.service_id).filter(|service| {
        let new_image = service.spec.task.container.image.value();
        service.trial.is_none()
            || matches!(new_image, Ok(ImageName::Reference(new)) if new.domain() == image.domain())
    });
    let auth = service.map(|service| &service.registry_auth);
    let (sealed, context): (&SecretBytes, _) = match auth.filter(|sealed| !sealed.is_empty()) {
        Some(sealed) => (sealed, Service::registry_context(task.service_id)),
        None => {
            let login = cluster.access.registries.get(image.domain())?;
            (&login.credentials, RegistryLogin::context(image.domain()))
        }
    };
    let store_key = StoreKey::try_from(cluster.content_key.bytes()).ok()?;
    let plain = store_key.open(&context, sealed.bytes());
    let sealed =
        plain.and_then(|plain| seal_key.seal(&RegistryLogin::task_context(task.id), plain));
    sealed
        .inspect_err(|error| tracing::error!(%image, %error, "failed to read registry credentials"))
        .ok()
}
