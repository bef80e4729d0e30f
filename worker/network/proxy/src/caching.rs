//! Keeps caches and conditional requests correct for responses that the proxy protects or changes.
//!
//! A compressed response is another representation, which needs its own strong entity tag (RFC 9110,
//! section 8.8.3.3). The task only knows the tag of the original, so conditions are translated back:
//!
//! ```text
//! task      ETag: "a1"                     ->   visitor   ETag: "a1-swarm-gzip"
//! visitor   If-Match: "a1-swarm-gzip"      ->   task      If-Match: "a1"
//! ```
//!
//! `If-Range` is not translated, because a range of the original does not continue a compressed part.

use http::header::{CACHE_CONTROL, ETAG, IF_MATCH, IF_NONE_MATCH};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method};

use crate::headers::{accepts_gzip, join, remove_where};

/// Apache and Caddy append `-gzip` to their own tags, which must return to them unchanged.
const GZIP_SUFFIX: &str = "-swarm-gzip";

/// The header with the conditions of WebDAV (RFC 4918, section 10.4).
const IF: HeaderName = HeaderName::from_static("if");

/// Forbids shared caches to store a response. The visitor's own cache keeps its directives.
pub(crate) fn make_private(headers: &mut HeaderMap) {
    // A CDN or nginx prefers these to `Cache-Control`. RFC 9213 defines `CDN-Cache-Control`.
    remove_where(headers, |name| {
        name.ends_with("-cache-control")
            || matches!(name, "surrogate-control" | "edge-control" | "x-accel-expires")
    });
    let is_private = |directive: &[u8]| directive.eq_ignore_ascii_case(b"private");
    if directives(headers).any(is_private) && !directives(headers).any(allows_sharing) {
        return;
    }
    let stays = |directive: &&[u8]| !is_private(directive) && !allows_sharing(directive);
    let mut value = HeaderValue::from_static("private");
    if directives(headers).any(|directive| stays(&directive)) {
        let mut list = Vec::with_capacity(64);
        list.extend(b"private");
        for directive in directives(headers).filter(stays) {
            list.extend(b", ".iter().chain(directive));
        }
        value = list.try_into().unwrap_or(value); // Parts of valid headers form a valid one.
    }
    headers.insert(CACHE_CONTROL, value);
}

/// `private="FIELD"` only keeps that field from shared caches (RFC 9111, section 5.2.2.7).
fn allows_sharing(directive: &[u8]) -> bool {
    [&b"public"[..], b"s-maxage", b"private="].iter().any(|start| {
        directive.get(..start.len()).is_some_and(|own| own.eq_ignore_ascii_case(start))
    })
}

fn directives(headers: &HeaderMap) -> impl Iterator<Item = &[u8]> {
    let lists = headers.get_all(CACHE_CONTROL).into_iter();
    let parts = lists.flat_map(|list| {
        let mut is_quoted = false;
        list.as_bytes().split(move |&byte| {
            is_quoted ^= byte == b'"';
            byte == b',' && !is_quoted
        })
    });
    parts.map(<[u8]>::trim_ascii).filter(|directive| !directive.is_empty())
}

/// Gives a response the tag of its compressed form. A weak tag is valid for both forms.
pub(crate) fn tag_as_compressed(headers: &mut HeaderMap) {
    if let Some(tag) = headers.get_mut(ETAG)
        && let Some(compressed) = compressed_tag(tag.as_bytes())
    {
        *tag = compressed;
    }
}

fn compressed_tag(tag: &[u8]) -> Option<HeaderValue> {
    if tag.starts_with(b"W/") {
        return None;
    }
    // Some servers omit the quotes.
    let (start, quote) = tag.split_at(tag.len() - usize::from(tag.ends_with(b"\"")));
    [start, GZIP_SUFFIX.as_bytes(), quote].concat().try_into().ok()
}

/// Replaces the tags of compressed forms in the conditions of a request by those of the task. Returns
/// the visitor's `If-None-Match` if that has changed.
pub(crate) fn translate_conditions(request: &mut Parts) -> Option<HeaderValue> {
    translate(&mut request.headers, &IF_MATCH);
    translate(&mut request.headers, &IF);
    // After a 304, a cache would send its compressed copy to a client that cannot decode it.
    let is_read = matches!(request.method, Method::GET | Method::HEAD);
    if is_read && !accepts_gzip(request) {
        return None;
    }
    translate(&mut request.headers, &IF_NONE_MATCH)
}

