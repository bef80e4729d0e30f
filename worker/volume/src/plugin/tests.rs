//! Requests to fake plugins that respond correctly, hang, send invalid responses, or are missing.

use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixListener;

use super::*;

const STATE_DIR: &str = "/var/lib/swarmd";

/// The reaction of a plugin to every request.
#[derive(Clone, Copy)]
enum Behavior {
    Respond(&'static str),
    RepeatEndlessly(&'static str),
    Hang,
}

/// Errors are ignored, because the client closes the connection after an invalid response.
async fn serve(listener: UnixListener, behavior: Behavior) {
    while let Ok((mut stream, _)) = listener.accept().await {
        let mut request = [0; 4096];
        let _ = stream.read(&mut request).await;
        match behavior {
            Behavior::Respond(text) => drop(stream.write_all(text.as_bytes()).await),
            Behavior::RepeatEndlessly(text) => {
                while stream.write_all(text.as_bytes()).await.is_ok() {}
            }
            // The read waits until the client closes the connection.
            Behavior::Hang => drop(stream.read(&mut request).await),
        }
    }
}

/// Starts the plugin `test`, and lets it mount the volume `db` for a task.
async fn mount(behavior: Behavior) -> Result<PathBuf, String> {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("test")).unwrap();
    let listener = UnixListener::bind(dir.path().join("test/test.sock")).unwrap();
    let mut server = tokio::task::JoinSet::new();
    server.spawn(serve(listener, behavior));
    let timeout =
        Duration::from_millis(if matches!(behavior, Behavior::Hang) { 300 } else { 30_000 });
    let options = PluginOptions {
        dir: dir.path().to_owned(),
        spec_dirs: vec![],
        change_timeout: timeout,
        query_timeout: timeout,
    };
    let plugins = Plugins::new(options, STATE_DIR.into());
    plugins.mount("test", "db", "task").await.map_err(|error| error.to_string())
}

/// A successful HTTP response with this body.
macro_rules! response {
    ($body:literal) => {
        concat!("HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n", $body)
    };
}

#[tokio::test]
async fn mountpoint_is_returned() {
    let text = response!(r#"{"Mountpoint": "/mnt/db", "Err": null}"#);
    assert_eq!(mount(Behavior::Respond(text)).await, Ok("/mnt/db".into()));
}

#[tokio::test]
async fn invalid_responses_are_errors() {
    let silence = mount(Behavior::Hang).await.unwrap_err();
    assert!(silence.contains("no response within 0.3 s"), "{silence}");
    for (response, expected) in [
        ("garbage\r\n\r\n", "failed to mount a volume"),
        (response!(r#"{"Mountpoint""#), "invalid response"),
        (response!(r#"{"Err": "no space"}"#), "failed to mount a volume: no space"),
        (response!("{}"), "is not an absolute path"),
        (response!(r#"{"Mountpoint": "mnt"}"#), "is not an absolute path"),
        (response!(r#"{"Mountpoint": "/mnt/../etc"}"#), "is not an absolute path"),
        (response!(r#"{"Mountpoint": "/"}"#), "contains the state of the node"),
        (response!(r#"{"Mountpoint": "/var/lib/swarmd/raft"}"#), "contains the state"),
        ("HTTP/1.1 404 Not Found\r\nContent-Length: 4\r\n\r\nlost", "404 Not Found: lost"),
        ("HTTP/1.1 500 X\r\nContent-Length: 2\r\n\r\n{}", "500"),
    ] {
        let error = mount(Behavior::Respond(response)).await.unwrap_err();
        assert!(error.contains(expected), "{response}: {error}");
    }
}

#[tokio::test]
async fn endless_response_ends_at_the_limit() {
    let error = mount(Behavior::RepeatEndlessly(response!("{\"Err\": \"\n"))).await.unwrap_err();
    assert!(error.contains("length limit exceeded"), "{error}");
}

#[tokio::test]
async fn missing_plugin_is_named() {
    let options = PluginOptions { dir: "/nonexistent".into(), ..PluginOptions::default() };
    let plugins = Plugins::new(options, STATE_DIR.into());
    let error = plugins.remove("nfs", "db").await.unwrap_err();
    let expected = "volume plugin nfs failed to remove a volume: it is not installed: no \
                    /nonexistent/nfs.sock";
    assert_eq!(error.to_string(), expected);
}
