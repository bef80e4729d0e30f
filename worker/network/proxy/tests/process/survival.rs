//! Privileges, ports, crashes and upgrades. `node!()` routes `a.test` and, with TLS, `s.test` to
//! task 1, whose responses end with the word "bytes".

use std::cell::Cell;
use std::net::TcpListener;

use futures::future::join_all;
use rustix::process::Signal;
use test_machine::until;

use crate::client::{
    assert_echoes, assert_has, connect, get, open_websocket, read_all, read_until, send, text_body,
    write,
};
use crate::node::{PROGRAM, task};

const POST_REQUEST: &str = "POST / HTTP/1.1\nhost: a.test\ncontent-length: 1\n\nx";

#[tokio::test]
async fn no_thread_has_privileges() {
    let node = node!();
    for thread in std::fs::read_dir(format!("/proc/{}/task", node.pids()[0])).unwrap() {
        let status = std::fs::read_to_string(thread.unwrap().path().join("status")).unwrap();
        for line in [
            "Uid:\t65087\t65087\t65087", // The ID that is reserved for the proxy.
            "Gid:\t65087",
            "CapPrm:\t0000000000000000",
            "NoNewPrivs:\t1",
        ] {
            assert_has(&status, line);
        }
    }
}

#[tokio::test]
async fn taken_port_is_reported_and_retried() {
    let mut node = node!();
    let other = TcpListener::bind("127.0.0.1:444").unwrap();
    node.table.https_port = 444;
    node.apply().await;
    assert_eq!(node.proxy.status().await.unwrap().taken_ports, [444]);
    assert_has(&get("/", "").await, "1.1 200");
    drop(other);
    until("the retry", async || node.tls_handshake(&rustls::version::TLS13).await.is_ok()).await;
}

#[tokio::test]
async fn process_outlives_the_daemon_until_it_is_unwanted() {
    let mut node = node!();
    let pids = node.pids();
    // The running process stays, even if the new daemon's program is missing or fails.
    for program in [PROGRAM, "/missing", "/bin/false"] {
        node.restart_daemon(program).await;
        assert_has(&get("/", "").await, "1.1 200");
        node.apply().await;
        node.http2().await; // The handshake fails if the process has lost its keys.
        assert_eq!(node.pids(), pids);
    }
    // A new daemon that needs no proxy ends the process. A call times out until that is done.
    node.restart_daemon(PROGRAM).await;
    until("the process to end", async || node.proxy.set_table(None).await.is_ok()).await;
    until("a free port", async || TcpListener::bind("0.0.0.0:80").is_ok()).await;
    assert!(node.pids().is_empty() && node.proxy.status().await.is_none());
}

#[tokio::test]
async fn crash_under_load_refuses_no_connection() {
    let mut node = node!();
    node.restart_daemon(PROGRAM).await; // The daemon must have fetched sockets and keys back.
    node.apply().await;
    let load = join_all((0..4).map(async |client| {
        let mut failures = 0;
        for round in 0..100 {
            if (client, round) == (0, 20) {
                node.signal(Signal::KILL);
            }
            failures += u32::from(!get("/", "").await.contains("1.1 200"));
        }
        failures
    }));
    // Only requests that the process had accepted can fail: at most one per client.
    assert!(load.await.iter().all(|&failures| failures <= 1));
    node.http2().await; // The new process has received the keys.
}

#[tokio::test]
async fn stopped_process_is_replaced() {
    let node = node!();
    node.signal(Signal::STOP);
    // The process does not respond to this call, which makes the daemon replace it.
    until("an error", async || node.proxy.set_table(Some(node.table.clone())).await.is_err()).await;
    assert_has(&get("/", "").await, "1.1 200");
}

#[tokio::test]
async fn upgrade_under_load_fails_no_request() {
    let mut node = node!();
    let new_program = node.dir.path().join("next");
    // An appended byte changes the checksum of the program, which makes it another release.
    std::fs::write(&new_program, [std::fs::read(PROGRAM).unwrap(), vec![0]].concat()).unwrap();
    let old_pid = node.pids()[0];
    let is_done = Cell::new(false);
    // Three kinds of connections to the old process.
    let mut socket = open_websocket().await;
    let mut idle = send(POST_REQUEST).await;
    let mut http2 = node.http2().await;
    read_until(&mut idle, "bytes").await;
    http2
        .send_request(http::Request::get("https://s.test/").body(text_body("")).unwrap())
        .await
        .unwrap();
    let load = join_all((0..4).map(async |_| {
        let mut stream = connect().await;
        while !is_done.get() {
            write(&mut stream, POST_REQUEST).await;
            let response = read_until(&mut stream, "bytes").await;
            assert_has(&response, "1.1 200");
            if response.contains("connection: close") {
                stream = connect().await;
            }
        }
    }));
    let upgrade = async {
        node.restart_daemon(new_program).await;
        node.apply().await;
        node.change(|service| service.tasks = vec![task(2)]).await;
        // The old process still receives new tables, and serves its open connections.
        write(&mut idle, POST_REQUEST).await;
        assert_has(&read_all(&mut idle).await, "task: 2");
        until("GOAWAY", async || http2.is_closed()).await;
        assert_echoes(&mut socket).await;
        drop((socket, idle));
        until("the old process to end", async || !node.pids().contains(&old_pid)).await;
        is_done.set(true);
    };
    tokio::join!(load, upgrade);
    node.http2().await; // The new process has received the keys.
}

#[tokio::test]
async fn failed_requests_name_their_task_and_outlast_a_crash_and_an_upgrade() {
    let mut node = node!();
    let failures = async |node: &crate::node::Node| {
        let entries = node.proxy.read_whole_log().await.unwrap().entries.into_iter();
        let failed = entries.filter(|entry| entry.status >= 500);
        Vec::from_iter(
            failed.map(|entry| format!("{} {} {}", entry.path, entry.status, entry.task)),
        )
    };
    get("/fail?1", "").await;
    assert_eq!(node.stable_counts().await.failures_by_task, [("t1".to_owned(), 1)].into());
    assert_eq!(failures(&node).await, ["/fail 500 web.1"]);
    let old_pids = node.pids();
    node.signal(Signal::KILL);
    until("a new process", async || node.pids().iter().any(|pid| !old_pids.contains(pid))).await;
    node.apply().await;
    until("the file", async || node.dir.path().join("proxy.requests").exists()).await;

    let new_program = node.dir.path().join("next");
    std::fs::write(&new_program, [std::fs::read(PROGRAM).unwrap(), vec![0]].concat()).unwrap();
    node.restart_daemon(new_program).await;
    get("/close?1", "").await; // The new daemon does not know the old process yet.
    let old_pids = node.pids();
    node.apply().await;
    until("the upgrade", async || !node.pids().iter().any(|pid| old_pids.contains(pid))).await;
    assert_eq!(failures(&node).await, ["/fail 500 web.1", "/close 502 web.1"]);
}
