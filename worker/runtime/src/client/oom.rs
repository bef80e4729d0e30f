//! Notices OOM kills of processes in a container that keeps running.

use std::os::fd::OwnedFd;
use std::time::Duration;

use background::blocking;
use tokio::io::unix::AsyncFd;

use super::container::Container;
use crate::cgroup::Cgroup;
use crate::syscall;

/// Delay between a notification and reading the kill counter. Cgroup version 1 notifies before the
/// kill is counted, and version 2 every time the container reaches its limit.
const COUNTER_DELAY: Duration = Duration::from_millis(250);

/// Watches a container for kills by the OOM killer.
#[derive(Debug)]
pub struct OomKills {
    container: Container,
    /// `None` if the container has ended, without a memory controller, or after an error. Then only
    /// the exit status reports kills.
    notifier: Option<AsyncFd<OwnedFd>>,
    /// The last value read from the cgroup's kill counter.
    count: u64,
    /// The value of `count` at the last [`Self::take_new`].
    reported_count: u64,
}

impl Container {
    /// Starts to watch the OOM killer. Kills since the start of the container count as new.
    pub async fn oom_kills(&self) -> OomKills {
        let container = self.clone();
        let open =
            move || container.cgroup().map(|cgroup| (cgroup.oom_notifier(), cgroup.oom_kills()));
        let (notifier, count) = blocking(open).await.unwrap_or_default();
        OomKills {
            container: self.clone(),
            notifier: notifier.and_then(|notifier| syscall::register_async(notifier).ok()),
            count,
            reported_count: 0,
        }
    }

    /// The cgroup of the container; `None` after its end or an error. Blocks.
    fn cgroup(&self) -> Option<Cgroup> {
        self.shared().open_cgroup(self.id()).ok().flatten()
    }
}

impl OomKills {
    /// Whether there were kills since the last call.
    pub fn take_new(&mut self) -> bool {
        let has_new = self.count > self.reported_count;
        self.reported_count = self.count;
        has_new
    }

    /// Waits for new kills. A kill that ends the container may only appear in its exit status.
    pub async fn next(&mut self) {
        while !self.take_new() {
            let Some(notifier) = &self.notifier else { return std::future::pending().await };
            // The descriptor need not be read: tokio polls it edge-triggered, so each notification
            // wakes this task once.
            match notifier.readable().await {
                Ok(mut ready) => ready.clear_ready(),
                // This only fails when the async runtime shuts down.
                Err(_) => return std::future::pending().await,
            }
            tokio::time::sleep(COUNTER_DELAY).await;
            let container = self.container.clone();
            if let Some(count) = blocking(move || Some(container.cgroup()?.oom_kills())).await {
                self.count = self.count.max(count);
            }
        }
    }
}
