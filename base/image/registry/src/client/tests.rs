//! Tests of the client with servers in this process: recipients of credentials, size limits,
//! resumed downloads, proxies and search.

mod server;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use oci::Digest;
use oci::manifest::{Descriptor, OCI_MANIFEST};
use types::image::Reference;

use self::server::{Server, response};
use super::session::REDIRECTS_MAX;
use super::{Client, Options, Proxies, Timeouts, Uploaded};
use crate::{Credentials, Error};

/// `alice:secret` in a `Basic` header.
const ALICE_BASIC: &str = "YWxpY2U6c2VjcmV0";
const MANIFEST: &str = r#"{"schemaVersion":2,"config":{},"layers":[]}"#;

fn new_client() -> Client {
    client_with(|_| ())
}

fn client_with(change: impl FnOnce(&mut Options)) -> Client {
    let mut options = Options {
        host_dirs: vec![],
        proxies: Proxies::default(),
        retry_delay: Duration::from_millis(1),
        timeouts: Timeouts { idle: Duration::from_secs(5), ..Timeouts::default() },
        ..Options::default()
    };
    change(&mut options);
    Client::new(options)
}

/// Creates a directory of settings with a `hosts.toml` for one domain.
fn hosts_dir(domain: &str, settings: &str) -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    std::fs::create_dir(dir.path().join(domain)).expect("created");
    std::fs::write(dir.path().join(domain).join("hosts.toml"), settings).expect("written");
    dir
}

fn alice() -> Credentials {
    Credentials::Password { username: "alice".to_owned(), password: "secret".to_owned() }
}

fn image_on(server: &Server) -> Reference {
    format!("{}/team/web:1", server.address).parse().expect("valid")
}

fn describe(content: &str) -> Descriptor {
    Descriptor::new(OCI_MANIFEST, Digest::of(content.as_bytes()), content.len() as u64)
}

async fn read(mut download: super::Download) -> Result<String, Error> {
    let mut content = Vec::new();
    while let Some(chunk) = download.chunk().await? {
        content.extend_from_slice(&chunk);
    }
    Ok(String::from_utf8(content).expect("text"))
}

