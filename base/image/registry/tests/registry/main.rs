//! Tests of the client against a fake registry that has the quirks and faults of real ones.

#![expect(clippy::unwrap_used, reason = "a test that cannot continue should stop")]

// Imports the crate under the short name that the rest of the workspace uses.
extern crate swarm_registry as registry;

mod access;
mod download;
mod hosts;
mod pull;
mod push;

use std::time::Duration;

use oci::manifest::{Descriptor, Document, Manifest};
use registry::{Client, Credentials, Error, Options, Proxies, Timeouts};
use test_registry::{Compression, Endpoint, Registry, Request, Settings, TestImage};
use types::image::Reference;

/// The repository of the test image.
const REPOSITORY: &str = "test/web";

/// A registry with one image, and a client.
struct Fixture {
    registry: Registry,
    client: Client,
    image: Reference,
    /// The only layer of the image.
    layer: Descriptor,
    /// The content of the layer.
    content: Vec<u8>,
}

impl Fixture {
    async fn new() -> Self {
        Self::with(Settings::default()).await
    }

    /// A fixture whose client has short time limits.
    async fn impatient(settings: Settings) -> Self {
        Self { client: Client::new(impatient_options()), ..Self::with(settings).await }
    }

    async fn with(settings: Settings) -> Self {
        let registry = Registry::start(settings).await.unwrap();
        registry.push(REPOSITORY, "latest", &test_image());
        let (_media_type, bytes) = registry.manifest(REPOSITORY, "latest").unwrap();
        let manifest: Manifest = serde_json::from_slice(&bytes).unwrap();
        let layer = manifest.layers[0].clone();
        Self {
            client: shared_client(),
            image: reference(&registry, REPOSITORY),
            content: registry.blob(REPOSITORY, &layer.digest).unwrap().into(),
            layer,
            registry,
        }
    }

    async fn download(&self, credentials: Option<&Credentials>) -> Result<Vec<u8>, Error> {
        download(&self.client, &self.image, &self.layer, credentials).await
    }

    /// Downloads the image and returns its layer.
    async fn pull(&self, credentials: Option<&Credentials>) -> Result<Vec<u8>, Error> {
        pull(&self.client, &self.image, credentials).await
    }

    /// The requests to one endpoint so far.
    fn requests(&self, endpoint: Endpoint) -> Vec<Request> {
        let mut requests = self.registry.requests();
        requests.retain(|request| request.endpoint == endpoint);
        requests
    }
}

/// An image whose layer of 1.6 MB needs many network packets.
fn test_image() -> TestImage {
    // The pattern repeats every 251 bytes. No test interrupts at a multiple of that, so a download
    // that resumes at a wrong offset has wrong content.
    let content = (0..=250).collect::<Vec<u8>>().repeat(6400);
    TestImage::new().compression(Compression::None).layer(&[("data", content, 0o644)])
}

fn reference(registry: &Registry, name: &str) -> Reference {
    format!("{}/{name}", registry.host()).parse().unwrap()
}

/// The default client, one for each test, because each test has its own thread. It is shared, as
/// reading the CA certificates of the system takes long in debug builds.
fn shared_client() -> Client {
    thread_local! {
        static CLIENT: Client = Client::new(options());
    }
    CLIENT.with(Client::clone)
}

/// Settings that are independent of this machine, with short delays.
fn options() -> Options {
    Options {
        host_dirs: vec![],
        proxies: Proxies::default(),
        retry_delay: Duration::from_millis(1),
        ..Options::default()
    }
}

/// Short time limits, only for tests with servers that stop responding: on a slow machine, even
/// working servers can exceed them.
fn impatient_options() -> Options {
    Options {
        timeouts: Timeouts {
            response: Duration::from_millis(300),
            blob: Duration::from_millis(300),
            idle: Duration::from_millis(300),
            ..Timeouts::default()
        },
        ..options()
    }
}

/// The user that the fake registry knows by default.
fn alice() -> Credentials {
    Credentials::Password { username: "alice".to_owned(), password: "secret".to_owned() }
}

async fn download(
    client: &Client,
    image: &Reference,
    blob: &Descriptor,
    credentials: Option<&Credentials>,
) -> Result<Vec<u8>, Error> {
    let mut transfer = client.download(image, blob, credentials);
    let mut content = Vec::new();
    while let Some(bytes) = transfer.chunk().await? {
        content.extend_from_slice(&bytes);
    }
    Ok(content)
}

/// Fetches manifest, configuration and layer, as a real pull does. Returns the layer.
async fn pull(
    client: &Client,
    image: &Reference,
    credentials: Option<&Credentials>,
) -> Result<Vec<u8>, Error> {
    let descriptor = client.resolve(image, credentials).await?;
    let bytes = client.manifest(image, &descriptor, credentials).await?;
    let document = Document::parse(&bytes, &descriptor.media_type, "the image").unwrap();
    let Document::Manifest(manifest) = document else { panic!("the image must not be an index") };
    client.document(image, &manifest.config, credentials).await?;
    download(client, image, &manifest.layers[0], credentials).await
}
