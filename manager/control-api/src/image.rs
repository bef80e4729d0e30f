//! Resolves the images of services. The tag is pinned to a digest, so that all tasks run the same
//! image, whatever happens to the tag.
//!
//! The registry has priority. If it does not provide the image, [`fallback`] decides with what the
//! swarm knows about the tag. For such a tag, the registry only gets a short time to answer. Nodes
//! report their images to the store with a delay.

mod confined;
mod declared;
mod fallback;
mod logins;

use std::sync::Arc;
use std::time::Duration;

use oci::manifest::{Document, PlatformFields};
use registry::Credentials;
use store::{Action, State};
use tokio::time::Instant;
use types::image::{ImageName, Reference};
use types::image_tag::{ImageTag, TagOrigin};
use types::login::Login;
use types::node::NodeImage;
use types::{Platform, Service, ServiceSpec};

pub(crate) use self::declared::DeclaredVolumes;
pub(crate) use self::fallback::is_on_a_live_node;
use self::fallback::{Failure, Verdict, is_from_registry, known_image};
pub(crate) use self::logins::{forget_unused_logins, store_login};
use crate::validate::valid;
use crate::{ControlApi, Error};

/// Time limit for the registry.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(20);
/// Time limit for the registry if a node has the image: users of a cluster without access to
/// registries should not wait long.
const REGISTRY_TIMEOUT_SHORT: Duration = Duration::from_secs(3);
/// The part of [`REGISTRY_TIMEOUT_SHORT`] within which the registry must accept the connection.
const CONNECT_TIMEOUT_SHORT: Duration = Duration::from_secs(1);
/// Time limit for nodes to report an image that was loaded just before.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time limit for this node to report that a name refers to another image.
const OWN_REPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// The time within which a client sends the service whose image it has failed to pin.
const FAILED_LOOKUP_KEPT_FOR: Duration = Duration::from_secs(30);
/// The time for which a silent registry is not asked again for the same local image.
const SILENCE_KEPT_FOR: Duration = Duration::from_secs(30);
/// The repository under which an image without a name is pinned. It belongs to no public registry.
const UNNAMED_REPOSITORY: &str = "localhost/unnamed";

/// How the image of a service is resolved.
#[derive(Clone, Debug, Default)]
pub struct ImageOptions {
    /// Keep the tag. Each node then resolves it.
    pub no_resolve: bool,
    /// Credentials for the registry as JSON, sealed with [`ControlApi::seal_key`] for
    /// [`seal::CREDENTIALS_CONTEXT`].
    pub credentials: Option<Vec<u8>>,
    /// Store the credentials with the service, so that its nodes can use them.
    pub store_credentials: bool,
    pub source: ImageSource,
}

/// The place from which the image of a service can come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ImageSource {
    /// Its registry, or else the swarm.
    #[default]
    Any,
    /// Only its registry.
    Registry,
    /// The request has built it in the swarm, and names its digest.
    Build,
}

/// An image in a registry or on a node.
pub(crate) struct Resolved {
    digest: String,
    /// Platforms that the image supports; empty if unknown.
    platforms: Vec<Platform>,
    answer: Option<Box<Answer>>,
}

/// The documents that a registry has provided for an image.
#[derive(Clone)]
struct Answer {
    /// The index or the manifest.
    document: Document,
    /// The configuration of a manifest.
    configuration: Option<Vec<u8>>,
    /// The credentials that the registry has accepted.
    credentials: Option<Credentials>,
}

