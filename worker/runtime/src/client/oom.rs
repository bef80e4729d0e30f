//! Notices processes that the kernel kills for lack of memory while their container continues.

use std::os::fd::OwnedFd;
use std::time::Duration;

use tokio::io::unix::AsyncFd;

use super::container::Container;
use super::shared::blocking;
use crate::cgroup::Cgroup;
use crate::syscall;

/// Time between a notification and the look at the counter. Cgroup version 1 notifies before the
/// kill, and version 2 whenever the container touches its limit.
const SETTLE: Duration = Duration::from_millis(250);

/// The processes of a container that the OOM killer ends.
#[derive(Debug)]
pub struct OomKills {
    container: Container,
    /// `None` if the container has ended, or the kernel has no memory controller.
    notifier: Option<AsyncFd<OwnedFd>>,
    /// The last value of the counter, and the part of it that the caller knows.
    count: u64,
    taken: u64,
}

impl Container {
    /// Starts to watch the OOM killer. Earlier kills of this run count as new.
    pub async fn oom_kills(&self) -> OomKills {
        let container = self.clone();
        let opened = blocking(move || {
            let cgroup = container.cgroup()?;
            Some((cgroup.oom_notifier(), cgroup.oom_kills()))
        });
        let (notifier, count) = opened.await.unwrap_or_default();
        OomKills {
            container: self.clone(),
            notifier: notifier.and_then(|notifier| syscall::watch(notifier).ok()),
            count,
            taken: 0,
        }
    }

    /// The cgroup of the container; `None` after its end. Blocks.
    fn cgroup(&self) -> Option<Cgroup> {
        let shared = self.shared();
        let id = self.id();
        let cgroup = Cgroup::open(&shared.hierarchies, &shared.cgroup_parent(id), id);
        cgroup.ok().flatten()
    }
}

impl OomKills {
    /// Whether there are kills that the caller has not seen yet.
    pub fn take_new(&mut self) -> bool {
        std::mem::replace(&mut self.taken, self.count) < self.count
    }

    /// Waits for new kills. It never returns after the end of the container, whose exit status has
    /// the rest.
    pub async fn next(&mut self) {
        while !self.take_new() {
            let Some(notifier) = &self.notifier else {
                return std::future::pending().await;
            };
            // The descriptor stays readable, but only the next notification wakes this task again.
            match notifier.readable().await {
                Ok(mut ready) => ready.clear_ready(),
                Err(_) => return std::future::pending().await,
            }
            tokio::time::sleep(SETTLE).await;
            let container = self.container.clone();
            let count = blocking(move || container.cgroup().map(|cgroup| cgroup.oom_kills()));
            self.count = self.count.max(count.await.unwrap_or_default());
        }
    }
}