/// The response of a registry that demands a token from its own `/token`, and then uses `respond`.
fn require_token(request: &str, address: SocketAddr, respond: impl Fn() -> String) -> String {
    if request.starts_with("GET /token?") {
        assert!(request.contains("service=reg&client_id=swarm&scope=repository:team/web:pull"));
        return response("200 OK", &[], r#"{"access_token":"t1"}"#);
    }
    if request.to_lowercase().contains("authorization: bearer t1\r\n") {
        return respond();
    }
    let challenge =
        format!(r#"WWW-Authenticate: Bearer realm="http://{address}/token",service=reg"#);
    response("401 Unauthorized", &[&challenge], "")
}

#[tokio::test]
async fn tokens_are_fetched_once() {
    let server = Server::start("127.0.0.1", |address, request| {
        require_token(request, address, || {
            let digest = format!("Docker-Content-Digest: {}", Digest::of(MANIFEST.as_bytes()));
            let media_type = format!("Content-Type: {OCI_MANIFEST}; charset=utf-8");
            let content = if request.starts_with("HEAD") { "" } else { MANIFEST };
            let len = format!("Content-Length: {}", MANIFEST.len());
            format!("HTTP/1.1 200 OK\r\n{digest}\r\n{media_type}\r\n{len}\r\n\r\n{content}")
        })
    })
    .await;
    let client = new_client();
    let image = image_on(&server);
    let credentials = alice();
    let descriptor = client.resolve(&image, Some(&credentials)).await.expect("resolved");
    assert_eq!(descriptor, describe(MANIFEST));
    let content = client.manifest(&image, &descriptor, Some(&credentials)).await;
    assert_eq!(content.expect("found"), MANIFEST.as_bytes());
    let requests = server.requests();
    let lines: Vec<_> = requests.iter().filter_map(|request| request.lines().next()).collect();
    let by_digest = format!("GET /v2/team/web/manifests/{} HTTP/1.1", descriptor.digest);
    // The refused HEAD, the token request, the same HEAD again, and a GET with the cached token.
    assert_eq!(lines.len(), 4, "{lines:?}");
    assert_eq!(lines[0], lines[2]);
    assert_eq!(lines[3], by_digest);
    let password_uses = requests.iter().filter(|request| request.contains(ALICE_BASIC)).count();
    assert_eq!(password_uses, 1, "only the token request has the password");
}

#[tokio::test]
async fn token_servers_with_http_on_another_ip_address_get_nothing() {
    let foreign = Server::start("127.0.0.2", |_, _| response("200 OK", &[], "{}")).await;
    let header = format!(r#"WWW-Authenticate: Bearer realm="http://{}/token""#, foreign.address);
    let server =
        Server::start("127.0.0.1", move |_, _| response("401 Unauthorized", &[&header], "")).await;
    let error =
        new_client().resolve(&image_on(&server), Some(&alice())).await.expect_err("refused");
    assert!(error.to_string().contains("does not use HTTPS"), "{error}");
    assert!(foreign.requests().is_empty());
}

#[tokio::test]
async fn redirect_targets_get_no_secrets() {
    let storage = Server::start("127.0.0.1", |_, _| response("200 OK", &[], "blob")).await;
    let location = format!("Location: http://{}/signed?a=b", storage.address);
    let server = Server::start("127.0.0.1", move |address, request| {
        require_token(request, address, || response("307 Temporary Redirect", &[&location], ""))
    })
    .await;
    let dir = hosts_dir(&server.address.to_string(), "header.x-key = 'hidden'");
    let client = client_with(|options| options.host_dirs = vec![dir.path().to_owned()]);
    let download = client.download(&image_on(&server), &describe("blob"), Some(&alice()));
    assert_eq!(read(download).await.expect("downloaded"), "blob");
    assert!(server.received("x-key: hidden"));
    assert!(server.received("authorization: bearer"));
    assert_eq!(storage.requests().len(), 1);
    assert!(!storage.received("x-key"));
    assert!(!storage.received("authorization"));
}

#[tokio::test]
async fn endless_redirects_end() {
    let server =
        Server::start("127.0.0.1", |_, _| response("302 Found", &["Location: /v2/again"], ""))
            .await;
    let download = new_client().download(&image_on(&server), &describe("blob"), None);
    let error = read(download).await.expect_err("no end");
    assert!(error.to_string().contains("redirects too often"), "{error}");
    assert_eq!(server.requests().len(), 1 + REDIRECTS_MAX);
}

#[tokio::test]
async fn mirrors_get_no_credentials() {
    let mirror = Server::start("127.0.0.1", |_, _| {
        response("401 Unauthorized", &["WWW-Authenticate: Basic realm=x"], "")
    })
    .await;
    let server = Server::start("127.0.0.1", |address, request| {
        require_token(request, address, || response("200 OK", &[], MANIFEST))
    })
    .await;
    // `_default` applies to all registries.
    let dir = hosts_dir("_default", &format!("host.'http://{}' = {{}}", mirror.address));
    let client = client_with(|options| options.host_dirs = vec![dir.path().to_owned()]);
    let content = client.manifest(&image_on(&server), &describe(MANIFEST), Some(&alice())).await;
    assert_eq!(content.expect("found at the registry"), MANIFEST.as_bytes());
    // A mirror receives the name of the registry in the parameter `ns`.
    assert!(mirror.received("?ns="));
    assert!(!mirror.received("authorization"));
    assert!(server.received(ALICE_BASIC));
}

#[tokio::test]
async fn foreign_upload_locations_get_no_credentials() {
    let storage = Server::start("127.0.0.1", |_, _| response("201 Created", &[], "")).await;
    let location = format!("Location: http://{}/upload?state=1", storage.address);
    let server = Server::start("127.0.0.1", move |_, request| {
        if !request.contains(ALICE_BASIC) {
            response("401 Unauthorized", &["WWW-Authenticate: Basic realm=x"], "")
        } else if request.starts_with("HEAD") {
            response("404 Not Found", &[], "")
        } else {
            response("202 Accepted", &[&location], "")
        }
    })
    .await;
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), "blob").expect("written");
    let image = image_on(&server);
    let blob = describe("blob");
    let credentials = alice();
    let sent = AtomicU64::new(0);
    let progress = |bytes| sent.store(bytes, Ordering::Relaxed);
    let client = new_client();
    let uploaded =
        client.upload(&image, &blob, file.path(), None, Some(&credentials), &progress).await;
    assert_eq!(uploaded.expect("uploaded"), Uploaded::Sent);
    assert_eq!(sent.into_inner(), blob.size);
    let expected = format!("PUT /upload?state=1&digest={} HTTP/1.1", blob.digest);
    assert!(storage.received(&expected));
    assert!(storage.received("\r\n\r\nblob"));
    assert!(!storage.received("authorization"));
}

#[tokio::test]
async fn documents_have_limits() {
    let server = Server::start("127.0.0.1", |_, request| {
        if request.contains("/manifests/") {
            // 100 chunks of 64 KiB exceed the 4 MiB for manifests, without a declared length.
            let chunk_bytes = 64_usize << 10;
            let part = format!("{chunk_bytes:x}\r\n{}\r\n", " ".repeat(chunk_bytes));
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n".to_owned() + &part.repeat(100)
        } else {
            response("200 OK", &[], "longer than expected")
        }
    })
    .await;
    let client = new_client();
    let image = image_on(&server);
    let result = client.manifest(&image, &describe("x"), None).await;
    assert!(matches!(result, Err(Error::TooLarge { limit: 4_194_304, .. })), "{result:?}");
    // Blobs are limited to the size in their descriptor: 5 bytes, but the server sends 20.
    let result = client.document(&image, &describe("short"), None).await;
    assert!(matches!(result, Err(Error::TooLarge { limit: 5, .. })), "{result:?}");
    let result = read(client.download(&image, &describe("short"), None)).await;
    assert!(matches!(result, Err(Error::WrongSize { actual: 20, .. })), "{result:?}");
}

#[tokio::test]
async fn wrong_content_is_refused() {
    let server = Server::start("127.0.0.1", |_, _| response("200 OK", &[], "{ }")).await;
    let result = new_client().manifest(&image_on(&server), &describe("{}"), None).await;
    assert!(matches!(result, Err(Error::WrongContent { .. })), "{result:?}");
}

#[tokio::test]
async fn interrupted_downloads_continue() {
    let server = Server::start("127.0.0.1", |_, request| {
        let request = request.to_lowercase();
        if request.contains("range: bytes=3-") {
            response("206 Partial Content", &["Content-Range: bytes 3-5/6"], "def")
        } else {
            "HTTP/1.1 200 OK\r\nContent-Length: 6\r\nConnection: close\r\n\r\nabc".to_owned()
        }
    })
    .await;
    let mut download = new_client().download(&image_on(&server), &describe("abcdef"), None);
    let first = download.chunk().await.expect("a part").expect("not the end");
    assert_eq!(&first[..], b"abc");
    let second = download.chunk().await.expect("a part").expect("not the end");
    assert_eq!(&second[..], b"def");
    assert_eq!(download.chunk().await.expect("the end"), None);
}

#[tokio::test]
async fn errors_cannot_control_the_terminal() {
    let server = Server::start("127.0.0.1", |_, _| {
        let content = r#"{"errors":[{"code":"DENIED","message":"\u001b[2Jno"}]}"#;
        response("403 Forbidden", &[], content)
    })
    .await;
    let error = new_client().resolve(&image_on(&server), None).await.expect_err("denied");
    assert!(error.is_denied());
    assert!(error.to_string().ends_with(r"denied: \u{1b}[2Jno"), "{error}");
}

#[tokio::test]
async fn plain_registries_use_the_proxy_with_complete_urls() {
    let proxy = Server::start("127.0.0.1", |_, _| response("200 OK", &[], MANIFEST)).await;
    let dir = hosts_dir("reg.example", "server = 'http://reg.example'");
    let client = client_with(|options| {
        options.host_dirs = vec![dir.path().to_owned()];
        options.proxies.http = format!("bob:hidden@{}", proxy.address);
    });
    let image = "reg.example/web".parse().expect("valid");
    let content = client.manifest(&image, &describe(MANIFEST), None).await;
    assert_eq!(content.expect("found"), MANIFEST.as_bytes());
    assert!(proxy.received("GET http://reg.example/v2/web/manifests/sha256:"));
    assert!(proxy.received("\r\nhost: reg.example\r\n"));
    // `bob:hidden` in Base64.
    assert!(proxy.received("\r\nproxy-authorization: basic Ym9iOmhpZGRlbg==\r\n"));
}

#[test]
fn operations_can_move_between_threads() {
    fn assert_send(_: impl Send) {}
    let client = new_client();
    let image = "web".parse().expect("valid");
    let blob = describe("x");
    assert_send(client.resolve(&image, None));
    assert_send(client.manifest(&image, &blob, None));
    assert_send(async { client.download(&image, &blob, None).chunk().await });
    assert_send(client.tags(&image, None));
    assert_send(client.upload(&image, &blob, "x".as_ref(), None, None, &|_| ()));
    assert_send(client.put_manifest(&image, "", b"", None));
    assert_send(client.login("", &alice()));
}

#[tokio::test]
async fn repositories_are_found_by_the_v1_search_or_in_the_v2_catalog() {
    for has_search in [true, false] {
        let server = Server::start("127.0.0.1", move |_, request| {
            let line = request.lines().next().unwrap_or_default();
            if has_search && line == "GET /v1/search?q=a%20b&n=2 HTTP/1.1" {
                let body = r#"{"results":[{"name":"a b","description":null,"star_count":5,"is_official":true}]}"#;
                return response("200 OK", &[], body);
            }
            match line {
                "GET /v2/_catalog?n=100 HTTP/1.1" => {
                    let next = r#"Link: </v2/_catalog?n=100&last=x>; rel="next""#;
                    response("200 OK", &[next], r#"{"repositories":["x/a b","x"]}"#)
                }
                "GET /v2/_catalog?n=100&last=x HTTP/1.1" => {
                    let next = r#"Link: </v2/_catalog?n=100&last=y>; rel="next""#;
                    response("200 OK", &[next], r#"{"repositories":["a b/1","a b/2"]}"#)
                }
                _ => response("404 Not Found", &[], ""),
            }
        })
        .await;
        let registry = server.address.to_string();
        // Two catalog pages reach this limit, so the third one is never requested.
        let count_max = 2;
        let found = new_client().search(&registry, "a b", count_max, None).await.expect("found");
        let names: Vec<&str> = found.iter().map(|hit| &*hit.name).collect();
        if has_search {
            assert_eq!(names, ["a b"]);
            assert_eq!((found[0].star_count, found[0].is_official), (5, true));
        } else {
            assert_eq!(names, ["x/a b", "a b/1"]);
        }
    }
}
