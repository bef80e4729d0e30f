//! Mount requests to fake plugins that respond correctly, hang, or send invalid responses.

use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixListener;

use super::*;

/// How often a plugin sends its response to a request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sending {
    Once,
    Endlessly,
}

/// Starts the plugin `test`, which sends `response` to every request, or hangs if it is empty.
fn start_plugin(response: &'static str, sending: Sending) -> (tempfile::TempDir, Plugins) {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("test")).unwrap();
    let listener = UnixListener::bind(dir.path().join("test/test.sock")).unwrap();
    let serve = async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut request = [0; 4096];
            let _ = stream.read(&mut request).await;
            while stream.write_all(response.as_bytes()).await.is_ok() {
                if sending == Sending::Once || response.is_empty() {
                    break;
                }
            }
            if response.is_empty() {
                // Keeps the connection open.
                let _ = stream.read(&mut request).await;
            }
        }
    };
    // Ends with the runtime of the test.
    drop(tokio::task::spawn_local(serve));
    let limit =
        if response.is_empty() { Duration::from_millis(300) } else { Duration::from_secs(30) };
    let options = PluginOptions {
        dir: dir.path().to_owned(),
        spec_dirs: vec![],
        change_max: limit,
        query_max: limit,
    };
    let plugins = Plugins::new(options, "/var/lib/swarmd".into());
    (dir, plugins)
}

async fn mount(response: &'static str, sending: Sending) -> Result<PathBuf, String> {
    let local = tokio::task::LocalSet::new();
    let mount = async {
        let (_dir, plugins) = start_plugin(response, sending);
        let mounted = plugins.mount("test", "db", "task").await;
        mounted.map_err(|error| error.to_string())
    };
    local.run_until(mount).await
}

/// A successful HTTP response with this body.
macro_rules! response {
    ($body:literal) => {
        concat!("HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n", $body)
    };
}

#[tokio::test]
async fn mountpoint_is_returned() {
    let mounted = mount(response!("{\"Mountpoint\": \"/mnt/db\", \"Err\": null}"), Sending::Once);
    assert_eq!(mounted.await, Ok("/mnt/db".into()));
}

#[tokio::test]
async fn invalid_responses_are_errors() {
    for (response, expected) in [
        ("", "no response within 0.3 s"),
        ("garbage\r\n\r\n", "failed to mount a volume"),
        (response!("{\"Mountpoint\""), "invalid response"),
        (response!("{\"Err\": \"no space\"}"), "failed to mount a volume: no space"),
        (response!("{}"), "is not an absolute path"),
        (response!("{\"Mountpoint\": \"mnt\"}"), "is not an absolute path"),
        (response!("{\"Mountpoint\": \"/mnt/../etc\"}"), "is not an absolute path"),
        (response!("{\"Mountpoint\": \"/\"}"), "contains the state of the node"),
        (response!("{\"Mountpoint\": \"/var/lib/swarmd/raft\"}"), "contains the state"),
        ("HTTP/1.1 404 Not Found\r\nContent-Length: 4\r\n\r\nlost", "404 Not Found: lost"),
        ("HTTP/1.1 500 X\r\nContent-Length: 2\r\n\r\n{}", "500"),
    ] {
        let error = mount(response, Sending::Once).await.unwrap_err();
        assert!(error.contains(expected), "{response}: {error}");
    }
}

#[tokio::test]
async fn endless_response_ends_at_the_limit() {
    let error = mount(response!("{\"Err\": \"\n"), Sending::Endlessly).await.unwrap_err();
    assert!(error.contains("length limit exceeded"), "{error}");
}

#[tokio::test]
async fn missing_plugin_is_named() {
    let options = PluginOptions { dir: "/nonexistent".into(), ..PluginOptions::default() };
    let plugins = Plugins::new(options, "/var/lib/swarmd".into());
    let error = plugins.remove("nfs", "db").await.unwrap_err();
    let expected = "volume plugin nfs failed to remove a volume: it is not installed: no \
                    /nonexistent/nfs.sock";
    assert_eq!(error.to_string(), expected);
}
