//! Selects the SELinux labels of new containers.

use std::path::Path;

use crate::selinux::{Policy, SelinuxLabels, level_of};
use crate::state::{self, ContainerProcesses, STATE_FILE, ShimConfig};

/// Returns the policy for containers, or logs why there is none.
pub(super) fn load_policy() -> Option<Policy> {
    Policy::load()
        .inspect_err(|reason| tracing::warn!(%reason, "containers run without SELinux labels"))
        .ok()
}

/// Selects labels with an MCS level (the categories that separate containers from each other) that
/// no running container in `state_dir` has. Blocks.
pub(super) fn pick_labels(policy: &Policy, config: &ShimConfig, state_dir: &Path) -> SelinuxLabels {
    // Unreadable entries are skipped. A collision is unlikely even then, as levels are hashes.
    let entries = std::fs::read_dir(state_dir).into_iter().flatten().flatten();
    let level_of_container = |entry: std::fs::DirEntry| {
        let processes: ContainerProcesses = state::read(&entry.path(), STATE_FILE).ok()??;
        level_of(processes.init.pid)
    };
    let used_levels = entries.filter_map(level_of_container).collect();
    policy.labels(&config.id, &config.spec.selinux, &used_levels)
}
