//! A node that returns without the volume of the database, and the restore that follows.
//!
//! The backup has the last state of the volume, so that the checkers can still require every acknowledged row.

use std::process::Command;
use std::time::Duration;

use anyhow::Result;

use super::application::VOLUME;
use super::cluster::Cluster;
use crate::history::{Fault, Span, Time};
use crate::schedule::FaultKind;

const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// If no restore succeeds within this time, the swarm uses an empty volume or refuses the restore.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) struct LostDisk {
    step: usize,
    node: usize,
    /// When the volume was removed, and when to try the next restore. `None` before the removal.
    removed: Option<(Time, Time)>,
}

impl LostDisk {
    /// Reserves the volume for this fault. Returns `None` if a move or another loss holds it.
    pub(super) fn begin(cluster: &Cluster, step: usize, node: usize) -> Option<Self> {
        let is_busy = std::mem::replace(&mut cluster.roles().is_volume_busy, true);
        (!is_busy).then_some(Self { step, node, removed: None })
    }

    /// Archives and removes the volume, if `node` is the one that loses its disk. Call this after
    /// the node's power has returned and before its daemon starts.
    pub(super) fn remove_volume(&mut self, cluster: &Cluster, node: usize) -> Result<()> {
        if node != self.node || self.removed.is_some() {
            return Ok(());
        }
        let now = cluster.clock.now();
        self.removed = Some((now, now));
        let volume = cluster.lab().node(node).state_dir().join("volumes").join(VOLUME);
        // A move can outlast the operator's command. A volume that is still moving is left alone.
        if volume.exists() && !volume.join("moving").exists() {
            let archive = cluster.dir.join("lost.tar");
            let mut tar = Command::new("tar");
            harness::run(tar.current_dir(volume.join("data")).arg("-cf").arg(archive).arg("."))?;
            std::fs::remove_dir_all(&volume)?;
            cluster.print(&format!("n{} has lost {VOLUME}", node + 1));
        }
        Ok(())
    }

    /// Restores the volume as soon as the managers have noticed its loss. Returns whether the fault is over.
    pub(super) fn try_finish(&mut self, cluster: &Cluster) -> bool {
        let now = cluster.clock.now();
        let Some((removed_at, retry_at)) = self.removed.as_mut().filter(|(_, at)| *at <= now)
        else {
            return false;
        };
        let archive = cluster.dir.join("lost.tar");
        let restore = || -> Result<()> {
            let tasks = cluster.ctl(cluster.manager()?, "service ps --no-trunc shop_db")?;
            anyhow::ensure!(tasks.contains("no longer has"), "no task waits for the volume");
            let import = format!("volume import --replace {VOLUME} {}", archive.display());
            cluster.ctl(self.node, &import)?;
            Ok(std::fs::remove_file(&archive)?)
        };
        // Without an archive, no volume was removed.
        let restored = if archive.exists() { Some(restore()) } else { None };
        match restored {
            Some(Err(_)) if now < *removed_at + RESTORE_TIMEOUT => {
                *retry_at = cluster.clock.now() + RETRY_PAUSE;
                return false;
            }
            Some(Err(error)) => {
                let broken = (now, format!("a lost volume cannot be restored: {error:#}"));
                cluster.history().broken_promises.push(broken);
            }
            Some(Ok(())) => cluster.print(&format!("{VOLUME} is restored")),
            None => {}
        }
        cluster.history().faults.push(Fault {
            step: self.step,
            kind: FaultKind::LostDisk,
            nodes: vec![self.node],
            span: Span::new(*removed_at, cluster.clock.now()),
            container: None,
        });
        cluster.roles().is_volume_busy = false;
        true
    }
}
