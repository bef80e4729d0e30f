//! Decides which image a name means if its registry does not say. A failed lookup must never select
//! an older image, and must not look like a successful one.
//!
//! | origin of the tag | image | login refused | other failures |
//! |---|---|---|---|
//! | built or loaded | the latest one | used | used |
//! | pulled on a node | the latest one | error | warning |
//! | resolved for a service | that of the service | error | warning |
//! | unknown | that of the service, or the newest on a node | warning | warning |

use store::State;
use types::image::Reference;
use types::image_tag::{ImageTag, TagOrigin};
use types::node::NodeState;
use types::{Service, Timestamp};

use super::node_images;
use crate::ControlApi;

/// Why a registry has not provided an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    LoginRefused,
    /// It demands a login, and there is none.
    LoginMissing,
    /// It is unreachable, limits requests, or lacks the image.
    Other,
}

impl Failure {
    pub(super) fn of(error: &registry::Error) -> Self {
        match error {
            registry::Error::LoginsRefused { .. } => Self::LoginRefused,
            _ if error.is_denied() => Self::LoginMissing,
            _ => Self::Other,
        }
    }
}

/// The decision about the image that the swarm knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Use,
    Warn,
    Refuse,
    /// Only nodes that are down have the image.
    Unavailable,
    /// No node reports the image, but one has more images than it can report.
    Unlisted,
    /// No node has the image. An older one with the same tag is no substitute.
    Lost,
}

impl ControlApi {
    /// The client for the lookup of a tag. It keeps the digest that `stored`, or else the swarm, has
    /// from the registry, as long as the images for the nodes are the same.
    #[must_use]
    pub fn registry_for(
        &self,
        name: &Reference,
        stored: Option<&Service>,
    ) -> Option<registry::Client> {
        let client = self.registry.clone()?;
        let state = self.store.state();
        let known =
            stored.map_or_else(|| known_image(&state, name, None), |own| pinned_by(own, name));
        let resolved = known.filter(|known| known.origin == TagOrigin::Resolved);
        let earlier = resolved.and_then(|known| name.clone().pinned_to(&known.digest).ok());
        let Some(earlier) = earlier else { return Some(client) };
        let nodes = state.nodes().filter_map(|node| node.description.as_ref());
        Some(client.preferring(earlier, nodes.map(|node| node.platform.clone()).collect()))
    }
}

/// The image that the swarm knows under a name. `stored` is the service that shall run it.
pub(super) fn known_image(
    state: &State,
    name: &Reference,
    stored: Option<&Service>,
) -> Option<ImageTag> {
    let of_stored = stored.and_then(|service| pinned_by(service, name));
    let of_any_service = || {
        let pinned = state.services().filter_map(|service| pinned_by(service, name));
        pinned.max_by_key(|tag| tag.tagged_at)
    };
    if let Some(digest) = name.digest() {
        let unknown = || ImageTag { digest: digest.to_owned(), ..ImageTag::default() };
        let known = || of_stored.or_else(of_any_service).unwrap_or_else(unknown);
        return is_on_a_node(state, digest).then(known);
    }
    match state.image_tag(name) {
        Some(latest) if latest.origin == TagOrigin::Resolved => {
            Some(ImageTag { origin: latest.origin, ..of_stored.unwrap_or_else(|| latest.clone()) })
        }
        // An image of a node only replaces one of the registry if it is not the older of the two.
        Some(latest) => {
            let is_kept = |present: &ImageTag| {
                present.origin == TagOrigin::Resolved
                    && (latest.origin == TagOrigin::Unknown
                        || created(state, &latest.digest) < created(state, &present.digest))
            };
            of_stored.filter(is_kept).or_else(|| Some(latest.clone()))
        }
        None => of_stored.or_else(of_any_service).or_else(|| newest_on_nodes(state, name)),
    }
}

