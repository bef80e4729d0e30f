//! The rules for version numbers: a number names one commit, which the changelog describes.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use crate::build::output;

/// The version of the workspace.
pub(crate) const CURRENT: &str = env!("CARGO_PKG_VERSION");

/// Names the last release, also in a clone without tags.
const LAST_RELEASE_FILE: &str = "tests/released/commit.txt";

/// Fails unless the work tree at `root` can be released as `version`.
pub(crate) fn check_release(root: &Path, version: &str) -> Result<()> {
    let changes = git(root, &["status", "--porcelain", "--untracked-files=normal"])?;
    ensure!(changes.is_empty(), "commit or remove these changes before a release:\n{changes}");
    let changelog = std::fs::read_to_string(root.join("CHANGELOG.md")).context("CHANGELOG.md")?;
    let heading = format!("## {version} - ");
    ensure!(
        changelog.lines().filter_map(|line| line.strip_prefix(&heading)).any(is_date),
        "CHANGELOG.md has no dated section for this release: its heading is `{heading}YYYY-MM-DD`"
    );
    let tags = git(root, &["tag", "--points-at", "HEAD", "--list", "v*"])?;
    if let Some(tag) = tags.lines().find(|tag| tag.strip_prefix('v') != Some(version)) {
        bail!("the tag {tag} does not match the version in Cargo.toml: use v{version}");
    }
    check_unused(root, version)
}

/// Fails if another commit was released as `version`. A shallow clone may lack that commit, so the
/// workflows fetch the whole history.
pub(crate) fn check_unused(root: &Path, version: &str) -> Result<()> {
    let last = std::fs::read_to_string(root.join(LAST_RELEASE_FILE)).context(LAST_RELEASE_FILE)?;
    let tag = format!("refs/tags/v{version}");
    let releases = git(root, &["rev-list", "--no-walk", "--ignore-missing", last.trim(), &tag])?;
    for commit in releases.lines() {
        let manifest = git(root, &["show", &format!("{commit}:Cargo.toml")])?;
        let has_version = manifest.lines().any(|line| line == format!("version = {version:?}"));
        ensure!(
            !has_version || commit == git(root, &["rev-parse", "HEAD"])?.trim(),
            "commit {commit:.8} was released as {version}: raise the version in Cargo.toml"
        );
    }
    Ok(())
}

/// Whether a text has the form `YYYY-MM-DD`.
fn is_date(text: &str) -> bool {
    text.replace(|symbol: char| symbol.is_ascii_digit(), "0") == "0000-00-00"
}

fn git(root: &Path, arguments: &[&str]) -> Result<String> {
    output(Command::new("git").current_dir(root).args(arguments))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::temp_dir::TempDir;

    /// Creates a repository that is ready for the release 1.2.3.
    const SETUP: &str = r#"
        git init && git config user.name a && git config user.email a@example.com
        commit() { git add . && git commit --allow-empty -m change; }
        mkdir -p tests/released && echo 'version = "1.2.2"' > Cargo.toml && commit
        git tag v1.2.2 && git rev-parse HEAD > tests/released/commit.txt
        echo 'version = "1.2.3"' > Cargo.toml && echo '## 1.2.3 - 2020-01-31' > CHANGELOG.md && commit
    "#;

    fn release_after(name: &str, script: &str) -> Result<()> {
        let directory = TempDir::new(name);
        let mut shell = Command::new("sh");
        // In a hook of git, the variables would name the developer's own repository.
        shell.env_clear().env("PATH", std::env::var_os("PATH").unwrap());
        shell.args(["-ec", &format!("{SETUP}{script}")]);
        output(shell.current_dir(&directory.path)).unwrap();
        check_release(&directory.path, "1.2.3")
    }

    #[test]
    fn committed_and_dated_version_is_released() {
        let shallow = "printf %040d 1 > tests/released/commit.txt; commit";
        for script in ["", "git tag v1.2.3", "git tag -m release v1.2.3", shallow] {
            release_after("accepted", script).expect(script);
        }
    }

    #[test]
    fn release_that_breaks_a_rule_is_refused() {
        for (script, message) in [
            ("echo >> Cargo.toml", "M Cargo.toml"),
            ("touch new.rs", "?? new.rs"),
            ("echo '## 1.2.3' > CHANGELOG.md; commit", "no dated section"),
            ("echo '## 1.2.3 - YYYY-MM-DD' > CHANGELOG.md; commit", "no dated section"),
            ("echo '## 1.2.2 - 2020-01-31' > CHANGELOG.md; commit", "no dated section"),
            ("git tag v1.2.4", "the tag v1.2.4 does not match"),
            ("git tag -m release v1.2.3; commit", "raise the version"),
            ("git rev-parse HEAD > tests/released/commit.txt; commit", "raise the version"),
            ("echo damaged > .git/index", "failed"),
        ] {
            let error = release_after("refused", script).expect_err(script).to_string();
            assert!(error.contains(message), "{script}: {error}");
        }
    }
}
