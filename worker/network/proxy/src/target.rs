//! Reads the host and path that a request names.

use std::borrow::Cow;

use http::header::HOST;
use http::{HeaderMap, HeaderValue, Uri};
use percent_encoding::percent_decode_str;

use crate::refusal::Refusal;

const HOST_BYTES_MAX: usize = 253;
const TOKEN_BYTES_MAX: usize = 256;

pub(crate) const CHALLENGES: &str = "/.well-known/acme-challenge";
/// Load balancers check this path, with any host or none.
pub(crate) const HEALTH: &str = "/.well-known/swarm-health";

/// Host and port as the client wrote them. If both URI and `Host` name a host, they must agree.
pub fn authority(uri: &Uri, headers: &HeaderMap) -> Result<HeaderValue, Refusal> {
    let mut values = headers.get_all(HOST).iter();
    let header = values.next();
    if values.next().is_some() {
        return Err(Refusal::Host);
    }
    let Some(authority) = uri.authority() else { return header.cloned().ok_or(Refusal::Host) };
    let authority = HeaderValue::from_str(authority.as_str()).map_err(|_| Refusal::Host)?;
    match header {
        Some(header) if host(header)? != host(&authority)? => Err(Refusal::Host),
        _ => Ok(authority),
    }
}

/// The host in lower case, without port and final dot.
pub fn host(authority: &HeaderValue) -> Result<Cow<'_, str>, Refusal> {
    let text = authority.to_str().map_err(|_| Refusal::Host)?;
    if text.starts_with('[') {
        // No route has an IPv6 address.
        return Err(Refusal::NoRoute);
    }
    let (name, port) = text.split_once(':').unwrap_or((text, ""));
    let name = name.strip_suffix('.').unwrap_or(name);
    let is_valid = (1..=HOST_BYTES_MAX).contains(&name.len())
        && !name.starts_with('.')
        && name.bytes().all(|byte| byte == b'.' || is_base64url(byte))
        && port.bytes().all(|byte| byte.is_ascii_digit());
    if !is_valid {
        Err(Refusal::Host)
    } else if name.bytes().any(|byte| byte.is_ascii_uppercase()) {
        Ok(name.to_ascii_lowercase().into())
    } else {
        Ok(name.into())
    }
}

/// The path as the most lenient server reads it: decoded, with backslashes as slashes, without `;`
/// parameters, and without segments that are empty or a dot. `None` if the path contains nothing
/// that servers read differently. `..` is refused.
pub(crate) fn lenient_path(path: &str) -> Result<Option<Vec<u8>>, Refusal> {
    if !path.starts_with('/') {
        return Err(Refusal::Path);
    }
    let is_special = |pair: &[u8]| matches!(pair, [_, b'%' | b'\\' | b';'] | b"//" | b"/.");
    if !path.as_bytes().windows(2).any(is_special) {
        return Ok(None);
    }
    let decoded = Cow::from(percent_decode_str(path));
    let mut lenient = Vec::with_capacity(decoded.len());
    for segment in decoded.split(|byte| b"/\\".contains(byte)) {
        match segment.split(|byte| b";\0".contains(byte)).next() {
            None | Some(b"" | b".") => {}
            Some(b"..") => return Err(Refusal::Path),
            Some(name) => lenient.extend(b"/".iter().chain(name)),
        }
    }
    Ok(Some(lenient))
}

/// Path and query, without a prefix of whole segments.
pub fn without_prefix(uri: &Uri, prefix: &str) -> Result<Uri, Refusal> {
    let target = uri.path_and_query().ok_or(Refusal::Path)?;
    let rest = target.as_str().strip_prefix(prefix).ok_or(Refusal::Path)?;
    match rest.strip_prefix('/') {
        Some(_) if prefix.is_empty() => Ok(target.clone().into()),
        relative => format!("/{}", relative.unwrap_or(rest)).try_into().map_err(|_| Refusal::Path),
    }
}

/// The token, if the path is that of an ACME challenge.
pub(crate) fn challenge(path: &str) -> Result<Option<&str>, Refusal> {
    let rest = path.strip_prefix(CHALLENGES);
    let Some(token) = rest.and_then(|rest| rest.strip_prefix('/')) else { return Ok(None) };
    let is_valid = (1..=TOKEN_BYTES_MAX).contains(&token.len()) && token.bytes().all(is_base64url);
    if is_valid { Ok(Some(token)) } else { Err(Refusal::NoRoute) }
}

/// Whether the byte is in the base64url alphabet, which is also that of the labels of host names.
pub(crate) fn is_base64url(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_'
}
