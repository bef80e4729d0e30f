//! A node that returns without the volume of the database, and the restore that follows.
//!
//! The archive has the last state of the volume, so checkers can still require every written row.

use std::process::Command;
use std::time::Duration;

use anyhow::Result;

use super::application::VOLUME;
use super::cluster::Cluster;
use crate::history::{Fault, Span, Time, node_name};
use crate::schedule::FaultKind;

const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// A later restore is a violation. The swarm then probably uses an empty volume, or rejects it.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(120);
const ARCHIVE: &str = "lost.tar";

pub(super) struct LostDisk {
    step: usize,
    node: usize,
    /// The time at which the node returned without its volume.
    removed_at: Option<Time>,
    retry_at: Time,
}

impl LostDisk {
    /// Reserves the volume for this fault. Returns `None` if a move or another loss holds it.
    pub(super) fn begin(cluster: &Cluster, step: usize, node: usize) -> Option<Self> {
        let was_busy = std::mem::replace(&mut cluster.roles().is_volume_busy, true);
        (!was_busy).then_some(Self { step, node, removed_at: None, retry_at: Time::ZERO })
    }

    /// Archives and removes the volume, if `node` is the one that loses its disk. Call this after
    /// the node's power has returned and before its daemon starts.
    pub(super) fn remove_volume(&mut self, cluster: &Cluster, node: usize) -> Result<()> {
        if node != self.node || self.removed_at.is_some() {
            return Ok(());
        }
        self.removed_at = Some(cluster.clock.now());
        let volume = cluster.lab().node(node).state_dir().join("volumes").join(VOLUME);
        // A volume with the file `moving` is in a move that has outlasted its command. It is kept.
        if volume.exists() && !volume.join("moving").exists() {
            let archive = cluster.dir.join(ARCHIVE);
            let mut tar = Command::new("tar");
            harness::run(tar.current_dir(volume.join("data")).arg("-cf").arg(archive).arg("."))?;
            std::fs::remove_dir_all(&volume)?;
            cluster.print(&format!("{} has lost {VOLUME}", node_name(node)));
        }
        Ok(())
    }

    /// Restores the volume once the managers notice its loss. Returns whether the fault is over.
    pub(super) fn try_finish(&mut self, cluster: &Cluster) -> bool {
        let now = cluster.clock.now();
        let due = self.removed_at.filter(|_| now >= self.retry_at);
        let Some(removed_at) = due else { return false };
        // Without an archive, no volume was removed.
        if cluster.dir.join(ARCHIVE).exists() {
            match self.restore(cluster) {
                Ok(()) => cluster.print(&format!("{VOLUME} is restored")),
                Err(_) if now < removed_at + RESTORE_TIMEOUT => {
                    self.retry_at = cluster.clock.now() + RETRY_PAUSE;
                    return false;
                }
                Err(error) => {
                    let problem = format!("a lost volume cannot be restored: {error:#}");
                    cluster.history().broken_promises.push((now, problem));
                }
            }
        }
        cluster.history().faults.push(Fault {
            step: self.step,
            kind: FaultKind::LostDisk,
            nodes: vec![self.node],
            span: Span::new(removed_at, cluster.clock.now()),
            container: None,
        });
        cluster.roles().is_volume_busy = false;
        true
    }

    fn restore(&self, cluster: &Cluster) -> Result<()> {
        // The database's task reports that it waits for a volume which its node "no longer has".
        let tasks = cluster.ctl(cluster.manager()?, "service ps --no-trunc shop_db")?;
        anyhow::ensure!(tasks.contains("no longer has"), "no task waits for the volume");
        let archive = cluster.dir.join(ARCHIVE);
        cluster
            .ctl(self.node, &format!("volume import --replace {VOLUME} {}", archive.display()))?;
        Ok(std::fs::remove_file(&archive)?)
    }
}
