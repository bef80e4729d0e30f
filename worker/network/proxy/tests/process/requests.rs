//! Routing, balancing, TLS and trials (canary deployments, whose new version is task 2).
//! `responses` counts the classes 1xx to 5xx, and an equal `peer` means a reused connection. Task N
//! never answers `/hang?N`, and closes the connection at `/close?N`.
//! `node!()` routes `a.test` and, with TLS, `s.test` to task 1; `change` edits the first service.
//! Requests are text with `\n` for CRLF. A task responds like `/path {HEADERS} 2 bytes`.

use std::sync::atomic::Ordering::SeqCst;

use http::Request;
use http_body_util::BodyExt;
use proxy_client::{Certificate, Keys, Match, Trial};
use rustls::version::TLS12;
use test_machine::until;

use crate::client::{assert_has, exchange, get, header, read_until, send, text_body};
use crate::node::{service, task};

#[tokio::test]
async fn changes_keep_pools_and_counters() {
    let mut node = node!();
    let first = get("/api", "").await;
    node.table.services.push(service("a.test", "/api", 2));
    node.table.services[2].routes[0].strip = true;
    node.change(|service| service.name = "new".into()).await;
    assert_has(&get("/api?q", "").await, "\n/?q {");
    assert_has(&get("/api/x", "").await, "task: 2");
    assert_eq!(header(&get("/", "").await, "peer"), header(&first, "peer"));
    node.change(|service| service.tasks[0].task = "successor".into()).await;
    assert_ne!(header(&get("/", "").await, "peer"), header(&first, "peer"));
    node.change(|service| service.tasks.clear()).await;
    assert_has(&get("/", "").await, "1.1 503");
    assert_eq!(node.stable_counts().await.responses, [0, 3, 0, 0, 1]);
    until("idle connections to close", async || node.tasks.connections.len() <= 1).await;
}

#[tokio::test]
async fn ten_thousand_routes_and_certificates_fit() {
    let mut node = node!();
    for host in (0..10_000).map(|number| format!("{number}.test")) {
        node.table.services.push(service(&host, "", 3));
        let pem = node.keys.certificates[0].pem.clone();
        node.keys.certificates.push(Certificate { host, pem });
    }
    node.proxy.set_keys(node.keys.clone()).await;
    // A call waits for one second, and the change is also applied if it takes longer. `apply` would
    // poll the status, whose counters can take that long each time on a busy machine.
    let result = node.proxy.set_table(Some(node.table.clone())).await;
    assert!(matches!(result, Ok(()) | Err(proxy_client::Error::Timeout)), "{result:?}");
    until("the last route", async || get("9999.test/", "").await.contains("task: 3")).await;
    node.tls_handshake(&TLS12).await.unwrap();
}

#[tokio::test]
async fn only_harmless_requests_are_repeated() {
    let mut node = node!();
    let post = async |path| {
        exchange(&format!("POST {path} HTTP/1.0\nhost: a.test\ncontent-length: 2\n\nhi")).await
    };
    // Task 3 is unreachable, and task 1 closes the connection after receiving `/close?1`.
    node.namespace.ip("route add table local prohibit 127.0.1.3").unwrap();
    node.change(|service| service.tasks = vec![task(1), task(2), task(3)]).await;
    for _ in 0..30 {
        assert_has(&get("/close?1", "").await, "task: 2");
        assert_has(&post("/").await, " 2 bytes");
    }
    // A POST request that a task has received is not repeated.
    until("a failure", async || post("/close?1").await.contains(" 502 ")).await;
}

#[tokio::test]
async fn refusal_before_the_end_of_a_body_announces_the_close() {
    let mut node = node!();
    node.namespace.ip("route add table local prohibit 127.0.1.3").unwrap();
    node.change(|service| service.tasks = vec![task(3)]).await;
    for (host, status) in [("a.test", " 502 "), ("unknown.test", " 404 ")] {
        let answer =
            exchange(&format!("POST / HTTP/1.1\nhost: {host}\ncontent-length: 2\n\n")).await;
        assert_has(&answer, status);
        assert_eq!(header(&answer, "connection"), Some("close"), "{answer}");
    }
}

#[tokio::test]
async fn requests_leave_lost_nodes() {
    let mut node = node!();
    let (response, ()) = tokio::join!(get("/hang?1", ""), async {
        until("the request", async || node.tasks.hung.load(SeqCst) == 1).await;
        node.change(|service| service.tasks.push(task(2))).await;
        node.proxy.set_lost(vec!["n1".into()]).await;
    });
    assert_has(&response, "task: 2");
    for _ in 0..20 {
        assert_has(&get("/", "").await, "task: 2");
    }
    node.change(|service| service.tasks.truncate(1)).await;
    assert_has(&get("/", "").await, "task: 1");
}

