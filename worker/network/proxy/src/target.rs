//! Reads the host and path that a request names.

use std::borrow::Cow;

use http::header::HOST;
use http::{HeaderMap, HeaderValue, Uri};
use percent_encoding::percent_decode_str;

use crate::refusal::Refusal;

const HOST_BYTES_MAX: usize = 253; // The limit of DNS.
const ACME_TOKEN_BYTES_MAX: usize = 256;

pub(crate) const ACME_CHALLENGE_PATH: &str = "/.well-known/acme-challenge";
/// Load balancers check this path, with any host or none.
pub(crate) const HEALTH_PATH: &str = "/.well-known/swarm-health";

/// Host and port as the client wrote them. If both URI and `Host` name a host, they must agree.
pub fn authority(uri: &Uri, headers: &HeaderMap) -> Result<HeaderValue, Refusal> {
    let mut values = headers.get_all(HOST).iter();
    let header = values.next();
    if values.next().is_some() {
        return Err(Refusal::InvalidHost);
    }
    let Some(in_uri) = uri.authority() else { return header.cloned().ok_or(Refusal::InvalidHost) };
    let value = HeaderValue::from_str(in_uri.as_str()).map_err(|_| Refusal::InvalidHost)?;
    match header {
        Some(header) if host(header)? != host(&value)? => Err(Refusal::InvalidHost),
        _ => Ok(value),
    }
}

/// The host in lower case, without port and final dot.
pub fn host(authority: &HeaderValue) -> Result<Cow<'_, str>, Refusal> {
    let text = authority.to_str().map_err(|_| Refusal::InvalidHost)?;
    if text.starts_with('[') {
        // No route has an IPv6 address.
        return Err(Refusal::NoRoute);
    }
    let (name, port) = text.split_once(':').unwrap_or((text, ""));
    let name = name.strip_suffix('.').unwrap_or(name);
    let is_valid = (1..=HOST_BYTES_MAX).contains(&name.len())
        && !name.starts_with('.')
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
        && port.bytes().all(|byte| byte.is_ascii_digit());
    if !is_valid {
        Err(Refusal::InvalidHost)
    } else if name.bytes().any(|byte| byte.is_ascii_uppercase()) {
        Ok(name.to_ascii_lowercase().into())
    } else {
        Ok(name.into())
    }
}

/// The path as the most lenient server reads it, so that another spelling cannot bypass a route:
/// decoded, with backslashes as slashes, each segment cut at `;` or NUL, and without segments that
/// are empty or a dot. `None` if all servers read the path alike. `..` is refused.
pub(crate) fn normalized_path(path: &str) -> Result<Option<Vec<u8>>, Refusal> {
    if !path.starts_with('/') {
        return Err(Refusal::InvalidPath);
    }
    let is_special = path.contains(['%', '\\', ';']) || path.contains("//") || path.contains("/.");
    if !is_special {
        return Ok(None);
    }
    let decoded = Cow::from(percent_decode_str(path));
    let mut normalized = Vec::with_capacity(decoded.len());
    for segment in decoded.split(|byte| b"/\\".contains(byte)) {
        match segment.split(|byte| b";\0".contains(byte)).next() {
            None | Some(b"" | b".") => {}
            Some(b"..") => return Err(Refusal::InvalidPath),
            Some(name) => normalized.extend(b"/".iter().chain(name)),
        }
    }
    Ok(Some(normalized))
}

/// Whether a normalized path starts with the segments of `prefix`, in any case, and with spaces or
/// final dots around each. After the last one, any suffix can follow that cannot continue a word.
pub(crate) fn resembles(path: &[u8], prefix: &str) -> bool {
    let is_in_word = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_~".contains(byte);
    let mut segments = path.split(|byte| *byte == b'/');
    let mut names = prefix.split('/').peekable();
    while let Some(name) = names.next() {
        let segment = segments.next().map(<[u8]>::trim_ascii_start);
        let Some((start, rest)) = segment.and_then(|segment| segment.split_at_checked(name.len()))
        else {
            return false;
        };
        let ends = match names.peek() {
            Some(_) => !rest.iter().any(is_in_word),
            None => !rest.first().is_some_and(is_in_word),
        };
        if !(ends && start.eq_ignore_ascii_case(name.as_bytes())) {
            return false;
        }
    }
    true
}

/// Path and query, without a prefix of whole segments.
pub fn without_prefix(uri: &Uri, prefix: &str) -> Result<Uri, Refusal> {
    let target = uri.path_and_query().ok_or(Refusal::InvalidPath)?;
    let rest = target.as_str().strip_prefix(prefix).ok_or(Refusal::InvalidPath)?;
    if prefix.is_empty() && rest.starts_with('/') {
        return Ok(target.clone().into()); // The usual case needs no new text.
    }
    let relative = rest.strip_prefix('/').unwrap_or(rest);
    format!("/{relative}").try_into().map_err(|_| Refusal::InvalidPath)
}

/// The token, if the path is that of an ACME challenge.
pub(crate) fn challenge_token(path: &str) -> Result<Option<&str>, Refusal> {
    let rest = path.strip_prefix(ACME_CHALLENGE_PATH);
    let Some(token) = rest.and_then(|rest| rest.strip_prefix('/')) else { return Ok(None) };
    let is_valid =
        (1..=ACME_TOKEN_BYTES_MAX).contains(&token.len()) && token.bytes().all(is_base64url);
    if is_valid { Ok(Some(token)) } else { Err(Refusal::NoRoute) }
}

fn is_base64url(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_'
}
