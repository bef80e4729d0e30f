//! Intended differences from BuildKit. They are rows in the list of all differences from Docker.
//! A *case* is a recorded build, and a *part* one aspect of its result, such as `files` or `error`.

const ROWS: &str = include_str!("../../../../tests/conformance/differences.txt");

/// Each case with the part of its result that differs, from lines like `  at builds/CASE: PART`.
fn differences() -> impl Iterator<Item = (&'static str, &'static str)> {
    ROWS.lines().filter_map(|line| line.strip_prefix("  at builds/")?.split_once(": "))
}

/// Whether a part of a case may differ.
pub(crate) fn is_intended(case: &str, part: &str) -> bool {
    differences().any(|(listed_case, listed_part)| listed_case == case && listed_part == part)
}

#[test]
fn differences_name_existing_cases() {
    assert!(differences().next().is_some());
    for (case, _) in differences() {
        assert!(crate::cases_directory().join(case).exists(), "{case}");
    }
}
