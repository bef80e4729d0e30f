//! The needs of real applications and their clients.
//! `node!()` routes `a.test` and, with TLS, `s.test` to task 1; `change` edits the first service.
//! Requests are text with `\n` for CRLF. A task responds like `/path {HEADERS} 2 bytes`.

use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};

use crate::client::{assert_has, connect, get, header, read_all, read_until, send, write};
use crate::node::{service, task};

#[tokio::test]
async fn login_of_a_connection_stays_with_its_client() {
    let mut node = node!();
    node.table.trusted_proxies.push("127.0.0.1/32".into()); // It may name other visitors.
    node.change(|service| service.tasks.push(task(3))).await; // A wrong task can be selected.
    // The proxy's source port as the task sees it, which identifies their connection.
    let source_port = async |client: &mut TcpStream, headers: &str| {
        write(client, &format!("GET / HTTP/1.1\nhost: a.test\n{headers}\n")).await;
        header(&read_until(client, "bytes").await, "peer").unwrap().to_owned()
    };
    // These schemes authenticate a connection, which no other client or visitor may then use.
    for scheme in ["NTLM", "negotiate"] {
        let mut user = connect().await;
        let login_port = source_port(&mut user, &format!("authorization: {scheme} abc\n")).await;
        for _ in 0..10 {
            assert_ne!(source_port(&mut connect().await, "").await, login_port);
            assert_ne!(source_port(&mut user, "x-forwarded-for: 192.0.2.7\n").await, login_port);
            assert_eq!(source_port(&mut user, "").await, login_port);
        }
    }
}

#[tokio::test]
async fn task_decides_about_an_upload() {
    let mut node = node!();
    let head = "PUT / HTTP/1.1\nhost: a.test\nexpect: 100-continue\ncontent-length: 2\n\n";
    let mut client = send(head).await;
    assert_has(&read_until(&mut client, "\r\n\r\n").await, "1.1 100");
    write(&mut client, "hi").await;
    assert_has(&read_until(&mut client, "bytes").await, " 2 bytes");

    // A task that refuses the upload: the client gets the 413 instead of `100 Continue`.
    let listener = TcpListener::bind("127.0.1.1:9").await.unwrap(); // The address of task 1.
    node.change(|service| service.routes[0].port = 9).await;
    let refuse = async || {
        let mut stream = listener.accept().await.unwrap().0;
        read_until(&mut stream, "\n").await;
        write(&mut stream, "HTTP/1.1 413 No\ncontent-length: 3\n\nend").await;
    };
    let mut client = send(head).await;
    let (response, ()) = tokio::join!(read_until(&mut client, "end"), refuse());
    assert!(response.starts_with("HTTP/1.1 413"), "{response}");

    // The 413 also wins the race with a large body, whose line ends satisfy `refuse` at any point.
    let body = vec![b'\n'; 8 << 20];
    let large = format!("PUT / HTTP/1.1\nhost: a.test\ncontent-length: {}\n\n", body.len());
    for _ in 0..20 {
        let mut client = send(&large).await;
        let (mut reader, mut writer) = client.split();
        let (response, ..) =
            tokio::join!(read_until(&mut reader, "end"), refuse(), writer.write_all(&body));
        assert_has(&response, "1.1 413");
    }
}

#[tokio::test]
async fn client_that_closes_its_sending_side_gets_its_response() {
    let _node = node!();
    for request in [
        "POST http://a.test/ HTTP/1.0\n\n",
        "POST http://a.test/ HTTP/1.1\nconnection: close\ncontent-length: 2\n\nhi",
    ] {
        let mut client = send(request).await;
        client.shutdown().await.unwrap();
        assert_has(&read_all(&mut client).await, " 200 OK");
    }
}

