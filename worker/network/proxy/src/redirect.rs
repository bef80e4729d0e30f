//! The redirects of the proxy: to HTTPS, and to another host. Both keep path and query.

use http::header::LOCATION;
use http::{Request, Response, StatusCode, Uri};

use crate::body::Download;
use crate::refusal::Refusal;
use crate::routes::{Host, Routes};
use crate::{headers, target};

/// Sends a request over plain HTTP to its own URL with HTTPS. Behind a load balancer that ends TLS
/// and is not trusted, that is a loop, so the body names its cause.
pub(crate) fn to_own_https<B>(
    routes: &Routes,
    host: &str,
    request: &Request<B>,
) -> Result<Response<Download>, Refusal> {
    let mut response = to_https(routes, host, request.uri())?;
    if headers::was_https(request.headers()) {
        let cause = "X-Forwarded-Proto only counts from the addresses of --route-trusted-proxy\n";
        *response.body_mut() = Download::from_text(cause);
    }
    Ok(response)
}

fn to_https(routes: &Routes, host: &str, uri: &Uri) -> Result<Response<Download>, Refusal> {
    to("https", host, Some(routes.https_port).filter(|port| *port != 443), uri)
}

/// Sends a visitor of `source` to `host` in one step, with the scheme that `host` has.
pub(crate) fn to_host(
    routes: &Routes,
    source: &Host,
    host: &str,
    request: Visit<'_>,
) -> Result<Response<Download>, Refusal> {
    let uri = request.uri;
    match routes.host(host) {
        // Managers refuse a loop, but removing the route of a host can leave it to such a wildcard.
        Some(known) if std::ptr::eq(known, source) => Err(Refusal::NoRoute),
        Some(known) if known.has_tls => to_https(routes, host, uri),
        Some(_) if request.has_outer_tls => to("https", host, None, uri),
        Some(_) => to("http", host, Some(routes.http_port).filter(|port| *port != 80), uri),
        // The host is outside of the swarm.
        None if source.has_tls || request.has_outer_tls => to("https", host, None, uri),
        None => to("http", host, None, uri),
    }
}

/// The request that is redirected.
#[derive(Clone, Copy)]
pub(crate) struct Visit<'a> {
    pub(crate) uri: &'a Uri,
    /// Whether a trusted load balancer has ended TLS, as it then does for hosts with `tls=off`.
    pub(crate) has_outer_tls: bool,
}

fn to(
    scheme: &str,
    host: &str,
    port: Option<u32>,
    uri: &Uri,
) -> Result<Response<Download>, Refusal> {
    let target = target::without_prefix(uri, "")?; // Path and query, without scheme and host.
    let location = match port {
        None => format!("{scheme}://{host}{target}"),
        Some(port) => format!("{scheme}://{host}:{port}{target}"),
    };
    Response::builder()
        .status(StatusCode::PERMANENT_REDIRECT)
        // As text, a header may only have ASCII, but a path can have UTF-8.
        .header(LOCATION, location.into_bytes())
        .body(Download::default())
        .map_err(|_| Refusal::InvalidPath)
}
