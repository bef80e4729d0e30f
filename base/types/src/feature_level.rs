//! The one number by which two releases share a swarm.
//!
//! Only the previous release can run beside this one. Managers apply the same changes, so all of
//! them must know every stored field. A swarm therefore has a level, which never falls:
//!
//! * At [`PREVIOUS_LEVEL`], it stores nothing that the previous release needs to understand, so an
//!   upgrade can be rolled back. Each new leader raises a lower level to this one.
//! * The first request that uses a new feature raises it to [`FEATURE_LEVEL`]. That needs all nodes
//!   upgraded.
//!
//! Nodes and clients below the level of the swarm are refused where they connect, so no other code
//! checks a version. A field that the leader writes by itself raises nothing. It may be lost in a
//! rollback, so the store must not read it when it applies a change.

use crate::Node;

/// The level of this release. Only the first new stored feature after a release raises it.
pub const FEATURE_LEVEL: u32 = 16;

/// The level of the previous release.
pub const PREVIOUS_LEVEL: u32 = 15;

/// The level that a node has reported, or `None` if it has never registered.
#[must_use]
pub fn of_node(node: &Node) -> Option<u32> {
    node.description.as_ref().map(|description| description.feature_level)
}

/// Fails if this daemon does not support a cluster with this level.
pub fn check_support(level: u32) -> Result<(), String> {
    if level <= FEATURE_LEVEL {
        return Ok(());
    }
    Err(format!(
        "this cluster uses feature level {level}, but this version of swarmd supports up to \
         {FEATURE_LEVEL}: install a newer version"
    ))
}

/// The numbers of a version such as `1.2.3` or `1.2.3+1a2b3c4d`.
#[must_use]
pub fn release_number(version: &str) -> Vec<u64> {
    version.split(['.', '+']).take(3).map_while(|number| number.parse().ok()).collect()
}

/// Fails if there is another release between the two versions. Patch releases do not count.
pub fn check_next_release(installed: &str, target: &str) -> Result<(), String> {
    let skips = match (&release_number(installed)[..], &release_number(target)[..]) {
        ([major, minor, ..], [to_major, to_minor, ..]) if major == to_major => {
            to_minor.saturating_sub(*minor) > 1
        }
        ([major, ..], [to_major, to_minor, ..]) if major < to_major => {
            to_major - major > 1 || *to_minor > 0
        }
        _ => false,
    };
    if !skips {
        return Ok(());
    }
    Err(format!(
        "an upgrade from version {installed} to {target} skips a release: upgrade one release at a \
         time, or stop swarmd on all nodes, install {target}, and reboot"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upgrade_only_leads_to_the_next_release() {
        for (installed, target, is_allowed) in [
            ("0.5.0", "0.6.0", true),
            ("0.5.2+1a2b3c4d", "0.6.3", true),
            ("0.6.0+1a2b3c4d", "0.6.0", true),
            ("0.6.0", "0.4.0", true),
            ("0.9.0", "1.0.1", true),
            ("0.4.0", "0.6.0+1a2b3c4d", false),
            ("0.9.0", "1.1.0", false),
            ("1.9.0", "3.0.0", false),
        ] {
            let result = check_next_release(installed, target);
            assert_eq!(result.is_ok(), is_allowed, "{installed} to {target}");
        }
    }
}
