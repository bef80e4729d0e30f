//! Collects everything that the metrics of one response are based on.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use manager::ManagerStatus;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, text};
use prometheus_client::registry::Registry;
use rustix::fs::{StatVfs, statvfs};
use types::Timestamp;
use worker::{ContainerStatistics, NetworkStatistics, ProxyStatistics};

use super::GROUPS;
use super::exposition::Exposition;
use super::process::Usage;
use crate::LocalNodeStatus;
use crate::environment::Environment;

/// Source of all metrics. A part is `None` if this node does not have it, or it cannot be read.
// `Collector` requires `Debug`.
#[derive(derive_more::Debug)]
#[debug("Scrape {{ .. }}")]
pub(super) struct Scrape {
    pub(super) now: Timestamp,
    pub(super) node: LocalNodeStatus,
    /// Whether the agent has a session with the leader.
    pub(super) is_connected: bool,
    /// Whether `/readyz` reports no problem.
    pub(super) is_ready: bool,
    pub(super) process: Option<Usage>,
    /// File system of the state directory.
    pub(super) disk: Option<StatVfs>,
    pub(super) is_disk_full: bool,
    pub(super) containers: Vec<ContainerStatistics>,
    pub(super) networks: NetworkStatistics,
    pub(super) proxy: Option<ProxyStatistics>,
    pub(super) manager: Option<ManagerStatus>,
    /// Number of time series that encoding has omitted, because their metric has too many.
    pub(super) dropped_series: AtomicU64,
}

impl Scrape {
    pub(super) async fn collect(environment: &Arc<Environment>) -> Self {
        let containers = environment.engine.executor.statistics().await;
        let dir = environment.state_dir.path();
        let manager_monitor = environment.monitor.load_full();
        let node = environment.status.borrow().clone();
        let is_connected = *environment.connected.borrow();
        Self {
            now: Timestamp::now(),
            node,
            is_connected,
            is_ready: environment.problems().is_empty(),
            process: Usage::read(),
            disk: statvfs(dir).ok(),
            is_disk_full: worker::host_check::disk::shortage(dir).is_some(),
            containers,
            networks: environment.engine.networks.statistics(),
            proxy: environment.engine.networks.proxy_statistics().await,
            manager: manager_monitor.map(|monitor| monitor.status()),
            dropped_series: AtomicU64::new(0),
        }
    }

    /// The status of this manager if it is the leader. Other managers can have an old state.
    pub(super) fn leader(&self) -> Option<&ManagerStatus> {
        self.manager.as_ref().filter(|manager| manager.raft.is_leader)
    }

    /// Writes all metrics as text. That visits all tasks, and so must not block the async runtime.
    pub(super) async fn into_exposition(self) -> Exposition {
        let write = move || {
            let mut registry = Registry::default();
            registry.register_collector(Box::new(self));
            let mut out = String::new();
            text::encode(&mut out, &registry).expect("writing to a string cannot fail");
            Exposition::new(out)
        };
        background::blocking(write).await
    }
}

impl Collector for Scrape {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        // The node's metrics are first in `GROUPS`, but must be written last: they include the
        // number of dropped series, which is only known after the others.
        for group in GROUPS.iter().rev() {
            for family in group.families {
                family.encode(self, &self.dropped_series, &mut encoder)?;
            }
        }
        Ok(())
    }
}
