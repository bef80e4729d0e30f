//! Tests of mirrors, TLS and proxies. Registries are configured in `DOMAIN/hosts.toml` files below
//! the `host_dirs` of the client.
//!
//! `add_fault` makes a server misbehave: `test_registry::Fault` explains each word. For example,
//! `flip` corrupts a byte, `cut=N` disconnects after N bytes, and `on=ENDPOINT` selects requests.

use std::net::SocketAddr;
use std::path::Path;

use oci::manifest::{Descriptor, Manifest};
use registry::{Client, Options, Proxies};
use tempfile::TempDir;
use test_registry::{Auth, Authority, Endpoint, Identity, Registry, Settings, Tls};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use types::image::Reference;

use crate::{alice, download, impatient_options, options, pull, test_image};

/// Docker Hub and a mirror, which have the same image.
struct Hub {
    upstream: Registry,
    mirror: Registry,
    client: Client,
    image: Reference,
    _hosts_dir: TempDir,
}

impl Hub {
    async fn new() -> Self {
        Self::with_options(options()).await
    }

    async fn with_options(options: Options) -> Self {
        let start = |auth| Registry::start(Settings { auth, ..Settings::default() });
        let upstream = start(Auth::Basic).await.unwrap();
        let mirror = start(Auth::None).await.unwrap();
        for registry in [&upstream, &mirror] {
            registry.push("library/web", "latest", &test_image());
        }
        let hosts_dir = TempDir::new().unwrap();
        let server = format!("server = \"http://{}\"", upstream.host());
        write(&hosts_dir.path().join("docker.io/hosts.toml"), &server);
        let client = Client::new(Options {
            host_dirs: vec![hosts_dir.path().to_owned()],
            registry_mirrors: vec![format!("http://{}", mirror.host())],
            ..options
        });
        let image = "web".parse().unwrap();
        Self { upstream, mirror, client, image, _hosts_dir: hosts_dir }
    }
}

fn write(path: &Path, content: &str) {
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(path, content).unwrap();
}

async fn first_layer(client: &Client, image: &Reference) -> Descriptor {
    let descriptor = client.resolve(image, None).await.unwrap();
    let bytes = client.manifest(image, &descriptor, None).await.unwrap();
    serde_json::from_slice::<Manifest>(&bytes).unwrap().layers.remove(0)
}

#[tokio::test]
async fn mirrors_come_first_and_receive_no_credentials() {
    let hub = Hub::new().await;
    pull(&hub.client, &hub.image, Some(&alice())).await.unwrap();
    assert!(hub.upstream.requests().is_empty());
    for request in hub.mirror.requests() {
        assert_eq!(request.query("ns").as_deref(), Some("docker.io"));
        assert!(!request.has_credentials());
    }
}

#[tokio::test]
async fn the_registry_replaces_mirrors_with_faults() {
    for fault in [
        "status=500",
        "status=429 header=retry-after:60",
        "status=401 header=www-authenticate:Basic%20realm=x",
        "missing on=blob",
        "flip on=manifest method=GET",
        "flip on=blob",
        "html=200",
        "cut=300000 on=blob",
        "short on=blob",
    ] {
        let hub = Hub::new().await;
        hub.mirror.add_fault(fault);
        let credentials = alice();
        let pulled = pull(&hub.client, &hub.image, Some(&credentials)).await;
        assert!(pulled.is_ok(), "{fault}: {pulled:?}");
        assert!(!hub.upstream.requests().is_empty(), "{fault}");
        let requests = hub.mirror.requests();
        assert!(!requests.iter().any(|request| request.has_credentials()), "{fault}");
    }
}

#[tokio::test]
async fn silent_mirrors_are_skipped_afterwards() {
    let hub = Hub::with_options(impatient_options()).await;
    hub.mirror.add_fault("hang");
    pull(&hub.client, &hub.image, Some(&alice())).await.unwrap();
    assert_eq!(hub.mirror.requests().len(), 1, "only the first request of the pull");
}

#[tokio::test]
async fn mirrors_that_sent_wrong_layers_are_skipped_afterwards() {
    let hub = Hub::new().await;
    let layer = first_layer(&hub.client, &hub.image).await;
    hub.mirror.add_fault("flip on=blob");
    let credentials = alice();
    // `reject` reports a wrong digest, and returns whether a mirror took part. After the first
    // report, the client avoids that mirror.
    for is_from_mirror in [true, false] {
        let mut download = hub.client.download(&hub.image, &layer, Some(&credentials));
        while download.chunk().await.unwrap().is_some() {}
        assert_eq!(download.reject(), is_from_mirror);
    }
}

