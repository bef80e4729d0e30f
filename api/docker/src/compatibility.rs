//! Generates the parts of the documentation that compare this API with Docker's.

use std::fmt::Write as _;

use itertools::Itertools as _;

use crate::refused;
use crate::route::{Action, Route};
use crate::routes::ROUTES;
use crate::version::Version;

/// The generated parts of pages in `docs/reference`, with the names of their files.
#[must_use]
pub fn rendered() -> [(&'static str, String); 2] {
    [("docker-api.md", supported_calls()), ("compatibility.md", refusal_tables())]
}

/// The tables of the calls, fields and parameters that are refused or different.
fn refusal_tables() -> String {
    let mut text = String::new();
    let mut push_line = |line: String| text += &(line + "\n");
    push_line("\n| call | refused, because |\n|---|---|".to_owned());
    for route in ROUTES {
        if let Action::Refuse(reason) = route.action {
            push_line(format!("| `{}` | {reason} |", route.operation));
        }
    }
    push_line("\n| field | refused, because |\n|---|---|".to_owned());
    for (request_kind, fields) in [
        ("swarm", refused::SWARM_INIT),
        ("service", refused::SERVICE),
        ("container", refused::CONTAINER),
        ("container update", refused::CONTAINER_UPDATE),
        ("commit", refused::COMMIT),
        ("volume", crate::volumes::REFUSED),
    ] {
        for (path, reason) in fields {
            push_line(format!("| {request_kind} `{path}` | {reason} |"));
        }
    }
    text + &crate::parameters::compatibility_tables()
}

/// A list with one line for each kind of object.
fn supported_calls() -> String {
    let handled = ROUTES.iter().filter(|route| matches!(route.action, Action::Handle(_)));
    let calls_by_kind =
        handled.map(|route| (object_kind(route), list_entry(route))).into_group_map();
    let mut text = String::new();
    for (kind, calls) in calls_by_kind.into_iter().sorted() {
        writeln!(text, "- **{kind}**: {}", calls.join(", ")).expect("a `String` cannot fail");
    }
    text
}

/// The kind of object under which the page lists a call: `containers` for `GET /containers/json`.
fn object_kind(route: &Route) -> &'static str {
    match route.operation.split('/').nth(1).unwrap_or_default() {
        "_ping" | "version" | "info" | "events" | "auth" => "system",
        "commit" | "distribution" => "images",
        "session" | "grpc" => "build",
        other => other,
    }
}

/// A call with the parameters that work as in Docker, and its first API version unless that is the
/// oldest supported one.
fn list_entry(route: &Route) -> String {
    let mut notes = crate::parameters::same_as_docker(route.operation);
    if route.since != Version::MIN {
        notes.push(format!("since {}", route.since));
    }
    if notes.is_empty() {
        format!("`{}`", route.operation)
    } else {
        format!("`{}` ({})", route.operation, notes.join(", "))
    }
}

#[cfg(test)]
mod tests {
    const DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference");
    /// Each page has its generated part between these two lines.
    const BEGIN: &str = "<!-- tables: written by `SWARM_WRITE_DOCS=1 cargo xtask test -p swarm-api-docker compatibility` -->\n";
    const END: &str = "<!-- end of the tables -->\n";

    #[test]
    fn reference_page_contains_the_tables() {
        for (page, tables) in super::rendered() {
            let path = format!("{DIR}/{page}");
            let text = std::fs::read_to_string(&path).unwrap();
            let (before, rest) = text.split_once(BEGIN).expect("the beginning of the tables");
            let (shown, after) = rest.split_once(END).expect("the end of the tables");
            if std::env::var_os("SWARM_WRITE_DOCS").is_none() {
                // `assert_eq!` would print both long texts. `BEGIN` names the command for updating.
                assert!(shown == tables, "{page} is outdated: {BEGIN}");
            } else if shown != tables {
                std::fs::write(path, format!("{before}{BEGIN}{tables}{END}{after}")).unwrap();
            }
        }
    }
}
