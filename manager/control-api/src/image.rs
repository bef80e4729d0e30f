//! Resolves the images of services. The tag is pinned to a digest, so that all tasks run the same
//! image, whatever happens to the tag.
//!
//! The registry has priority. If it does not provide the image, the digest comes from a node that
//! has the tag, such as the node on which the user has built it. When a node has the image, the
//! registry only gets a short time to answer. Nodes report their images to the store with a delay.
//!
//! The credentials for registries are also handled here. They are sealed (encrypted) in requests
//! and in the store, and a context binds each to its purpose.

mod confined;

use std::sync::Arc;
use std::time::Duration;

use oci::manifest::{Document, PlatformFields};
use registry::Credentials;
use seal::{CREDENTIALS_CONTEXT, Plain, StoreKey};
use store::State;
use types::access::RegistryLogin;
use types::image::{ImageName, Reference};
use types::node::NodeImage;
use types::{Platform, SecretBytes, Service, ServiceId, ServiceSpec};

use crate::validate::valid;
use crate::{ControlApi, Error, Invalid};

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
/// The repository under which an image without a name is pinned. It belongs to no public registry.
const UNNAMED_REPOSITORY: &str = "localhost/unnamed";

/// Returns the ID of the image with this name in the image store of this machine.
pub type OwnImages = Arc<dyn Fn(&Reference) -> Option<String> + Send + Sync>;

/// How the image of a service is resolved.
#[derive(Clone, Debug, Default)]
pub struct ImageOptions {
    /// Keep the tag. Each node then resolves it.
    pub no_resolve: bool,
    /// Credentials for the registry as JSON, sealed with [`ControlApi::seal_key`] for
    /// [`CREDENTIALS_CONTEXT`].
    pub credentials: Option<Vec<u8>>,
    /// Store the credentials with the service, so that its nodes can use them.
    pub store_credentials: bool,
}

/// An image in a registry or on a node.
struct Resolved {
    digest: String,
    /// Platforms that the image supports; empty if unknown.
    platforms: Vec<Platform>,
}

impl ControlApi {
    /// Pins the image of a spec to a digest, and sets its platforms. Returns a warning if the
    /// registry does not respond. A manager without containers has no client and keeps the tag.
    pub(crate) async fn resolve_image(
        &self,
        spec: &mut ServiceSpec,
        options: &ImageOptions,
    ) -> Result<Option<String>, Error> {
        if options.no_resolve {
            return Ok(None);
        }
        let Some(client) = &self.registry else { return Ok(None) };
        let name = match valid("ContainerSpec.Image", spec.task.container.image.value())? {
            ImageName::Reference(name) => name.clone().with_default_tag(),
            ImageName::Id(id) => {
                let id = id.clone();
                return self.pin_image_id(spec, id).await.map(|()| None);
            }
        };
        self.await_own_report(&name).await;
        let credentials = self.registry_credentials(&name, options).await?;
        let credentials = credentials.as_ref();
        let query_with_retries = Box::pin(resolve_in_registry(client, &name, credentials));
        let started = tokio::time::Instant::now();
        let answer = tokio::select! {
            biased;
            // A node has the image, or reports it during the wait. The registry then only gets one
            // short attempt to provide a newer one.
            _ = self.wait_until_found(|state| self.find_on_nodes(state, &name)) => {
                let single_attempt = client.clone().with_single_attempt();
                let client = single_attempt.with_connect_timeout(CONNECT_TIMEOUT_SHORT);
                let query = Box::pin(resolve_in_registry(&client, &name, credentials));
                tokio::time::timeout(REGISTRY_TIMEOUT_SHORT, query).await
            }
            answer = tokio::time::timeout(REGISTRY_TIMEOUT, query_with_retries) => answer,
        };
        // An image from the nodes deserves a warning if the registry may have a newer one. No
        // warning is needed if the registry lacks the image, denies access or refuses at once.
        let is_slow = started.elapsed() >= CONNECT_TIMEOUT_SHORT;
        let (reason, needs_warning) = match answer {
            Ok(Ok(resolved)) => {
                pin(spec, name, resolved);
                return Ok(None);
            }
            Ok(Err(error)) => {
                let refuses_at_once = error.is_unavailable() && !is_slow;
                let is_expected = error.is_not_found() || error.is_denied() || refuses_at_once;
                (error.to_string(), !is_expected)
            }
            Err(_timeout) => (format!("the registry {} does not respond", name.domain()), true),
        };
        let Some(resolved) = self.await_report(|state| self.find_on_nodes(state, &name)).await
        else {
            return Err(Error::NoImage { image: name.to_string(), reason });
        };
        let warning = needs_warning.then(|| {
            format!("using image {name} of the nodes, because the registry provides none: {reason}")
        });
        pin(spec, name, resolved);
        Ok(warning)
    }