pub(super) fn verdict(
    state: &State,
    name: &Reference,
    known: &ImageTag,
    failure: Failure,
) -> Verdict {
    match (known.origin, failure) {
        // A digest cannot mean another image, and a node has this one.
        (TagOrigin::Resolved, Failure::LoginRefused) if name.digest().is_some() => Verdict::Warn,
        _ if name.digest().is_some() => Verdict::Use,
        // Users who pull an image on the nodes themselves have never needed a login for the swarm.
        (TagOrigin::Resolved, Failure::LoginRefused | Failure::LoginMissing)
        | (TagOrigin::Pulled, Failure::LoginRefused) => Verdict::Refuse,
        (TagOrigin::Local, _) if may_be_unlisted(state, &known.digest) => Verdict::Unlisted,
        _ if !is_on_a_node(state, &known.digest) && !is_in_use(state, name, known) => Verdict::Lost,
        (TagOrigin::Local, _) if !is_on_a_live_node(state, &known.digest) => Verdict::Unavailable,
        (TagOrigin::Local, _) => Verdict::Use,
        (TagOrigin::Resolved | TagOrigin::Pulled | TagOrigin::Unknown, _) => Verdict::Warn,
    }
}

/// The image of a service, if it has the digest of `name` or, without one, its tag.
fn pinned_by(service: &Service, name: &Reference) -> Option<ImageTag> {
    let task = &service.spec.task;
    let image = task.container.image.reference()?;
    let digest = image.digest()?;
    let is_match = match name.digest() {
        Some(requested) => requested == digest && image.is_same_repository(name),
        None => image.is_same_tag(name),
    };
    is_match.then(|| ImageTag {
        digest: digest.to_owned(),
        origin: task.image_of_registry().map_or(TagOrigin::Unknown, |_| TagOrigin::Resolved),
        platforms: task.placement.platforms.clone(),
        tagged_at: service.present_deployment().created_at,
    })
}

/// Whether a service has this image from a registry, even if no node has downloaded it yet.
fn is_in_use(state: &State, name: &Reference, known: &ImageTag) -> bool {
    let mut pinned = state.services().filter_map(|service| pinned_by(service, name));
    pinned.any(|tag| tag.origin == TagOrigin::Resolved && tag.digest == known.digest)
}

pub(super) fn is_on_a_node(state: &State, digest: &str) -> bool {
    created(state, digest).is_some()
}

fn may_be_unlisted(state: &State, digest: &str) -> bool {
    state.nodes().any(|node| node.may_have_unlisted_images()) && !is_on_a_node(state, digest)
}

pub(crate) fn is_on_a_live_node(state: &State, digest: &str) -> bool {
    let nodes = state.nodes().filter(|node| node.status.state != NodeState::Down);
    nodes
        .flat_map(|node| node.images())
        .flat_map(|image| &image.digests)
        .any(|known| known == digest)
}

/// Whether a service has any version of an image from its registry.
pub(super) fn is_from_registry(state: &State, name: &Reference) -> bool {
    let mut images = state.services().filter_map(|service| service.spec.task.image_of_registry());
    images.any(|image| image.is_same_repository(name))
}

/// The creation time of an image, if a node has it.
fn created(state: &State, digest: &str) -> Option<Timestamp> {
    let copies =
        node_images(state).filter(|image| image.digests.iter().any(|known| known == digest));
    copies.map(|image| image.created).max()
}