#[tokio::test]
async fn requests_leave_silent_nodes_before_gossip_notices() {
    let mut node = node!();
    assert_has(&get("/", "").await, "task: 1");
    node.change(|service| service.tasks.push(task(2))).await;
    // Packets to task 1 vanish in a bridge without ports.
    node.namespace.ip("link add void type bridge").unwrap();
    node.namespace.ip("link set void up arp off").unwrap();
    node.namespace.set("net/ipv4/conf/void/route_localnet", "1").unwrap();
    node.namespace.ip("route add table local 127.0.1.1 dev void").unwrap();
    for _ in 0..30 {
        assert_has(&get("/", "").await, "task: 2");
    }
    node.change(|service| service.tasks.truncate(1)).await;
    node.proxy.set_lost(vec!["n1".into()]).await;
    assert_has(&get("/", "").await, "their nodes may be down");
}

/// A full listen queue or a lossy link drops the first packets, which are repeated after a second.
async fn request_with_lost_packets(tasks: &[u32]) {
    if !test_machine::has_package("nft", "nftables") {
        return;
    }
    let mut node = node!();
    node.change(|service| service.tasks = tasks.iter().copied().map(task).collect()).await;
    let lost = tasks.len() * 2;
    let rules = format!(
        "add table ip loss ; add chain ip loss in {{ type filter hook input priority 0 ; }} ; \
         add rule ip loss in tcp dport 8080 tcp flags syn numgen inc mod 100 < {lost} drop"
    );
    node.namespace.run("nft", &rules).unwrap();
    assert_has(&get("/", "").await, "1.1 200");
}

#[tokio::test]
async fn only_task_has_time_to_accept_the_connection() {
    request_with_lost_packets(&[1]).await;
}

#[tokio::test]
async fn last_task_has_time_to_accept_the_connection() {
    request_with_lost_packets(&[1, 3]).await;
}

#[tokio::test]
async fn https_serves_only_the_host_of_the_handshake() {
    let mut node = node!();
    let mut client = node.http2().await;
    let request = Request::get("https://s.test/").header("cookie", "a=1").header("cookie", "b=2");
    let response = client.send_request(request.body(text_body("hi")).unwrap()).await.unwrap();
    let seen = response.collect().await.unwrap().to_bytes();
    for part in ["cookie: a=1; b=2", " host: s.test", "proto: https", " 2 bytes"] {
        assert_has(&String::from_utf8_lossy(&seen).replace('{', " "), part);
    }
    let request = Request::get("https://a.test/").body(text_body("")).unwrap();
    assert_eq!(client.send_request(request).await.unwrap().status(), 421);
}

#[tokio::test]
async fn http_redirects_once_there_is_a_certificate() {
    let mut node = node!();
    assert_has(&get("s.test:80/x?y", "").await, "location: https://s.test/x?y");
    node.table.https_port = 8443;
    node.apply().await;
    assert_has(
        &get("s.test/", "").await,
        "308 Permanent Redirect\r\nlocation: https://s.test:8443/",
    );
    node.tls_handshake(&TLS12).await.unwrap();
    node.proxy.set_keys(Keys::default()).await;
    node.apply().await;
    assert_has(&get("s.test/", "").await, "1.1 503");
    assert!(node.tls_handshake(&TLS12).await.is_err());
}

#[tokio::test]
async fn challenges_are_answered_without_state() {
    let _node = node!();
    let challenge =
        async |host, token| get(&format!("{host}/.well-known/acme-challenge/{token}"), "").await;
    assert_has(&challenge("s.test", "a-_1").await, "\na-_1.print"); // Token and thumbprint.
    assert_has(&challenge("s.test", "a").await, "text/plain");
    assert_has(&challenge("s.test", "%3Cb").await, "1.1 404");
    assert_has(&challenge("a.test", "a").await, "task: 1");
}

