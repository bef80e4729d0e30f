//! The proxy's matching of routes, rewriting of headers and reading of responses.

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Uri};
use proxy::headers::{self, Origin};
use proxy::link::response::{self, Head};
use proxy::routes::Routes;
use proxy::{target, trial};
use proxy_client::{Route, RoutedService, Table, Trial};

/// Limits the work per input; further lines are ignored.
const HEADERS_MAX: usize = 100;

/// The first line is the target of a request, the others are its headers.
pub(crate) fn proxy_request(data: &[u8]) {
    let mut lines = data.split(|&byte| byte == b'\n');
    let uri = lines.next().and_then(|line| Uri::try_from(line).ok());
    let mut request_headers: HeaderMap = lines.take(HEADERS_MAX).filter_map(parse_header).collect();
    check_route(&uri.unwrap_or_default(), &request_headers);
    // In the next four calls, only a panic would be a defect, and the numbers are arbitrary.
    let percent = 0;
    let is_tls = true;
    headers::upgrade(&request_headers);
    headers::rewrite_response(&mut request_headers.clone());
    trial::decide(&Trial { share: 50, ..Trial::default() }, &request_headers, percent);
    trial::set_cookie(&mut request_headers, percent, is_tls);
    check_forwarding_headers(request_headers);
}

/// The response of a task must have the same content and the same end, however TCP divides it.
pub(crate) fn proxy_response(data: &[u8]) {
    let whole = read_response(data, data.len().max(1));
    for part_bytes in [1 + data.len() / 200, 7 + data.len() / 20] {
        assert_eq!(read_response(data, part_bytes), whole);
    }
}

/// The head, the body, the trailers and the bytes after them. `None` if it is invalid or incomplete.
fn read_response(data: &[u8], part_bytes: usize) -> Option<(String, Vec<u8>, HeaderMap, usize)> {
    let mut parts = data.chunks(part_bytes);
    let mut receive = |input: &mut Bytes| {
        *input = [input, parts.next()?].concat().into();
        Some(())
    };
    let mut input = Bytes::new();
    let Head { response, mut body, keeps_alive } = loop {
        match response::parse_head(&mut input, &Method::GET).ok()? {
            Some(head) => break head,
            None => receive(&mut input)?,
        }
    };
    let mut content = Vec::new();
    let mut trailers = HeaderMap::new();
    while !body.is_complete() {
        match body.decode(&mut input).ok()?.map(|frame| frame.into_data()) {
            Some(Ok(bytes)) => content.extend(bytes),
            Some(Err(frame)) => trailers = frame.into_trailers().expect("it is no data"),
            None if body.is_complete() => {}
            None => receive(&mut input)?,
        }
    }
    let unread_bytes = input.len() + parts.map(<[u8]>::len).sum::<usize>();
    Some((format!("{response:?} {keeps_alive}"), content, trailers, unread_bytes))
}

/// A client's forwarding headers must be replaced or removed, also if spelled with `_`.
fn check_forwarding_headers(mut request_headers: HeaderMap) {
    let set_by_proxy = HeaderValue::from_static("ours");
    let origin = Origin {
        address: &set_by_proxy,
        visitor: &set_by_proxy,
        authority: &set_by_proxy,
        is_tls: true,
        is_trusted: false,
    };
    if headers::rewrite_request(&mut request_headers, &origin).is_ok() {
        assert_eq!(request_headers["x-forwarded-for"], set_by_proxy);
        for (name, value) in &request_headers {
            match name.as_str().replace('_', "-").as_str() {
                "host" | "x-forwarded-for" | "x-forwarded-host" | "x-real-ip" => {
                    assert_eq!(value, set_by_proxy);
                }
                other => assert!(!["connection", "forwarded"].contains(&other)),
            }
        }
    }
}

fn parse_header(line: &[u8]) -> Option<(HeaderName, HeaderValue)> {
    let mut parts = line.splitn(2, |&byte| byte == b':');
    let name = HeaderName::try_from(parts.next()?).ok()?;
    let value = HeaderValue::try_from(parts.next()?).ok()?;
    Some((name, value))
}

/// A matched prefix must end at a path segment, and the rest must not lead outside of it.
/// Returns `None` if the proxy would refuse the request, which is no defect.
fn check_route(uri: &Uri, request_headers: &HeaderMap) -> Option<()> {
    let specs = [("a.test", ""), ("a.test", "/api"), ("*.a.test", "/api/v1")]
        .map(|(host, path)| Route { host: host.into(), path: path.into(), ..Route::default() });
    let service = RoutedService { routes: specs.into(), ..RoutedService::default() };
    let routes = Routes::default().updated(Table { services: vec![service], ..Table::default() });
    let authority = target::authority(uri, request_headers).ok()?;
    let host_name = target::host(&authority).ok()?;
    let host = routes.host(&host_name)?;
    let prefix = &host.route(uri.path()).ok()?.spec.path;
    assert!(format!("{}/", uri.path()).starts_with(&format!("{prefix}/")));
    let rest = target::without_prefix(uri, prefix).ok()?;
    assert!(rest.host().is_none() && !rest.path().contains("/../"));
    Some(())
}