impl ControlApi {
    /// Pins the image of a spec to a digest, and sets its platforms. Returns a warning if the
    /// registry may have a newer image. `stored` is the service that the spec updates.
    ///
    /// A manager without containers has no client and keeps the tag.
    pub(crate) async fn resolve_image(
        &self,
        spec: &mut ServiceSpec,
        stored: Option<&Service>,
        options: &ImageOptions,
    ) -> Result<Option<String>, Error> {
        if options.no_resolve {
            return Ok(None);
        }
        let Some(client) = &self.registry else {
            let problem = "this manager runs no containers, and asks no registry: use another one";
            return if options.source == ImageSource::Registry {
                Err(Error::Registry(problem.into()))
            } else {
                Ok(None)
            };
        };
        let name = match valid("ContainerSpec.Image", spec.task.container.image.value())? {
            ImageName::Reference(name) => name.clone().with_default_tag(),
            ImageName::Id(id) => {
                let id = id.clone();
                return self.pin_image_id(spec, id).await.map(|()| None);
            }
        };
        self.await_own_report(&name).await;
        if options.source == ImageSource::Build
            && let Some(ImageTag { digest, platforms, .. }) =
                self.await_report(|state| known_image(state, &name, stored)).await
        {
            pin(spec, name, Resolved { digest, platforms, answer: None });
            return Ok(None);
        }
        let logins = self.logins(&name, stored, options)?;
        let client = &self.registry_for(&name, stored).unwrap_or_else(|| client.clone());
        let (failure, reason) = match self.query_unless_silent(client, &name, &logins).await {
            Some(Ok(resolved)) => {
                self.record_lookup(&name, &resolved.digest, resolved.platforms.clone()).await?;
                self.note_volumes_of(&name, &resolved).await;
                pin(spec, name, resolved);
                return Ok(None);
            }
            Some(Err(error)) => (Failure::of(&error), error.to_string()),
            None => (Failure::Other, format!("the registry {} does not respond", name.domain())),
        };
        if options.source == ImageSource::Registry {
            return Err(refusal(&name, &reason));
        }
        let Some(known) = self.await_report(|state| known_image(state, &name, stored)).await else {
            if failure != Failure::Other && is_from_registry(&self.store.state(), &name) {
                return Err(refusal(&name, &reason));
            }
            return Err(Error::NoImage { image: name.to_string(), reason });
        };
        let verdict = fallback::verdict(&self.store.state(), &name, &known, failure);
        let warning = announce(verdict, &name, &known, &reason)?;
        let ImageTag { digest, platforms, .. } = known;
        pin(spec, name, Resolved { digest, platforms, answer: None });
        Ok(warning)
    }

    /// Records that a registry has named an image for a tag, if the swarm has deployed that image
    /// before. The store notices a new image by itself, but it cannot tell an earlier one from a
    /// rollback, and an unchanged service is not written at all.
    #[boxed::future]
    pub async fn record_lookup(
        &self,
        name: &Reference,
        digest: &str,
        platforms: Vec<Platform>,
    ) -> Result<(), Error> {
        let state = self.store.state();
        let is_outdated =
            |known: &ImageTag| known.origin != TagOrigin::Resolved || known.digest != digest;
        let was_deployed = || {
            let mut images = state.kept_images().filter_map(|image| image.reference());
            images.any(|image| image.is_same_tag(name) && image.digest() == Some(digest))
        };
        if name.digest().is_some()
            || !state.image_tag(name).is_some_and(is_outdated)
            || !was_deployed()
        {
            return Ok(());
        }
        let tag = ImageTag {
            digest: digest.to_owned(),
            origin: TagOrigin::Resolved,
            platforms: for_placement(platforms),
            tagged_at: self.system.now(),
        };
        let action = Action::TagLookup { name: name.canonical(), tag };
        self.proposer.propose(vec![action]).await.map(drop).map_err(Error::from_propose)
    }