#[tokio::test]
async fn errors_of_mirrors_are_shown_until_their_settings_are_corrected() {
    let upstream = Registry::start(Settings::default()).await.unwrap();
    let mirror = Registry::start(Settings::default()).await.unwrap();
    mirror.push("library/web", "latest", &test_image());
    upstream.add_fault("status=503");
    let hosts_dir = TempDir::new().unwrap();
    let file = hosts_dir.path().join("docker.io/hosts.toml");
    let server = format!("server = \"http://{}\"\n", upstream.host());
    let client = Client::new(Options { host_dirs: vec![hosts_dir.path().to_owned()], ..options() });
    let image: Reference = "web".parse().unwrap();
    mirror.add_fault("reset");
    write(&file, &format!("{server}[host.\"http://{}\"]", mirror.host()));
    let error = client.resolve(&image, None).await.unwrap_err();
    assert!(error.is_unavailable());
    for part in ["503", &format!("mirror {}: ", mirror.host())] {
        assert!(error.to_string().contains(part), "{error}");
    }
    // A mirror that failed before comes after the registry, but is still asked.
    mirror.clear_faults();
    upstream.clear_requests();
    client.resolve(&image, None).await.unwrap();
    assert_eq!(upstream.requests().len(), 1);
    // After any change of its settings, here of the timeout, it comes first again.
    write(&file, &format!("{server}[host.\"http://{}\"]\ndial_timeout = \"9s\"", mirror.host()));
    upstream.clear_requests();
    client.resolve(&image, None).await.unwrap();
    assert!(upstream.requests().is_empty());
}

#[tokio::test]
async fn registry_with_its_own_host_section_is_no_mirror_and_receives_credentials() {
    let registry =
        Registry::start(Settings { auth: Auth::Basic, ..Settings::default() }).await.unwrap();
    registry.push("library/web", "latest", &test_image());
    let hosts_dir = TempDir::new().unwrap();
    let client = Client::new(Options { host_dirs: vec![hosts_dir.path().to_owned()], ..options() });
    let host = registry.host();
    let credentials = alice();
    let section = format!("[host.\"http://{host}\"]\ncapabilities = [\"pull\", \"resolve\"]\n");
    let image = format!("{host}/library/web").parse().unwrap();
    for server in [
        String::new(),
        format!("server = \"http://{host}\"\n"),
        format!("server = \"https://{host}\"\n"),
    ] {
        let file = hosts_dir.path().join(&host).join("hosts.toml");
        write(&file, &(server + &section));
        pull(&client, &image, Some(&credentials)).await.unwrap();
    }
}

/// A proxy that leads to one registry, whatever the host is. It lets tests use a name such as
/// `reg.example`, which does not get the client's relaxed rules for loopback addresses.
async fn start_proxy(target: SocketAddr) -> (SocketAddr, JoinSet<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let mut tasks = JoinSet::new();
    tasks.spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((mut client, _)) = listener.accept().await {
            connections.spawn(async move {
                let mut head = Vec::new();
                while !head.ends_with(b"\r\n\r\n") {
                    head.push(client.read_u8().await?);
                }
                let mut server = TcpStream::connect(target).await?;
                if head.starts_with(b"CONNECT ") {
                    client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
                } else {
                    server.write_all(&head).await?;
                }
                copy_bidirectional(&mut client, &mut server).await
            });
        }
    });
    (addr, tasks)
}

/// Pulls `reg.example/test/web` through a proxy. The error is the message of the client.
async fn pull_through_proxy(registry: &Registry, options: Options) -> Result<(), String> {
    registry.push("test/web", "latest", &test_image());
    let (proxy, _tasks) = start_proxy(registry.addr()).await;
    let client = Client::new(Options {
        proxies: Proxies {
            http: proxy.to_string(),
            https: proxy.to_string(),
            exceptions: String::new(),
        },
        ..options
    });
    let image = "reg.example/test/web".parse().unwrap();
    pull(&client, &image, None).await.map(drop).map_err(|error| error.to_string())
}

#[tokio::test]
async fn requests_for_webhooks_obey_the_proxy() {
    let server = Registry::start(Settings::default()).await.unwrap();
    let (proxy, _tasks) = start_proxy(server.addr()).await;
    let proxies = Proxies { http: proxy.to_string(), ..Proxies::default() };
    let client = Client::new(Options { proxies, ..options() });
    let request = http::Request::get("http://chat.example/v2/").body(bytes::Bytes::new());
    assert_eq!(client.status_of(request.unwrap()).await.unwrap(), 200);
}

