//! Clients and tasks that break the rules.
//! `node!()` routes `a.test` and, with TLS, `s.test` to task 1; `change` edits the first service.
//! `get` takes `[HOST]/PATH` and further headers. A response shows the request and ends in "bytes".

use test_machine::{short_or_long, until};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};

use crate::client::{assert_has, exchange, get, read_all, read_until, send, write};

/// Index of the 5xx class in the counts of responses.
const SERVER_ERRORS: usize = 4;

#[tokio::test]
async fn bad_framing_closes_the_connection() {
    let node = node!();
    for (rest, status) in [
        ("content-length: 1\ncontent-length: 2\n\nab", 400),
        ("content-length: +1\n\na", 400),
        ("content-length: 3\ntransfer-encoding: chunked\n\n0\n\n", 200),
        ("transfer-encoding: gzip, chunked\n\n0\n\n", 400),
        ("transfer-encoding : chunked\n\n0\n\n", 400),
        ("transfer-encoding: chunked\n\n1\na\nzz\n", 400),
        (&format!("x: {}\n\n", "x".repeat(500_000)), 431),
    ] {
        let response = exchange(&format!(
            "POST / HTTP/1.1\nhost: a.test\n{rest}GET / HTTP/1.1\nhost: a.test\n\n"
        ))
        .await;
        assert_has(&response, &format!("1.1 {status}"));
        // The pipelined GET request has no response.
        assert_eq!(response.matches("HTTP/1.1").count(), 1);
    }
    // An abandoned upload is not a server error either.
    drop(send("POST / HTTP/1.1\nhost: a.test\ncontent-length: 9\n\nabc").await);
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
        assert_has(
            &exchange(&format!("{line} HTTP/1.0\nhost: a.test\n\n")).await,
            &format!(" {status} "),
        );
    }
    assert_has(&get("/", "host: s.test\n").await, "1.1 400");
    assert_has(&get("other.test/", "").await, "1.1 404");
    assert!(node.tasks.connections.is_empty());
    assert_has(&exchange("GET http://a.test?q HTTP/1.0\n\n").await, "\n/?q {");
}

#[tokio::test]
async fn only_trusted_proxies_set_forwarding_headers() {
    let mut node = node!();
    let names = "x-forwarded-for x-forwarded-proto x-forwarded-host forwarded x-real-ip x_real_ip swarm-shadow";
    let forged = names.replace(' ', ": forged\n") + ": forged\n";
    for more in ["", "connection: upgrade, x-forwarded-for, host, hop\nupgrade: h2c\nhop: forged\n"]
    {
        let seen = get("/", &format!("{forged}{more}")).await;
        assert_has(&seen, "x-forwarded-for: 127.0.0.1");
        assert!(!seen.contains("forged") && !seen.contains("h2c"), "{seen}");
    }
    node.table.trusted_proxies.push("127.0.0.0/24".into());
    node.apply().await;
    let seen = get("/", &forged).await;
    assert_has(&seen, "x-forwarded-for: forged, 127.0.0.1");
    // `x_real_ip` and `swarm-shadow` are removed even from the requests of trusted proxies.
    assert_eq!(seen.matches("forged").count(), 5);
}

#[tokio::test]
async fn slow_handshakes_and_headers_are_closed() {
    let _node = node!();
    let mut reused = send("GET / HTTP/1.1\nhost: a.test\n\n").await;
    read_until(&mut reused, "bytes").await;
    write(&mut reused, "GET /").await;
    let handshake = TcpStream::connect("127.0.0.1:443").await.unwrap();
    let slow =
        [reused, handshake, send("GET / HTTP/1.1\n").await, send("PRI * HTTP/2.0\n\nSM\n\n").await];
    assert_has(&get("/", "").await, "1.1 200");
    for mut stream in slow {
        read_all(&mut stream).await; // Fails unless the proxy closes the connection in time.
    }
}

#[tokio::test]
async fn floods_of_resets_and_handshakes_leave_nothing() {
    let node = node!();
    let frame = |kind, flags, id: u32, body: &[u8]| {
        [&[0, 0, body.len() as u8, kind, flags][..], &id.to_be_bytes(), body].concat()
    };
    // HTTP/2 frames: SETTINGS (4), then for each stream a GET in HEADERS (1) and RST_STREAM (3).
    let mut resets = frame(4, 0, 0, &[]);
    for id in (1..2000).step_by(2) {
        resets.extend(frame(1, 5, id, b"\x82\x86\x84\x01\x06a.test"));
        resets.extend(frame(3, 0, id, &[0, 0, 0, 8]));
    }
    for _ in 0..short_or_long(100, 3000) {
        let mut stream = send("PRI * HTTP/2.0\n\nSM\n\n").await;
        // The proxy may close it early.
        let _ = stream.write_all(&resets).await;
        node.tls(&rustls::version::TLS13).await.unwrap();
        assert_has(&get("/", "").await, "1.1 200");
    }
    until("no connection", async || node.proxy.status().await.unwrap().connections == 0).await;
    assert_eq!(node.stable_counts().await.responses[SERVER_ERRORS], 0);
}

#[tokio::test]
async fn broken_tasks_cause_gateway_errors() {
    let mut node = node!();
    let listener = TcpListener::bind("127.0.1.1:9").await.unwrap();
    node.change(|service| service.routes[0].port = 9).await;
    let answer = async |text| {
        let mut stream = listener.accept().await.unwrap().0;
        read_until(&mut stream, "\r\n\r\n").await;
        write(&mut stream, text).await;
    };
    for text in [
        "",
        "garbage\n\n",
        "HTTP/1.1 101 OK\nupgrade: h2c\n\n",
        "HTTP/1.1 200 OK\ncontent-length: 1, 2\n\n",
    ] {
        assert_has(&tokio::join!(get("/", ""), answer(text)).0, "1.1 502");
    }
    let truncated = answer("HTTP/1.1 200 OK\ntransfer-encoding: chunked\n\n1\na\n");
    // A truncated response must not reach the client with the final chunk.
    assert!(!tokio::join!(get("/", ""), truncated).0.ends_with("\n0\r\n\r\n"));
    node.change(|service| service.routes[0].timeout_ms = 50).await;
    assert_has(&get("/", "").await, "1.1 504");
    assert_eq!(node.stable_counts().await.responses[SERVER_ERRORS], 5, "four 502, one 504");
}
