//! Selects the calls that the audit log records, and names the object of each.

use itertools::Itertools as _;
use serde_json::{Map, Value};
use transport::authorize::Caller;
use types::EventKind;

use crate::daemon::AuditObject;
use crate::request::Request;
use crate::route::Route;

/// Not recorded: calls that are closed to the reader role, but only read harmless data.
const READS: &[&str] = &[
    "GET /containers/json",
    "GET /distribution/{name..}/json",
    "GET /exec/{id}/json",
    "GET /images/search",
    "GET /plugins/privileges",
    "GET /system/df",
    "HEAD /containers/{id}/archive",
    "POST /containers/{id}/wait",
];

/// Not recorded: calls that only change the store, through [`Request::cluster`]. Their entry in the
/// Raft log already names the user.
const IN_RAFT_LOG: &[&str] = &[
    "DELETE /configs/{id}",
    "DELETE /nodes/{id}",
    "DELETE /secrets/{id}",
    "DELETE /services/{id}",
    "POST /configs/create",
    "POST /configs/{id}/update",
    "POST /nodes/{id}/update",
    "POST /secrets/create",
    "POST /secrets/{id}/update",
    "POST /services/create",
    "POST /services/{id}/update",
    "POST /swarm/update",
];

/// Not recorded: exec, attach and copy sessions, which the node of the container records itself.
const SESSIONS: &[&str] = &[
    "GET /containers/{id}/archive",
    "POST /containers/{id}/attach",
    "POST /containers/{id}/exec",
    "POST /containers/{id}/resize",
    "POST /exec/{id}/resize",
    "POST /exec/{id}/start",
    "PUT /containers/{id}/archive",
];

/// Whether the server records a call. All calls that readers may not make are recorded, unless one
/// of the lists above exempts them.
pub(crate) fn is_recorded(route: &Route) -> bool {
    let mut exempt = [READS, IN_RAFT_LOG, SESSIONS].into_iter();
    !route.callers.contains(&Caller::Reader)
        && !exempt.any(|calls| calls.contains(&route.operation))
}

/// Describes the object of a request. Only names are read, because other values can be passwords.
pub(crate) async fn object(route: &Route, request: &mut Request) -> AuditObject {
    let first_segment = route.pattern.split('/').nth(1).unwrap_or_default();
    let kind = match first_segment {
        "containers" | "commit" => EventKind::Container,
        "images" | "auth" => EventKind::Image,
        "volumes" => EventKind::Volume,
        "networks" => EventKind::Network,
        "build" | "grpc" | "session" => EventKind::Builder,
        _ => EventKind::Daemon,
    };
    let query_text = |request: &Request, names: &[&str]| {
        names.iter().flat_map(|name| request.query.all(name)).join(" ")
    };
    let key = request.key().to_owned();
    // `subject` is a second name, such as a new container's image, and empty if there is none.
    let (name, subject) = match route.pattern {
        "/containers/create" => {
            (query_text(request, &["name"]), body_field(request, "Image").await)
        }
        "/networks/create" | "/volumes/create" => {
            (body_field(request, "Name").await, String::new())
        }
        "/networks/{id}/connect" | "/networks/{id}/disconnect" => {
            (key, body_field(request, "Container").await)
        }
        "/commit" => (query_text(request, &["container"]), query_text(request, &["repo", "tag"])),
        "/images/create" => (query_text(request, &["fromImage", "repo", "tag"]), String::new()),
        "/images/get" => (query_text(request, &["names"]), String::new()),
        "/plugins/pull" => (query_text(request, &["remote"]), query_text(request, &["name"])),
        "/build" => (query_text(request, &["t"]), String::new()),
        _ => (key, query_text(request, &["name", "repo", "tag"])),
    };
    AuditObject { kind, name, subject }
}

/// Reads a string field of the JSON body, and keeps the body or its error for the handler. Like the
/// handler, this ignores the case of names, so several fields can match: their values are joined.
async fn body_field(request: &mut Request, name: &str) -> String {
    let body = request.object().await;
    let fields = body.iter().flat_map(Map::iter);
    let text = fields
        .filter(|(key, _)| key.eq_ignore_ascii_case(name))
        .filter_map(|(_, value)| Value::as_str(value))
        .join(" ");
    request.read_ahead = Some(body);
    text
}

#[cfg(test)]
mod tests {
    use http::Method;

    use super::*;
    use crate::route::Action;
    use crate::routes::ROUTES;

    #[test]
    fn every_call_that_changes_something_or_enters_a_container_is_audited() {
        let ends_with_any =
            |route: &Route, ends: &[&str]| ends.iter().any(|end| route.pattern.ends_with(end));
        for route in ROUTES {
            let operation = route.operation;
            let path = route.pattern;
            let is_refused = matches!(route.action, Action::Refuse(_));
            let is_harmless = match route.method {
                Method::GET => {
                    !ends_with_any(route, &["/export", "/get", "/archive", "/unlockkey"])
                }
                Method::HEAD => true,
                _ => ends_with_any(route, &["/wait"]),
            };
            let store_paths = ["/configs/", "/nodes/", "/secrets/", "/services/", "/swarm/update"];
            let changes_store = store_paths.iter().any(|start| path.starts_with(start));
            let is_session = ends_with_any(
                route,
                &["/archive", "/attach", "/exec", "/resize", "/exec/{id}/start"],
            );
            let is_audited = is_recorded(route)
                || (changes_store && IN_RAFT_LOG.contains(&operation))
                || (is_session && SESSIONS.contains(&operation));
            assert_eq!(is_audited, !is_harmless && !is_refused, "{operation}");
        }
        for operation in [READS, IN_RAFT_LOG, SESSIONS].concat() {
            assert!(ROUTES.iter().any(|route| route.operation == operation), "{operation}");
        }
    }
}