#[tokio::test]
async fn insecure_registries_may_store_blobs_behind_plain_http() {
    let registry = Registry::start(Settings {
        tls: Some(Tls { identity: Identity::self_signed("127.0.0.1"), client_ca: None }),
        ..Settings::default()
    })
    .await
    .unwrap();
    let storage = Registry::start(Settings::default()).await.unwrap();
    for registry in [&registry, &storage] {
        registry.push("test/web", "latest", &test_image());
    }
    let image = format!("{}/test/web", registry.host()).parse().unwrap();
    let client = Client::new(options());
    let layer = &first_layer(&client, &image).await;
    registry.add_fault(&format!(
        "redirect=http://{}/v2/test/web/blobs/{} on=blob",
        storage.host(),
        layer.digest
    ));
    let error = download(&client, &image, layer, None).await.unwrap_err();
    assert!(error.to_string().contains("does not use HTTPS"), "{error}");
    let client = Client::new(Options { insecure_registries: vec![registry.host()], ..options() });
    download(&client, &image, layer, None).await.unwrap();
}

#[tokio::test]
async fn certificates_are_verified() {
    let authority = Authority::new();
    let client_ca = Authority::new();
    let settings_for = |name: &str| Settings {
        tls: Some(Tls { identity: authority.issue(&[name]), client_ca: Some(client_ca.pem()) }),
        ..Settings::default()
    };
    let registry = Registry::start(settings_for("reg.example")).await.unwrap();
    let error = pull_through_proxy(&registry, options()).await.unwrap_err();
    assert!(error.contains("unknown authority"), "{error}");

    let directory = TempDir::new().unwrap();
    let file = |name: &str| directory.path().join("reg.example").join(name);
    let with_directory = || Options { host_dirs: vec![directory.path().to_owned()], ..options() };
    write(&file("ca.crt"), &authority.pem());
    let error = pull_through_proxy(&registry, with_directory()).await.unwrap_err();
    assert!(error.contains("CertificateRequired"), "{error}");
    let identity = client_ca.issue(&["client"]);
    write(&file("client.cert"), &identity.certificate);
    write(&file("client.key"), &identity.key);
    pull_through_proxy(&registry, with_directory()).await.unwrap();

    let wrong_name = Registry::start(settings_for("other.example")).await.unwrap();
    let error = pull_through_proxy(&wrong_name, with_directory()).await.unwrap_err();
    assert!(error.contains("not valid for name"), "{error}");
    let insecure =
        Options { insecure_registries: vec!["reg.example".to_owned()], ..with_directory() };
    pull_through_proxy(&wrong_name, insecure).await.unwrap();
}

#[tokio::test]
async fn self_signed_certificates_are_trusted_if_listed() {
    let start = async |identity: Identity| {
        let tls = Some(Tls { identity, client_ca: None });
        let settings = Settings { tls, ..Settings::default() };
        Registry::start(settings).await.unwrap()
    };
    let listed = Identity::self_signed("reg.example");
    let directory = TempDir::new().unwrap();
    let ca = directory.path().join("reg.example/ca.crt");
    write(&ca, &listed.certificate);
    let trusting = || Options { host_dirs: vec![directory.path().to_owned()], ..options() };
    let registry = start(listed).await;
    pull_through_proxy(&registry, trusting()).await.unwrap();
    let unlisted = start(Identity::self_signed("reg.example")).await;
    let error = pull_through_proxy(&unlisted, trusting()).await.unwrap_err();
    assert!(error.contains("unknown authority"), "{error}");
}

#[tokio::test]
async fn plain_http_needs_permission_and_allows_no_redirect_to_this_machine() {
    let registry = Registry::start(Settings::default()).await.unwrap();
    let error = pull_through_proxy(&registry, options()).await.unwrap_err();
    assert!(error.contains("--insecure-registry reg.example"), "{error}");
    let with_own_advice = Options { insecure_advice: |_| "use --insecure".to_owned(), ..options() };
    let error = pull_through_proxy(&registry, with_own_advice).await.unwrap_err();
    assert!(error.ends_with("plain HTTP, use --insecure"), "{error}");
    assert!(registry.requests().is_empty());
    let insecure =
        || Options { insecure_registries: vec!["http://reg.example/".to_owned()], ..options() };
    pull_through_proxy(&registry, insecure()).await.unwrap();

    // A remote registry cannot make the client send requests to this machine, where the storage
    // server of the fault `redirect` is.
    registry.clear_requests();
    registry.add_fault("redirect on=blob");
    let error = pull_through_proxy(&registry, insecure()).await.unwrap_err();
    assert!(error.contains("internal address"), "{error}");
    let requests = registry.requests();
    assert!(requests.iter().all(|request| request.endpoint != Endpoint::Storage));
}