    /// The digest of an image that a node has, for clients that pin images themselves.
    pub async fn digest_on_nodes(&self, name: Reference) -> Option<String> {
        let name = name.with_default_tag();
        self.await_own_report(&name).await;
        let found = self.await_report(|state| self.find_on_nodes(state, &name)).await;
        found.map(|image| image.digest)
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
            pin(spec, name, Resolved { digest, platforms: vec![] });
        }
        Ok(())
    }

    /// Finds an image that a node has. One tag can mean different images on different nodes,
    /// because each keeps the image of its last task. This node has priority, because its user may
    /// just have built the image.
    fn find_on_nodes(&self, state: &State, name: &Reference) -> Option<Resolved> {
        let canonical = name.clone().without_digest().canonical();
        let is_requested = |image: &&NodeImage| match name.digest() {
            Some(digest) => image.digests.iter().any(|known| known == digest),
            None => image.names.contains(&canonical),
        };
        let image_here = self.reported_here(state).iter().find(is_requested);
        let image = image_here.or_else(|| node_images(state).find(is_requested))?;
        let digest = name.digest().or(image.digests.first().map(String::as_str))?;
        Some(Resolved { digest: digest.to_owned(), platforms: vec![] })
    }

    /// The images that this node has reported.
    fn reported_here<'a>(&self, state: &'a State) -> &'a [NodeImage] {
        let this_node = state.node(self.membership.self_id());
        let description = this_node.and_then(|node| node.description.as_ref());
        description.map(|description| description.images.as_slice()).unwrap_or_default()
    }

    /// Waits until this node has reported the image to which the tag now refers in its image store.
    /// Otherwise an update right after a build would pin the previous image.
    async fn await_own_report(&self, name: &Reference) {
        let Some(own_images) = &self.own_images else { return };
        let canonical = name.canonical();
        let current_report = self.wait_until_found(|state| {
            let images = self.reported_here(state);
            let reported = images.iter().find(|image| image.names.contains(&canonical));
            let is_outdated =
                reported.is_some_and(|reported| own_images(name).as_ref() != Some(&reported.id));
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

    /// The credentials in the request, or else the cluster's. Malformed stored ones count as none.
    async fn registry_credentials(
        &self,
        name: &Reference,
        options: &ImageOptions,
    ) -> Result<Option<Credentials>, Error> {
        if let Some(sealed) = &options.credentials {
            return self.open_credentials(sealed).map(Some);
        }
        let cluster = self.stored_cluster()?;
        let Some(login) = cluster.access.registries.get(name.domain()) else { return Ok(None) };
        let context = RegistryLogin::context(name.domain());
        let key = self.store_key().await?;
        let json = key.open(&context, login.credentials.bytes()).map_err(Error::Seal)?;
        Ok(serde_json::from_slice(&json).ok())
    }

    /// Opens credentials that a user has sent.
    pub(crate) fn open_credentials(&self, sealed: &[u8]) -> Result<Credentials, Error> {
        let json = self.open_from_user(CREDENTIALS_CONTEXT, sealed)?;
        serde_json::from_slice(&json)
            .map_err(|_| Invalid::new("RegistryAuth", "the credentials are malformed").into())
    }

    /// The credentials of the request for the store, if they are to be stored.
    pub(crate) async fn credentials_for_store(
        &self,
        service: ServiceId,
        options: &ImageOptions,
    ) -> Result<Option<SecretBytes>, Error> {
        if !options.store_credentials {
            return Ok(None);
        }
        let Some(sealed) = &options.credentials else { return Ok(None) };
        let json = self.open_from_user(CREDENTIALS_CONTEXT, sealed)?;
        let key = self.store_key().await?;
        seal_credentials(&key, service, json).map(Some)
    }
}

/// Encrypts the credentials of a service for the store.
pub(crate) fn seal_credentials(
    key: &StoreKey,
    service: ServiceId,
    json: Plain,
) -> Result<SecretBytes, Error> {
    let sealed = key.seal(&Service::registry_context(service), json);
    sealed.map(SecretBytes::new).map_err(Error::Seal)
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
    let descriptions = state.nodes().filter_map(|node| node.description.as_ref());
    descriptions.flat_map(|description| &description.images)
}

/// Reads digest and platforms of an image from its registry.
async fn resolve_in_registry(
    client: &registry::Client,
    name: &Reference,
    credentials: Option<&Credentials>,
) -> Result<Resolved, registry::Error> {
    let descriptor = client.resolve(name, credentials).await?;
    let bytes = client.manifest(name, &descriptor, credentials).await?;
    let platforms = match Document::parse(&bytes, &descriptor.media_type, &name.to_string())? {
        Document::Index(index) => index.images().map(|image| image.platform()).collect(),
        Document::Manifest(manifest) => {
            manifest.check(&name.to_string())?;
            let config = client.document(name, &manifest.config, credentials).await?;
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
    Ok(Resolved { digest: descriptor.digest.to_string(), platforms: node_platforms })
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
    use types::node::{NodeDescription, NodeState, NodeStatus};
    use types::{Node, NodeId};

    use super::*;
    use crate::testing::{Fixture, service_named};

    fn node_with(number: u128, name: &str, digest: &str) -> Node {
        let image = NodeImage {
            id: digest.to_owned(),
            names: vec![name.to_owned()],
            digests: vec![digest.to_owned()],
            signatures: 0,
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

    #[tokio::test]
    async fn a_tag_means_the_image_of_this_manager() {
        // The fixture has no nodes, because the test adds its own.
        let fixture = Fixture::with_managers_and_workers(0, 0).await;
        let name: Reference = "registry.example/web:1".parse().unwrap();
        let digest = |number: u128| format!("sha256:{number:064}");
        // This manager is node 1, so node 0 comes before it in the state.
        let this_node = fixture.api.membership.self_id();
        for number in 0..3 {
            let node = node_with(number, &name.canonical(), &digest(number));
            assert_eq!(node.id == this_node, number == 1);
            fixture.insert(node).await;
        }
        let found = fixture.api.find_on_nodes(&fixture.api.state(), &name).unwrap();
        assert_eq!(found.digest, digest(1));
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
