//! The connections of visitors and load balancers (each a [`Client`]), and their limit.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::activity::{Client, Phase, Verdict};

/// Least time between two searches for idle connections, so that a flood of connections does not
/// cause a search for each.
const SEARCH_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) struct Clients {
    pub(crate) count_max: usize,
    registry: Mutex<Registry>,
}

#[derive(Default)]
struct Registry {
    open: HashMap<u64, Arc<Client>>,
    last_id: u64,
    /// The idle connections of the last search, as start of idle time and ID; the oldest is last.
    idle: Vec<(Instant, u64)>,
    next_search_at: Option<Instant>,
}

/// A connection's entry in [`Clients`], which is removed on drop.
pub(crate) struct Admission<'a> {
    pub(crate) client: Arc<Client>,
    clients: &'a Clients,
    id: u64,
}

impl Clients {
    pub(crate) fn new(count_max: usize) -> Self {
        Self { count_max, registry: Mutex::default() }
    }

    pub(crate) fn count(&self) -> usize {
        self.registry.lock().open.len()
    }

    /// Registers a new connection. At the limit, it closes the longest idle one, and returns `None`
    /// if the last search has found no further idle one.
    pub(crate) fn admit(&self, now: Instant) -> Option<Admission<'_>> {
        let mut registry = self.registry.lock();
        if registry.open.len() >= self.count_max {
            registry.remove_longest_idle(now)?.close(); // Or else the new connection is refused.
        }
        registry.last_id += 1;
        let id = registry.last_id;
        let client = Arc::new(Client::new(now));
        registry.open.insert(id, Arc::clone(&client));
        Some(Admission { client, clients: self, id })
    }

    /// Enforces the time limits, which are shorter once the process is being replaced (`phase`).
    /// One pass over a copy of the list, without its lock, costs less than a timer per request.
    pub(crate) fn sweep(&self, now: Instant, phase: Phase) {
        let clients: Vec<_> = self.registry.lock().open.values().cloned().collect();
        for client in clients {
            let verdict = client.activity.lock().verdict(now, phase);
            match verdict {
                Verdict::Keep => {}
                Verdict::GoAway => client.go_away.notify_one(),
                Verdict::Close => client.close(),
            }
        }
    }
}

impl Registry {
    fn remove_longest_idle(&mut self, now: Instant) -> Option<Arc<Client>> {
        loop {
            while let Some((since, id)) = self.idle.pop() {
                // The connection may have closed or served a request since the search.
                if self.open.get(&id).and_then(|client| client.idle_since()) == Some(since) {
                    return self.open.remove(&id);
                }
            }
            if self.next_search_at.is_some_and(|next| now < next) {
                return None;
            }
            self.next_search_at = Some(now + SEARCH_INTERVAL);
            let if_idle = |(&id, client): (&u64, &Arc<Client>)| Some((client.idle_since()?, id));
            self.idle = self.open.iter().filter_map(if_idle).collect();
            self.idle.sort_unstable_by_key(|&since_and_id| Reverse(since_and_id));
        }
    }
}

impl Drop for Admission<'_> {
    fn drop(&mut self) {
        self.clients.registry.lock().open.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn longest_idle_connection_makes_room() {
        let clients = Clients::new(3);
        let start = Instant::now();
        let admit = |second| clients.admit(start + Duration::from_secs(second));
        let [busy, old, young] = [0, 1, 2].map(|second| admit(second).unwrap());
        let mut tasks = tokio::task::JoinSet::<()>::new();
        old.client.abort.set(tasks.spawn(std::future::pending())).unwrap(); // `close` aborts it.
        let _request = busy.client.open_request(http::Version::HTTP_11);
        let new = admit(3).unwrap();
        assert!(!clients.registry.lock().open.contains_key(&old.id));
        assert!(tasks.join_next().await.unwrap().is_err(), "the task of `old` is aborted");
        let _requests =
            [&young, &new].map(|entry| entry.client.open_request(http::Version::HTTP_11));
        assert!(admit(4).is_none(), "all connections are busy");
    }
}
