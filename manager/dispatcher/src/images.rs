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
    /// Answers a request that lists unused images to free disk space, reports an abandoned
    /// download, requests only signatures, or else needs a source for a download. `None` if the
    /// node has no such task, needs no response, or lacks the `seal_key` with which registry
    /// credentials are encrypted for it. In the response, empty credentials mean none.
    pub(crate) fn answer_image_request(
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
        let mut response =
            wire::ImageSource { task_id: request.task_id.clone(), ..wire::ImageSource::default() };
        if !request.unused_images.is_empty() {
            let unused = request.unused_images.iter().take(NODE_IMAGES_MAX);
            let images: Vec<NodeImage> = unused.cloned().map(Into::into).collect();
            let plan = self.copy_plan();
            let copies_to_keep = plan.copies_of(node);
            response.removable_images = image_use::removable(&state, node, &images, copies_to_keep);
            return Some(response);
        }
        let Ok(ImageName::Reference(image)) = task.spec.container.image.value() else {
            return None;
        };
        if request.is_abandoned {
            if let Some(digest) = image.digest() {
                self.image_sources().forget_download(digest, node);
            }
            return None;
        }
        if request.needs_signatures {
            if let Some(digest) = image.digest() {
                response.holders = self.signature_sources(&state, digest, node);
            }
            response.credentials = credentials(&state, task, image, seal_key?).unwrap_or_default();
            return Some(response);
        }
        // An invalid ID names no source, so it can be ignored.
        let failed: BTreeSet<NodeId> =
            request.failed_node_ids.iter().filter_map(|id| id.parse().ok()).collect();
        // Only an image with a digest is read from nodes: a tag can mean different images on them.
        let source_node =
            image.digest().and_then(|digest| self.select_source_node(&state, digest, node, failed));
        if let Some(holder) = source_node {
            response.node_id = holder.node_id;
            response.addr = holder.addr;
            return Some(response);
        }
        response.credentials = credentials(&state, task, image, seal_key?).unwrap_or_default();
        // If no registry has the image either, the node learns where it used to be.
        if let Some(digest) = task.spec.image_without_registry().and_then(Reference::digest) {
            response.lost_on = self.former_holders(&state, digest);
        }
        Some(response)
    }

    /// The hostnames of the nodes that had an image, including removed ones.
    fn former_holders(&self, state: &State, digest: &str) -> Vec<String> {
        let mut hostnames = self.copy_plan().hostnames.get(digest).cloned().unwrap_or_default();
        let losses = state
            .cluster()
            .into_iter()
            .flat_map(|cluster| &cluster.lost_images)
            .filter(|loss| loss.digest == digest);
        hostnames.extend(losses.map(|loss| loss.hostname.clone()));
        hostnames.into_iter().collect()
    }

    /// A connected node that has the image or downloads it, and its address.
    fn select_source_node(
        &self,
        state: &State,
        digest: &str,
        node: NodeId,
        mut failed: BTreeSet<NodeId>,
    ) -> Option<wire::ImageHolder> {
        let holder_ids: BTreeSet<NodeId> = holders(state, digest).map(|(id, _)| id).collect();
        loop {
            let now = Instant::now();
            let selected = self.image_sources().select(digest, node, &failed, &holder_ids, now);
            let Source::Node(id) = selected else { return None };
            if let Some(addr) = self.permit_reader(state, id, digest, node) {
                return Some(wire::ImageHolder { node_id: id.to_string(), addr });
            }
            // The node is not connected. It is not selected again, so the loop ends.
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

    /// Allows `reader` to read an image from `holder`, whose session sends it the permission.
    /// Returns the address of the holder; `None` if it is not connected.
    pub(crate) fn permit_reader(
        &self,
        state: &State,
        holder: NodeId,
        digest: &str,
        reader: NodeId,
    ) -> Option<String> {
        let addr = state.peer_address(state.node(holder)?)?;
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
/// of the cluster. `None` if there are none, or the cluster has no valid key to decrypt them.
fn credentials(
    state: &State,
    task: &Task,
    image: &Reference,
    seal_key: &SealKey,
) -> Option<Vec<u8>> {
    let cluster = state.cluster()?;
    // During a trial, the credentials of the service belong to the registry of its candidates, and
    // must not be sent to another registry from which a stable task pulls.
    let is_for_same_registry = |service: &Service| {
        let new_image = service.spec.task.container.image.value();
        service.trial.is_none()
            || matches!(new_image, Ok(ImageName::Reference(new)) if new.domain() == image.domain())
    };
    let service = state.service(task.service_id).filter(|service| is_for_same_registry(service));
    let auth = service.map(|service| &service.registry_auth);
    let (stored, context): (&SecretBytes, _) = match auth.filter(|stored| !stored.is_empty()) {
        Some(stored) => (stored, Service::registry_context(task.service_id)),
        None => {
            let login = cluster.access.registries.get(image.domain())?;
            (&login.credentials, RegistryLogin::context(image.domain()))
        }
    };
    let store_key = StoreKey::try_from(cluster.content_key.bytes()).ok()?;
    store_key
        .open(&context, stored.bytes())
        .and_then(|plain| seal_key.seal(&RegistryLogin::task_context(task.id), plain))
        .inspect_err(|error| tracing::error!(%image, %error, "failed to read registry credentials"))
        .ok()
}
