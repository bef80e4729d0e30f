//! Redirects, passwords, lists of addresses, compression and error pages. `node!()` routes `a.test`
//! and, with TLS, `s.test` to task 1. `get` takes `[HOST]/PATH`.

use std::io::{Read as _, Write as _};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use proxy_client::{Certificate, FailureKind, Route};
use test_machine::with_timeout;

use crate::client::{assert_echoes, assert_has, get, header, read_until, send, text_body};
use crate::node::{Node, service};

/// The password of ben is `U*U`. Checking one of eve takes a quarter of a second.
const USERS: &str = "anna:pw\r\n\
                     ben:$2y$05$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW\r\n\
                     eve:$2y$12$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW\r\n";

fn login(credentials: &str) -> String {
    format!("authorization: Basic {}\n", BASE64_STANDARD.encode(credentials))
}

async fn set_file(node: &mut Node, name: &str, content: &str) {
    node.keys.certificates.retain(|file| file.host != name);
    node.keys.certificates.push(Certificate { host: name.into(), pem: content.into() });
    node.proxy.set_keys(node.keys.clone()).await;
    node.apply().await;
}

async fn add_route(node: &mut Node, host: &str, path: &str, change: impl FnOnce(&mut Route)) {
    let mut added = service(host, path, 1);
    change(&mut added.routes[0]);
    node.table.services.push(added);
    node.apply().await;
}

fn with_passwords(route: &mut Route) {
    route.passwords = Some("secret:staff".into());
}

#[tokio::test]
async fn redirect_takes_one_step_and_keeps_path_and_query() {
    let mut node = node!();
    for (host, target) in [("w.test", "s.test"), ("x.test", "a.test"), ("*.y.test", "w.y.test")] {
        add_route(&mut node, host, "", |route| route.redirect = Some(target.into())).await;
    }
    for (request, location) in [
        ("w.test//a?b=%20", "https://s.test//a?b=%20"),
        ("X.test.:80/", "http://a.test/"),
        ("x.test/ä", "http://a.test/ä"),
    ] {
        let response = get(request, "").await;
        assert_has(&response, "1.1 308");
        assert_eq!(header(&response, "location"), Some(location));
    }
    assert_has(&get("v.y.test/", "").await, "1.1 404"); // It would be a loop.
}

#[tokio::test]
async fn password_protects_all_spellings_and_fails_closed() {
    let mut node = node!();
    add_route(&mut node, "a.test", "/admin", with_passwords).await;
    assert_has(&get("/admin", &login("anna:pw")).await, "1.1 503");
    let counts = node.proxy.status().await.unwrap().routes;
    assert!(counts.iter().any(|route| route.last_failure() == FailureKind::MissingPasswords));
    set_file(&mut node, "secret:staff", "no list").await;
    assert_has(&get("/admin", &login("anna:pw")).await, "1.1 503");

    set_file(&mut node, "secret:staff", USERS).await;
    for path in ["/admin", "/admin/x", "/ADMIN", "/admin.json", "A.TEST.:80/admin"] {
        let challenge = "Basic realm=\"a.test/admin\", charset=\"UTF-8\"";
        assert_eq!(header(&get(path, "").await, "www-authenticate"), Some(challenge), "{path}");
        for user in ["anna:pw", "ben:U*U"] {
            let seen = get(path, &login(user)).await;
            assert!(seen.contains("1.1 200") && !seen.contains("authorization"), "{seen}");
        }
    }
    let twice = login("anna:pw").repeat(2);
    for wrong in [&login("anna:PW"), &login("ben:pw"), &twice, "authorization: Basic !\n"] {
        assert_has(&get("/admin", wrong).await, "1.1 401");
    }
    assert_has(&get("/%61dmin", "").await, "1.1 400");
    assert_has(&get("/admins", &login("x:y")).await, "authorization: Basic");

    // The process keeps the passwords for the next daemon, and forgets a login with its line.
    node.restart_daemon(crate::node::PROGRAM).await;
    node.apply().await;
    assert_has(&get("/admin", &login("ben:U*U")).await, "1.1 200");
    set_file(&mut node, "secret:staff", "anna:new").await;
    assert_has(&get("/admin", &login("ben:U*U")).await, "1.1 401");
}

