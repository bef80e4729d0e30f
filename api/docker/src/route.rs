//! A call of Docker's API: its path, its first version, its callers and its handler.

use futures::future::BoxFuture;
use http::Method;
use percent_encoding::percent_decode_str;
use transport::authorize::Caller;

use crate::request::Request;
use crate::response::Answer;
use crate::version::Version;

pub(crate) type Handler = fn(Request) -> BoxFuture<'static, Answer>;

/// A row in the table of calls. It is unrelated to the routes that lead visitors to a service.
pub(crate) struct Route {
    pub(crate) method: Method,
    /// Method and pattern, such as `GET /nodes/{id}`, for authorization and documentation.
    pub(crate) operation: &'static str,
    /// The path, where `{x}` is a parameter. One `{x..}` can take all extra segments, as an image's
    /// name with slashes does.
    pub(crate) pattern: &'static str,
    /// The first API version with this call.
    pub(crate) since: Version,
    pub(crate) callers: &'static [Caller],
    pub(crate) action: Action,
}

pub(crate) enum Action {
    Handle(Handler),
    /// The call is not supported, for this reason.
    Refuse(&'static str),
}

impl Route {
    /// The decoded parameters in `request_path`, or `None` if it does not match the pattern.
    pub(crate) fn params(&self, request_path: &str) -> Option<Vec<String>> {
        let pattern: Vec<&str> = self.pattern.split('/').collect();
        let segments: Vec<&str> = request_path.split('/').collect();
        let extra_segments = segments.len().checked_sub(pattern.len())?;
        let mut params = vec![];
        let mut position = 0;
        for pattern_segment in pattern {
            let is_param = pattern_segment.starts_with('{');
            let count = if pattern_segment.ends_with("..}") { extra_segments + 1 } else { 1 };
            let text = segments.get(position..position + count)?.join("/");
            position += count;
            if !is_param {
                if text != pattern_segment {
                    return None;
                }
                continue;
            }
            let decoded = percent_decode_str(&text).decode_utf8().ok()?;
            if decoded.is_empty() {
                return None;
            }
            params.push(decoded.into_owned());
        }
        (position == segments.len()).then_some(params)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_match_patterns_and_yield_parameters() {
        let params = |pattern: &'static str, request_path| {
            let route = Route {
                method: Method::GET,
                operation: "",
                pattern,
                since: Version::MIN,
                callers: &[],
                action: Action::Refuse(""),
            };
            route.params(request_path).map(|params| params.join(" "))
        };
        let image = "/images/{name..}/json";
        for (pattern, request_path, expected) in [
            ("/info", "/info", Some("")),
            ("/info", "/info/", None),
            ("/info", "/", None),
            ("/nodes/{id}", "/nodes/a%20b", Some("a b")),
            ("/nodes/{id}", "/nodes/", None),
            ("/nodes/{id}", "/nodes/a/b", None),
            ("/nodes/{id}", "/nodes/%ff", None),
            (image, "/images/10.0.0.1:5000/a/b:1/json", Some("10.0.0.1:5000/a/b:1")),
            (image, "/images/web/json", Some("web")),
            (image, "/images/json", None),
            (image, "/images/web/history", None),
        ] {
            let found = params(pattern, request_path);
            assert_eq!(found.as_deref(), expected, "{pattern} {request_path}");
        }
    }
}
