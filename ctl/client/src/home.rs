//! The directory in which `swarmctl` stores files for its user.

use std::path::PathBuf;

/// `~/.swarm`. `None` if `HOME` is not set.
pub fn swarm_dir() -> Option<PathBuf> {
    let home = std::env::var_os("HOME").filter(|home| !home.is_empty())?;
    Some(PathBuf::from(home).join(".swarm"))
}
