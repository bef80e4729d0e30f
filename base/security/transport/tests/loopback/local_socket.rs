//! The local socket: the kernel identifies the caller, and the layer `Authorize` checks it. The
//! RPCs of `echo` are named after the callers that they allow, and respond with the caller's ID.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use hyper_util::rt::TokioIo;
use tokio::net::UnixStream;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tonic::Code;
use tonic::transport::{Channel, Endpoint, Server};
use transport::Tls;
use transport::authorize::Authorize;
use transport::tls::{CertificateStatus, Registry};
use transport::unix::{self, Access};

use crate::echo::{ANYONE, Echo, LOCAL, NODES, RULES, call};

/// The conventional ID of the user without privileges.
const OTHER_UID: u32 = 65_534;

struct Daemon {
    path: PathBuf,
    _serving: JoinSet<()>,
    _dir: tempfile::TempDir,
}

/// Serves a socket without a group, so that only root and the user of this process have access.
fn start() -> Daemon {
    let no_group = None;
    let access = Access::of_this_process(no_group);
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("swarmd.sock");
    let listener = unix::bind(&path, no_group).unwrap();
    let incoming = unix::incoming(listener, access, CancellationToken::new());
    // Local users must be served before the node is in a cluster, when it has no identity.
    let tls = Tls::new(None).unwrap();
    let accept_all: Registry = Arc::new(|_| CertificateStatus::Good);
    let layer = Authorize::new(RULES.iter().copied(), tls, accept_all).unwrap();
    let router = Server::builder().layer(layer).add_service(Echo::default());
    let mut serving = JoinSet::new();
    serving.spawn(async move { router.serve_with_incoming(incoming).await.unwrap() });
    Daemon { path, _serving: serving, _dir: dir }
}

async fn dial(path: &Path) -> Channel {
    channel_over(UnixStream::connect(path).await.unwrap()).await
}

/// A channel that uses `stream` instead of its URL, and therefore cannot reconnect.
async fn channel_over(stream: UnixStream) -> Channel {
    let mut unused = Some(TokioIo::new(stream));
    Endpoint::from_static("http://local")
        .connect_with_connector(tower::service_fn(move |_| {
            let result = unused.take().ok_or_else(|| std::io::Error::other("one connection only"));
            async { result }
        }))
        .await
        .unwrap()
}

#[tokio::test]
async fn own_user_is_a_local_user() {
    let daemon = start();
    let channel = dial(&daemon.path).await;
    let uid = rustix::process::geteuid().as_raw();
    assert_eq!(call(&channel, LOCAL).await.unwrap(), format!("local {uid}"));
    let status = call(&channel, NODES).await.unwrap_err();
    assert_eq!(status.code(), Code::PermissionDenied);
    assert!(status.message().contains("a local user may not call"), "{status}");
}

#[tokio::test]
async fn other_users_are_denied_with_reason() {
    if !rustix::process::geteuid().is_root() {
        eprintln!("skipped: only root can become another user");
        return;
    }
    let daemon = start();
    // Simulates an operator who changed the mode of the socket.
    let world_writable = std::fs::Permissions::from_mode(0o777);
    std::fs::set_permissions(daemon.path.parent().unwrap(), world_writable.clone()).unwrap();
    std::fs::set_permissions(&daemon.path, world_writable).unwrap();
    let path = daemon.path.clone();
    let stream = tokio::task::spawn_blocking(move || connect_as(OTHER_UID, &path)).await.unwrap();
    let channel = channel_over(UnixStream::from_std(stream).unwrap()).await;
    for rpc in [LOCAL, ANYONE] {
        let status = call(&channel, rpc).await.unwrap_err();
        assert_eq!(status.code(), Code::PermissionDenied);
        assert!(status.message().contains(&format!("user {OTHER_UID}")), "{status}");
    }
}

/// Connects as another user; the kernel records the credentials at that time. This needs a new
/// thread, because one of a pool would keep the changed user ID.
fn connect_as(uid: u32, path: &Path) -> std::os::unix::net::UnixStream {
    let path = path.to_owned();
    let stream = std::thread::spawn(move || {
        rustix::thread::set_thread_uid(rustix::process::Uid::from_raw(uid)).unwrap();
        std::os::unix::net::UnixStream::connect(path).unwrap()
    })
    .join()
    .unwrap();
    stream.set_nonblocking(true).unwrap();
    stream
}