/// Returns the old value if it has changed.
fn translate(headers: &mut HeaderMap, name: &HeaderName) -> Option<HeaderValue> {
    let has_suffix = |value: &HeaderValue| contains(value, GZIP_SUFFIX.as_bytes());
    if !headers.get_all(name).iter().any(has_suffix) {
        return None;
    }
    join(headers, name.clone(), b", ");
    let value = headers.get_mut(name)?;
    let mut rest = value.as_bytes();
    let mut translated = Vec::with_capacity(rest.len());
    while let Some((byte, after)) = rest.split_first() {
        translated.push(*byte);
        rest = after.strip_prefix(GZIP_SUFFIX.as_bytes()).unwrap_or(after);
    }
    Some(std::mem::replace(value, translated.try_into().ok()?))
}

/// Gives a 304 the tag by which the visitor's cache knows the response. `cached_tags` is the result
/// of [`translate_conditions`].
pub(crate) fn confirm_cached(headers: &mut HeaderMap, cached_tags: &HeaderValue) {
    if let Some(tag) = headers.get_mut(ETAG)
        && let Some(compressed) = compressed_tag(tag.as_bytes())
        && contains(cached_tags, compressed.as_bytes())
    {
        *tag = compressed;
    }
}

fn contains(value: &HeaderValue, part: &[u8]) -> bool {
    value.as_bytes().windows(part.len()).any(|window| window == part)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(lines: &str) -> HeaderMap {
        let pairs = lines.split('|').filter_map(|line| line.split_once(": "));
        pairs
            .map(|(name, value)| (name.parse().unwrap(), value.as_bytes().try_into().unwrap()))
            .collect()
    }

    #[test]
    fn private_response_has_no_directive_for_shared_caches() {
        for (lines, expected) in [
            ("", "private"),
            ("cache-control: PUBLIC, max-age=9|cache-control: s-maxage=60", "private, max-age=9"),
            ("cache-control: max-age=9, private", "max-age=9, private"),
            ("cache-control: private, public", "private"),
            (
                r#"cache-control: private="a, b", no-cache="c, public""#,
                r#"private, no-cache="c, public""#,
            ),
            ("cdn-cache-control: max-age=9|surrogate-control: max-age=9", "private"),
            ("cloudflare-cdn-cache-control: public|x-accel-expires: 9", "private"),
        ] {
            let mut response = headers(lines);
            make_private(&mut response);
            assert_eq!(response, headers(&format!("cache-control: {expected}")), "{lines}");
        }
    }

    #[test]
    fn task_gets_its_own_tags_back() {
        for tag in [r#""a1""#, r#"W/"a1""#, r#""a1-gzip""#, r#""""#, r#""ä""#, "unquoted"] {
            let mut response = headers(&format!("etag: {tag}"));
            tag_as_compressed(&mut response);
            let seen = str::from_utf8(response[ETAG].as_bytes()).unwrap();
            assert_eq!(seen == tag, tag.starts_with("W/"), "{seen}");
            let conditions = |tag: &str| {
                headers(&format!(
                    "if-match: \"b\", {tag}|if: ([{tag}])|if-none-match: {tag}|if-range: {seen}"
                ))
            };
            let (mut request, ()) = http::Request::put("/").body(()).unwrap().into_parts();
            request.headers = conditions(seen);
            translate_conditions(&mut request);
            assert_eq!(request.headers, conditions(tag));
        }
    }

    #[test]
    fn cache_is_only_confirmed_in_a_form_that_it_has_and_can_use() {
        let (mut request, ()) = http::Request::new(()).into_parts();
        request.headers = headers(r#"if-none-match: "a"|if-none-match: "b-swarm-gzip""#);
        assert_eq!(translate_conditions(&mut request), None);
        request.headers.extend(headers("accept-encoding: gzip"));
        let cached_tags = translate_conditions(&mut request).unwrap();
        assert_eq!(request.headers[IF_NONE_MATCH], r#""a", "b""#);
        for (tag, expected) in [(r#""a""#, r#""a""#), (r#""b""#, r#""b-swarm-gzip""#)] {
            let mut response = headers(&format!("etag: {tag}"));
            confirm_cached(&mut response, &cached_tags);
            assert_eq!(response[ETAG], expected);
        }
    }
}
