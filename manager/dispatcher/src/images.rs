//! Answers requests for the images of tasks: from where the node downloads them, with which
//! credentials, which nodes have their signatures, and which other images it can remove.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use proto::dispatcher as wire;
use seal::SealKey;
use store::State;
use tokio::time::Instant;
use types::access::RegistryLogin;
use types::container_spec::MountKind;
use types::image::Reference;
use types::image_copies::{Holders, has_same_platform};
use types::image_tag::TagOrigin;
use types::login::{Login, LoginOwner};
use types::node::{NODE_IMAGES_MAX, NodeImage, NodeState};
use types::{Node, NodeId, NodeRole, Task, TaskId};

use crate::image_sources::Source;
use crate::image_use;
use crate::leadership::Leadership;

/// Maximum number of other nodes that a node asks for signatures.
const SIGNATURE_SOURCES_MAX: usize = 4;
/// The time after the start of a build in which its worker may read images by their tags. The build
/// may first wait for others.
const BUILD_ACCESS: Duration = Duration::from_hours(1);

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
        let id = request.task_id.parse().ok()?;
        let task = state.task(id).map(AsRef::as_ref).filter(|task| task.node_id == Some(node));
        let mut response =
            wire::ImageSource { task_id: request.task_id.clone(), ..wire::ImageSource::default() };
        if !request.unused_images.is_empty() {
            let unused = request.unused_images.iter().take(NODE_IMAGES_MAX);
            let images: Vec<NodeImage> =
                unused.cloned().map(TryInto::try_into).collect::<Result<_, _>>().ok()?;
            let plan = self.copy_plan();
            let copies_to_keep = plan.copies_of(node);
            response.removable_images = image_use::removable(&state, node, &images, copies_to_keep);
            response.superseded_images =
                image_use::superseded(&state, &images, &response.removable_images);
            return Some(response);
        }
        let other_image = request.other_image.parse::<Reference>().ok();
        if request.needs_tag {
            return Some(self.tagged_image(&state, node, request).unwrap_or(response));
        }
        let database = scheduler::logs::services_on(&state, node).find(|service| {
            let own = service.spec.task.container.image.reference();
            other_image.is_some() && own.map(|name| name.clone().with_default_tag()) == other_image
        });
        let image = match &other_image {
            None => task?.spec.container.image.reference()?,
            Some(other) if database.is_some() || is_needed(&state, node, task, other) => other,
            // The node can still try the registry without a login.
            Some(_) => return Some(response),
        };
        let service =
            task.and_then(|task| state.service(task.service_id)).map(AsRef::as_ref).or(database);
        let add_logins = |response: &mut wire::ImageSource, seal_key| {
            let logins = state.logins(service, image);
            let sealed =
                logins.and_then(|logins| seal_logins(response, &logins, image, id, seal_key));
            if let Err(error) = sealed {
                tracing::error!(%image, %error, "failed to read registry credentials");
            }
        };
        if request.is_abandoned {
            if let Some(digest) = image.digest() {
                self.image_sources.lock().forget_download(digest, node);
            }
            return None;
        }
        if request.needs_signatures {
            if let Some(digest) = image.digest() {
                response.holders = self.signature_sources(&state, digest, node);
            }
            add_logins(&mut response, seal_key?);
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
        add_logins(&mut response, seal_key?);
        // If no registry has the image either, the node learns where it used to be.
        let without_registry = task.and_then(|task| task.spec.image_without_registry());
        if let Some(digest) = image.digest().filter(|_| without_registry == Some(image)) {
            response.lost_on = self.former_holders(&state, digest);
        }
        Some(response)
    }

    /// The image that a user has given the requested tag on a node of the same platform, and its sources.
    /// A worker must not read the images of others at will, so it needs a build from a manager.
    fn tagged_image(
        &self,
        state: &State,
        id: NodeId,
        request: &wire::ImageRequest,
    ) -> Option<wire::ImageSource> {
        let tag: Reference = request.other_image.parse().ok()?;
        let node = state.node(id)?;
        let last_build = *self.liveness().session(id)?.last_build.lock();
        let may_read = node.spec.role == NodeRole::Manager
            || last_build.is_some_and(|time| time.elapsed() < BUILD_ACCESS);
        let known = state
            .image_tag(&tag)
            .filter(|known| may_read && known.origin != TagOrigin::Resolved)?;
        let pinned = tag.with_digest(&known.digest).ok()?;
        let alike =
            state.nodes().map(|other| &**other).filter(|other| has_same_platform(other, node));
        let with_image = Holders::of(&pinned, alike);
        let others = with_image.nodes().filter(|other| other.id != id);
        (!with_image.0.is_empty()).then(|| wire::ImageSource {
            task_id: request.task_id.clone(),
            image: pinned.canonical(),
            holders: self.signature_sources(state, &known.digest, id),
            // Only an image that was pulled can also come from its registry.
            lost_on: others
                .filter(|_| known.origin == TagOrigin::Local)
                .map(Node::hostname)
                .collect(),
            ..wire::ImageSource::default()
        })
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
        let mut holder_ids: BTreeSet<NodeId> = holders(state, digest).map(|(id, _)| id).collect();
        let is_built = || state.images_without_registry().any(|name| name.digest() == Some(digest));
        if holder_ids.is_empty() && is_built() {
            let crowded = state.nodes().filter(|other| other.may_have_unlisted_images());
            holder_ids.extend(crowded.map(|other| other.id).filter(|id| *id != node));
        }
        loop {
            let now = Instant::now();
            let selected =
                self.image_sources.lock().select(digest, node, &failed, &holder_ids, now);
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

/// Whether a node needs an image that is not that of a task: for a mount, or to run restic.
fn is_needed(state: &State, node: NodeId, task: Option<&Task>, image: &Reference) -> bool {
    let is_image =
        |text: &str| text.parse().is_ok_and(|name: Reference| name.with_default_tag() == *image);
    if let Some(task) = task {
        let mut mounts = task.spec.container.mounts.iter();
        return mounts.any(|mount| mount.kind == MountKind::Image && is_image(&mount.source));
    }
    // A manager tries the image of `backup setup` before that is stored. It has all logins anyway.
    if state.node(node).is_some_and(|node| node.spec.role == NodeRole::Manager) {
        return true;
    }
    let mut moves = state.volume_moves().iter();
    let runs_restic = moves.any(|moving| moving.to == node && moving.sender().is_none())
        || !scheduler::backups::orders(state, node).is_empty()
        || !scheduler::logs::orders(state, node).is_empty()
        || !scheduler::restore_tests::orders(state, node).is_empty();
    runs_restic && state.backups().is_some_and(|backups| is_image(&backups.image))
}

/// Adds the logins for an image to a response, encrypted for the node.
fn seal_logins(
    response: &mut wire::ImageSource,
    logins: &[Login],
    image: &Reference,
    task: TaskId,
    seal_key: &SealKey,
) -> Result<(), seal::Error> {
    response.image = image.canonical();
    for login in logins {
        let Some(json) = login.json_for(image) else { continue };
        let sealed = seal_key.seal(&RegistryLogin::task_context(task), json.to_vec().into())?;
        match login.owner {
            LoginOwner::User | LoginOwner::Service => response.service_login = sealed,
            LoginOwner::Swarm => response.swarm_login = sealed,
        }
    }
    Ok(())
}
