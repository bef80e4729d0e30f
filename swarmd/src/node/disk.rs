//! Lets a node start on a full disk, by pausing the containers that could fill it again.

use std::path::Path;

use worker::Engine;

/// With fewer free bytes or inodes than this, opening the Raft log may fail.
const FREE_BYTES_MIN: u64 = 16 << 20;
const FREE_INODES_MIN: u64 = 64;

/// Unpauses the containers when it is dropped.
pub(crate) struct Paused(Engine);

impl Drop for Paused {
    fn drop(&mut self) {
        self.0.executor.set_paused(false);
    }
}

/// Pauses all containers if the disk is full. The Raft log reserves disk space, and releases it
/// when it needs room to open. A running container could use that space first.
pub(crate) fn pause_containers_if_full(state_dir: &Path, engine: &Engine) -> Option<Paused> {
    // If the usage is unknown, the start is attempted with running containers.
    let stat = rustix::fs::statvfs(state_dir).ok()?;
    // `f_bfree` includes the blocks reserved for root, as which containers run.
    let lacks_bytes = stat.f_bfree * stat.f_frsize < FREE_BYTES_MIN;
    let has_inode_limit = stat.f_files > 0;
    let lacks_inodes = has_inode_limit && stat.f_ffree < FREE_INODES_MIN;
    if !lacks_bytes && !lacks_inodes {
        return None;
    }
    tracing::warn!("disk is full, containers are paused until the node has started");
    engine.executor.set_paused(true);
    Some(Paused(engine.clone()))
}
