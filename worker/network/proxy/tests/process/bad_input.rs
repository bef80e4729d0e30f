//! Clients and tasks that break the rules.
//! `node!()` routes `a.test` and, with TLS, `s.test` to task 1; `change` edits the first service.
//! Requests are text with `\n` for CRLF. A task responds like `/path {HEADERS} 2 bytes`.

use test_machine::{short_or_long, until, with_timeout};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};

use crate::client::{assert_has, exchange, get, read_all, read_until, send, write};

/// Index of the 5xx class in the counts of responses.
const SERVER_ERRORS: usize = 4;

const HTTP2_PREFACE: &str = "PRI * HTTP/2.0\n\nSM\n\n";

#[tokio::test]
async fn bad_framing_closes_the_connection() {
    let node = node!();
    for (request_end, status) in [
        ("content-length: 1\ncontent-length: 2\n\nab", 400),
        ("content-length: +1\n\na", 400),
        ("content-length: 3\ntransfer-encoding: chunked\n\n0\n\n", 200), // `chunked` wins.
        ("transfer-encoding: gzip, chunked\n\n0\n\n", 400),
        ("transfer-encoding : chunked\n\n0\n\n", 400),
        ("transfer-encoding: chunked\n\n1\na\nzz\n", 400),
        (&format!("x: {}\n\n", "x".repeat(500_000)), 431),
    ] {
        let response = exchange(&format!(
            "POST / HTTP/1.1\nhost: a.test\n{request_end}GET / HTTP/1.1\nhost: a.test\n\n"
        ))
        .await;
        assert_has(&response, &format!("1.1 {status}"));
        // The pipelined GET request has no response.
        assert_eq!(response.matches("HTTP/1.1").count(), 1);
    }
    // An abandoned upload is not a server error either.
    drop(send("POST / HTTP/1.1\nhost: a.test\ncontent-length: 9\n\nabc").await);
    // The limit for all headers is 64 KiB.
    assert_has(&get("/", &format!("x: {}\n", "x".repeat(66_000))).await, "1.1 431");
    assert_has(&get("/", &format!("x: {}\n", "x".repeat(60_000))).await, "1.1 200");
    assert_eq!(node.stable_counts().await.responses[SERVER_ERRORS], 0);
}

#[tokio::test]
async fn ambiguous_targets_reach_no_task() {
    let node = node!();
    for (line, status) in [
        ("GET http://s.test/", 400),
        ("GET http://s.test@a.test/", 400),
        ("GET /%2e%2e/", 400),
        ("OPTIONS *", 400),
        ("GET a.test", 400),
        ("CONNECT a.test:80", 405),
    ] {
        let response = exchange(&format!("{line} HTTP/1.0\nhost: a.test\n\n")).await;
        assert_has(&response, &format!(" {status} "));
    }
    assert_has(&get("/", "host: s.test\n").await, "1.1 400"); // A second `host` header.
    assert_has(&get("other.test/", "").await, "1.1 404");
    assert!(node.tasks.connections.is_empty());
    // A missing path is not ambiguous: the task receives `/?q`.
    assert_has(&exchange("GET http://a.test?q HTTP/1.0\n\n").await, "\n/?q {");
}

#[tokio::test]
async fn only_trusted_proxies_set_forwarding_headers() {
    let mut node = node!();
    let forwarding =
        ["x-forwarded-for", "x-forwarded-proto", "x-forwarded-host", "forwarded", "x-real-ip"];
    let names = forwarding.iter().chain(&["x_real_ip", "swarm-shadow"]);
    let forged = names.map(|name| format!("{name}: forged\n")).collect::<Vec<_>>().concat();
    let hop_by_hop = "connection: upgrade, x-forwarded-for, host, hop\nupgrade: h2c\nhop: forged\n";
    for further in ["", hop_by_hop] {
        let seen = get("/", &format!("{forged}{further}")).await;
        assert_has(&seen, "x-forwarded-for: 127.0.0.1");
        assert!(!seen.contains("forged") && !seen.contains("h2c"), "{seen}");
    }
    node.table.trusted_proxies.push("127.0.0.0/24".into());
    node.apply().await;
    let seen = get("/", &forged).await;
    assert_has(&seen, "x-forwarded-for: forged, 127.0.0.1");
    // `x_real_ip` and `swarm-shadow` are removed even from the requests of trusted proxies.
    assert_eq!(seen.matches("forged").count(), forwarding.len());
}

#[tokio::test]
async fn slow_handshakes_and_headers_are_closed() {
    let _node = node!();
    let mut reused = send("GET / HTTP/1.1\nhost: a.test\n\n").await;
    read_until(&mut reused, "bytes").await;
    write(&mut reused, "GET /").await;
    let handshake = TcpStream::connect("127.0.0.1:443").await.unwrap();
    let headers = send("GET / HTTP/1.1\n").await;
    let http2 = send(HTTP2_PREFACE).await;
    assert_has(&get("/", "").await, "1.1 200");
    for mut stream in [reused, handshake, headers, http2] {
        read_all(&mut stream).await; // Fails unless the proxy closes the connection in time.
    }
}

