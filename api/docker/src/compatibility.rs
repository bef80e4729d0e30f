//! The page that compares this API with Docker's, from the tables of the calls and refused fields.

use std::fmt::Write as _;

use crate::refused::{SERVICE, SWARM};
use crate::route::Action;
use crate::routes::ROUTES;

/// The tables in `docs/reference/docker-api.md`.
#[must_use]
pub fn rendered() -> String {
    let mut text = String::from("| call | since | answer |\n|---|---|---|\n");
    let mut line = |line: String| writeln!(text, "{line}").expect("a string takes everything");
    for route in ROUTES {
        let answer = match route.action {
            Action::Handle(_) => "yes".to_owned(),
            Action::Refuse(reason) => format!("refused: {reason}"),
        };
        line(format!(
            "| `{}` | {} | {answer} |",
            route.operation, route.since
        ));
    }
    line("\n| field | refused, because |\n|---|---|".to_owned());
    for (call, fields) in [
        ("swarm", SWARM),
        ("service", SERVICE),
        ("container", crate::refused::CONTAINER),
        ("container update", crate::refused::CONTAINER_UPDATE),
        ("commit", crate::refused::COMMIT),
        ("volume", crate::volumes::REFUSED),
    ] {
        for (path, reason) in fields {
            line(format!("| {call} `{path}` | {reason} |"));
        }
    }
    text + &crate::parameters::rendered()
}

#[cfg(test)]
mod tests {
    /// The page, with the tables between these two lines.
    const DOC: &str = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../docs/reference/docker-api.md"
    );
    const BEGIN: &str = "<!-- tables: written by `SWARM_WRITE_DOCS=1 cargo test -p swarm-api-docker compatibility` -->\n";
    const END: &str = "<!-- end of the tables -->\n";

    #[test]
    fn documentation_contains_the_tables() {
        let text = std::fs::read_to_string(DOC).unwrap();
        let (before, rest) = text.split_once(BEGIN).expect("the beginning of the tables");
        let (shown, after) = rest.split_once(END).expect("the end of the tables");
        let tables = super::rendered();
        if std::env::var_os("SWARM_WRITE_DOCS").is_some() {
            std::fs::write(DOC, format!("{before}{BEGIN}{tables}{END}{after}")).unwrap();
            return;
        }
        assert!(
            shown == tables,
            "docs/reference/docker-api.md is outdated: {BEGIN}"
        );
    }
}
