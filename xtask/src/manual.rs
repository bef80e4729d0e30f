//! Rules for the manual: the budget of the users' pages, and the paths that programs and alerts print.

use std::path::{Path, PathBuf};

use anyhow::Result;

/// The budget of the pages in `docs` that are written for users. The words include the README's.
const PAGES_MAX: usize = 35;
const WORDS_MAX: usize = 50_000;

/// Those pages, as patterns of git. The excluded ones are generated, or are for contributors.
pub(crate) const USERS_PAGES: &[&str] = &[
    "docs/*.md",
    ":!docs/SUMMARY.md",
    ":!docs/design",
    ":!docs/extending.md",
    ":!docs/reference/compatibility.md",
    ":!docs/reference/compose.md",
    ":!docs/reference/docker-api.md",
    ":!docs/reference/metrics.md",
    ":!docs/reference/rpcs.md",
];

/// The files whose messages and comments can name a page. The tests of xtask name missing ones.
pub(crate) const NAMING_FILES: &[&str] =
    &["*.rs", "*.proto", "*.sh", "*.txt", "*.yml", "*.yaml", ":!xtask"];

pub(crate) fn check_budget(root: &Path, pages: &[PathBuf], errors: &mut Vec<String>) -> Result<()> {
    let mut words = 0;
    for page in pages.iter().chain([&root.join("README.md")]) {
        words += std::fs::read_to_string(page)?.split_whitespace().count();
    }
    errors.extend(excess(pages.len(), words));
    Ok(())
}

fn excess(pages: usize, words: usize) -> Option<String> {
    (pages > PAGES_MAX || words > WORDS_MAX).then(|| {
        format!(
            "the manual has {pages} written pages with {words} words for users, and its budget is \
             {PAGES_MAX} pages with {WORDS_MAX} words: leave out what no reader acts on"
        )
    })
}

/// Checks that each page exists that a text names as `docs/PAGE.md`, and also its `#anchor`.
pub(crate) fn check_paths(root: &Path, name: &str, text: &str, errors: &mut Vec<String>) {
    for (index, line) in text.lines().enumerate() {
        for (start, _) in line.match_indices("docs/") {
            let is_part = |symbol: char| symbol.is_alphanumeric() || "/-_.#".contains(symbol);
            let word = line[start..].split(|symbol| !is_part(symbol)).next().unwrap_or_default();
            let target = word.trim_end_matches('.');
            if is_missing(root, target) {
                errors.push(format!("{name}:{}: {target} does not exist", index + 1));
            }
        }
    }
}

fn is_missing(root: &Path, target: &str) -> bool {
    let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
    let file = root.join(path);
    // A page in another directory belongs to the manual of another project.
    if file.extension() != Some("md".as_ref()) || !file.parent().is_some_and(Path::is_dir) {
        return false;
    }
    let Ok(page) = std::fs::read_to_string(file) else { return true };
    !anchor.is_empty() && !anchors(&page).any(|existing| existing == anchor)
}

/// The anchors that mdBook and forges give to the headings of a page.
pub(crate) fn anchors(page: &str) -> impl Iterator<Item = String> {
    let outside_of_blocks = page.split("\n```").step_by(2).flat_map(str::lines);
    outside_of_blocks.filter(|line| line.starts_with('#')).map(|line| {
        let heading = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        heading.replace(|symbol: char| !symbol.is_alphanumeric() && !"-_".contains(symbol), "")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::temp_dir::TempDir;

    #[test]
    fn pages_and_words_have_a_budget() {
        assert_eq!(excess(PAGES_MAX, WORDS_MAX), None);
        assert!(excess(PAGES_MAX + 1, WORDS_MAX).is_some());
        assert!(excess(PAGES_MAX, WORDS_MAX + 1).is_some());
    }

    #[test]
    fn named_pages_and_anchors_must_exist() {
        let root = TempDir::new("manual");
        std::fs::create_dir(root.join("docs")).unwrap();
        let page = "# A\n\n```sh\n# comment\n```\n\n## Docker's full disk\n";
        std::fs::write(root.join("docs/a.md"), page).unwrap();
        for (text, error_count) in [
            ("See docs/a.md.", 0),
            ("See `docs/a.md#dockers-full-disk` for more", 0),
            ("docs/other-project/b.md and docs/demo.svg", 0),
            ("\"see docs/b.md\", and docs/c.md.", 2),
            ("See docs/a.md#full-disk", 1),
            ("See docs/a.md#comment", 1),
        ] {
            let mut errors = Vec::new();
            check_paths(&root.path, "alerts.yml", text, &mut errors);
            assert_eq!(errors.len(), error_count, "{text}: {errors:?}");
        }
    }
}
