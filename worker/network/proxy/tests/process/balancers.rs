//! The proxy behind a cloud's load balancer or a CDN (a trusted proxy), and shared certificates.
//! `node!()` routes `a.test` and, with TLS, `s.test` to task 1. `get` takes `[HOST]/PATH`.

use std::collections::BTreeSet;

use http::Request;
use proxy_client::Certificate;
use rustls::version::TLS13;
use tokio::io::AsyncWriteExt as _;

use crate::client::{assert_has, exchange, get, header, read_all, text_body};
use crate::node::{Node, service, task};

/// A header of the PROXY protocol that names the client 192.0.2.7.
const PREAMBLE: &str = "PROXY TCP4 192.0.2.7 127.0.0.1 5100 80\n";

async fn trust_loopback(node: &mut Node) {
    node.table.trusted_proxies.push("127.0.0.1/32".into());
    node.apply().await;
}

#[tokio::test]
async fn health_path_needs_no_host() {
    let _node = node!();
    assert_has(&get("10.0.0.1/.well-known/swarm-health", "").await, "1.1 200");
    assert_has(&exchange("GET /.well-known/swarm-health HTTP/1.0\n\n").await, " 200 ");
}

#[tokio::test]
async fn https_that_ends_at_a_trusted_proxy_is_not_redirected() {
    let mut node = node!();
    let headers =
        "x-forwarded-proto: https\nx-forwarded-for: 192.0.2.7:5100\nx-real-ip: 192.0.2.66\n";
    assert_has(&get("s.test/", headers).await, "1.1 308");
    trust_loopback(&mut node).await;
    let seen = get("s.test/", headers).await;
    for part in ["proto: https", "x-forwarded-port: 443", "x-real-ip: 192.0.2.7"] {
        assert_has(&seen, part);
    }
    assert_has(&get("s.test/", "x-forwarded-proto: http\n").await, "1.1 308");
}

#[tokio::test]
async fn only_trusted_proxies_can_use_the_proxy_protocol() {
    let mut node = node!();
    let request = "GET / HTTP/1.0\nhost: a.test\nx-forwarded-for: forged\n\n";
    assert_has(&exchange(&format!("{PREAMBLE}{request}")).await, " 400 ");
    trust_loopback(&mut node).await;
    let response = exchange(&format!("{PREAMBLE}{request}")).await;
    assert_has(&response, "x-forwarded-for: 192.0.2.7,");
    assert!(!response.contains("forged"));
    assert_eq!(exchange(&format!("PROXY nonsense\n{request}")).await, "");
}

#[tokio::test]
async fn handshake_without_sni_serves_the_hosts_with_tls() {
    let mut node = node!();
    trust_loopback(&mut node).await;
    for (host, expected) in [("s.test", "x-real-ip: 192.0.2.7"), ("a.test", " 421 ")] {
        let preamble = PREAMBLE.replace('\n', "\r\n"); // `handshake` sends it unchanged.
        let mut stream = node
            .handshake(&TLS13, |config| config.enable_sni = false, preamble.as_bytes())
            .await
            .unwrap();
        let request = format!("GET / HTTP/1.0\r\nhost: {host}\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        assert_has(&read_all(&mut stream).await, expected);
    }
}

#[tokio::test]
async fn connection_serves_all_hosts_of_its_certificate() {
    let mut node = node!();
    let other = rcgen::generate_simple_self_signed([]).unwrap();
    let other_pem = (other.cert.pem() + &other.signing_key.serialize_pem()).into();
    // `http2` connects for `s.test`, whose certificate only `t.test` shares.
    for (host, pem) in [("t.test", node.keys.certificates[0].pem.clone()), ("u.test", other_pem)] {
        let mut routed = service(host, "", 1);
        routed.routes[0].tls = true;
        node.table.services.push(routed);
        node.keys.certificates.push(Certificate { host: host.into(), pem });
    }
    node.proxy.set_keys(node.keys.clone()).await;
    node.apply().await;
    let mut client = node.http2().await;
    for (url, status) in [("https://t.test/", 200), ("https://u.test/", 421)] {
        let request = Request::get(url).body(text_body("")).unwrap();
        assert_eq!(client.send_request(request).await.unwrap().status(), status);
    }
}

#[tokio::test]
async fn affinity_ignores_the_port_of_a_forwarded_address() {
    let mut node = node!();
    node.table.services[0].hashes_source = true;
    node.table.services[0].tasks.push(task(3));
    trust_loopback(&mut node).await;
    let mut tasks = BTreeSet::new();
    for number in 1..20 {
        let task_of = async |client: String| {
            let response = get("/", &format!("x-forwarded-for: {client}\n")).await;
            header(&response, "task").unwrap().to_owned()
        };
        let task_without_port = task_of(format!("2001:db8::{number}")).await;
        assert_eq!(task_of(format!("[2001:db8::{number}]:5100")).await, task_without_port);
        tasks.insert(task_of(format!("192.0.2.{number}:5100")).await);
    }
    assert_eq!(tasks.len(), 2, "the addresses are spread over the tasks 1 and 3");
}
