//! Decides whether a release that the user has not named may be installed.
//!
//! Releases are ordered by their numbers. Builds with the same number, such as `0.3.0+1a2b3c4d`,
//! precede that release, and are ordered by the history of their commits. `swarmctl` contains its
//! own history, so the order also holds for daemons that know nothing of it.

use std::cmp::Ordering;
use std::sync::OnceLock;

use ctl_client::error::Error;
use proto::convert::NodeView;
use types::feature_level::release_number;

use super::{Release, Variant};

/// Precedes the commit of an unoptimized build, whose last digit it displaces.
const QUICK_MARK: char = 'q';
/// The digits of a commit in the version of such a build.
const COMMIT_DIGITS_MIN: usize = 7;

static HISTORY: OnceLock<&str> = OnceLock::new();

/// Sets the commit of this program and its ancestors, separated by spaces. `main` passes them in, so
/// that this crate is not compiled again after every commit.
pub fn set_history(commits: &'static str) {
    HISTORY.get_or_init(|| commits);
}

impl Release {
    /// Fails if a node could go back from the `installed` version without the user's request.
    pub(crate) fn check_upgrade(&self, version: &str, installed: &str) -> Result<(), Error> {
        let history = HISTORY.get().unwrap_or(&"");
        if self.is_explicit || version == installed || is_later(version, installed, history) {
            return Ok(());
        }
        Err(Error::Failed(format!(
            "it has version {installed}, and {version} of this swarmctl is not known to be later: use \
             a newer swarmctl, or name the release with --release"
        )))
    }

    /// Fails if `node add` would give a new node another version than the leader has, or take a
    /// `member` back, without the user's request.
    pub(crate) async fn check_addition(
        &self,
        variant: &Variant,
        member: Option<&NodeView>,
        nodes: &[NodeView],
    ) -> Result<(), Error> {
        if self.is_explicit {
            return Ok(());
        }
        let version = self.version(variant, "").await?;
        if let Some(view) = member {
            return self.check_upgrade(&version, view.node.engine_version());
        }
        let leader = nodes.iter().find(|view| view.is_leader);
        let history = HISTORY.get().unwrap_or(&"");
        leader.map_or(Ok(()), |view| check_same(&version, view.node.engine_version(), history))
    }
}

fn check_same(version: &str, of_swarm: &str, history: &str) -> Result<(), Error> {
    // A manager only reports its version once its own node has connected.
    if version == of_swarm || of_swarm.is_empty() {
        return Ok(());
    }
    let remedy = if is_later(version, of_swarm, history) {
        "run `swarmctl upgrade` first"
    } else {
        "use the swarmctl of that version"
    };
    Err(Error::Failed(format!(
        "the swarm has version {of_swarm}, but this swarmctl would install {version}: {remedy}, or \
         name the swarm's release with --release"
    )))
}

/// Whether `version`, whose commits are in `history`, certainly follows another version.
fn is_later(version: &str, other: &str, history: &str) -> bool {
    let by_number = release_number(version).cmp(&release_number(other));
    if by_number != Ordering::Equal {
        return by_number == Ordering::Greater;
    }
    let Some((_, other_build)) = other.split_once('+') else { return false };
    let Some((_, build)) = version.split_once('+') else { return true };
    // An optimized build follows the quick one of its commit, but not the reverse.
    if build.strip_prefix(QUICK_MARK).is_some_and(|commit| other_build.starts_with(commit)) {
        return false;
    }
    let commit = other_build.trim_start_matches(QUICK_MARK);
    commit.len() >= COMMIT_DIGITS_MIN && history.split(' ').any(|known| known.starts_with(commit))
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMMITS: &str = "22222222 11111111";

    #[test]
    fn builds_follow_the_commits_of_their_history() {
        for (version, other, expected) in [
            ("0.10.0+22222222", "0.9.0", true),
            ("0.9.0", "0.10.0+11111111", false),
            ("0.1.0", "", true),
            ("0.3.0", "0.3.0+33333333", true),
            ("0.3.0+22222222", "0.3.0", false),
            ("0.3.0+22222222", "0.3.0+11111111", true),
            ("0.3.0+22222222", "0.3.0+33333333", false),
            ("0.3.0+22222222", "0.3.0+unknown", false),
            ("0.3.0+22222222", "0.3.0+", false),
            ("0.3.0+22222222", "0.3.0+q2222222", true),
            ("0.3.0+q2222222", "0.3.0+22222222", false),
            ("0.3.0+q2222222", "0.3.0+q1111111", true),
        ] {
            assert_eq!(is_later(version, other, COMMITS), expected, "{version} after {other}");
        }
        assert!(!is_later("0.3.0+unknown", "0.3.0+11111111", ""));
    }

    #[test]
    fn new_node_gets_the_version_of_the_swarm_or_a_remedy() {
        let check = |of_swarm| check_same("0.3.0+22222222", of_swarm, COMMITS);
        check("0.3.0+22222222").unwrap();
        for (of_swarm, remedy) in [
            ("0.3.0+11111111", "`swarmctl upgrade` first"),
            ("0.3.0+33333333", "use the swarmctl of that version"),
        ] {
            let error = check(of_swarm).unwrap_err().to_string();
            assert!(error.contains(remedy), "{error}");
        }
    }
}