    /// Like [`Self::query_registry`], but waits only once for a silent registry if the tag names an
    /// image that was built or loaded in the swarm. A deployment resolves that tag for its preview,
    /// and before and after it saves data.
    async fn query_unless_silent(
        &self,
        client: &registry::Client,
        name: &Reference,
        logins: &[Login],
    ) -> Option<Result<Resolved, registry::Error>> {
        let state = self.store.state();
        let tag = state.image_tag(name).filter(|tag| tag.origin == TagOrigin::Local);
        let local = tag.and_then(|tag| name.clone().pinned_to(&tag.digest).ok());
        let Some(local) = local.filter(|_| name.digest().is_none()) else {
            return self.query_registry(client, name, logins).await;
        };
        self.silent_lookups.lock().retain(|_, time| time.elapsed() < SILENCE_KEPT_FOR);
        if self.silent_lookups.lock().contains_key(&local) {
            return None;
        }
        let start = Instant::now();
        let answer = self.query_registry(client, name, logins).await;
        if !matches!(answer, Some(Ok(_))) && start.elapsed() >= CONNECT_TIMEOUT_SHORT {
            self.silent_lookups.lock().insert(local, Instant::now());
        }
        answer
    }

    /// Returns `None` if the registry does not answer in time.
    pub(crate) async fn query_registry(
        &self,
        client: &registry::Client,
        name: &Reference,
        logins: &[Login],
    ) -> Option<Result<Resolved, registry::Error>> {
        let query_with_retries = Box::pin(resolve_in_registry(client, name, logins));
        let answer = tokio::select! {
            biased;
            // The swarm has the image, or a node reports it during the wait. The registry then only
            // gets one attempt to provide a newer one.
            known = self.wait_until_found(|state| known_image(state, name, None)) => {
                // A registry that has provided the tag before is probably reachable, but may be slow.
                let (connect_timeout, timeout) = if known.origin == TagOrigin::Resolved {
                    (REGISTRY_TIMEOUT_SHORT, REGISTRY_TIMEOUT / 2)
                } else {
                    (CONNECT_TIMEOUT_SHORT, REGISTRY_TIMEOUT_SHORT)
                };
                let single_attempt = client.clone().with_single_attempt();
                let client = single_attempt.with_connect_timeout(connect_timeout);
                let query = Box::pin(resolve_in_registry(&client, name, logins));
                tokio::time::timeout(timeout, query).await
            }
            answer = tokio::time::timeout(REGISTRY_TIMEOUT, query_with_retries) => answer,
        };
        answer.ok()
    }

    /// The digest of an image that was built or loaded in the swarm, for a client that pins images
    /// itself and has got no answer from the registry.
    ///
    /// Other tags need a warning or an error, which such a lookup cannot carry. So it fails, the
    /// client sends the bare tag, and [`Self::take_failed_lookup`] says that it must be pinned.
    pub async fn digest_on_nodes(&self, name: Reference) -> Option<String> {
        let name = name.with_default_tag();
        self.await_own_report(&name).await;
        let known = self.await_report(|state| known_image(state, &name, None)).await;
        let state = self.store.state();
        let verdict = |known| fallback::verdict(&state, &name, known, Failure::Other);
        match &known {
            Some(known) if name.digest().is_some() || verdict(known) == Verdict::Use => {
                return Some(known.digest.clone());
            }
            None if !is_from_registry(&state, &name) => return None,
            Some(_) | None => {}
        }
        let mut failed = self.failed_lookups.lock();
        failed.retain(|_, time| time.elapsed() < FAILED_LOOKUP_KEPT_FOR);
        failed.insert(name, Instant::now());
        None
    }

    /// Whether a pinned name is that of an image that was built or loaded in the swarm.
    pub fn is_local_image(&self, name: &Reference) -> bool {
        let state = self.store.state();
        let tag = state.image_tag(name).filter(|tag| tag.origin == TagOrigin::Local);
        tag.is_some_and(|tag| name.digest() == Some(&tag.digest))
    }

    /// Whether a client has just tried in vain to pin the image of this spec.
    pub fn take_failed_lookup(&self, spec: &ServiceSpec) -> bool {
        let Some(name) = spec.task.container.image.reference() else { return false };
        let failed_at = self.failed_lookups.lock().remove(&name.clone().with_default_tag());
        failed_at.is_some_and(|time| time.elapsed() < FAILED_LOOKUP_KEPT_FOR)
    }