#[tokio::test]
async fn task_learns_the_prefix_and_the_port() {
    let mut node = node!();
    node.table.services.push(service("a.test", "/app", 2));
    node.table.services.last_mut().unwrap().routes[0].strip = true;
    node.apply().await;
    let response = get("a.test:8000/app/./x", "x-forwarded-prefix: /forged\n").await;
    assert_has(&response, "\n/./x {"); // The body starts with the path that the task received.
    for line in ["x-forwarded-prefix: /app", "x-forwarded-port: 8000", "x-real-ip: 127.0.0.1"] {
        assert_has(&response, line);
    }
    assert!(!get("/", "").await.contains("prefix"));
}

#[tokio::test]
async fn route_for_challenges_overrides_the_answer_of_the_proxy() {
    let mut node = node!();
    node.table.services.push(service("s.test", "/.well-known/acme-challenge", 2));
    node.apply().await;
    let target = "s.test/.well-known/acme-challenge/a";
    assert_has(&get(target, "").await, "task: 2");
    node.table.services.last_mut().unwrap().tasks.clear();
    node.apply().await;
    // Without a task, the proxy answers with the token and the test node's thumbprint, `print`.
    assert_has(&get(target, "").await, "\na.print");
}

#[tokio::test]
async fn server_with_one_thread_gets_each_request_and_a_whole_upload() {
    let mut node = node!();
    let listener = TcpListener::bind("127.0.1.1:9").await.unwrap();
    node.change(|service| service.routes[0].port = 9).await;
    let answer = "HTTP/1.1 200 OK\ncontent-length: 3\n\nend";
    let mut client = send("GET / HTTP/1.1\nhost: a.test\n\n").await;
    let mut first = listener.accept().await.unwrap().0;
    read_until(&mut first, "\r\n\r\n").await;
    write(&mut first, answer).await;
    read_until(&mut client, "end").await;

    // The server only accepts the connection of the upload when the idle one has ended.
    write(&mut client, "PUT / HTTP/1.1\nhost: a.test\ncontent-length: 9\n\nearly").await;
    let mut second = match read_until(&mut first, "early").await.as_str() {
        "" => listener.accept().await.unwrap().0,
        _ => first,
    };
    write(&mut second, answer).await;
    assert_has(&read_until(&mut client, "end").await, "1.1 200");
    write(&mut client, "late").await;
    assert_has(&read_until(&mut second, "late").await, "late");
}

#[tokio::test]
async fn route_reaches_a_task_with_tls_or_names_the_option() {
    let mut node = node!();
    // The proxy's own port for HTTPS serves as the task.
    node.change(|service| service.routes[0].port = 443).await;
    assert_has(&get("/", "").await, "needs the option protocol=https");
    let mut inner = service("s.test", "/inner", 1);
    inner.routes[0] =
        proxy_client::Route { port: 443, https: true, strip: true, ..inner.routes[0].clone() };
    node.table.services.push(inner);
    node.apply().await;
    for _ in 0..3 {
        let mut client = node.handshake(&rustls::version::TLS13, |_| {}, b"").await.unwrap();
        let request = "PUT /inner/x HTTP/1.1\r\nhost: s.test\r\ncontent-length: 2\r\n\r\nhi";
        client.write_all(request.as_bytes()).await.unwrap();
        assert_has(&read_until(&mut client, "bytes").await, " 2 bytes");
    }
}

#[tokio::test]
async fn port_refuses_connections_until_the_keys_have_arrived() {
    let mut node = node!();
    node.proxy.set_table(None).await.unwrap();
    node.restart_daemon(crate::node::PROGRAM).await;
    node.apply().await;
    assert!(TcpStream::connect("127.0.0.1:443").await.is_err());
    assert_has(&get("/", "").await, "1.1 200");
    assert_has(&get("/.well-known/swarm-health", "").await, "1.1 503");
    node.proxy.set_keys(node.keys.clone()).await;
    node.apply().await;
    node.tls_handshake(&rustls::version::TLS13).await.unwrap();
    assert_has(&get("/.well-known/swarm-health", "").await, "1.1 200");
}