#[tokio::test]
async fn protected_host_has_websockets_and_open_challenges() {
    let mut node = node!();
    set_file(&mut node, "secret:staff", USERS).await;
    node.table.services.iter_mut().for_each(|service| with_passwords(&mut service.routes[0]));
    node.apply().await;
    assert_has(&get("s.test/.well-known/acme-challenge/t", "").await, "t.print");
    assert_has(&get("s.test/", "").await, "1.1 308"); // No password travels over HTTP.
    let head = "GET /socket HTTP/1.1\nhost: a.test\nconnection: upgrade\nupgrade: websocket\n";
    let mut refused = send(&format!("{head}{}\n", login("ben:x"))).await;
    assert_has(&read_until(&mut refused, "wrong\n").await, "1.1 401");
    let mut stream = send(&format!("{head}{}\n", login("ben:U*U"))).await;
    assert_has(&read_until(&mut stream, "\r\n\r\n").await, "1.1 101");
    assert_echoes(&mut stream).await;
}

/// The flood keeps bcrypt busy for half a minute, so a request that waited for it would time out.
#[tokio::test]
async fn wrong_passwords_do_not_hold_up_other_routes() {
    let mut node = node!();
    set_file(&mut node, "secret:staff", USERS).await;
    add_route(&mut node, "flooded.test", "", with_passwords).await;
    add_route(&mut node, "other.test", "", with_passwords).await;
    let request = format!("GET / HTTP/1.1\nhost: flooded.test\n{}\n", login("eve:wrong"));
    let mut flood = vec![];
    for _ in 0..200 {
        flood.push(send(&request).await);
    }
    assert_has(&get("/", "").await, "1.1 200");
    assert_has(&get("flooded.test/", &login("anna:pw")).await, "1.1 200");
    let reads = flood.iter_mut().map(|stream| Box::pin(read_until(stream, "check\n")));
    assert_has(&futures::future::select_all(reads).await.0, "1.1 429");
    assert_has(&get("other.test/", &login("ben:U*U")).await, "1.1 200");
}

#[tokio::test]
async fn list_decides_by_the_address_of_the_visitor() {
    let mut node = node!();
    node.change(|service| service.routes[0].allow = vec!["192.0.2.0/24".into()]).await;
    let from = async |hops: &str| get("/", &format!("x-forwarded-for: {hops}\n")).await;
    assert_has(&from("192.0.2.7").await, "1.1 403");
    node.table.trusted_proxies = vec!["127.0.0.0/8".into()];
    node.change(|service| service.routes[0].allow.push("127.0.0.1/32".into())).await;
    for (hops, status) in [
        ("192.0.2.7", "1.1 200"),
        ("198.51.100.1, ::ffff:192.0.2.7, 127.0.0.2", "1.1 200"),
        ("192.0.2.7, 198.51.100.1", "1.1 403"),
        ("192.0.2.7, unknown", "1.1 403"),
        ("127.0.0.2", "1.1 403"),
    ] {
        assert_has(&from(hops).await, status);
    }
}

#[tokio::test]
async fn page_replaces_errors_of_the_proxy_and_announces_maintenance() {
    let mut node = node!();
    node.change(|service| {
        service.routes[0].error_page = Some("config:page".into());
        service.routes[0].is_in_maintenance = true;
    })
    .await;
    assert_has(&get("/", "").await, "down for maintenance");
    set_file(&mut node, "config:page", "<p>Soon").await;
    let assert_page = async |path: &str, status: &str| {
        let response = get(path, "").await;
        assert!(response.contains(status) && response.ends_with("\r\n<p>Soon"), "{response}");
        assert_eq!(header(&response, "content-type"), Some("text/html; charset=utf-8"));
    };
    assert_page("/", "1.1 503").await;
    node.change(|service| service.routes[0].allow = vec!["127.0.0.1/32".into()]).await;
    assert_has(&get("/", "").await, "1.1 200");
    assert_page("/close?1", "1.1 502").await;
    node.change(|service| service.tasks.clear()).await;
    assert_page("/", "1.1 503").await;
}