    /// Replaces an image ID by a name and digest of the image, so that nodes without the image can
    /// download it. If the node reports no valid name or no digest, the spec keeps the ID.
    async fn pin_image_id(&self, spec: &mut ServiceSpec, id: String) -> Result<(), Error> {
        let find_copy = |state: &State| {
            // `false` sorts first, so a copy with a name is preferred.
            let copies = node_images(state).filter(|image| image.id == id);
            copies.min_by_key(|image| image.names.is_empty()).cloned()
        };
        let Some(image) = self.await_report(find_copy).await else {
            return Err(Error::NoImage { image: id, reason: "it is not in a registry".to_owned() });
        };
        let name = image.names.first().map_or(UNNAMED_REPOSITORY, String::as_str).parse();
        if let (Ok(name), Some(digest)) = (name, image.digests.into_iter().next()) {
            pin(spec, name, Resolved { digest, platforms: vec![], answer: None });
        }
        Ok(())
    }

    /// Waits until this node has reported the image to which the tag now refers in its image store.
    /// Otherwise an update right after a build would pin the previous image.
    pub(crate) async fn await_own_report(&self, name: &Reference) {
        let Some(own_images) = &self.own_images else { return };
        let canonical = name.canonical();
        // The lookup also makes a node with too many images include this one in its report.
        let own_id = own_images(name);
        let current_report = self.wait_until_found(|state| {
            let this_node = state.node(self.membership.self_id());
            let images = this_node.map_or(&[][..], |node| node.images());
            let reported = images.iter().find(|image| image.names.contains(&canonical));
            let is_outdated = match reported {
                Some(reported) => own_images(name).as_ref() != Some(&reported.id),
                None => {
                    this_node.is_some_and(|node| node.may_have_unlisted_images())
                        && own_id
                            .as_ref()
                            .is_some_and(|id| images.iter().all(|image| image.id != *id))
                }
            };
            (!is_outdated).then_some(())
        });
        // A node without a session reports nothing. After the timeout, the previous image is used,
        // because other nodes can only download reported images.
        tokio::time::timeout(OWN_REPORT_TIMEOUT, current_report).await.ok();
    }

    /// Waits at most [`REPORT_TIMEOUT`] until `find` finds an image that a node has reported.
    async fn await_report<T>(&self, find: impl Fn(&State) -> Option<T>) -> Option<T> {
        let reported = self.wait_until_found(find);
        tokio::time::timeout(REPORT_TIMEOUT, reported).await.ok()
    }

    /// Waits until `find` returns a value for the state, and returns that value.
    pub(crate) async fn wait_until_found<T>(&self, find: impl Fn(&State) -> Option<T>) -> T {
        let mut watch = self.store.watch();
        loop {
            if let Some(found) = find(&self.store.state()) {
                return found;
            }
            watch.next().await;
        }
    }
}

fn refusal(name: &Reference, reason: &str) -> Error {
    Error::Registry(format!("cannot look up image {name}: {reason}"))
}

/// The warning or the error for the `known` image, which its registry has not provided for `reason`.
fn announce(
    verdict: Verdict,
    name: &Reference,
    known: &ImageTag,
    reason: &str,
) -> Result<Option<String>, Error> {
    Ok(match verdict {
        Verdict::Use => None,
        Verdict::Warn => Some(format!(
            "using image {} as the swarm knows it ({:.19}), without the confirmation of its \
             registry: {reason}",
            name.clone().without_digest(),
            known.digest
        )),
        Verdict::Unavailable => Some(format!(
            "the latest version of image {name} is only on nodes that are down: its tasks \
             cannot start until one of them returns"
        )),
        Verdict::Unlisted => Some(format!(
            "a node has too many images to report them all: if image {name} was removed there, \
             its tasks cannot start"
        )),
        Verdict::Refuse => return Err(refusal(name, reason)),
        Verdict::Lost => {
            return Err(Error::Precondition(format!(
                "no node has the latest version of image {name} ({:.19}), and its registry does \
                 not provide it ({reason}): build, load or pull it again",
                known.digest
            )));
        }
    })
}

