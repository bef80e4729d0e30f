//! A task of a service: its load, its health and the idle connections (links) to it.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use proxy_client::{Backend, Route};
use tokio::sync::Notify;

use crate::hash::hash;
use crate::link::Link;

/// Maximum number of idle connections to a task.
const IDLE_MAX: usize = 1024;

pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Number of calls of [`Task::sweep`] for which a silent task is avoided.
const SILENT_SWEEPS: u8 = 3;

pub(crate) struct Task {
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) node: String,
    pub(crate) address: Ipv4Addr,
    /// Hash of the ID, for session affinity.
    pub(crate) hash: u64,
    /// Wakes the waiting requests when gossip reports the task's node as unreachable (lost).
    pub(crate) became_lost: Notify,
    is_lost: AtomicBool,
    silent_sweeps_left: AtomicU8,
    open_requests: AtomicUsize,
    /// The most recently used one is last. `None` once the task has left the routing table.
    idle: Mutex<Option<Vec<IdleLink>>>,
}

struct IdleLink {
    link: Link,
    last_use: Instant,
}

/// Counts as an open request to a task until it is dropped.
pub(crate) struct Load(Arc<Task>);

impl Task {
    pub(crate) fn new(backend: &Backend) -> Self {
        Self {
            id: backend.task.clone(),
            name: backend.name.clone(),
            node: backend.node.clone(),
            address: backend.address.into(),
            hash: hash(backend.task.as_bytes()),
            became_lost: Notify::new(),
            is_lost: AtomicBool::new(false),
            silent_sweeps_left: AtomicU8::new(0),
            open_requests: AtomicUsize::new(0),
            idle: Mutex::new(Some(Vec::new())),
        }
    }

    pub(crate) fn open_requests(&self) -> usize {
        self.open_requests.load(Relaxed)
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.is_lost.load(Relaxed)
    }

    pub(crate) fn set_lost(&self, is_lost: bool) {
        let was_lost = self.is_lost.swap(is_lost, Relaxed);
        if is_lost && !was_lost {
            if let Some(idle) = &mut *self.idle.lock() {
                idle.clear();
            }
            self.became_lost.notify_waiters();
        }
    }

    /// Whether TCP recently timed out or found no host, which shows a failure before gossip does.
    pub(crate) fn is_silent(&self) -> bool {
        self.silent_sweeps_left.load(Relaxed) > 0
    }

    pub(crate) fn set_silent(&self) {
        self.silent_sweeps_left.store(SILENT_SWEEPS, Relaxed);
    }

    pub(crate) fn is_removed(&self) -> bool {
        self.idle.lock().is_none()
    }

    /// Marks the task as removed. Idle connections close now, and busy ones after their requests.
    pub(crate) fn remove(&self) {
        *self.idle.lock() = None;
    }

    /// The most recently used connection that fits the route, unless it has idled for `age_max`.
    pub(crate) fn take_idle(&self, route: &Route, age_max: Duration, now: Instant) -> Option<Link> {
        let mut guard = self.idle.lock();
        let idle = guard.as_mut()?;
        let index = idle.iter().rposition(|entry| entry.link.is_ready_for(route))?;
        (now - idle[index].last_use < age_max).then(|| idle.remove(index).link)
    }

    /// Called each second: counts down the silence, and closes old idle connections.
    pub(crate) fn sweep(&self, now: Instant) {
        self.silent_sweeps_left.update(Relaxed, Relaxed, |left| left.saturating_sub(1));
        if let Some(idle) = &mut *self.idle.lock() {
            idle.retain(|entry| !entry.link.is_closed() && now - entry.last_use < IDLE_TIMEOUT);
        }
    }
}

impl Load {
    pub(crate) fn new(task: &Arc<Task>) -> Self {
        task.open_requests.fetch_add(1, Relaxed);
        Self(Arc::clone(task))
    }

    pub(crate) fn task(&self) -> Arc<Task> {
        Arc::clone(&self.0)
    }

    /// Ends the request, and keeps its connection for another one.
    pub(crate) fn finish(self, link: Link) {
        if let Some(idle) = &mut *self.0.idle.lock()
            && idle.len() < IDLE_MAX
        {
            idle.push(IdleLink { link, last_use: Instant::now() });
        }
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.0.open_requests.fetch_sub(1, Relaxed);
    }
}
