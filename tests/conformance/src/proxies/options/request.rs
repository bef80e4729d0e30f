//! Turns a case into a request, sends it from the address and with the server name that the case
//! selects, and collects its facts.

use std::io::Read as _;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme, StreamOwned};
use tokio_rustls::TlsConnector;

use super::routes::PAGE;
use crate::proxies::Facts;
use crate::proxies::client::{self, NONE};
use crate::proxies::lab::{Lab, Proxy};
use crate::proxies::message::{self, Message};
use crate::proxies::shape::{Case, Shape};

const TIMEOUT: Duration = Duration::from_secs(20);

/// The observations of the client and the server.
pub(super) struct Outcome {
    pub(super) facts: Facts,
    /// The request as the server has received it.
    pub(super) forwarded: Option<Message>,
}

impl Outcome {
    pub(super) fn status(&self) -> &str {
        &self.facts["status"]
    }
}

fn encoded(text: &str) -> String {
    text.bytes().map(|byte| format!("%{byte:02x}")).collect::<Vec<_>>().concat()
}

/// Another spelling of a path, which is in ASCII and has no leading slash.
fn spelled(path: &str, spelling: &str) -> Result<String> {
    let (first, rest) = path.split_at(1);
    let (start, last) = path.split_at(path.len() - 1);
    Ok(match spelling {
        "plain" => path.to_owned(),
        "upper-case" => path.to_uppercase(),
        "capital" => format!("{}{rest}", first.to_uppercase()),
        "first-encoded" => format!("{}{rest}", encoded(first)),
        "last-encoded" => format!("{start}{}", encoded(last)),
        "all-encoded" => encoded(path),
        "capital-encoded" => format!("{}{rest}", encoded(&first.to_uppercase())),
        "twice-encoded" => format!("{}{rest}", encoded(first).replace('%', "%25")),
        "double-slashes" => path.replace('/', "//"),
        "encoded-slashes" => path.replace('/', "%2F"),
        "backslashes" => path.replace('/', "\\"),
        "dot-segments" => path.replace('/', "/./"),
        "parameters" => path.replace('/', ";x/"),
        _ => bail!("unknown spelling {spelling:?}"),
    })
}

/// The shapes that `client` and the server understand, and `source` and `sni`.
fn wire_shapes(case: &Case<'_>) -> Result<Vec<Shape>> {
    let place = case.value_or("place", "http://p.test/open");
    let (scheme, rest) = place.split_once("://").context("a place has no scheme")?;
    let (name, plain_path) = rest.split_once('/').context("a place has no path")?;
    let with_name = |text: &str| text.replace("{}", name).replace("{upper}", &name.to_uppercase());
    let host = with_name(&case.value_or("host", "{}"));
    let authority = case.values("authority").pop().map(with_name);
    let path = format!(
        "{}/{}{}",
        case.value_or("prefix", ""),
        spelled(plain_path, &case.value_or("spelling", "plain"))?,
        case.values("suffix").concat()
    );
    let mut shapes = vec![Shape::new("scheme", scheme)];
    let mut add = |part: &str, value: &str| shapes.push(Shape::new(part, value));
    if case.value_or("version", "1.1") == "2" {
        // HTTP/2 always has an authority, and `Host` only in addition.
        add("host", authority.as_deref().unwrap_or(if host == NONE { name } else { &host }));
        add("target", &path);
        if authority.is_some() && host != NONE {
            add("header", &format!("Host: {host}"));
        }
    } else {
        let origin = authority.map(|authority| format!("{scheme}://{authority}"));
        add("host", &host);
        add("target", &format!("{}{path}", origin.unwrap_or_default()));
    }
    for part in ["version", "method", "source", "header", "status", "response"] {
        for value in case.values(part) {
            add(part, value);
        }
    }
    for line in [case.values("login"), case.values("visitor")].concat() {
        add("header", line);
    }
    for (part, default, side, header) in [
        ("accept", "gzip", "header", "Accept-Encoding"),
        ("type", "text/html", "response", "Content-Type"),
    ] {
        let value = case.value_or(part, default);
        if value != NONE {
            add(side, &format!("{header}: {value}"));
        }
    }
    add("download", &case.value_or("download", "length 5000"));
    add("sni", &case.value_or("sni", name));
    Ok(shapes)
}