/// Sets the image of a spec to `name` with the resolved digest, and limits it to its platforms.
fn pin(spec: &mut ServiceSpec, name: Reference, resolved: Resolved) {
    let task = Arc::make_mut(&mut spec.task);
    task.placement.platforms = resolved.platforms;
    // This only fails for a malformed digest, which neither nodes nor registries provide.
    if let Ok(pinned) = name.pinned_to(&resolved.digest) {
        task.container.image = pinned.to_string().into();
    }
}

/// The images of all nodes.
fn node_images(state: &State) -> impl Iterator<Item = &NodeImage> {
    state.nodes().flat_map(|node| node.images())
}

/// Reads digest and platforms of an image from its registry.
async fn resolve_in_registry(
    client: &registry::Client,
    name: &Reference,
    logins: &[Login],
) -> Result<Resolved, registry::Error> {
    let attempt = |credentials: Option<Credentials>| async move {
        resolve_with(client, name, credentials.as_ref()).await
    };
    registry::try_logins(name, logins, attempt).await
}

async fn resolve_with(
    client: &registry::Client,
    name: &Reference,
    credentials: Option<&Credentials>,
) -> Result<Resolved, registry::Error> {
    let descriptor = Box::pin(client.resolve_unless_unmoved(name, credentials)).await?;
    let bytes = client.manifest(name, &descriptor, credentials).await?;
    let document = Document::parse(&bytes, &descriptor.media_type, &name.to_string())?;
    let mut configuration = None;
    let platforms = match &document {
        Document::Index(index) => index.images().map(|image| image.platform()).collect(),
        Document::Manifest(manifest) => {
            manifest.check(&name.to_string())?;
            let config = client.document(name, &manifest.config, credentials).await?;
            configuration = Some(config.to_vec());
            let platform: PlatformFields = serde_json::from_slice(&config).map_err(|error| {
                invalid_response(name, format!("the configuration is malformed: {error}"))
            })?;
            vec![platform.into()]
        }
    };
    let node_platforms = for_placement(platforms);
    if node_platforms.is_empty() {
        // An empty list of platforms would let the tasks run on every node.
        return Err(invalid_response(name, "the index contains no image".to_owned()));
    }
    Ok(Resolved {
        digest: descriptor.digest.to_string(),
        platforms: node_platforms,
        answer: Some(Box::new(Answer {
            document,
            configuration,
            credentials: credentials.cloned(),
        })),
    })
}

/// The platforms of nodes that can run an image with these platforms.
fn for_placement(platforms: Vec<Platform>) -> Vec<Platform> {
    let mut node_platforms: Vec<Platform> = Vec::new();
    for Platform { os, architecture, .. } in platforms {
        let architectures = match architecture.as_str() {
            // Nodes report 32-bit ARM in different ways, so as in Docker it becomes the empty
            // architecture, which matches every node.
            "arm" => vec![String::new()],
            // A 64-bit x86 node also runs 32-bit images.
            "386" => vec!["386".to_owned(), "amd64".to_owned()],
            _ => vec![architecture],
        };
        for architecture in architectures {
            let platform = Platform::new(&os, &architecture);
            if !node_platforms.contains(&platform) {
                node_platforms.push(platform);
            }
        }
    }
    node_platforms
}

fn invalid_response(name: &Reference, reason: String) -> registry::Error {
    registry::Error::InvalidResponse {
        subject: name.to_string(),
        registry: name.domain().to_owned(),
        reason,
    }
}

#[cfg(test)]
mod tests {
    use types::image_tag::NodeTag;
    use types::node::{NodeDescription, NodeState, NodeStatus};
    use types::{Node, NodeId, Timestamp};

    use super::*;
    use crate::testing::{Fixture, service_named};

