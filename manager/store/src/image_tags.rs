//! The image that each tag means in the swarm.
//!
//! Nodes disagree about tags, because each keeps the image of its last task. So every manager
//! derives one table while it applies the log, in which the latest event for a tag wins:
//!
//! ```text
//! node 1 reports that it has built web as A         web means A, local
//! node 2 reports that it has built web as B         web means B, local
//! node 3 runs a task of web@A, and tags A           no change
//! node 2 is removed                                 no change: its copies have no tag
//! a service gets web@C from the registry            web means C, resolved
//! that service is rolled back to web@A              no change
//! node 1 loads web as D                             web means D, local
//! a lookup finds C again (`Action::TagLookup`)      web means C, resolved
//! ```
//!
//! The log gives the order, so the clocks of connected nodes do not matter. Only the tags that a
//! node brings along when it connects are ordered by their times.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use types::image::Reference;
use types::image_tag::{ImageTag, TagOrigin};
use types::node::{NODE_IMAGES_MAX, NodeState};
use types::{Node, Service, Timestamp};

use crate::{Object, State};

/// Maximum number of tags. Beyond it, the oldest are forgotten until [`TAGS_KEPT`] are left.
const TAGS_MAX: usize = 8192;
const TAGS_KEPT: usize = TAGS_MAX - 512;

/// A tag in the description of a node.
struct Reported<'a> {
    digest: &'a str,
    /// All digests of the image. A push adds that of its compressed form.
    digests: &'a [String],
    origin: TagOrigin,
    tagged_at: Timestamp,
}

impl State {
    /// The image that the tag of `name` has meant most recently.
    #[must_use]
    pub fn image_tag(&self, name: &Reference) -> Option<&ImageTag> {
        self.image_tags.get(&key_of(name)?)
    }

    /// The images, as `REPOSITORY@DIGEST`, that stacks are built from and that no registry has. No
    /// service needs to run them, but the next build needs them.
    #[must_use]
    pub fn base_images(&self) -> BTreeSet<Reference> {
        let builds = self.stacks().flat_map(|stack| &stack.builds);
        let pinned = builds.flat_map(|build| &build.bases).filter_map(|base| {
            let name = base.name.parse::<Reference>().ok()?.without_digest().with_default_tag();
            let known = self.image_tag(&name).filter(|known| known.origin == TagOrigin::Local)?;
            name.with_digest(&known.digest).ok()
        });
        pinned.collect()
    }

    /// Updates the table after a write. The history of a service must not contain that write yet.
    pub(crate) fn record_image_tags(&mut self, old: Option<&Object>, new: &Object, now: Timestamp) {
        match (old, new) {
            (_, Object::Service(new)) => {
                let old = old.and_then(Object::as_service);
                self.record_deployed_tag(old, new, now);
            }
            (Some(Object::Node(old)), Object::Node(new)) if old.images() != new.images() => {
                self.record_reported_tags(old, new, now);
            }
            _ => return,
        }
        if self.image_tags.len() > TAGS_MAX {
            let mut tags: Vec<_> = std::mem::take(&mut self.image_tags).into_iter().collect();
            tags.sort_by_key(|(_, tag)| tag.tagged_at);
            self.image_tags = tags.into_iter().rev().take(TAGS_KEPT).collect();
        }
    }

    fn record_deployed_tag(&mut self, old: Option<&Service>, new: &Service, now: Timestamp) {
        let task = &new.spec.task;
        let Some(name) = task.image_of_registry() else { return };
        let (Some(key), Some(digest)) = (key_of(name), name.digest()) else { return };
        let has_had_image =
            |old| self.images_of_service(old).any(|image| *image == task.container.image);
        if old.is_some_and(has_had_image) {
            return;
        }
        // A user can also name the digest of a version that another deployment has left behind.
        let is_replaced = self
            .image_tags
            .get(&key)
            .is_some_and(|known| known.origin == TagOrigin::Resolved && known.digest != digest);
        if is_replaced && self.has_other_deployment_with_image(new) {
            return;
        }
        let tag = ImageTag {
            digest: digest.to_owned(),
            origin: TagOrigin::Resolved,
            platforms: task.placement.platforms.clone(),
            tagged_at: now,
        };
        self.image_tags.insert(key, tag);
    }

    fn has_other_deployment_with_image(&self, service: &Service) -> bool {
        let others = self.services().filter(|other| other.id != service.id);
        let of_stacks = self.stacks().flat_map(|stack| self.images_of_stack(stack));
        let mut images = others.flat_map(|other| self.images_of_service(other)).chain(of_stacks);
        images.any(|image| *image == service.spec.task.container.image)
    }

