//! Selects the SELinux labels of new containers.

use std::path::Path;

use crate::selinux::{Policy, SelinuxLabels, level_of};
use crate::state::{self, ContainerProcesses, STATE_FILE, ShimConfig};

/// Returns the policy for containers, or logs why there is none.
pub(super) fn load_policy() -> Option<Policy> {
    let policy = Policy::load();
    if let Err(reason) = &policy {
        tracing::warn!(%reason, "containers run without SELinux labels");
    }
    policy.ok()
}

/// Selects labels with an MCS level (the categories that separate containers from each other) that
/// no running container in `state_dir` has. Blocks.
pub(super) fn labels(policy: &Policy, config: &ShimConfig, state_dir: &Path) -> SelinuxLabels {
    let containers = std::fs::read_dir(state_dir).into_iter().flatten();
    let level_of_container = |entry: std::io::Result<std::fs::DirEntry>| {
        let dir = entry.ok()?.path();
        let Ok(Some(state)) = state::read::<ContainerProcesses>(&dir, STATE_FILE) else {
            return None;
        };
        level_of(state.init.pid)
    };
    let used_levels = containers.filter_map(level_of_container).collect();
    policy.labels(&config.id, &config.spec.selinux, &used_levels)
}
