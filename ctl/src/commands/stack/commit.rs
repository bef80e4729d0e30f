//! The Git commit of a project, for the history.

use std::path::Path;
use std::process::Stdio;

use tokio::process::Command;
use types::deployment::Commit;

/// `None` outside of a checkout, before its first commit, or without Git.
pub(super) async fn of(directory: &Path) -> Option<Commit> {
    let mut git = Command::new("git");
    // A deployment only reads the checkout, so Git must neither write its index nor start a daemon.
    git.args(["--no-optional-locks", "-c", "core.fsmonitor=false"]).current_dir(directory);
    git.args(["status", "--porcelain=v2", "--branch", "--untracked-files=normal"]);
    let output =
        git.stdin(Stdio::null()).output().await.ok().filter(|output| output.status.success())?;
    from_status(&String::from_utf8_lossy(&output.stdout))
}

/// Headers start with `#`, and each other line is a changed file. See git-status(1).
fn from_status(status: &str) -> Option<Commit> {
    let hash = status.lines().find_map(|line| line.strip_prefix("# branch.oid "))?;
    let has_changes = status.lines().any(|line| !line.starts_with('#'));
    Some(Commit { hash: hash.to_owned(), has_changes }).filter(Commit::is_valid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_has_the_commit_and_the_changes() {
        let clean = format!("# branch.oid {}\n# branch.head main\n", "5a".repeat(20));
        let shown = |status: &str| from_status(status).map(|commit| commit.to_string());
        assert_eq!(shown(&clean).unwrap(), "5a5a5a5");
        assert_eq!(shown(&format!("{clean}? new.txt\n")).unwrap(), "5a5a5a5-dirty");
        assert_eq!(shown("# branch.oid (initial)\n# branch.head main\n"), None);
    }
}
