//! Downloads and git repositories, from a web server of the test. Expected files are written as
//! `PATH MODE UID:GID TEXT`.

use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::path::PathBuf;

use oci::Digest;
use swarm_builder::{BuildRequest, ContextSource, NamedContext, Network};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::Node;
use crate::client::CaseClient;
use crate::trial::{request, shell};

/// Serves files on loopback, and redirects `/moved` to `/a.txt`. Files below `/private` need the
/// login `user:hidden`, which is `dXNlcjpoaWRkZW4=` in base64.
struct Server {
    url: String,
    files: tempfile::TempDir,
    /// Dropping it stops the server.
    _task: JoinSet<()>,
}

impl Server {
    async fn start() -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let files = tempfile::tempdir().unwrap();
        let mut task = JoinSet::new();
        let url = format!("http://{}", listener.local_addr().unwrap());
        task.spawn(serve(listener, files.path().to_owned()));
        Self { url, files, _task: task }
    }
}

async fn serve(listener: TcpListener, root: PathBuf) {
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        let root = root.clone();
        connections.spawn(async move {
            let mut stream = BufReader::new(stream);
            let mut head = String::new();
            // The head ends with an empty line, which only has the two bytes CR and LF.
            while stream.read_line(&mut head).await.is_ok_and(|length| length > 2) {}
            // The head starts with a line like `GET /a.txt?query HTTP/1.1`.
            let path = head.split([' ', '?']).nth(1).unwrap_or_default();
            let is_permitted =
                !path.starts_with("/private") || head.contains("Basic dXNlcjpoaWRkZW4=");
            let (status, body) = match std::fs::read(root.join(path.trim_start_matches('/'))) {
                _ if path == "/moved" => ("302 Found\r\nLocation: /a.txt", Vec::new()),
                Ok(body) if is_permitted => {
                    ("200 OK\r\nLast-Modified: Wed, 21 Oct 2015 07:28:00 GMT", body)
                }
                _ => ("404 Not Found", Vec::new()),
            };
            let headers = format!("Connection: close\r\nContent-Length: {}", body.len());
            let response_head = format!("HTTP/1.1 {status}\r\n{headers}\r\n\r\n");
            drop(stream.write_all(&[response_head.as_bytes(), &body].concat()).await);
        });
    }
}

/// A request with the host's network, without which a build cannot reach loopback. An empty
/// Dockerfile is taken from the context.
fn with_host_network(dockerfile: &str) -> BuildRequest {
    BuildRequest { network: Network::Host, ..request(dockerfile) }
}

