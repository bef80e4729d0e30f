//! Rewrites the headers of requests and responses for the next hop.

use std::net::{IpAddr, SocketAddr};

use http::header::{
    ACCEPT_ENCODING, CONNECTION, CONTENT_LENGTH, COOKIE, EXPECT, HOST, RANGE, TE,
    TRANSFER_ENCODING, UPGRADE,
};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method};

use crate::refusal::Refusal;

/// Marks a request that is only mirrored to a new version.
pub(crate) const SHADOW: HeaderName = HeaderName::from_static("swarm-shadow");
pub(crate) const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
const FORWARDED_PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// Limit for all headers of a message.
pub(crate) const BYTES_MAX: u32 = 64 << 10;

/// Limit for the number of header fields in HTTP/1.
pub(crate) const FIELDS_MAX: usize = 500;

/// The sender of a request, as the `X-Forwarded-*` headers describe it. A trusted proxy is a load
/// balancer in front of this process, whose own forwarding headers are kept.
pub struct Origin<'a> {
    /// The address of the peer of the connection.
    pub address: &'a HeaderValue,
    /// The address of the visitor. It differs from `address` behind a trusted proxy.
    pub visitor: &'a HeaderValue,
    /// Host and port as the visitor wrote them.
    pub authority: &'a HeaderValue,
    /// Whether the visitor uses HTTPS, even if TLS ends at a trusted proxy.
    pub is_tls: bool,
    pub is_trusted: bool,
}

/// Prepares a request for a task.
pub fn rewrite_request(headers: &mut HeaderMap, origin: &Origin<'_>) -> Result<(), Refusal> {
    if !has_plain_framing(headers) {
        return Err(Refusal::InvalidBody);
    }
    // hyper only limits the size of its buffer, so the last read can take headers past the limit.
    let sizes = headers.iter().map(|(name, value)| name.as_str().len() + value.len());
    if sizes.sum::<usize>() > BYTES_MAX as usize {
        return Err(Refusal::LargeHeaders);
    }
    // `TE` is hop-by-hop, but gRPC servers require `TE: trailers`, so that is restored.
    let takes_trailers = has_element(headers, &TE, b"trailers");
    remove_connection_options(headers);
    remove_where(headers, |name| is_withheld(name) || (is_forwarding(name) && !origin.is_trusted));
    if takes_trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }
    headers.insert(HOST, origin.authority.clone());
    let had_earlier_hops = headers.append(FORWARDED_FOR, origin.address.clone());
    if had_earlier_hops {
        join(headers, FORWARDED_FOR, b", ");
    }
    let scheme = HeaderValue::from_static(if origin.is_tls { "https" } else { "http" });
    headers.entry(FORWARDED_PROTO).or_insert(scheme);
    headers.entry(FORWARDED_HOST).or_insert_with(|| origin.authority.clone());
    if !headers.contains_key(FORWARDED_PORT) {
        let host = headers.get(FORWARDED_HOST).unwrap_or(origin.authority);
        let default_port = if origin.is_tls { "443" } else { "80" };
        let port = port_of(host).unwrap_or_else(|| HeaderValue::from_static(default_port));
        headers.insert(FORWARDED_PORT, port);
    }
    // Most load balancers pass on an `X-Real-IP` that the visitor has forged. So that of a trusted
    // proxy is kept only if `X-Forwarded-For` names no other visitor.
    if origin.visitor != origin.address || !headers.contains_key(REAL_IP) {
        headers.insert(REAL_IP, origin.visitor.clone());
    }
    // HTTP/2 splits cookies, but HTTP/1 allows only one such header.
    join(headers, COOKIE, b"; ");
    Ok(())
}

fn port_of(authority: &HeaderValue) -> Option<HeaderValue> {
    let (_, port) = authority.to_str().ok()?.rsplit_once(':')?;
    port.parse::<u16>().ok().map(HeaderValue::from)
}

/// Appends the prefix that was removed from the path to `X-Forwarded-Prefix`, which may already
/// contain the prefix that a trusted proxy has removed.
pub(crate) fn add_prefix(headers: &mut HeaderMap, prefix: &str) {
    let received = headers.get(FORWARDED_PREFIX).map_or(&[][..], HeaderValue::as_bytes);
    let outer = received.strip_suffix(b"/").unwrap_or(received);
    if let Ok(joined) = HeaderValue::try_from([outer, prefix.as_bytes()].concat()) {
        headers.insert(FORWARDED_PREFIX, joined);
    }
}

/// Whether the first proxy on the way says that its client uses HTTPS.
pub(crate) fn was_https(headers: &HeaderMap) -> bool {
    let first_scheme = elements(headers, &FORWARDED_PROTO, b',').next();
    first_scheme.is_some_and(|scheme| {
        [&b"https"[..], b"wss"].iter().any(|secure| scheme.eq_ignore_ascii_case(secure))
    })
}

