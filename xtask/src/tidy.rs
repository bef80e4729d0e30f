//! Project rules that no other tool checks: headers, sizes, style and wording of files, paths and
//! tests in documents, architecture, module cycles, features, and compatibility with releases.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::guarantees::{Tests, in_backticks};
use crate::{
    architecture, build, circles, debt, features, manual, released, story, style, versions, wording,
};

const FILE_LINES_MAX: usize = 600;

/// Maximum size of a file. Every clone keeps it forever, also after its removal.
const FILE_BYTES_MAX: u64 = 2_000_000;

/// File names that do not describe their content.
const GENERIC_NAMES: [&str; 4] = ["utils.rs", "helpers.rs", "common.rs", "misc.rs"];

/// The file with the style rules is exempt from them, because it quotes the code that they reject.
const STYLE_RULES: &str = "xtask/src/style.rs";

/// Files whose wording is checked, as patterns of git: `:!` excludes a path.
const WORDING_FILES: &[&str] = &[
    "*.rs",
    "*.md",
    "*.proto",
    "*.sh",
    "*.txt",
    ":!proto/src/generated",
    ":!xtask/src/wording.rs",
];

pub(crate) fn check(root: &Path) -> Result<()> {
    let mut errors = Vec::new();
    let relative_name = |file: &Path| file.strip_prefix(root).unwrap_or(file).display().to_string();
    let mut tests = Tests::default();
    for file in files(root, &["tests/scenarios/*.txt"])? {
        tests.add_scenario(&file.file_stem().context("a file has a name")?.to_string_lossy());
    }
    // The modules of each crate, in which `circles` searches for dependency cycles.
    let mut crates = BTreeMap::new();
    for file in files(root, &["*.rs", ":!proto/src/generated"])? {
        let text = std::fs::read_to_string(&file)?;
        let name = relative_name(&file);
        check_source(&name, &text, &mut errors);
        if let Some((package, _)) = name.split_once("/src/") {
            let manifest = std::fs::read_to_string(root.join(package).join("Cargo.toml"))?;
            check_tests_run(&name, &text, &manifest, &mut errors);
        }
        if name != STYLE_RULES {
            style::check(&name, &text, &mut errors);
        }
        crate::bans::check_source(&name, &text, &mut errors);
        circles::add_file(&mut crates, &name, &text);
        tests.add_source(&name, &text);
    }
    for (directory, krate) in &crates {
        circles::check(directory, krate, &mut errors);
    }
    architecture::check_dependencies(&architecture::packages(root)?, &mut errors);
    for file in files(root, &["*.md"])? {
        let text = std::fs::read_to_string(&file)?;
        check_doc(root, Path::new(&relative_name(&file)), &text, &mut errors);
        tests.check_guarantees(&relative_name(&file), &text, &mut errors);
    }
    for file in files(root, WORDING_FILES)? {
        let text = std::fs::read_to_string(&file)?;
        wording::check(&relative_name(&file), &text, &mut errors);
    }
    for file in files(root, manual::NAMING_FILES)? {
        let text = String::from_utf8_lossy(&std::fs::read(&file)?).into_owned();
        manual::check_paths(root, &relative_name(&file), &text, &mut errors);
    }
    manual::check_budget(root, &files(root, manual::USERS_PAGES)?, &mut errors)?;
    for file in files(root, &[])? {
        check_size(&relative_name(&file), file.metadata()?.len(), &mut errors);
    }
    released::check(root, &mut errors)?;
    debt::check(root, &mut errors)?;
    story::check_guides(root, &mut errors)?;
    if let Err(error) = versions::check_unused(root, versions::CURRENT) {
        errors.push(format!("{error:#}"));
    }
    features::check(&mut errors)?;
    ensure!(errors.is_empty(), "tidy:\n  {}", errors.join("\n  "));
    Ok(())
}

fn check_size(name: &str, bytes: u64, errors: &mut Vec<String>) {
    if bytes > FILE_BYTES_MAX {
        errors.push(format!(
            "{name}: {bytes} bytes exceed the limit of {FILE_BYTES_MAX}: build or download the \
             file where it is needed"
        ));
    }
}

fn check_source(name: &str, text: &str, errors: &mut Vec<String>) {
    let first = text.lines().find(|line| !line.starts_with("#!["));
    if !first.is_some_and(|line| line.starts_with("//! ")) {
        errors.push(format!("{name}: must start with a `//!` comment that describes the file"));
    }
    let lines = text.lines().count();
    if lines > FILE_LINES_MAX {
        errors.push(format!("{name}: {lines} lines exceed the limit of {FILE_LINES_MAX}"));
    }
    if GENERIC_NAMES.iter().any(|generic| name.ends_with(&format!("/{generic}"))) {
        errors.push(format!("{name}: the file name must describe the content"));
    }
    let fences = text.lines().map(str::trim_start).filter_map(|line| {
        let comment = line.strip_prefix("//!").or(line.strip_prefix("///"))?;
        comment.trim_start().strip_prefix("```")
    });
    let mut opening_fences = fences.step_by(2);
    if opening_fences.any(|language| language != "text") {
        errors.push(format!(
            "{name}: examples in comments are not tested: write a test, or mark them ```text"
        ));
    }
    if let Some(index) = text.lines().position(is_field_borrowed_from_watch) {
        errors.push(format!(
            "{name}:{}: the borrow lasts until the whole struct is built, and a second one \
             deadlocks if a writer waits: copy the value with `let` first",
            index + 1
        ));
    }
    // `expect` with a reason is the accepted form. `concat!` keeps this file from matching.
    if text.contains(concat!("allow(unsafe", "_code)")) {
        errors.push(format!("{name}: allows unsafe code without a reason"));
    }
}

