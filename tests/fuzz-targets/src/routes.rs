//! The proxy's matching of routes and rewriting of headers.

use http::{HeaderMap, HeaderName, HeaderValue, Uri};
use proxy::headers::{self, Origin};
use proxy::routes::Routes;
use proxy::{target, trial};
use proxy_client::{Route, RoutedService, Table, Trial};

/// The first line is the target of a request, the others are its headers.
pub(crate) fn proxy_request(data: &[u8]) {
    let mut lines = data.split(|&byte| byte == b'\n');
    let uri = lines.next().and_then(|line| Uri::try_from(line).ok());
    let mut map: HeaderMap = lines.take(100).filter_map(parse_header).collect();
    check_route(&uri.unwrap_or_default(), &map);
    // For the following calls, only a panic would be a defect.
    headers::upgrade(&map);
    headers::rewrite_response(&mut map.clone());
    let random_percent = 0;
    let is_tls = true;
    trial::decide(&Trial { share: 50, ..Trial::default() }, &map, random_percent);
    trial::set_cookie(&mut map, random_percent, is_tls);
    let proxy_value = HeaderValue::from_static("ours");
    let origin = Origin {
        address: &proxy_value,
        visitor: &proxy_value,
        authority: &proxy_value,
        is_tls,
        is_trusted: false,
    };
    // A client's forwarding headers must be replaced or removed, also if spelled with `_`.
    if headers::rewrite_request(&mut map, &origin).is_ok() {
        assert_eq!(map["x-forwarded-for"], proxy_value);
        for (name, value) in &map {
            match &*name.as_str().replace('_', "-") {
                "host" | "x-forwarded-for" | "x-forwarded-host" | "x-real-ip" => {
                    assert_eq!(value, proxy_value)
                }
                name => assert!(!["connection", "forwarded"].contains(&name)),
            }
        }
    }
}

fn parse_header(line: &[u8]) -> Option<(HeaderName, HeaderValue)> {
    let mut parts = line.splitn(2, |&byte| byte == b':');
    Some((parts.next()?.try_into().ok()?, parts.next()?.try_into().ok()?))
}

/// A matched prefix must end at a path segment, and the rest must not lead outside of it.
/// Returns `None` if the proxy would refuse the request, which is no defect.
fn check_route(uri: &Uri, map: &HeaderMap) -> Option<()> {
    let routes = [("a.test", ""), ("a.test", "/api"), ("*.a.test", "/api/v1")]
        .map(|(host, path)| Route { host: host.into(), path: path.into(), ..Route::default() });
    let service = RoutedService { routes: routes.into(), ..RoutedService::default() };
    let routes = Routes::default().updated(Table { services: vec![service], ..Table::default() });
    let authority = target::authority(uri, map).ok()?;
    let host = routes.host(&target::host(&authority).ok()?)?;
    let prefix = &host.route(uri.path()).ok()?.spec.path;
    assert!(format!("{}/", uri.path()).starts_with(&format!("{prefix}/")));
    let rest = target::without_prefix(uri, prefix).ok()?;
    assert!(rest.host().is_none() && !rest.path().contains("/../"));
    Some(())
}