/// Whether a request seems to come through a load balancer in a private network. A public address
/// does not count, because anybody can send such headers.
pub(crate) fn is_relayed(headers: &HeaderMap, peer: IpAddr) -> bool {
    let is_private = match peer {
        // 100.64.0.0/10 is the shared address space of RFC 6598, which VPNs and clouds use.
        IpAddr::V4(address) => {
            address.is_private()
                || address.is_link_local()
                || matches!(address.octets(), [100, 64..128, ..])
        }
        IpAddr::V6(address) => address.is_unique_local() || address.is_unicast_link_local(),
    };
    (is_private || peer.is_loopback())
        && (headers.contains_key(FORWARDED_FOR) || headers.contains_key(FORWARDED_PROTO))
}

/// Whether the response to this request may be compressed. It has no body after `HEAD`, and a client
/// that asks for a range counts the bytes of the original.
pub(crate) fn accepts_gzip(request: &Parts) -> bool {
    let names_gzip = |element: &[u8]| {
        let mut parts = element.split(|byte| *byte == b';').map(<[u8]>::trim_ascii);
        let is_zero = |weight: &[u8]| weight.iter().all(|byte| b"qQ=0.".contains(byte));
        parts.next().is_some_and(|coding| coding.eq_ignore_ascii_case(b"gzip"))
            && !parts.any(is_zero)
    };
    request.method != Method::HEAD
        && !request.headers.contains_key(RANGE)
        && elements(&request.headers, &ACCEPT_ENCODING, b',').any(names_gzip)
}

pub(crate) fn expects_continue(headers: &HeaderMap) -> bool {
    has_element(headers, &EXPECT, b"100-continue")
}

pub(crate) fn closes_connection(headers: &HeaderMap) -> bool {
    has_element(headers, &CONNECTION, b"close")
}

/// Filters a request's trailers like untrusted headers, because some servers merge the two.
pub(crate) fn rewrite_trailers(trailers: &mut HeaderMap) {
    remove_where(trailers, |name| name == "host" || is_withheld(name) || is_forwarding(name));
}

/// Prepares a response for the client.
pub fn rewrite_response(headers: &mut HeaderMap) {
    if headers.contains_key(TRANSFER_ENCODING) {
        headers.remove(CONTENT_LENGTH); // The transfer coding overrides it, so it can be wrong.
    }
    remove_connection_options(headers);
    remove_where(headers, is_hop_by_hop);
}

/// Over HTTP/2, clients refuse a 204 with a length, and a repeated length. See RFC 9110, section 8.6.
pub(crate) fn correct_length(headers: &mut HeaderMap, status: http::StatusCode) {
    let mut lengths = elements(headers, &CONTENT_LENGTH, b',');
    let repeated = lengths.next().filter(|_| lengths.next().is_some()).map(HeaderValue::from_bytes);
    drop(lengths);
    if status == http::StatusCode::NO_CONTENT {
        headers.remove(CONTENT_LENGTH);
    } else if let Some(Ok(length)) = repeated {
        headers.insert(CONTENT_LENGTH, length);
    }
}

/// Whether the message has no transfer coding other than one `chunked`.
pub(crate) fn has_plain_framing(headers: &HeaderMap) -> bool {
    let mut codings = headers.get_all(TRANSFER_ENCODING).iter();
    let is_chunked = |coding: &HeaderValue| coding.as_bytes().eq_ignore_ascii_case(b"chunked");
    let first = codings.next();
    first.is_none_or(is_chunked) && codings.count() == 0
}

/// The protocol to which a client wants to switch. `None` for an unusual name, and for a protocol
/// that carries HTTP, because requests inside it would reach the task unchecked.
pub fn upgrade(headers: &HeaderMap) -> Option<HeaderValue> {
    let protocol = headers.get(UPGRADE)?;
    let name = protocol.to_str().ok()?.to_ascii_lowercase();
    let is_allowed = has_element(headers, &CONNECTION, b"upgrade")
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte))
        && !["h2", "http", "tls"].iter().any(|carrier| name.starts_with(carrier));
    is_allowed.then(|| protocol.clone())
}

pub(crate) fn set_upgrade(headers: &mut HeaderMap, protocol: HeaderValue) {
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, protocol);
}

/// The last address in `X-Forwarded-For` that is not a trusted proxy. Earlier ones can be forged.
pub(crate) fn visitor(headers: &HeaderMap, is_trusted: impl Fn(IpAddr) -> bool) -> Option<IpAddr> {
    elements(headers, &FORWARDED_FOR, b',')
        .rev()
        .map_while(|text| parse_address(str::from_utf8(text).ok()?))
        .find(|&address| !is_trusted(address))
}

