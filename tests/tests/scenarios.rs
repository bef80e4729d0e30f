//! Golden tests: the output of each script in `scenarios/` must match its `.golden` file.
//!
//! `SCENARIO=drain cargo xtask test -p swarm-tests scenarios::` runs a single script.
//! `UPDATE_GOLDEN=1` rewrites the golden files. Review the differences before you commit them.

use std::path::{Path, PathBuf};

/// Fewer scripts than this mean that the search for them is broken.
const SCRIPTS_MIN: usize = 15;
const CONTEXT_LINES: usize = 3;
const EXCERPT_LINES: usize = 8;

fn scripts() -> Vec<PathBuf> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios");
    if let Ok(name) = std::env::var("SCENARIO") {
        return vec![directory.join(name).with_extension("txt")];
    }
    let entries = std::fs::read_dir(&directory).expect("the scenarios are checked in");
    let mut scripts: Vec<_> = entries
        .map(|entry| entry.expect("a readable directory").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "txt"))
        .collect();
    assert!(scripts.len() >= SCRIPTS_MIN, "scenarios are missing: {scripts:?}");
    scripts.sort();
    scripts
}

#[test]
fn scenarios_match_golden_files() {
    let rewrites_golden = std::env::var_os("UPDATE_GOLDEN").is_some();
    let mut differences = Vec::new();
    for script in scripts() {
        let text = std::fs::read_to_string(&script)
            .unwrap_or_else(|error| panic!("{}: {error}", script.display()));
        let actual = match std::panic::catch_unwind(|| swarm_tests::scenario::run(&text)) {
            Ok(Ok(actual)) => actual,
            Ok(Err(error)) => panic!("{}: {error:#}", script.display()),
            Err(_) => panic!("{}: violated an invariant, see above", script.display()),
        };
        let golden_path = script.with_extension("golden");
        if rewrites_golden {
            std::fs::write(&golden_path, &actual).expect("a writable golden file");
            continue;
        }
        // A new script has no golden file yet.
        let expected = std::fs::read_to_string(&golden_path).unwrap_or_default();
        if actual != expected {
            differences.push(difference(&script, &expected, &actual));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

/// Formats a report with the first different line and its context.
fn difference(script: &Path, expected: &str, actual: &str) -> String {
    let pairs = expected.lines().zip(actual.lines());
    let equal_lines = pairs.take_while(|(expected, actual)| expected == actual).count();
    let first_line = equal_lines.saturating_sub(CONTEXT_LINES);
    let excerpt = |text: &str| {
        text.lines().skip(first_line).take(EXCERPT_LINES).collect::<Vec<_>>().join("\n")
    };
    format!(
        "{}: line {}\n--- expected\n{}\n--- shown\n{}",
        script.display(),
        equal_lines + 1,
        excerpt(expected),
        excerpt(actual)
    )
}
