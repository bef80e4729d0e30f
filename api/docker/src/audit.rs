//! The calls that the audit log records when they are authorized, and their objects.

use serde_json::{Map, Value};
use transport::authorize::Caller;
use types::EventKind;

use crate::daemon::AuditObject;
use crate::request::Request;
use crate::route::Route;

/// Calls that readers may not make, although they change no object and return no keys or files.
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

/// Calls whose user is in the entry of the Raft log: they only use [`Request::cluster`].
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

/// Parts of a session, whose start and end the node of the container records.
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
    let kind = match route.path.split('/').nth(1).unwrap_or_default() {
        "containers" | "commit" => EventKind::Container,
        "images" | "auth" => EventKind::Image,
        "volumes" => EventKind::Volume,
        "networks" => EventKind::Network,
        "build" | "grpc" | "session" => EventKind::Builder,
        _ => EventKind::Daemon,
    };
    let parameters = |request: &Request, names: &[&str]| {
        let values = names.iter().flat_map(|name| request.query.all(name));
        values.collect::<Vec<_>>().join(" ")
    };
    let key = request.key().to_owned();
    let (name, subject) = match route.path {
        "/containers/create" => (parameters(request, &["name"]), field(request, "Image").await),
        "/networks/create" | "/volumes/create" => (field(request, "Name").await, String::new()),
        "/networks/{id}/connect" | "/networks/{id}/disconnect" => {
            (key, field(request, "Container").await)
        }
        "/commit" => (parameters(request, &["container"]), parameters(request, &["repo", "tag"])),
        "/images/create" => (parameters(request, &["fromImage", "repo", "tag"]), String::new()),
        "/images/get" => (parameters(request, &["names"]), String::new()),
        "/plugins/pull" => (parameters(request, &["remote"]), parameters(request, &["name"])),
        "/build" => (parameters(request, &["t"]), String::new()),
        _ => (key, parameters(request, &["name", "repo", "tag"])),
    };
    AuditObject { kind, name, subject }
}

/// Reads a text in the JSON body, and keeps the body for the handler. Like the handler, this
/// ignores the case of the name.
async fn field(request: &mut Request, name: &str) -> String {
    let object = request.object().await;
    let fields = object.iter().flat_map(Map::iter);
    let values: Vec<&str> = fields
        .filter(|(key, _)| key.eq_ignore_ascii_case(name))
        .filter_map(|(_, value)| Value::as_str(value))
        .collect();
    let text = values.join(" ");
    request.read_ahead = Some(object);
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
        let has_end =
            |route: &Route, ends: &[&str]| ends.iter().any(|end| route.path.ends_with(end));
        for route in ROUTES {
            let operation = route.operation;
            let path = route.path;
            let is_read = match route.method {
                _ if matches!(route.action, Action::Refuse(_)) => true,
                Method::GET => !has_end(route, &["/export", "/get", "/archive", "/unlockkey"]),
                Method::HEAD => true,
                _ => has_end(route, &["/wait"]),
            };
            let of_cluster = ["/configs/", "/nodes/", "/secrets/", "/services/", "/swarm/update"];
            let is_of_cluster = of_cluster.iter().any(|start| path.starts_with(start));
            let is_session =
                has_end(route, &["/archive", "/attach", "/exec", "/resize", "/exec/{id}/start"]);
            let is_audited = is_recorded(route)
                || is_of_cluster && IN_RAFT_LOG.contains(&operation)
                || is_session && SESSIONS.contains(&operation);
            assert_eq!(is_audited, !is_read, "{operation}");
        }
        for operation in [READS, IN_RAFT_LOG, SESSIONS].concat() {
            assert!(ROUTES.iter().any(|route| route.operation == operation), "{operation}");
        }
    }
}