/// The address for which a list of networks decides. Unlike with [`visitor`], a visitor within the
/// trusted networks has its own address, and one whose address is unreadable has none.
pub(crate) fn proven_address(
    headers: &HeaderMap,
    peer: IpAddr,
    is_trusted: impl Fn(IpAddr) -> bool,
) -> Option<IpAddr> {
    let mut hops = elements(headers, &FORWARDED_FOR, b',').rev();
    let mut address = peer;
    while is_trusted(address)
        && let Some(hop) = hops.next()
    {
        // nginx and Traefik accept brackets only before a port.
        address = parse_address(str::from_utf8(hop).ok().filter(|text| !text.ends_with(']'))?)?;
    }
    Some(address)
}

/// Parses an address, to which some load balancers add a port, or brackets for IPv6.
fn parse_address(text: &str) -> Option<IpAddr> {
    let with_port = text.parse().map(|socket: SocketAddr| socket.ip());
    let address = with_port.or_else(|_| text.trim_matches(['[', ']']).parse()).ok()?;
    Some(address.to_canonical())
}

/// The elements of the lists in all headers with this name.
pub(crate) fn elements<'a>(
    headers: &'a HeaderMap,
    name: &HeaderName,
    separator: u8,
) -> impl DoubleEndedIterator<Item = &'a [u8]> + use<'a> {
    let lists = headers.get_all(name).into_iter();
    lists
        .flat_map(move |list| list.as_bytes().split(move |&byte| byte == separator))
        .map(<[u8]>::trim_ascii)
}

pub(crate) fn has_element(headers: &HeaderMap, name: &HeaderName, wanted: &[u8]) -> bool {
    elements(headers, name, b',').any(|element| element.eq_ignore_ascii_case(wanted))
}

fn is_hop_by_hop(name: &str) -> bool {
    matches!(
        name,
        "connection"
            | "keep-alive"
            | "te"
            | "transfer-encoding"
            | "upgrade"
            | "http2-settings"
            | "proxy-connection"
            | "proxy-authenticate"
            | "proxy-authorization"
    )
}

/// Whether a header must not reach the task, even if a trusted proxy has sent it.
fn is_withheld(name: &str) -> bool {
    // CGI and similar interfaces map `X_Real.IP` to the same variable as `X-Real-IP`, and `Proxy`
    // to `HTTP_PROXY`. `Content_Length` would likewise replace the length that the proxy sends.
    let is_unusual = |letter: char| !letter.is_ascii_alphanumeric() && letter != '-';
    if name.contains(is_unusual) {
        let plain = name.replace(is_unusual, "-");
        return plain == "content-length" || is_withheld(&plain) || is_forwarding(&plain);
    }
    is_hop_by_hop(name) || matches!(name, "expect" | "proxy" | "swarm-shadow")
}

/// Whether a header describes earlier hops, so that only a trusted proxy may send it.
fn is_forwarding(name: &str) -> bool {
    name.starts_with("x-forwarded-") || matches!(name, "forwarded" | "x-real-ip")
}

/// Removes `Connection` and the headers that it names.
fn remove_connection_options(headers: &mut HeaderMap) {
    join(headers, CONNECTION, b",");
    if let Some(options) = headers.remove(CONNECTION) {
        for option in String::from_utf8_lossy(options.as_bytes()).split(',') {
            headers.remove(option.trim_ascii());
        }
    }
}

pub(crate) fn remove_where(headers: &mut HeaderMap, is_unwanted: impl Fn(&str) -> bool) {
    let unwanted = headers.keys().filter(|name| is_unwanted(name.as_str()));
    for name in unwanted.cloned().collect::<Vec<_>>() {
        headers.remove(name);
    }
}

/// Turns several headers with this name into one. Joining valid values cannot fail.
pub(crate) fn join(headers: &mut HeaderMap, name: HeaderName, separator: &[u8]) {
    let all = headers.get_all(&name);
    let has_several = all.iter().nth(1).is_some();
    if has_several {
        let values: Vec<_> = all.iter().map(HeaderValue::as_bytes).collect();
        if let Ok(joined) = HeaderValue::try_from(values.join(separator)) {
            headers.insert(name, joined);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_private_addresses_count_as_load_balancers() {
        let headers = HeaderMap::from_iter([(FORWARDED_PROTO, HeaderValue::from_static("https"))]);
        for (peers, expected) in [
            ("10.0.0.1 172.16.0.1 192.168.0.1 100.64.0.1 127.0.0.1 fd00::1 ::1", true),
            ("203.0.113.1 100.128.0.1 2001:db8::1", false),
        ] {
            for peer in peers.split(' ').map(|text| text.parse().unwrap()) {
                assert_eq!(is_relayed(&headers, peer), expected, "{peer}");
                assert!(!is_relayed(&HeaderMap::new(), peer));
            }
        }
    }
}
