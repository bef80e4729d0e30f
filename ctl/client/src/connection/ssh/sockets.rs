//! The directory with the control sockets of shared SSH connections.

use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::home;

/// On macOS, the path of a socket has 103 bytes at most. The name of a socket takes 17 of them, and
/// the suffix with which `ssh` creates it another 17.
const DIR_BYTES_MAX: usize = 103 - 17 - 17;

/// The control socket for a connection with these settings. `None` without a private directory.
pub(super) fn path(settings: &str) -> Option<PathBuf> {
    let swarm_dir = home::swarm_dir();
    let user = rustix::process::geteuid().as_raw();
    // Under sudo, the home directory can be that of another user, who must keep its files.
    let own_dir = swarm_dir.as_deref().filter(|dir| {
        dir.parent().and_then(|home| home.metadata().ok()).is_some_and(|home| home.uid() == user)
    });
    let in_home = own_dir.map(|dir| dir.join("ssh")).filter(|dir| suits_ssh(dir));
    let in_tmp = PathBuf::from(format!("/tmp/swarmctl-{user}"));
    let dir = in_home.into_iter().chain([in_tmp]).find(|dir| make_private(dir, user))?;
    Some(dir.join(name(&(swarm_dir, settings))))
}

fn name(key: &impl Hash) -> String {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    format!("{:016x}", hasher.finish())
}

/// Whether the path is short enough, and has no character that `ssh` expands.
fn suits_ssh(dir: &Path) -> bool {
    dir.to_str().is_some_and(|text| {
        text.starts_with('/') && text.len() <= DIR_BYTES_MAX && !text.contains(['%', '$'])
    })
}

/// Creates the directory. In `/tmp`, another user can have put a directory or a link there first.
fn make_private(dir: &Path, user: u32) -> bool {
    let is_own = || dir.symlink_metadata().map(|found| found.is_dir() && found.uid() == user);
    is_own().unwrap_or(true) && files::create_private_dir(dir).is_ok() && is_own().unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_paths_and_tokens_do_not_suit_ssh() {
        let long = format!("/{}", "a".repeat(DIR_BYTES_MAX));
        for (dir, expected) in [
            ("/Users/Ada Lovelace/.swarm/ssh", true),
            (&long[..DIR_BYTES_MAX], true),
            (long.as_str(), false),
            ("/home/100%h/.swarm/ssh", false),
            ("/home/${USER}/.swarm/ssh", false),
            ("home/.swarm/ssh", false),
        ] {
            assert_eq!(suits_ssh(Path::new(dir)), expected, "{dir}");
        }
    }

    #[test]
    fn links_and_directories_of_others_are_not_used() {
        let parent = tempfile::tempdir().unwrap();
        let user = rustix::process::geteuid().as_raw();
        let dir = parent.path().join("ssh");
        assert!(make_private(&dir, user));
        assert_eq!(dir.metadata().unwrap().mode() & 0o777, 0o700);
        assert!(!make_private(&dir, user + 1));
        let link = parent.path().join("link");
        std::os::unix::fs::symlink(&dir, &link).unwrap();
        assert!(!make_private(&link, user));
    }
}