fn send(lab: &Lab, proxy: Proxy, wire: &Case<'_>) -> Result<Message> {
    let version = wire.value_or("version", "1.1");
    let is_http2 = version == "2";
    let is_tls = wire.value_or("scheme", "http") == "https";
    let port = if is_tls { proxy.https_port() } else { proxy.http_port(&version) };
    let source = wire.value_or("source", "127.0.0.1").parse()?;
    let stream = lab.runtime.block_on(client::connect(source, port))?;
    if !is_tls {
        return if is_http2 {
            lab.runtime.block_on(client::send_http2(stream, wire, TIMEOUT))
        } else {
            Ok(client::send_http1(client::blocking(stream, TIMEOUT)?, wire, &mut vec![])?)
        };
    }
    #[expect(deprecated, reason = "a test takes the only provider that is compiled in")]
    let mut config = ClientConfig::builder()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyCertificate))
        .with_no_client_auth();
    config.alpn_protocols = vec![if is_http2 { "h2" } else { "http/1.1" }.into()];
    // A client sends no server name for an address.
    let name = ServerName::try_from(wire.value_or("sni", NONE).replace(NONE, "127.0.0.1"))?;
    let tls = lab.runtime.block_on(TlsConnector::from(Arc::new(config)).connect(name, stream))?;
    if is_http2 {
        return lab.runtime.block_on(client::send_http2(tls, wire, TIMEOUT));
    }
    let (socket, connection) = tls.into_inner();
    let blocking = StreamOwned::new(connection, client::blocking(socket, TIMEOUT)?);
    Ok(client::send_http1(blocking, wire, &mut vec![])?)
}

/// Sends the request of a case through a proxy.
pub(super) fn exchange(lab: &Lab, proxy: Proxy, case: &Case<'_>) -> Result<Outcome> {
    let shapes = wire_shapes(case)?;
    let wire = Case { shapes: shapes.iter().collect() };
    lab.prepare_response(&wire);
    let result = send(lab, proxy, &wire);
    let forwarded = lab.take_request();
    let mut facts = Facts::new();
    let mut add = |name: &str, value: &str| drop(facts.insert(name.to_owned(), value.to_owned()));
    let Ok(response @ Message { body: Some(body), .. }) = &result else {
        add("status", "incomplete");
        return Ok(Outcome { facts, forwarded });
    };
    let header = |name: &str| response.header(name).unwrap_or_else(|| NONE.to_owned());
    // Traefik's permanent redirect has the status 301 for GET.
    add("status", if response.status() == "301" { "308" } else { response.status() });
    if let Some(request) = &forwarded {
        let encoding = header("content-encoding");
        add("authorization", if request.header("authorization").is_some() { "kept" } else { NONE });
        add("encoding", &encoding);
        add("etag", &header("etag"));
        add("body", &describe_body(body, &encoding));
        if encoding == "gzip" {
            add("vary", &header("vary").to_lowercase().contains("accept-encoding").to_string());
        }
    } else {
        add("location", &header("location"));
        add("challenge", header("www-authenticate").split(' ').next().unwrap_or(NONE));
        add("page", &(body == PAGE.as_bytes()).to_string());
    }
    Ok(Outcome { facts, forwarded })
}

/// The length of the body that the client has after decoding it, if it is intact.
fn describe_body(body: &[u8], encoding: &str) -> String {
    let mut decoded = vec![];
    if encoding != "gzip" || body.is_empty() {
        decoded.extend_from_slice(body);
    } else if flate2::read::GzDecoder::new(body).read_to_end(&mut decoded).is_err() {
        return "invalid gzip".to_owned();
    }
    if decoded == message::body_pattern(decoded.len()) {
        format!("{} bytes", decoded.len())
    } else {
        "other bytes".to_owned()
    }
}

/// Accepts the certificate of any host, because a case can name another host in its handshake.
#[derive(Debug)]
struct AnyCertificate;

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _certificate: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ECDSA_NISTP256_SHA256]
    }
}

/// Waits until our proxy has the certificates and passwords, which arrive apart from the routes.
pub(in crate::proxies) fn wait_for_keys(lab: &Lab) -> Result<()> {
    let place = Shape::new("place", "https://t.test/page");
    let case = Case { shapes: vec![&place] };
    harness::eventually("the keys", || Ok(exchange(lab, Proxy::Ours, &case)?.status() == "401"))
}
