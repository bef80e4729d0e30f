//! Downloads and git repositories, from a web server of the test. Expected files are written as
//! `PATH MODE UID:GID TEXT`.

use std::net::Ipv4Addr;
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
            let head = format!(
                "HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n",
                body.len()
            );
            drop(stream.write_all(&[head.as_bytes(), &body].concat()).await);
        });
    }
}

/// A request with the host's network, without which a build cannot reach loopback.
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
    let mut downloads = with_host_network(&text);
    downloads.contexts.insert("named".to_owned(), NamedContext::Url(format!("{url}/c.tgz")));
    let image = node.build(downloads.clone(), &client).await.unwrap();
    let expected = ["d/moved 644 7:7 a", "d/p 644 7:7 p", "named 644 0:0 f", "pinned 600 0:0 a"];
    assert_eq!(node.files(image), expected);
    let shown = format!("{:?} {:?}", node.images.parts(image), client.steps.lock());
    assert!(!shown.contains("hidden"), "the password is not shown: {shown}");
    let layer = node.images.layers(&image).unwrap().pop().unwrap();
    assert_eq!(shell(&layer, "stat -c %Y pinned"), "1445412480", "the time of Last-Modified");
    assert_eq!(node.build(downloads.clone(), &client).await, Ok(image), "the ID is the same");
    // After a change on the server, only the download with a checksum stays cached.
    shell(server.files.path(), "echo b >a.txt");
    let files = node.files(node.build(downloads, &client).await.unwrap());
    assert_eq!([&files[0], &files[3]], ["d/moved 644 7:7 b", "pinned 600 0:0 a"]);

    let context = BuildRequest {
        context: ContextSource::Url(format!("{url}/c.tgz")),
        ..with_host_network("")
    };
    assert_eq!(node.files(node.build(context, &client).await.unwrap()), ["x/f 644 0:0 f"]);

    for (request, expected) in [
        (
            with_host_network(&format!("FROM scratch\nADD {url}/private/p /")),
            "invalid response status 404",
        ),
        (
            with_host_network(&format!("FROM scratch\nADD --checksum={digest} {url}/c.tgz /")),
            "digest mismatch",
        ),
        (request(&format!("FROM scratch\nADD {url}/a.txt /")), "only builds with `--network host`"),
    ] {
        let error = node.build(request, &client).await.unwrap_err();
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
    let script = "git init -q -b main work; cd work; git config user.name a; git config user.email a@example.com
        mkdir sub; echo 1 >sub/f; ln -s .. out; printf 'FROM scratch\\nCOPY sub /x' >Dockerfile
        git add .; git commit -qm 1; git tag v1; echo 2 >sub/f; git commit -qam 2
        git clone -q --bare . ../private/r.git; git -C ../private/r.git update-server-info; git rev-parse v1";
    let first_commit = shell(server.files.path(), script);
    let url = format!("{}/private/r.git", server.url.replace("//", "//user:hidden@"));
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
    assert_eq!(shell(node.dir.path(), "grep -rl user:hidden images builds/steps.json || true"), "");
    let context =
        BuildRequest { context: ContextSource::Url(url.clone()), ..with_host_network("") };
    assert_eq!(node.files(node.build(context, &client).await.unwrap()), ["x/f 644 0:0 2"]);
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
