//! Tests of selecting proxies by the rules of Go's `httpproxy`, and of scripted handshakes.

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::{Protocol, Proxies, Proxy};
use crate::client::url::{Origin, Url};

fn origin(url: &str) -> Origin {
    Url::parse(url).expect("a valid URL").origin
}

fn proxies(no_proxy: &str) -> Proxies {
    Proxies {
        http: "plain.example:3128".to_owned(),
        https: "https://alice:secret@secure.example".to_owned(),
        exceptions: no_proxy.to_owned(),
    }
}

#[test]
fn the_scheme_of_the_target_selects_the_proxy() {
    let select = |url| {
        let proxy = proxies("").select(&origin(url)).expect("a valid setting");
        proxy.map(|proxy| (proxy.protocol, proxy.origin.host_and_port()))
    };
    let plain = (Protocol::Http, "plain.example:3128".to_owned());
    assert_eq!(select("http://reg.example"), Some(plain));
    let secure = (Protocol::Https, "secure.example:443".to_owned());
    assert_eq!(select("https://reg.example"), Some(secure));
    for loopback in ["http://localhost:5000", "https://127.0.0.2", "http://[::1]"] {
        assert_eq!(select(loopback), None, "{loopback}");
    }
}

#[test]
fn no_proxy_matches_domains_ports_and_networks() {
    for (no_proxy, target, is_exempt) in [
        ("*", "https://reg.example", true),
        ("a.example, reg.example", "https://reg.example", true),
        ("reg.example", "https://a.reg.example", true),
        ("reg.example", "https://myreg.example", false),
        (".reg.example", "https://a.reg.example", true),
        (".reg.example", "https://reg.example", false),
        ("*.reg.example", "https://a.reg.example", true),
        ("reg.example:5000", "https://reg.example:5000", true),
        ("reg.example:5000", "https://reg.example", false),
        ("10.0.0.0/8", "https://10.1.2.3", true),
        ("10.0.0.0/8", "https://11.1.2.3", false),
        ("0.0.0.0/0", "https://11.1.2.3", true),
        ("10.0.0.0/8", "https://reg.example", false),
        ("10.1.2.3:443", "https://10.1.2.3", true),
        ("2.3", "https://10.1.2.3", false),
        ("fd00::/8", "https://[fd00::1]", true),
        ("[fd00::1]:443", "https://[fd00::1]", true),
        ("fd00::1", "https://[fd00::1]", true),
        ("10.0.0.0/99, ,/", "https://10.1.2.3", false), // Malformed entries match nothing.
    ] {
        let selected = proxies(no_proxy).select(&origin(target)).expect("a valid setting");
        assert_eq!(selected.is_none(), is_exempt, "{no_proxy}: {target}");
    }
}

#[test]
fn invalid_settings_are_errors_without_the_password() {
    let mut invalid = proxies("");
    invalid.https = "ftp://alice:secret@proxy.example".to_owned();
    let error = invalid.select(&origin("https://reg.example")).err();
    assert!(error.is_some_and(|text| !text.contains("secret")));
    assert!(!format!("{invalid:?}").contains("secret"));
}

/// Runs the handshake with a fake proxy. `script` has each expected request with its response.
async fn handshake(proxy: &str, script: &[(&[u8], &[u8])]) -> std::io::Result<()> {
    let proxy = Proxy::parse(proxy).expect("a valid proxy");
    let (client, mut server) = tokio::io::duplex(1024);
    let serve = async {
        for (request, response) in script {
            let mut received = vec![0; request.len()];
            server.read_exact(&mut received).await.expect("a request");
            assert_eq!(received.escape_ascii().to_string(), request.escape_ascii().to_string());
            server.write_all(response).await.expect("a reader");
        }
    };
    let target = origin("https://reg.example");
    let (result, ()) = tokio::join!(proxy.tunnel(Box::new(client), &target), serve);
    result.map(drop)
}

#[tokio::test]
async fn http_proxies_tunnel_with_connect() {
    // `YUBiOmM6ZA==` is Base64 for `a@b:c:d`, the decoded user name and password of the URL.
    let request = b"CONNECT reg.example:443 HTTP/1.1\r\nHost: reg.example:443\r\n\
        Proxy-Authorization: Basic YUBiOmM6ZA==\r\n\r\n";
    let proxy = "http://a%40b:c%3Ad@proxy.example:3128";
    let accepted = b"HTTP/1.1 200 Connection established\r\nVia: x\r\n\r\n";
    handshake(proxy, &[(request, accepted)]).await.expect("the proxy accepts");
    let refused = b"HTTP/1.1 407 Proxy Authentication Required\r\n\r\n";
    let error = handshake(proxy, &[(request, refused)]).await.expect_err("refused");
    assert!(error.to_string().contains("authorization required"), "{error}");
}

#[tokio::test]
async fn socks_handshake_logs_in_sends_the_name_and_reports_refusals() {
    // Version 5, CONNECT, reserved, a host name of 11 bytes, port 443 (RFC 1928).
    let connect = b"\x05\x01\x00\x03\x0breg.example\x01\xbb";
    let script: [(&[u8], &[u8]); 3] = [
        (b"\x05\x01\x02", b"\x05\x02"), // The proxy accepts the method "password",
        (b"\x01\x01a\x01b", b"\x01\x00"), // and the user `a` with the password `b`.
        (connect, b"\x05\x00\x00\x01\x00\x00\x00\x00\x00\x00"), // It connects from 0.0.0.0:0.
    ];
    handshake("socks5://a:b@proxy.example", &script).await.expect("the proxy accepts");
    // The proxy needs no authentication, and replies with code 5: connection refused.
    let script: [(&[u8], &[u8]); 2] =
        [(b"\x05\x01\x00", b"\x05\x00"), (connect, b"\x05\x05\x00\x01\x00\x00\x00\x00\x00\x00")];
    let result = handshake("socks5://proxy.example", &script).await;
    assert!(result.expect_err("refused").to_string().contains("connection refused"));
}
