//! Intended differences from BuildKit.

/// Case, part of the result that differs, and the reason.
const DIFFERENCES: &[(&str, &str, &str)] = &[
    (
        "cache-same-size-and-time",
        "files",
        "a changed file with the same size and time is transferred",
    ),
    ("cache-same-size-and-time", "steps", "as above"),
    (
        "copy-chown-colon",
        "files",
        "`app:` selects the group of the user, as in chown(1)",
    ),
    (
        "copy-chown-unknown",
        "error",
        "an unknown user is an error instead of root",
    ),
    (
        "copy-from-itself",
        "error",
        "names the stage that is used too early",
    ),
    (
        "copy-link-flag",
        "files",
        "--link keeps existing links and modes, as without the flag",
    ),
    ("copy-link-parents", "files", "as above"),
    (
        "copy-many-needs-slash",
        "error",
        "several files cannot replace each other",
    ),
    (
        "copy-missing",
        "error",
        "the message names the file instead of a cache key",
    ),
    ("copy-spaces-json", "error", "as above"),
    ("copy-symlink-outside", "error", "as above"),
    (
        "directive-twice",
        "error",
        "marks the second directive instead of the first",
    ),
    (
        "dockerignore-copy-ignored",
        "error",
        "the message names the line of .dockerignore",
    ),
    (
        "from-stage-uppercase",
        "error",
        "FROM finds stages in any case, like --from",
    ),
    ("from-stage-uppercase", "warnings", "as above"),
    ("healthcheck-bad", "error", "the message names the flag"),
    (
        "run-environment",
        "files",
        "programs have the variables and the hosts file of containers",
    ),
    ("run-not-found", "error", "the message has the reason"),
    (
        "run-security-insecure",
        "error",
        "the message has no prefix",
    ),
    (
        "tar-add-symlink-parent",
        "error",
        "links in an archive lead to files below the destination",
    ),
    (
        "user-unknown",
        "error",
        "the message is that of the runtime",
    ),
];

/// Whether a part of a case may differ.
pub(crate) fn is_intended(case: &str, part: &str) -> bool {
    DIFFERENCES
        .iter()
        .any(|(name, of, _)| *name == case && *of == part)
}

#[test]
fn documentation_names_every_difference() {
    let path = crate::cases().join("../../docs/reference/compatibility.md");
    let page = std::fs::read_to_string(path).unwrap();
    for (case, _, _) in DIFFERENCES {
        assert!(page.contains(&format!("`{case}`")), "{case}");
    }
}