#[tokio::test]
async fn floods_of_resets_and_handshakes_leave_nothing() {
    let node = node!();
    let frame = |kind, flags, id: u32, body: &[u8]| {
        [&[0, 0, body.len() as u8, kind, flags][..], &id.to_be_bytes(), body].concat()
    };
    // SETTINGS (4). Then for each stream, whose IDs are odd: HEADERS (1) with the flags END_STREAM
    // and END_HEADERS (5) and a GET in HPACK, and RST_STREAM (3) with the error CANCEL (8).
    let mut resets = frame(4, 0, 0, &[]);
    for id in (1..2000).step_by(2) {
        resets.extend(frame(1, 5, id, b"\x82\x86\x84\x01\x06a.test"));
        resets.extend(frame(3, 0, id, &[0, 0, 0, 8]));
    }
    for _ in 0..short_or_long(100, 3000) {
        let mut stream = send(HTTP2_PREFACE).await;
        let _ = stream.write_all(&resets).await; // The proxy may close it early.
        node.tls_handshake(&rustls::version::TLS13).await.unwrap();
        assert_has(&get("/", "").await, "1.1 200");
    }
    until("no connection", async || node.proxy.status().await.unwrap().connections == 0).await;
    assert_eq!(node.stable_counts().await.responses[SERVER_ERRORS], 0);
}

#[tokio::test]
async fn broken_tasks_cause_gateway_errors() {
    let mut node = node!();
    let listener = TcpListener::bind("127.0.1.1:9").await.unwrap(); // The address of task 1.
    node.change(|service| service.routes[0].port = 9).await;
    let answer = async |text| {
        let (mut stream, _) = listener.accept().await.unwrap();
        read_until(&mut stream, "\r\n\r\n").await;
        write(&mut stream, text).await;
    };
    // After one valid answer, the proxy no longer asks whether the port expects TLS.
    let valid = answer("HTTP/1.1 204 OK\nconnection: close\n\n");
    assert_has(&tokio::join!(get("/", ""), valid).0, "1.1 204");
    for text in [
        "",
        "garbage\n\n",
        "HTTP/1.1 101 OK\nupgrade: h2c\n\n",
        "HTTP/1.1 200 OK\ncontent-length: 1, 2\n\n",
    ] {
        let (response, ()) = tokio::join!(get("/", ""), answer(text));
        assert_has(&response, "1.1 502");
    }
    let truncated = answer("HTTP/1.1 200 OK\ntransfer-encoding: chunked\n\n1\na\n");
    let (response, ()) = tokio::join!(get("/", ""), truncated);
    assert!(!response.ends_with("\n0\r\n\r\n"), "a truncated response has no final chunk");
    node.change(|service| service.routes[0].timeout_ms = 50).await;
    assert_has(&get("/", "").await, "1.1 504"); // The listener no longer answers.
    assert_eq!(node.stable_counts().await.responses[SERVER_ERRORS], 5, "four 502, one 504");
}

#[tokio::test]
async fn task_that_closes_connections_without_notice_loses_no_request() {
    let mut node = node!();
    let listener = TcpListener::bind("127.0.1.1:9").await.unwrap(); // The address of task 1.
    node.change(|service| service.routes[0].port = 9).await;
    for _ in 0..10 {
        let answer = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            read_until(&mut stream, "hi").await;
            write(&mut stream, "HTTP/1.1 200 OK\ncontent-length: 0\n\n").await;
            // The task is slow to close the connection, and reads nothing further.
            node.tasks.connections.spawn(async move {
                tokio::time::sleep(std::time::Duration::from_millis(50)).await;
                drop(stream);
            });
        };
        let post = async {
            let request = "POST / HTTP/1.0\nhost: a.test\ncontent-length: 2\n\nhi";
            assert_has(&exchange(request).await, " 200 OK");
        };
        tokio::join!(post, answer);
    }
}

#[tokio::test]
async fn bytes_after_a_response_reach_no_other_visitor() {
    let mut node = node!();
    let listener = TcpListener::bind("127.0.1.1:9").await.unwrap(); // The address of task 1.
    node.change(|service| service.routes[0].port = 9).await;
    let surplus = "HTTP/1.1 200 OK\ncontent-length: 7\n\nsurplus";
    let mut open_streams = Vec::new();
    for (at_once, later) in [(surplus, ""), ("", surplus), ("", "")] {
        let answer = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            read_until(&mut stream, "\r\n\r\n").await;
            write(&mut stream, &format!("HTTP/1.1 200 OK\ncontent-length: 3\n\nown{at_once}"))
                .await;
            stream
        };
        let (response, mut stream) = tokio::join!(get("/", ""), with_timeout(answer));
        assert!(response.ends_with("\nown"), "{response}");
        if !later.is_empty() {
            write(&mut stream, later).await;
            read_all(&mut stream).await; // Fails unless the proxy closes the idle connection.
        }
        open_streams.push(stream);
    }
}