/// Rejects unit tests in a library with `test = false`, because they would silently not run.
fn check_tests_run(name: &str, text: &str, manifest: &str, errors: &mut Vec<String>) {
    let mut tables = manifest.split("\n[");
    let is_off = tables.any(|table| table.starts_with("lib]") && table.contains("\ntest = false"));
    if is_off && text.lines().any(|line| line.trim() == "#[cfg(test)]") {
        errors.push(format!(
            "{name}: its library has `test = false`: move the tests to the package's `tests`"
        ));
    }
}

/// Whether a line is a field of a struct expression that borrows from a tokio `watch` channel.
fn is_field_borrowed_from_watch(line: &str) -> bool {
    let field = line.trim().strip_suffix(',');
    field.and_then(|field| field.split_once(": ")).is_some_and(|(name, value)| {
        let is_name = name.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_');
        is_name && (value.contains(".borrow()") || value.contains(".borrow_and_update()"))
    })
}

/// Checks that each file exists that a document links to or names in backticks.
fn check_doc(root: &Path, doc: &Path, text: &str, errors: &mut Vec<String>) {
    let directory = root.join(doc.parent().unwrap_or(Path::new("")));
    let mut in_block = false;
    for (index, line) in text.lines().enumerate() {
        if line.starts_with("```") {
            in_block = !in_block;
        }
        if in_block {
            continue;
        }
        let mut report_missing = |path: &str| {
            errors.push(format!("{}:{}: {path} does not exist", doc.display(), index + 1));
        };
        for word in in_backticks(line) {
            let path = word.split_once("::").map_or(word, |(path, _)| path);
            let top_dir = path.split('/').next().unwrap_or("");
            let is_path = path.contains('/') && !top_dir.is_empty() && root.join(top_dir).exists();
            let is_pattern = path.contains([' ', '*', '{', '<']);
            if is_path && !is_pattern && !root.join(path).exists() {
                report_missing(path);
            }
        }
        for link in line.split("](").skip(1) {
            let path = link.split([')', '#']).next().unwrap_or("");
            if !path.contains("://") && !directory.join(path).exists() {
                report_missing(path);
            }
        }
    }
}

/// The files that git tracks or would track: those that match a pattern, or all without patterns.
pub(crate) fn files(root: &Path, patterns: &[&str]) -> Result<Vec<PathBuf>> {
    let mut git = Command::new("git");
    git.current_dir(root).args(["ls-files", "--cached", "--others", "--exclude-standard"]);
    let list = build::output(git.args(patterns))
        .context("the files must be in a clone that git can read")?;
    // This happens to sources in a directory that an unrelated repository ignores.
    ensure!(!list.is_empty(), "git lists no files in {}: use a clone", root.display());
    let files = list.lines().map(|line| root.join(line));
    Ok(files.filter(|path| path.is_file()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::temp_dir::TempDir;

    #[test]
    fn files_that_git_cannot_list_are_an_error() {
        let directory = TempDir::new("unlisted");
        let list = || files(&directory.path, &["*.rs"]);
        let write = |name: &str, text: &str| std::fs::write(directory.join(name), text).unwrap();
        build::output(Command::new("git").arg("init").arg(&directory.path)).unwrap();
        write("a.rs", "");
        assert_eq!(list().unwrap(), [directory.join("a.rs")]);
        write(".gitignore", "*");
        assert!(list().unwrap_err().to_string().contains("lists no files"));
        write(".git/index", "damaged");
        assert!(list().unwrap_err().to_string().contains("a clone that git can read"));
    }

    #[test]
    fn unit_tests_that_do_not_run_are_refused() {
        for (text, manifest, expected) in [
            ("#[cfg(test)]\nmod tests;", "\n[lib]\ntest = false", 1),
            ("#[cfg(test)]\nmod tests;", "\n[lib]\ndoctest = false", 0),
            ("#[cfg(test)]\n", "\n[lib]\n[[bin]]\ntest = false", 0),
            ("mod other;", "\n[lib]\ntest = false", 0),
        ] {
            let mut errors = Vec::new();
            check_tests_run("a/src/lib.rs", text, manifest, &mut errors);
            assert_eq!(errors.len(), expected, "{text} {manifest}");
        }
    }

    #[test]
    fn violations_are_reported() {
        let mut errors = Vec::new();
        check_source("a/utils.rs", "fn main() {}\n", &mut errors);
        let too_long = format!("//! Long.\n{}", "\n".repeat(FILE_LINES_MAX));
        check_source("a/long.rs", &too_long, &mut errors);
        let dead_links = "see `xtask/src/nowhere.rs`, [this](nowhere.md) and [that](../README.md)";
        check_doc(&crate::build::root(), Path::new("docs/x.md"), dead_links, &mut errors);
        check_source("a/x.rs", "//! Example.\n//!\n//! ```\n//! f();\n//! ```\n", &mut errors);
        let borrowing = "//! Lock.\nScrape {\n    node: view.borrow().clone(),\n}";
        check_source("a/lock.rs", borrowing, &mut errors);
        // Header, file name, length, path, link, example and borrow are reported once each.
        assert_eq!(errors.len(), 7, "{errors:#?}");
    }

    #[test]
    fn large_files_are_reported() {
        let mut errors = Vec::new();
        check_size("small.xz", FILE_BYTES_MAX, &mut errors);
        check_size("large.xz", FILE_BYTES_MAX + 1, &mut errors);
        assert_eq!(errors.len(), 1, "{errors:#?}");
        assert!(errors[0].starts_with("large.xz: 2000001 bytes"));
    }
}