#[tokio::test(flavor = "multi_thread")]
async fn downloads_are_added_and_used_as_contexts() {
    let Some(node) = Node::new() else { return };
    let server = Server::start().await;
    let client = CaseClient::default();
    let script = "echo a >a.txt; mkdir private c; echo p >private/p; cd c; echo f >f; echo i >ignored; chmod 644 *
        echo ignored >.dockerignore; printf 'FROM scratch\\nCOPY [fi]* /x/' >Dockerfile; tar czf ../c.tgz .";
    shell(server.files.path(), script);
    let url = &server.url;
    let digest = Digest::of(b"a\n");
    let private = url.replace("//", "//user:hidden@");
    let text = format!(
        "FROM scratch
        ADD --checksum={digest} {url}/a.txt /pinned
        ADD --chmod=644 --chown=7 {url}/moved {private}/private/p /d/
        COPY --from=named f /named"
    );
    let mut add_request = with_host_network(&text);
    add_request.contexts.insert("named".to_owned(), NamedContext::Url(format!("{url}/c.tgz")));
    let image = node.build(add_request.clone(), &client).await.unwrap();
    let expected = ["d/moved 644 7:7 a", "d/p 644 7:7 p", "named 644 0:0 f", "pinned 600 0:0 a"];
    assert_eq!(node.files(image), expected);
    let shown = format!("{:?} {:?}", node.images.parts(image), client.steps.lock());
    assert!(!shown.contains("hidden"), "the password is not shown: {shown}");
    let layer = node.images.layers(&image).unwrap().pop().unwrap();
    assert_eq!(shell(&layer, "stat -c %Y pinned"), "1445412480", "the time of Last-Modified");
    assert_eq!(node.build(add_request.clone(), &client).await, Ok(image), "the ID is the same");
    // After a change on the server, only the download with a checksum stays cached.
    shell(server.files.path(), "echo b >a.txt");
    let files = node.files(node.build(add_request, &client).await.unwrap());
    assert_eq!([&files[0], &files[3]], ["d/moved 644 7:7 b", "pinned 600 0:0 a"]);

    let context = ContextSource::Url(format!("{url}/c.tgz"));
    let url_request = BuildRequest { context, ..with_host_network("") };
    assert_eq!(node.files(node.build(url_request, &client).await.unwrap()), ["x/f 644 0:0 f"]);

    let without_login = format!("FROM scratch\nADD {url}/private/p /");
    let wrong_checksum = format!("FROM scratch\nADD --checksum={digest} {url}/c.tgz /");
    for (failing, expected) in [
        (with_host_network(&without_login), "invalid response status 404"),
        (with_host_network(&wrong_checksum), "digest mismatch"),
        (request(&format!("FROM scratch\nADD {url}/a.txt /")), "only builds with `--network host`"),
    ] {
        let error = node.build(failing, &client).await.unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn repositories_are_added_and_used_as_contexts() {
    let Some(node) = Node::new() else { return };
    if !test_machine::has_program("git") {
        return test_machine::missing("needs git");
    }
    let server = Server::start().await;
    let client = CaseClient::default();
    // `sub/f` is 1 in the commit `v1` and 2 in the next one. The link `out` leaves the repository.
    let script = "git init -q -b main work; cd work; git config user.name a; git config user.email a@example.com
        mkdir sub; echo 1 >sub/f; ln -s .. out; printf 'FROM scratch\\nCOPY sub /x' >Dockerfile
        git add .; git commit -qm 1; git tag v1; echo 2 >sub/f; git commit -qam 2
        git clone -q --bare . ../private/r.git; git -C ../private/r.git update-server-info; git rev-parse v1";
    let first_commit = shell(server.files.path(), script);
    let url = format!("{}/private/r.git", server.url.replace("//", "//user:hidden@"));
    // Prefixes of any length identify a commit.
    let text = format!(
        "FROM scratch
        ADD --checksum={} {url}#v1:sub /tag
        ADD {url}?ref={}&subdir=sub /commit
        ADD --keep-git-dir {url} /all",
        &first_commit[..8],
        &first_commit[..10]
    );
    let image = node.build(with_host_network(&text), &client).await.unwrap();
    let files = node.files(image);
    for expected in
        ["tag/f 644 0:0 1", "commit/f 644 0:0 1", "all/sub/f 644 0:0 2", "all/.git/HEAD"]
    {
        assert!(files.iter().any(|file| file.starts_with(expected)), "{expected}: {files:?}");
    }
    let with_password =
        shell(node.dir.path(), "grep -rl user:hidden images builds/steps.json || true");
    assert_eq!(with_password, "", "the password is not stored");
    let url_request =
        BuildRequest { context: ContextSource::Url(url.clone()), ..with_host_network("") };
    assert_eq!(node.files(node.build(url_request, &client).await.unwrap()), ["x/f 644 0:0 2"]);
    for (options, expected) in [
        ("#nope", "repository does not contain ref nope"),
        ("#main:out", "has no directory \"out\""),
        ("?checksum=0000000", "expected checksum to match 0000000"),
    ] {
        let text = format!("FROM scratch\nADD {url}{options} /");
        let error = node.build(with_host_network(&text), &client).await.unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ssh_host_with_an_unknown_key_is_refused() {
    const SERVER: &str = "/usr/sbin/sshd";
    let Some(node) = Node::new() else { return };
    if !test_machine::has_program("git") || !std::path::Path::new(SERVER).exists() {
        return test_machine::missing("needs git and openssh-server");
    }
    let dir = tempfile::tempdir().unwrap();
    // sshd refuses to start without its privilege separation directory.
    shell(dir.path(), "mkdir -p /run/sshd; ssh-keygen -q -t ed25519 -N '' -f key");
    let key = dir.path().join("key");
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let text = format!("FROM scratch\nADD ssh://git@{}/r.git /", listener.local_addr().unwrap());
    let mut server = JoinSet::new();
    server.spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let socket = OwnedFd::from(stream.into_std().unwrap());
            let mut sshd = tokio::process::Command::new(SERVER);
            sshd.args(["-i", "-f", "/dev/null", "-h"]).arg(&key).kill_on_drop(true);
            sshd.stdin(socket.try_clone().unwrap()).stdout(socket);
            sshd.spawn().unwrap().wait().await.unwrap();
        }
    });
    let error = node.build(with_host_network(&text), &CaseClient::default()).await.unwrap_err();
    for expected in ["Host key verification failed", "/etc/ssh/ssh_known_hosts"] {
        assert!(error.contains(expected), "{error}");
    }
}