fn newest_on_nodes(state: &State, name: &Reference) -> Option<ImageTag> {
    let canonical = name.canonical();
    let tagged = node_images(state).filter(|image| image.names.contains(&canonical));
    let digest = tagged.max_by_key(|image| image.created)?.digests.first()?;
    Some(ImageTag { digest: digest.clone(), ..ImageTag::default() })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use types::image_tag::NodeTag;
    use types::node::{NodeDescription, NodeImage};
    use types::{Node, NodeId, Platform, ServiceId};

    use super::*;
    use crate::testing::{Fixture, service_named};

    fn digest(version: u64) -> String {
        format!("sha256:{version:064}")
    }

    fn name() -> Reference {
        "a.test/web:1".parse().unwrap()
    }

    /// Three nodes, each with another version under the same tag.
    async fn swarm() -> Fixture {
        let fixture = Fixture::with_managers_and_workers(0, 0).await;
        for (number, version) in [(1, 1), (2, 3), (3, 2)] {
            let images = vec![NodeImage {
                names: vec![name().canonical()],
                digests: vec![digest(version)],
                created: Timestamp(version),
                ..NodeImage::default()
            }];
            let description = Some(NodeDescription { images, ..NodeDescription::default() });
            fixture.insert(Node { description, ..Node::new(NodeId::from_number(number)) }).await;
        }
        fixture
    }

    fn service(version: u64, platforms: Vec<Platform>) -> Service {
        let mut spec = service_named(&format!("web{version}"));
        let task = Arc::make_mut(&mut spec.task);
        task.container.image = format!("{}@{}", name(), digest(version)).into();
        task.placement.platforms = platforms;
        Service::new(ServiceId::from_number(version.into()), spec)
    }

    #[tokio::test]
    async fn a_failed_lookup_never_selects_an_older_image() {
        let fixture = swarm().await;
        let known = |stored: Option<&Service>| {
            let tag = known_image(&fixture.store.state(), &name(), stored).unwrap();
            (tag.digest, tag.origin)
        };
        assert_eq!(known(None), (digest(3), TagOrigin::Unknown));
        assert_eq!(known(Some(&service(2, vec![]))), (digest(2), TagOrigin::Unknown));
        let platforms = vec![Platform::new("linux", "amd64")];
        let earlier = service(4, platforms.clone());
        fixture.insert(earlier.clone()).await;
        fixture.insert(service(5, platforms)).await;
        assert_eq!(known(None), (digest(5), TagOrigin::Resolved));
        assert_eq!(known(Some(&earlier)), (digest(4), TagOrigin::Resolved));

        // A user loads version 2 again, and its node reports that twice: it first has to be ready.
        let mut node = Node::clone(fixture.store.state().node(NodeId::from_number(3)).unwrap());
        node.status.state = NodeState::Ready;
        for time in [1, 2] {
            let tag = NodeTag { position: 0, origin: TagOrigin::Local, tagged_at: Timestamp(time) };
            node.description.as_mut().unwrap().images[0].tags = vec![tag];
            let Node { id, status, description, .. } = node.clone();
            fixture
                .api
                .propose(vec![store::Action::NodeStatus { node: id, status, description }])
                .await
                .unwrap();
        }
        let from_registry = |version| service(version, vec![Platform::new("linux", "amd64")]);
        assert_eq!(known(Some(&from_registry(1))), (digest(2), TagOrigin::Local));
        assert_eq!(known(Some(&from_registry(3))), (digest(3), TagOrigin::Resolved));
        // The registry answers once more, with an image that a service has already.
        fixture.api.record_lookup(&name(), &digest(5), vec![]).await.unwrap();
        assert_eq!(known(None), (digest(5), TagOrigin::Resolved));
    }

    #[tokio::test]
    async fn only_images_of_the_swarm_pass_without_a_word() {
        use Verdict::{Lost, Refuse, Use, Warn};
        let state = swarm().await.store.state();
        let failures = [Failure::LoginRefused, Failure::LoginMissing, Failure::Other];
        for (origin, version, expected) in [
            (TagOrigin::Local, 1, [Use, Use, Use]),
            (TagOrigin::Pulled, 1, [Refuse, Warn, Warn]),
            (TagOrigin::Resolved, 1, [Refuse, Refuse, Warn]),
            (TagOrigin::Unknown, 1, [Warn, Warn, Warn]),
            (TagOrigin::Local, 9, [Lost, Lost, Lost]),
            (TagOrigin::Resolved, 9, [Refuse, Refuse, Lost]),
        ] {
            let known = ImageTag { digest: digest(version), origin, ..ImageTag::default() };
            let verdicts = failures.map(|failure| verdict(&state, &name(), &known, failure));
            assert_eq!(verdicts, expected, "{origin:?}, version {version}");
        }
    }
}