fn compressible(body: crate::client::Body) -> Request<crate::client::Body> {
    Request::post("https://s.test/text").header("accept-encoding", "gzip").body(body).unwrap()
}

#[tokio::test]
async fn text_is_compressed_whole_and_flushed_at_each_pause() {
    let mut node = node!();
    node.table.services[1].routes[0].compresses = true;
    node.apply().await;
    let mut client = node.http2().await;
    // Later responses reuse the compressor of the first.
    for lines in [1_000, 300_000, 1_000] {
        let text = Vec::from_iter((0..lines).map(|number: u32| number.to_string())).join("\n");
        let response = client.send_request(compressible(text_body(&text))).await.unwrap();
        for (name, value) in [
            ("content-encoding", "gzip"),
            ("vary", "Accept-Encoding"),
            ("etag", "\"1-swarm-gzip\""),
        ] {
            assert_eq!(response.headers()[name], value);
        }
        let body = response.into_body().collect().await.unwrap().to_bytes();
        let mut unpacked = String::new();
        flate2::read::GzDecoder::new(&body[..]).read_to_string(&mut unpacked).unwrap();
        assert!(unpacked == text && body.len() < text.len() * 2 / 3);
    }

    let (parts, receiver) = futures::channel::mpsc::unbounded();
    let responding = client.send_request(compressible(StreamBody::new(receiver).boxed()));
    let send_part = || parts.unbounded_send(Ok(Frame::data(Bytes::from("part")))).unwrap();
    send_part();
    let mut body = with_timeout(responding).await.unwrap().into_body();
    let mut decoder = flate2::write::GzDecoder::new(vec![]);
    for expected in ["part", "partpart"] {
        while decoder.get_ref().len() < expected.len() {
            let frame = with_timeout(body.frame()).await.unwrap().unwrap();
            decoder.write_all(&frame.into_data().unwrap()).unwrap();
            decoder.flush().unwrap();
        }
        assert_eq!(decoder.get_ref(), expected.as_bytes());
        send_part();
    }
}

#[tokio::test]
async fn tag_of_a_compressed_response_saves_and_revalidates() {
    let mut node = node!();
    node.change(|service| service.routes[0].compresses = true).await;
    assert_has(&get("/", "if-match: \"1-swarm-gzip\"\n").await, r"if-match: \1\,");
    let response = get("/text", "accept-encoding: gzip\nif-none-match: \"1-swarm-gzip\"\n").await;
    assert_has(&response, "1.1 304");
    assert_eq!(header(&response, "etag"), Some("\"1-swarm-gzip\""));
}

#[tokio::test]
async fn responses_behind_any_protection_are_private() {
    let mut node = node!();
    set_file(&mut node, "secret:staff", USERS).await;
    add_route(&mut node, "a.test", "/admin", with_passwords).await;
    let allow = |route: &mut Route| route.allow = vec!["127.0.0.1/32".into()];
    add_route(&mut node, "a.test", "/office", allow).await;
    for (path, expected) in [
        ("/", "public, max-age=9"),
        ("/admin", "private, max-age=9"),
        ("/ADMIN", "private, max-age=9"),
        ("/office", "private, max-age=9"),
    ] {
        let response = get(path, &login("anna:pw")).await;
        assert_eq!(header(&response, "cache-control"), Some(expected), "{path}");
    }
}

#[tokio::test]
async fn load_balancer_is_counted_until_it_is_trusted() {
    let mut node = node!();
    let relayed = "x-forwarded-for: 192.0.2.7\nx-forwarded-proto: https\n";
    get("/", "").await;
    assert_has(&get("/", relayed).await, "1.1 200");
    assert_has(&get("s.test/", relayed).await, "--route-trusted-proxy");
    node.table.trusted_proxies = vec!["127.0.0.1/32".into()];
    node.apply().await;
    get("/", relayed).await;
    let routes = node.proxy.status().await.unwrap().routes;
    let counts = Vec::from_iter(routes.iter().map(|route| (route.relayed, &*route.relay)));
    assert_eq!(counts, [(1, "127.0.0.1"); 2]);
}