    fn record_reported_tags(&mut self, old: &Node, new: &Node, now: Timestamp) {
        let before = reported_tags(old);
        let after = reported_tags(new);
        let is_live = shows_only_new_events(old, new);
        let mut table = self.image_tags.clone();
        let deployed = LazyCell::new(|| self.latest_deployments());
        for (&name, tag) in &after {
            let known = table.get(name);
            let of_same_image = known.filter(|known| tag.digests.contains(&known.digest));
            let known_origin = of_same_image.map(|known| known.origin);
            let is_same_image = of_same_image.is_some();
            let unmoved = before.get(name).filter(|old| old.digest == tag.digest);
            let is_latest = match tag.origin {
                _ if unmoved.is_some_and(|old| old.tagged_at == tag.tagged_at) => false,
                // The node tells an origin that the stored table lacks.
                TagOrigin::Local if known_origin == Some(TagOrigin::Unknown) => true,
                // The build of a pushed image was repeated. Its registry can still move the tag.
                TagOrigin::Local if known_origin == Some(TagOrigin::Resolved) => false,
                TagOrigin::Unknown => {
                    is_live
                        && unmoved.is_none()
                        && !is_same_image
                        && !self.is_received(new, tag.digest)
                }
                TagOrigin::Resolved => false,
                TagOrigin::Pulled if is_same_image => false,
                TagOrigin::Local | TagOrigin::Pulled if is_live => true,
                TagOrigin::Local | TagOrigin::Pulled => match known {
                    // The table can have a date in the future from a clock that was corrected since.
                    Some(known) if !tag.tagged_at.is_ahead_of(now) => {
                        known.tagged_at.unless_ahead(now) < tag.tagged_at
                    }
                    Some(known) => known.tagged_at < tag.tagged_at,
                    // Services can be older than the table.
                    None => deployed.get(name).is_none_or(|service| {
                        let built = service.spec.task.image_without_registry();
                        built.and_then(Reference::digest) == Some(tag.digest)
                            || service.present_deployment().created_at < tag.tagged_at
                    }),
                },
            };
            if is_latest {
                let entry = ImageTag {
                    digest: tag.digest.to_owned(),
                    origin: tag.origin,
                    platforms: vec![],
                    tagged_at: if is_live { now } else { tag.tagged_at.min(now) },
                };
                table.insert(name.to_owned(), entry);
            }
        }
        drop(deployed);
        self.image_tags = table;
        if is_live {
            self.forget_removed_tags(
                before.into_keys().filter(|name| !after.contains_key(name)).collect(),
            );
        }
    }

    /// A tag ends when users have removed it from its last node, but not when that node is lost.
    fn forget_removed_tags(&mut self, mut removed: BTreeSet<&str>) {
        removed.retain(|name| {
            self.image_tags.get(*name).is_some_and(|tag| tag.origin != TagOrigin::Resolved)
        });
        for name in self.nodes().flat_map(|node| node.images()).flat_map(|image| &image.names) {
            if removed.is_empty() {
                return;
            }
            removed.remove(name.as_str());
        }
        for name in removed {
            self.image_tags.remove(name);
        }
    }

    /// For each tag, the service with that tag that was deployed last.
    fn latest_deployments(&self) -> BTreeMap<String, &Service> {
        let mut services: Vec<&Service> = self.services().map(AsRef::as_ref).collect();
        services.sort_by_cached_key(|service| service.present_deployment().created_at);
        let by_tag = services.into_iter().filter_map(|service| {
            Some((key_of(service.spec.task.container.image.reference()?)?, service))
        });
        by_tag.collect()
    }

    /// Whether a node may have an image for a task or from another node, and not from a user.
    fn is_received(&self, node: &Node, digest: &str) -> bool {
        let tasks = self.tasks_on_node(node.id);
        let mut pinned = tasks.filter_map(|task| task.spec.container.image.reference()?.digest());
        let others = self.nodes().filter(|other| other.id != node.id);
        let mut elsewhere =
            others.flat_map(|other| other.images()).flat_map(|image| &image.digests);
        pinned.any(|known| known == digest) || elsewhere.any(|known| known == digest)
    }
}

fn key_of(name: &Reference) -> Option<String> {
    name.tag().map(|_| name.clone().without_digest().canonical())
}

/// Whether all differences between two reports have just happened. That is not so if the node was
/// away, was upgraded, or has more images than it can report.
fn shows_only_new_events(old: &Node, new: &Node) -> bool {
    let level = |node: &Node| node.description.as_ref().map(|known| known.feature_level);
    old.status.state == NodeState::Ready
        && level(old) == level(new)
        && old.images().len().max(new.images().len()) < NODE_IMAGES_MAX
}

fn reported_tags(node: &Node) -> BTreeMap<&str, Reported<'_>> {
    let mut tags = BTreeMap::new();
    for image in node.images() {
        let Some(digest) = image.digests.first() else { continue };
        for (name, known) in image.names_with_origin() {
            let tag = known.copied().unwrap_or_default();
            tags.insert(
                name,
                Reported {
                    digest,
                    digests: &image.digests,
                    origin: tag.origin,
                    tagged_at: tag.tagged_at,
                },
            );
        }
    }
    tags
}

#[cfg(test)]
mod tests;
