//! A task of a service: its load, its health and the idle connections (links) to it.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use proxy_client::{Backend, Route};
use tokio::sync::Notify;

use crate::hash::hash;
use crate::link::{self, Link};

/// Maximum number of idle connections to a task.
const IDLE_MAX: usize = 1024;

/// An idle connection occupies a thread of a simple server, which its health check and the proxies of
/// other nodes may need.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);

/// The time after which a request on a new connection begins to close idle ones.
const QUEUED_AFTER: Duration = Duration::from_millis(20);

/// Longest idle time of a connection for a request that cannot be repeated. Servers close idle
/// connections after as little as two seconds, and the request would be lost in that race.
const UNREPEATABLE_IDLE_MAX: Duration = Duration::from_secs(1);

/// Shortest idle time for such a request, until the task has answered twice on one connection.
/// Some servers, such as busybox with CGI, close each connection without announcing it.
const UNPROVEN_IDLE_MIN: Duration = Duration::from_millis(500);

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
    /// Whether it has answered a request on a connection that was used before.
    keeps_links: AtomicBool,
    /// The ports whose protocol is known, and whether that is TLS.
    tls_ports: Mutex<BTreeMap<u32, bool>>,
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
            keeps_links: AtomicBool::new(false),
            tls_ports: Mutex::default(),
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

    pub(crate) fn set_keeps_links(&self) {
        // All threads read the flag, so a write for each request would be expensive.
        if !self.keeps_links.load(Relaxed) {
            self.keeps_links.store(true, Relaxed);
        }
    }

    /// For how long a connection may have idled, so that the task does not close it in this moment.
    /// That is harmless if the request can be repeated.
    pub(crate) fn safe_idle_times(&self, is_repeatable: bool) -> Range<Duration> {
        if is_repeatable {
            Duration::ZERO..IDLE_TIMEOUT
        } else if self.keeps_links.load(Relaxed) {
            Duration::ZERO..UNREPEATABLE_IDLE_MAX
        } else {
            UNPROVEN_IDLE_MIN..UNREPEATABLE_IDLE_MAX
        }
    }

    /// The most recently used connection that fits the route, and has idled for one of the `times`.
    /// One of another thread is only taken if this thread has none.
    pub(crate) fn take_idle(
        &self,
        route: &Route,
        times: Range<Duration>,
        now: Instant,
    ) -> Option<Link> {
        let this_thread = std::thread::current().id();
        let mut guard = self.idle.lock();
        let idle = guard.as_mut()?;
        let fits = |entry: &IdleLink| {
            times.contains(&(now - entry.last_use)) && entry.link.is_ready_for(route)
        };
        match idle.iter().rposition(|entry| entry.link.thread() == this_thread && fits(entry)) {
            Some(index) => Some(idle.remove(index).link),
            None => {
                let link = idle.remove(idle.iter().rposition(fits)?).link;
                drop(guard);
                link.move_to_this_thread().ok() // After an error, the caller opens a new one.
            }
        }
    }

    /// Closes idle connections while a request waits on a new one. A server with a thread for each
    /// connection may have none left, and then only accepts the new one when an old one ends.
    pub(crate) async fn make_room(&self) -> ! {
        let close_oldest = |idle_min| {
            if let Some(idle) = &mut *self.idle.lock()
                && idle.first().is_some_and(|entry| entry.last_use.elapsed() >= idle_min)
            {
                idle.remove(0);
            }
        };
        close_oldest(UNREPEATABLE_IDLE_MAX);
        let mut pause = QUEUED_AFTER;
        loop {
            tokio::time::sleep(pause).await;
            close_oldest(QUEUED_AFTER);
            pause = pause.saturating_mul(2);
        }
    }

    /// Notes that the port of a route has answered without TLS.
    pub(crate) fn set_plain(&self, route: &Route) {
        self.tls_ports.lock().insert(route.port, false);
    }

    /// Whether a request has failed because the port expects TLS. The task is only asked once.
    pub(crate) async fn expects_tls(&self, route: &Route) -> bool {
        if let Some(is_tls) = self.tls_ports.lock().get(&route.port) {
            return *is_tls;
        }
        let is_tls = link::speaks_tls(self.address, route).await;
        self.tls_ports.lock().insert(route.port, is_tls);
        is_tls
    }

    /// Called each second: counts down the silence, and closes old idle connections.
    pub(crate) fn sweep(&self, now: Instant) {
        self.silent_sweeps_left.update(Relaxed, Relaxed, |left| left.saturating_sub(1));
        if let Some(idle) = &mut *self.idle.lock() {
            idle.retain(|entry| entry.link.is_reusable() && now - entry.last_use < IDLE_TIMEOUT);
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
