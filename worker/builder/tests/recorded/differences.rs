//! Intended differences from BuildKit. They are rows in the list of all differences from Docker.

const ROWS: &str = include_str!("../../../../tests/conformance/differences.txt");

/// Each case with a part of its result that differs.
fn differences() -> impl Iterator<Item = (&'static str, &'static str)> {
    let places = ROWS.lines();
    places.filter_map(|line| line.strip_prefix("  at builds/")?.split_once(": "))
}

/// Whether a part of a case may differ.
pub(crate) fn is_intended(case: &str, part: &str) -> bool {
    differences().any(|(name, of)| name == case && of == part)
}

#[test]
fn differences_name_existing_cases() {
    assert!(differences().next().is_some());
    for (case, _) in differences() {
        assert!(crate::cases().join(case).exists(), "{case}");
    }
}
