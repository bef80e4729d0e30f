//! The definitions of the metrics, and the HTTP server with hostile clients.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use bytes::Bytes;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use super::family::Kind;
use super::server::CONNECTIONS_MAX;
use super::*;

const REFERENCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/metrics.md");

/// Time limit of a test with a real network.
const TEST_TIMEOUT: Duration = Duration::from_secs(180);
/// Exceeds the socket buffers, so that the server cannot finish a response that is not read.
const LARGE_BYTES: usize = 8 << 20;

#[test]
fn reference_page_contains_all_metrics() {
    if std::env::var_os("SWARM_WRITE_DOCS").is_some() {
        std::fs::write(REFERENCE, reference()).unwrap();
    }
    assert!(
        std::fs::read_to_string(REFERENCE).unwrap() == reference(),
        "docs/reference/metrics.md is outdated: run `SWARM_WRITE_DOCS=1 cargo xtask test -p swarmd \
         monitoring` and commit the change"
    );
}

#[test]
fn names_follow_the_conventions_of_prometheus() {
    let families = GROUPS.iter().flat_map(|group| group.families);
    let mut names = BTreeSet::new();
    for family in families {
        let name = family.name;
        assert!(names.insert(name), "{name} is defined twice");
        assert!(name.starts_with("swarm_") || name.starts_with("process_"), "{name}");
        let is_valid = |symbol: char| symbol.is_ascii_lowercase() || symbol == '_';
        assert!(name.chars().all(is_valid), "{name}");
        // Names use base units, and omit the suffixes that the encoder adds.
        for suffix in ["_total", "_count", "_sum", "_bucket", "_ms", "_kib", "_percent"] {
            assert!(!name.ends_with(suffix), "{name}");
        }
        let is_timestamp = name.ends_with("_timestamp_seconds");
        assert!(!is_timestamp || family.kind == Kind::Gauge, "{name}");
        assert!(!family.help.ends_with('.') && !family.help.contains('\n'), "{name}");
    }
}

async fn listen() -> (SocketAddr, TcpListener) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    (listener.local_addr().unwrap(), listener)
}

fn spawn_until_dropped(task: impl Future<Output = ()> + Send + 'static) -> JoinSet<()> {
    JoinSet::from_iter([task])
}

/// Sends a request, and returns the complete response.
async fn request(address: SocketAddr, text: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(text.as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    Ok(response)
}

fn get(path: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n")
}

#[tokio::test]
async fn get_is_served_by_path_and_other_requests_are_refused() {
    let (address, listener) = listen().await;
    let respond =
        |head: Parts| async move { Page::text(StatusCode::OK, head.uri.path().to_owned()) };
    let _server = spawn_until_dropped(server::serve(listener, respond));
    for (text, status, body) in [
        (get("/metrics?x=1"), "200 OK", "/metrics"),
        (get("/a%0a"), "200 OK", "/a%0a"),
        (
            "POST /metrics HTTP/1.1\r\nHost: x\r\n\r\n".into(),
            "405 Method Not Allowed",
            "only GET is supported\n",
        ),
        ("nonsense\r\n\r\n".into(), "400 Bad Request", ""),
    ] {
        let response = request(address, &text).await.unwrap();
        let (head, received_body) = response.split_once("\r\n\r\n").unwrap();
        assert!(head.starts_with(&format!("HTTP/1.1 {status}")), "{response:?}");
        assert_eq!(received_body, body);
    }
}

#[tokio::test]
async fn clients_receive_the_format_that_they_accept() {
    // The older format has `_total` in HELP and TYPE, and no `# EOF`. Help texts stay unchanged.
    let open_metrics = "# HELP swarm_ready Help of swarm_ready.\n# TYPE swarm_ready gauge\n\
                        swarm_ready 1.0\n# HELP process_cpu_seconds Help: # a b.\n\
                        # TYPE process_cpu_seconds counter\nprocess_cpu_seconds_total 2.0\n# EOF\n";
    let plain = "# HELP swarm_ready Help of swarm_ready.\n# TYPE swarm_ready gauge\n\
                swarm_ready 1.0\n# HELP process_cpu_seconds_total Help: # a b.\n\
                # TYPE process_cpu_seconds_total counter\nprocess_cpu_seconds_total 2.0\n";
    let (address, listener) = listen().await;
    let metrics = Exposition::new(open_metrics.to_owned());
    let respond = move |head: Parts| {
        let metrics = metrics.clone();
        async move { metrics.page(&head.headers) }
    };
    let _server = spawn_until_dropped(server::serve(listener, respond));
    for (accept, media_type, expected) in [
        ("", "text/plain; version=0.0.4;", plain),
        ("Accept: */*\r\n", "text/plain; version=0.0.4;", plain),
        (
            "Accept: application/openmetrics-text;version=1.0.0;q=0.5,text/plain;q=0.3\r\n",
            "application/openmetrics-text; version=1.0.0;",
            open_metrics,
        ),
    ] {
        let request_text = format!("GET /metrics HTTP/1.1\r\nHost: x\r\n{accept}\r\n");
        let response = request(address, &request_text).await.unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        assert!(head.contains(&format!("content-type: {media_type}")), "{head}");
        assert_eq!(body, expected, "{accept}");
    }
}

/// Without the eviction of old connections, new clients would wait until those time out.
#[tokio::test]
async fn clients_that_never_read_do_not_keep_others_out() {
    let (address, listener) = listen().await;
    let large = Bytes::from(vec![b'x'; LARGE_BYTES]);
    let respond = move |_| {
        let body = large.clone();
        async move { Page::text(StatusCode::OK, body) }
    };
    let _server = spawn_until_dropped(server::serve(listener, respond));
    let test = async {
        let mut idle = vec![];
        for number in 0..CONNECTIONS_MAX * 2 {
            let mut stream = TcpStream::connect(address).await.unwrap();
            // One half never sends a request, the other half never reads the response.
            if number % 2 == 0 {
                stream.write_all(get("/metrics").as_bytes()).await.unwrap();
            }
            idle.push(stream);
        }
        let response = request(address, &get("/metrics")).await.unwrap();
        assert_eq!(response.split_once("\r\n\r\n").unwrap().1.len(), LARGE_BYTES);
        // An early connection without a request was closed, or reset, which the read reports.
        let mut rest = vec![];
        drop(idle[1].read_to_end(&mut rest).await);
        assert_eq!(rest, b"");
    };
    tokio::time::timeout(TEST_TIMEOUT, test).await.unwrap();
}