#[tokio::test]
async fn cookie_and_matches_select_the_side() {
    let mut node = node!();
    let matches =
        [false, true].map(|is_cookie| Match { is_cookie, name: "Beta".into(), value: "1".into() });
    let trial = |share| Some(Trial { share, is_shadow: false, matches: matches.to_vec() });
    node.table.services[0].tasks.push(task(2));
    node.change(|service| service.trial = trial(30)).await;
    assert_has(&get("/", "cookie: swarm-trial=29\n").await, "task: 2");
    assert_has(&get("/", "cookie: swarm-trial=30\n").await, "task: 1");
    for _ in 0..20 {
        let first = get("/", "").await;
        assert_has(&first, "cache-control: private, max-age=9");
        let next = get("/", &format!("cookie: {}\n", header(&first, "set-cookie").unwrap())).await;
        assert_eq!(header(&first, "task"), header(&next, "task"));
        assert_eq!(header(&next, "set-cookie"), None);
    }
    // A failed candidate falls back to the stable side, and its failure is counted as 5xx.
    assert_has(&get("/close?2", "beta: 1\n").await, "task: 1");
    assert_eq!(node.candidate_counts().await.responses[4], 1);
    node.change(|service| service.tasks = vec![task(2)]).await;
    assert_has(&get("/", "cookie: swarm-trial=99\n").await, "task: 2");
    node.change(|service| service.trial = trial(0)).await;
    assert_has(&get("/", "").await, "1.1 503");
    assert_has(&get("/", "cookie: a=b; Beta=1\n").await, "task: 2");
}

#[tokio::test]
async fn shadow_copies_are_counted_and_limited() {
    let mut node = node!();
    node.table.services[0].tasks.push(task(2));
    node.change(|service| {
        service.trial = Some(Trial { share: 100, is_shadow: true, matches: vec![] })
    })
    .await;
    assert_has(&exchange("DELETE / HTTP/1.0\nhost: a.test\n\n").await, "task: 1");
    assert_has(&get("/close?2", "").await, "task: 1");
    until("the copy", async || node.candidate_counts().await.responses == [0, 0, 0, 0, 1]).await;
    for _ in 0..150 {
        assert_has(&get("/hang?2", "").await, "task: 1");
    }
    // The copy of `/close`, and the limit of 100 open copies.
    until("the copies", async || node.tasks.mirrored.load(SeqCst) == 101).await;
}

#[tokio::test]
async fn requests_that_hang_break_off_or_end_with_a_grpc_error_are_errors() {
    let mut node = node!();
    let await_errors = async |node: &crate::node::Node, count| {
        until("the error", async || node.stable_counts().await.other_errors == count).await;
    };
    let hanging = send("GET /hang?1 HTTP/1.1\nhost: a.test\n\n").await;
    until("the request", async || node.tasks.hung.load(SeqCst) == 1).await;
    drop(hanging);
    await_errors(&node, 1).await;
    assert_eq!(node.stable_counts().await.responses, [0, 0, 0, 1, 0], "it counts as 499");
    let mut stalled = send("GET /stall HTTP/1.1\nhost: a.test\n\n").await;
    read_until(&mut stalled, "part").await;
    drop(stalled);
    await_errors(&node, 2).await;
    get("/break", "").await; // The task ends the body early.
    await_errors(&node, 3).await;

    node.change(|service| service.routes[0].h2c = true).await;
    for path in ["/", "/grpc?0", "/grpc?13", "/refuse"] {
        assert_has(&get(path, "te: trailers\n").await, "1.1 200");
    }
    // Only `/grpc?13` and `/refuse` end with a gRPC error.
    assert_eq!(node.stable_counts().await.other_errors, 5);
}

#[tokio::test]
async fn task_keeps_its_own_port_and_protocol_of_a_route() {
    let mut node = node!();
    node.change(|service| {
        service.tasks[0].other_routes = service.routes.clone();
        service.routes[0].port = 1;
        service.routes[0].h2c = true;
    })
    .await;
    // Only HTTP/1.1 has a `Host` header, so the task was not reached with HTTP/2.
    assert_has(&get("/", "").await, "host: a.test");
}

#[tokio::test]
async fn access_log_has_responses_and_refusals_and_continues_in_a_new_process() {
    let node = node!();
    get("/cart?token=1", "").await;
    exchange("GET /a HTTP/1.1\nHost: unknown.test\nConnection: close\n\n").await;
    let page = node.proxy.read_log(proxy_client::LogPosition::default()).await.unwrap();
    let rows: Vec<_> = page
        .entries
        .iter()
        .map(|entry| (&*entry.host, &*entry.path, entry.status, entry.service.is_empty()))
        .collect();
    assert_eq!(rows, [("a.test", "/cart", 200, false), ("unknown.test", "/a", 404, true)]);

    let old_pids = node.pids();
    node.signal(rustix::process::Signal::KILL);
    until("a new process", async || node.pids().iter().any(|pid| !old_pids.contains(pid))).await;
    node.apply().await;
    get("/later", "").await;
    let page = node.proxy.read_log(page.end).await.unwrap();
    assert_eq!((page.missed, &*page.entries[0].path), (0, "/later"));
}