    fn node_with(number: u128, name: &str, digest: &str) -> Node {
        let image = NodeImage {
            id: digest.to_owned(),
            names: vec![name.to_owned()],
            digests: vec![digest.to_owned()],
            ..NodeImage::default()
        };
        Node {
            description: Some(NodeDescription {
                images: vec![image],
                ..NodeDescription::default()
            }),
            status: NodeStatus { state: NodeState::Ready, ..NodeStatus::default() },
            ..Node::new(NodeId::from_number(number))
        }
    }

    /// The registry accepts connections but never responds, and a node reports the image late.
    #[tokio::test(start_paused = true)]
    async fn services_do_not_wait_for_a_registry_after_image_load() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let name = format!("{}/web:1", silent.local_addr().unwrap());
        let mut fixture = Fixture::single_manager().await;
        let client = registry::Client::new(registry::Options::default());
        fixture.api = fixture.api.with_registry(Some(client));
        let mut web = service_named("web");
        Arc::make_mut(&mut web.task).container.image = name.as_str().into();
        let digest = format!("sha256:{}", "a".repeat(64));
        let second_node = node_with(2, &name, &digest);
        let start = tokio::time::Instant::now();
        let late_report = async {
            tokio::time::sleep(Duration::from_millis(100)).await;
            fixture.insert(second_node).await;
        };
        let (result, ()) = tokio::join!(fixture.api.create_service(web), late_report);
        assert!(start.elapsed() < 2 * CONNECT_TIMEOUT_SHORT, "the registry gets only one attempt");
        let created = result.unwrap();
        let warnings = created.warnings.concat();
        assert!(warnings.contains("using image"), "{warnings}");
        assert!(created.service.spec.task.container.image.ends_with(&digest));
    }

    #[tokio::test(start_paused = true)]
    async fn silent_registry_is_awaited_once_for_each_local_image() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let name = format!("{}/web:1", silent.local_addr().unwrap());
        let mut fixture = Fixture::single_manager().await;
        let client = registry::Client::new(registry::Options::default());
        fixture.api = fixture.api.with_registry(Some(client));
        let node = NodeId::from_number(2);
        fixture.insert(Node::new(node)).await;
        let at_once = Duration::ZERO;
        for (build, pause, waits) in [
            (1, at_once, true),
            (1, at_once, false),
            (2, at_once, true),
            (2, SILENCE_KEPT_FOR, true),
        ] {
            let digest = format!("sha256:{build:064}");
            let Node { status, mut description, .. } = node_with(2, &name, &digest);
            description.as_mut().unwrap().images[0].tags = vec![NodeTag {
                position: 0,
                origin: TagOrigin::Local,
                tagged_at: Timestamp(build),
            }];
            let report = Action::NodeStatus { node, status, description };
            fixture.api.propose(vec![report]).await.unwrap();
            tokio::time::advance(pause).await;
            let mut web = service_named("web");
            Arc::make_mut(&mut web.task).container.image = name.as_str().into();
            let start = Instant::now();
            let warning = fixture.api.resolve_image(&mut web, None, &ImageOptions::default()).await;
            assert_eq!(warning.unwrap(), None);
            assert!(web.task.container.image.ends_with(&digest));
            assert_eq!(start.elapsed() >= CONNECT_TIMEOUT_SHORT, waits, "{build} after {pause:?}");
        }
    }

    #[test]
    fn images_are_placed_on_nodes_that_run_them() {
        let platform = |architecture: &str| Platform::new("linux", architecture);
        for (image, nodes) in [
            (&["amd64", "386", "arm64"][..], &["amd64", "386", "arm64"][..]),
            (&["386"], &["386", "amd64"]),
            (&["arm", "arm"], &[""]),
        ] {
            let placed = for_placement(image.iter().map(|text| platform(text)).collect());
            let architectures: Vec<_> =
                placed.iter().map(|platform| platform.architecture.as_str()).collect();
            assert_eq!(architectures, nodes);
        }
    }
}
