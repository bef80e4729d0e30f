//! Errors and delays of registries and other nodes.
//!
//! A fault of the registry acts on responses: `cut=50` ends one after 50 bytes, `stall=1` hangs
//! after one byte, `flip` damages it, and `delay=60` sends it a minute late. `on=blob skip=1`
//! spares the first blob, which is the image's configuration, and `times=1` limits it to one.
//!
//! Tests that unpack a layer need root, because its files belong to root.

use std::net::Ipv4Addr;

use test_registry::{Endpoint, Registry, Settings, TestImage};
use tonic::transport::Channel;
use types::{Service, ServiceId, ServiceSpec};

use super::*;

const ANONYMOUS: Option<&Credentials> = None;

struct Disconnected;

#[derive(Debug, thiserror::Error)]
#[error("failed to connect")]
struct ConnectError(#[source] io::Error);

#[boxed::future]
impl PeerDialer for Disconnected {
    async fn dial(
        &self,
        _: NodeId,
        _: IpAddr,
    ) -> Result<Channel, Box<dyn std::error::Error + Send + Sync>> {
        Err(ConnectError(io::Error::other("no route to host")).into())
    }
}

struct FromRegistry;

#[boxed::future]
impl ImageSources for FromRegistry {
    async fn select(&self, _: &WantedImage<'_>, _: &BTreeSet<NodeId>) -> ImageSource {
        ImageSource::Registry { logins: vec![], lost_on: vec![] }
    }

    async fn removable(&self, _: TaskId, _: &[NodeImage]) -> Vec<executor::RemovableImage> {
        vec![]
    }

    fn abandon(&self, _: &WantedImage<'_>) {}

    async fn tagged(&self, _: TaskId, _: &Reference) -> Option<(ImageCopy, Vec<String>)> {
        None
    }

    async fn await_stored(&self, _: &[NodeImage]) {}

    async fn trusted_keys(&self) -> Vec<types::trust::TrustedKey> {
        vec![]
    }

    async fn signature_sources(&self, _: &WantedImage<'_>) -> executor::SignatureSources {
        executor::SignatureSources::default()
    }
}

fn blob_requests(registry: &Registry) -> usize {
    registry.requests().iter().filter(|request| request.endpoint == Endpoint::Blob).count()
}

/// A puller with its store in `dir`, which downloads only from registries.
fn new_puller(dir: &std::path::Path) -> ImagePuller {
    let images = ImageStore::open(dir, image::Options::default()).unwrap();
    let client = Client::new(registry::Options::default());
    let puller = ImagePuller::new(images, client, None);
    puller.set_sources(Arc::new(FromRegistry));
    puller
}

fn new_task(number: u128, image: &str) -> Task {
    let mut spec = ServiceSpec::default();
    Arc::make_mut(&mut spec.task).container.image = image.into();
    let service = Service::new(ServiceId::from_number(1), spec);
    let slot = 1;
    Task::new(TaskId::from_number(number), &service, slot)
}

async fn wait_for_blob_requests(registry: &Registry, count: usize) {
    while blob_requests(registry) < count {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

fn test_image() -> TestImage {
    TestImage::new().layer(&[("web", "program", 0o755)])
}

#[tokio::test]
async fn errors_of_other_nodes_contain_their_cause() {
    let dir = tempfile::tempdir().unwrap();
    let images = ImageStore::open(dir.path(), image::Options::default()).unwrap();
    let client = Client::new(registry::Options::default());
    let puller = ImagePuller::new(images, client, Some(Arc::new(Disconnected)));
    let image = format!("web@{}", Digest::of(b"")).parse().unwrap();
    let node = NodeId::from_number(1);
    let addr = Ipv4Addr::LOCALHOST.into();
    let error = puller.pull_from_node(&image, node, addr).await.unwrap_err().to_string();
    assert!(error.ends_with("failed to connect: no route to host"), "{error}");
}

#[tokio::test]
async fn new_image_is_an_error_until_it_is_on_disk() {
    let dir = tempfile::tempdir().unwrap();
    let puller = new_puller(dir.path());
    let empty_archive: &[u8] = &[0; 1024];
    let changes = image::ImportChanges::default();
    let id = puller.shared.images.import(empty_archive, None, changes, &mut |_| {}).unwrap();
    // The sync opens this directory.
    let tmp = dir.path().join("tmp");
    std::fs::remove_dir_all(&tmp).unwrap();
    let error = puller.announce(&[id]).await.unwrap_err().to_string();
    assert!(error.starts_with("could not write"), "{error}");
    std::fs::create_dir(&tmp).unwrap();
    puller.announce(&[id]).await.unwrap();
}

#[tokio::test]
async fn damaged_layers_are_downloaded_again() {
    if !test_machine::is_root_or_skip() {
        return;
    }
    let registry = Registry::start(Settings::default()).await.unwrap();
    registry.push("team/web", "1", &test_image());
    // The download of the layer is interrupted, and the resumed download has damaged bytes.
    registry.add_fault("cut=50 on=blob skip=1 times=1");
    registry.add_fault("flip on=blob skip=2 times=1");
    let dir = tempfile::tempdir().unwrap();
    let puller = new_puller(dir.path());
    let name = format!("{}/team/web:1", registry.host()).parse().unwrap();
    puller.pull(&name, ANONYMOUS, no_progress()).await.unwrap();
    assert!(puller.shared.images.find(&name).is_some());
    let blobs = blob_requests(&registry);
    assert_eq!(blobs, 4, "the configuration, two parts of the layer, and the whole layer");
}

#[tokio::test]
async fn pull_through_caches_may_need_a_minute_for_the_first_bytes() {
    if !test_machine::is_root_or_skip() {
        return;
    }
    let registry = Registry::start(Settings::default()).await.unwrap();
    registry.push("web", "1", &test_image());
    registry.add_fault("delay=60 on=blob skip=1");
    let dir = tempfile::tempdir().unwrap();
    let puller = new_puller(dir.path());
    let name = format!("{}/web:1", registry.host()).parse().unwrap();
    let pull = puller.pull(&name, ANONYMOUS, no_progress());
    let skip_minute = async {
        // The second blob is the layer, whose response is delayed.
        wait_for_blob_requests(&registry, 2).await;
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(61)).await;
        tokio::time::resume();
    };
    let (pulled, ()) = tokio::join!(pull, skip_minute);
    pulled.unwrap();
}

#[test]
fn the_timeout_restarts_whenever_a_source_makes_progress() {
    let start = Instant::now();
    let mut window = RateWindow::new(start);
    let chunk = Bytes::from(vec![0; PROGRESS_BYTES / 2]);
    // Receives a chunk at the given second. Returns the second at which the current window began.
    let mut receive_at = |seconds, chunk: &Bytes| {
        window.receive(chunk, start + Duration::from_secs(seconds));
        (window.start - start).as_secs()
    };
    assert_eq!(receive_at(40, &chunk), 0);
    assert_eq!(receive_at(44, &chunk), 44, "two halves complete a window");
    assert_eq!(receive_at(60, &chunk), 44);
    let keepalive = Bytes::new();
    assert_eq!(receive_at(80, &keepalive), 80, "the node still waits for its own source");
    assert_eq!(receive_at(100, &chunk), 80);
}

#[tokio::test]
async fn tasks_do_not_ask_a_broken_registry_one_after_the_other() {
    if !test_machine::is_root_or_skip() {
        return;
    }
    let registry = Registry::start(Settings::default()).await.unwrap();
    registry.push("web", "1", &test_image());
    registry.push("other", "1", &test_image());
    let dir = tempfile::tempdir().unwrap();
    let puller = new_puller(dir.path());
    // Prepares the image of a task, and returns whether the registry was contacted.
    let contacts_registry = async |number, name| {
        registry.clear_requests();
        let image = format!("{}/{name}", registry.host());
        puller.prepare(&new_task(number, &image)).await.unwrap();
        !registry.requests().is_empty()
    };
    assert!(contacts_registry(1, "web:1").await, "the node lacks the image");
    assert!(contacts_registry(2, "web:1").await, "the tag may have moved");
    assert!(contacts_registry(3, "other:1").await, "the node lacks the image");
    // From now on, the registry responds with "not found".
    registry.add_fault("missing");
    assert!(contacts_registry(4, "web:1").await, "the tag may have moved");
    assert!(!contacts_registry(5, "web:1").await, "the last lookup of this tag has failed");
    registry.clear_faults();
    registry.add_fault("hang");
    assert!(contacts_registry(6, "other:1").await, "the tag may have moved");
    assert!(!contacts_registry(7, "other:1").await, "the registry did not respond before");
    // A failure suspends lookups of its tag, or of the whole registry. The second still covers
    // `web:1` when the record of its own failure is removed.
    puller.shared.unavailable().retain(|name, _| !name.ends_with("web:1"));
    assert!(!contacts_registry(8, "web:1").await, "the registry did not respond before");
}

#[tokio::test]
async fn slow_downloads_do_not_stop_those_from_other_registries() {
    if !test_machine::is_root_or_skip() {
        return;
    }
    let slow = Registry::start(Settings::default()).await.unwrap();
    let fast = Registry::start(Settings::default()).await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let puller = new_puller(dir.path());
    let mut waiting = tokio::task::JoinSet::new();
    // There is one more download than the registry has permits.
    for number in 0..=DOWNLOADS_MAX {
        let repository = format!("slow/{number}");
        let content = format!("program {number}");
        let image = TestImage::new().layer(&[("web", &content, 0o755)]);
        slow.push(&repository, "1", &image);
        slow.add_fault(&format!("stall=1 on=blob repo={repository} skip=1"));
        let task = new_task(number as u128, &format!("{}/{repository}:1", slow.host()));
        let puller = puller.clone();
        waiting.spawn(async move { puller.prepare(&task).await });
    }
    // Waits until the stalled layers hold all permits. Each image requests two blobs.
    wait_for_blob_requests(&slow, 2 * DOWNLOADS_MAX).await;
    fast.push("web", "1", &test_image());
    let task = new_task(DOWNLOADS_MAX as u128 + 1, &format!("{}/web:1", fast.host()));
    puller.prepare(&task).await.unwrap();
    assert!(waiting.try_join_next().is_none(), "the slow downloads are still waiting");
}
