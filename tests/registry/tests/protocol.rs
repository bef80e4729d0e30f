//! The registry as clients see it, with plain HTTP requests.

use bytes::Bytes;
use http::{HeaderMap, Method, Request, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper_util::rt::TokioIo;
use oci::{Digest, manifest};
use serde_json::Value;
use swarm_test_registry::{Auth, Endpoint, Registry, Settings, TestImage};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

struct Response {
    status: StatusCode,
    headers: HeaderMap,
    /// `None` if the body was incomplete.
    body: Option<Bytes>,
}

impl Response {
    fn header(&self, name: &str) -> &str {
        self.headers.get(name).unwrap().to_str().unwrap()
    }

    fn json(&self) -> Value {
        serde_json::from_slice(self.body.as_ref().unwrap()).unwrap()
    }
}

/// Sends one request on a new connection. The scheme of `url` is optional.
async fn send(
    method: Method,
    url: &str,
    headers: &[(&str, &str)],
    body: impl Into<Bytes>,
) -> Result<Response, hyper::Error> {
    let (host, path) = url.trim_start_matches("http://").split_once('/').unwrap();
    let stream = TcpStream::connect(host).await.unwrap();
    let (mut client, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    // The set drives the connection until this function returns.
    let mut tasks = JoinSet::new();
    tasks.spawn(connection);
    let mut request = Request::new(Full::new(body.into()));
    *request.method_mut() = method;
    *request.uri_mut() = format!("/{path}").parse().unwrap();
    for (name, value) in [("host", host)].iter().chain(headers) {
        let name: http::HeaderName = name.parse().unwrap();
        request.headers_mut().insert(name, value.parse().unwrap());
    }
    let (parts, incoming) = client.send_request(request).await?.into_parts();
    let collected = incoming.collect().await.ok();
    Ok(Response {
        status: parts.status,
        headers: parts.headers,
        body: collected.map(http_body_util::Collected::to_bytes),
    })
}

async fn get(url: &str, headers: &[(&str, &str)]) -> Response {
    send(Method::GET, url, headers, "").await.unwrap()
}

fn image() -> TestImage {
    TestImage::new().layer(&[("etc/", "", 0o755), ("etc/hello", "hello\n", 0o644)])
}

#[tokio::test]
async fn images_can_be_pulled() {
    let registry = Registry::start(Settings::default()).await.unwrap();
    let digest = registry.push_index("test/web", "1.0", &[image()]);
    let base_url = format!("{}/v2/test/web", registry.host());

    let index = get(&format!("{base_url}/manifests/1.0"), &[("accept", "*/*")]).await;
    assert_eq!(index.header("docker-content-digest"), digest.to_string());
    assert_eq!(index.header("content-type"), manifest::OCI_INDEX);
    let entries = index.json()["manifests"].as_array().unwrap().clone();
    // The first entry is an attestation, and the second one the image.
    assert_eq!(entries[0]["platform"]["os"], "unknown");
    let image_digest = entries[1]["digest"].as_str().unwrap();
    let accept = ("accept", manifest::OCI_MANIFEST);
    let image_manifest = get(&format!("{base_url}/manifests/{image_digest}"), &[accept]).await;
    let layer = image_manifest.json()["layers"][0].clone();
    let blob_url = format!("{base_url}/blobs/{}", layer["digest"].as_str().unwrap());
    let layer_bytes = get(&blob_url, &[]).await.body.unwrap();
    assert_eq!(layer["size"], layer_bytes.len());
    assert_eq!(layer["digest"], Digest::of(&layer_bytes).to_string());

    let part = get(&blob_url, &[("range", "bytes=5-")]).await;
    assert_eq!(part.status, StatusCode::PARTIAL_CONTENT);
    assert_eq!(part.body.unwrap(), layer_bytes.slice(5..));
    let head = send(Method::HEAD, &blob_url, &[], "").await.unwrap();
    assert_eq!(head.header("content-length"), layer_bytes.len().to_string());
    // The tag names an index, which this `Accept` header excludes.
    let unsupported = get(&format!("{base_url}/manifests/1.0"), &[accept]).await;
    assert_eq!(unsupported.status, StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn images_can_be_pushed() {
    let registry = Registry::start(Settings::default()).await.unwrap();
    let base_url = format!("{}/v2/new", registry.host());
    let uploads_url = format!("{base_url}/blobs/uploads/");
    let digest = Digest::of(b"0123456789");

    let session = send(Method::POST, &uploads_url, &[], "").await.unwrap();
    assert_eq!(session.status, StatusCode::ACCEPTED);
    let first_location = session.header("location");
    let range = ("content-range", "0-3");
    let chunk = send(Method::PATCH, first_location, &[range], "0123").await.unwrap();
    assert_eq!(chunk.header("range"), "0-3");
    // Each response has a new location, which replaces the previous one.
    let outdated = send(Method::PATCH, first_location, &[], "4567").await.unwrap();
    assert_eq!(outdated.status, StatusCode::NOT_FOUND);
    let final_location = format!("{}&digest={digest}", chunk.header("location"));
    let created = send(Method::PUT, &final_location, &[], "456789").await.unwrap();
    assert_eq!(created.status, StatusCode::CREATED);
    assert_eq!(registry.blob("new", &digest).unwrap(), "0123456789");

    let mount_url = format!("{}/v2/other/blobs/uploads/?mount={digest}&from=new", registry.host());
    let mounted = send(Method::POST, &mount_url, &[], "").await.unwrap();
    assert_eq!(mounted.status, StatusCode::CREATED);
    assert!(registry.blob("other", &digest).is_some());

    let entry = serde_json::json!({ "digest": digest, "size": 10 });
    let mut document = serde_json::json!({
        "mediaType": manifest::OCI_MANIFEST, "config": entry, "layers": [entry],
    });
    let tag_url = format!("{base_url}/manifests/latest");
    let headers = [("content-type", manifest::OCI_MANIFEST)];
    let tagged = send(Method::PUT, &tag_url, &headers, document.to_string()).await.unwrap();
    assert_eq!(tagged.status, StatusCode::CREATED);
    let (_media_type, stored) = registry.manifest("new", "latest").unwrap();
    assert_eq!(stored, document.to_string());
    document["layers"][0]["digest"] = Digest::of(b"missing").to_string().into();
    let refused = send(Method::PUT, &tag_url, &headers, document.to_string()).await.unwrap().json();
    assert_eq!(refused["errors"][0]["code"], "MANIFEST_BLOB_UNKNOWN");
}

#[tokio::test]
async fn tokens_permit_what_the_rights_allow_until_they_expire() {
    let settings = Settings {
        auth: Auth::Bearer,
        // Anonymous clients may pull from these repositories, and users may do everything.
        rights: vec!["anonymous=public/*:pull".parse().unwrap()],
        page_size: 1,
        ..Settings::default()
    };
    let registry = Registry::start(settings).await.unwrap();
    for repository in ["public/a", "private"] {
        registry.push(repository, "1", &image());
        registry.push(repository, "2", &image());
    }
    let host = registry.host();
    // `alice:secret`, the registry's default user, and `alice:wrong` in base64.
    let alice = ("authorization", "Basic YWxpY2U6c2VjcmV0");
    let wrong = ("authorization", "Basic YWxpY2U6d3Jvbmc=");
    let table = [
        ("public/a", vec![], StatusCode::OK),
        ("private", vec![], StatusCode::UNAUTHORIZED),
        ("private", vec![alice], StatusCode::OK),
    ];
    for (repository, credentials, expected) in table {
        let tags_url = format!("{host}/v2/{repository}/tags/list");
        let challenge = get(&tags_url, &[]).await;
        let scope = format!("repository:{repository}:pull");
        let expected_challenge = format!(
            "Bearer realm=\"http://{host}/token\",service=\"test-registry\",scope=\"{scope}\""
        );
        assert_eq!(challenge.header("www-authenticate"), expected_challenge);
        let issued = get(&format!("{host}/token?scope={scope}"), &credentials).await;
        let token = format!("Bearer {}", issued.json()["token"].as_str().unwrap());
        let list = get(&tags_url, &[("authorization", &token)]).await;
        assert_eq!(list.status, expected, "{repository}");
        if expected == StatusCode::OK {
            assert_eq!(list.json()["tags"], serde_json::json!(["1"]));
            let next = format!("</v2/{repository}/tags/list?last=1&n=1>; rel=\"next\"");
            assert_eq!(list.header("link"), next);
        }
        registry.expire_tokens();
        let expired = get(&tags_url, &[("authorization", &token)]).await;
        assert_eq!(expired.status, StatusCode::UNAUTHORIZED);
    }
    let refused = get(&format!("{host}/token"), &[wrong]).await;
    assert_eq!(refused.status, StatusCode::UNAUTHORIZED);

    let login = get(&format!("{host}/token?offline_token=true"), &[alice]).await;
    let refresh = login.json()["refresh_token"].as_str().unwrap().to_owned();
    let form = format!("grant_type=refresh_token&refresh_token={refresh}");
    let token = send(Method::POST, &format!("{host}/token"), &[], form).await.unwrap();
    assert_eq!(token.status, StatusCode::OK);
}

#[tokio::test]
async fn faults_affect_the_selected_requests() {
    let registry = Registry::start(Settings::default()).await.unwrap();
    let content = vec![b'x'; 100_000];
    let digest = registry.push_blob("a", content.clone());
    let url = format!("{}/v2/a/blobs/{digest}", registry.host());

    // The fault skips the first request for a blob, and affects only the second.
    registry.add_fault("status=429 header=retry-after:3 on=blob skip=1 times=1");
    assert_eq!(get(&url, &[]).await.status, StatusCode::OK);
    let refused = get(&url, &[]).await;
    assert_eq!(refused.status, StatusCode::TOO_MANY_REQUESTS);
    assert_eq!(refused.header("retry-after"), "3");
    assert_eq!(get(&url, &[]).await.body.unwrap(), content);

    // Each of these faults interrupts, shortens, lengthens or changes the body once.
    let broken = ["cut=70000", "short", "long", "flip", "no-header=content-length cut=7"];
    for fault in broken {
        registry.add_fault(&format!("{fault} times=1 repo=a*"));
        assert!(get(&url, &[]).await.body.is_none_or(|body| body != content), "{fault}");
    }
    registry.add_fault("reset times=1");
    assert!(send(Method::GET, &url, &[], "").await.is_err());
    registry.add_fault("redirect on=blob");
    let redirect = get(&url, &[]).await;
    assert_eq!(redirect.status, StatusCode::TEMPORARY_REDIRECT);
    let target = redirect.header("location");
    assert_eq!(get(target, &[]).await.body.unwrap(), content);
    // The target of the redirect is a second host, which refuses credentials.
    assert_eq!(get(target, &[("authorization", "x")]).await.status, StatusCode::BAD_REQUEST);
    let last = registry.requests().pop().unwrap();
    assert_eq!(last.endpoint, Endpoint::Storage);
    assert!(last.has_credentials());
}

#[test]
fn invalid_faults_are_refused() {
    assert!("status=x on=blob".parse::<swarm_test_registry::Fault>().is_err());
}

#[tokio::test]
async fn layouts_can_be_served_from_directories_and_archives() {
    let source = Registry::start(Settings::default()).await.unwrap();
    let digest = source.push("a", "latest", &image());
    let (media_type, document) = source.manifest("a", "latest").unwrap();
    let fields: Value = serde_json::from_slice(&document).unwrap();
    // Writes the image as an OCI layout, and packs a copy of that into an archive.
    let directory = tempfile::tempdir().unwrap();
    let blobs = directory.path().join("blobs/sha256");
    std::fs::create_dir_all(&blobs).unwrap();
    std::fs::write(blobs.join(digest.hex()), &document).unwrap();
    for entry in [&fields["config"], &fields["layers"][0]] {
        let blob_digest: Digest = entry["digest"].as_str().unwrap().parse().unwrap();
        let blob = source.blob("a", &blob_digest).unwrap();
        std::fs::write(blobs.join(blob_digest.hex()), blob).unwrap();
    }
    let entry = serde_json::json!({ "mediaType": media_type, "digest": digest });
    let index = serde_json::json!({ "manifests": [entry] }).to_string();
    std::fs::write(directory.path().join("index.json"), index).unwrap();
    let archive = tempfile::NamedTempFile::new().unwrap();
    let mut builder = tar::Builder::new(archive.as_file());
    builder.append_dir_all("", directory.path()).unwrap();
    builder.finish().unwrap();

    let registry = Registry::start(Settings::default()).await.unwrap();
    for (repository, path) in [("b", directory.path()), ("c", archive.path())] {
        assert_eq!(registry.add_layout(&format!("{repository}:1"), path).unwrap(), digest);
        let (_media_type, stored) = registry.manifest(repository, "1").unwrap();
        assert_eq!(stored, document);
        let config = fields["config"]["digest"].as_str().unwrap().parse().unwrap();
        assert!(registry.blob(repository, &config).is_some());
    }
}
