//! Audit events of requests that were authorized or refused. Other code records the rest of the
//! audit log: a change of the cluster together with that change, and a session in a container on
//! the node of the container.

mod rpcs;

use std::sync::Arc;
use std::time::Duration;

use api_docker::AuditObject;
use parking_lot::Mutex;
use proto::{CONTAINER_KEY, NODE_KEY};
use tokio::time::Instant;
use transport::authorize::{CallerIdentity, Denial, DenialObserver, Origin, Refused};
use types::container_request::shortened;
use types::{Author, ClusterId, Event, EventKind, Timestamp};
use worker::events::Journal;

use crate::local_socket::control_proxy::ControlProxy;

pub(crate) use rpcs::AuthorizeAndAudit;

/// Maximum number of refusals that are recorded in a period. The first event of the next period
/// contains the number of the omitted ones.
const REFUSALS_MAX: u32 = 20;
const REFUSAL_PERIOD: Duration = Duration::from_secs(10);
/// The object ID of these events, which identify their object by the attribute `name` instead.
const NO_ID: &str = "";

/// Records requests. Clones share the limit of refusals.
#[derive(Clone)]
pub(crate) struct Audit {
    control: ControlProxy,
    journal: Journal,
    refusals: Arc<Mutex<RefusalCounter>>,
}

/// A request that was recorded, and has not ended yet.
pub(crate) struct OpenRequest {
    audit: Audit,
    event: Event,
    cluster_before: Option<ClusterId>,
}

/// The number of refusals in the current period.
struct RefusalCounter {
    since: Instant,
    count: u32,
}

impl Audit {
    pub(crate) fn new(control: &ControlProxy, journal: &Journal) -> Self {
        let counter = RefusalCounter { since: Instant::now(), count: 0 };
        Self {
            control: control.clone(),
            journal: journal.clone(),
            refusals: Arc::new(Mutex::new(counter)),
        }
    }

    /// Describes the caller of a request.
    pub(crate) fn author(&self, origin: &Origin, request: &str) -> Author {
        if let Some(api) = self.control.current_api() {
            return api.author(origin, request);
        }
        // Without a manager, only local users can send requests.
        let user = match &origin.peer {
            CallerIdentity::Local(user) => user.author(),
            _ => "unknown".to_owned(),
        };
        Author { user, origin: hostname(), request: request.to_owned(), ..Author::default() }
    }

    /// Records an authorized request before it has any effect.
    pub(crate) fn record(
        &self,
        origin: &Origin,
        request: &str,
        object: AuditObject,
    ) -> OpenRequest {
        // The texts are shortened, because the leader drops events that are too large.
        let event = Event::local(Timestamp::now(), EventKind::Audit, "request", NO_ID)
            .with("type", object.kind)
            .with("name", shortened(object.name))
            .with("subject", shortened(object.subject))
            .by(&self.author(origin, request));
        self.journal.report(event.clone());
        OpenRequest { audit: self.clone(), event, cluster_before: self.control.cluster_id() }
    }

    /// Records that a request was refused. `object` is the name of its container or node, if any.
    pub(crate) fn record_refusal(&self, author: &Author, object: Option<&str>, reason: &str) {
        let Some(omitted) = self.refusals.lock().add(Instant::now()) else { return };
        let event = Event::local(Timestamp::now(), EventKind::Audit, "refuse", NO_ID)
            .with("name", shortened(object.unwrap_or_default().to_owned()))
            .with("error", shortened(reason.to_owned()))
            .by(author);
        self.journal.report(if omitted > 0 { event.with("others", omitted) } else { event });
    }

    /// Returns an observer that records the denied requests of users, but not those of nodes.
    pub(crate) fn observer(&self) -> DenialObserver {
        let audit = self.clone();
        Arc::new(move |refused: Refused<'_>| {
            if is_from_user(&refused) {
                let author = audit.author(refused.origin, request_name(refused.operation));
                let header = |key| refused.headers.get(key)?.to_str().ok();
                let object = header(CONTAINER_KEY).or_else(|| header(NODE_KEY));
                audit.record_refusal(&author, object, &refused.denial.to_string());
            }
        })
    }
}

fn is_from_user(refused: &Refused<'_>) -> bool {
    match refused.denial {
        Denial::NotAllowed { .. } => matches!(refused.origin.peer, CallerIdentity::Client(_)),
        Denial::LocalUser { .. }
        | Denial::ClientRemoved { .. }
        | Denial::ClientExpired { .. }
        | Denial::ClientOfOtherCluster { .. } => true,
        _ => false,
    }
}

/// `Method` for the RPC `/package.Service/Method`. Calls of Docker's API have no leading slash.
fn request_name(operation: &str) -> &str {
    operation.strip_prefix('/').and_then(|path| path.rsplit('/').next()).unwrap_or(operation)
}

impl OpenRequest {
    /// Ends the request, and records its `error` if it has failed.
    pub(crate) fn finish(self, error: Option<&str>) {
        let journal = &self.audit.journal;
        let cluster = self.audit.control.cluster_id();
        // If the request has made this machine a member of a swarm, its event is reported again,
        // because the swarm does not receive events from before the join.
        if cluster.is_some() && cluster != self.cluster_before {
            journal.report(self.event.clone());
        }
        if let Some(error) = error {
            let event = Event { time: Timestamp::now(), action: "fail".to_owned(), ..self.event };
            journal.report(event.with("error", shortened(error.to_owned())));
        }
    }
}

impl RefusalCounter {
    /// Counts a refusal. Returns `None` if it exceeds the limit and must not be recorded. Otherwise
    /// returns how many refusals were omitted since the last recorded one.
    fn add(&mut self, now: Instant) -> Option<u32> {
        let mut omitted = 0;
        if now.duration_since(self.since) >= REFUSAL_PERIOD {
            omitted = self.count.saturating_sub(REFUSALS_MAX);
            self.since = now;
            self.count = 0;
        }
        self.count = self.count.saturating_add(1);
        (self.count <= REFUSALS_MAX).then_some(omitted)
    }
}

/// Name of this machine.
pub(crate) fn hostname() -> String {
    let name = rustix::system::uname();
    name.nodename().to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn repeated_refusals_are_counted() {
        let since = Instant::now();
        let mut counter = RefusalCounter { since, count: 0 };
        let recorded = (0..100).filter_map(|_| counter.add(since)).count();
        assert_eq!(recorded, 20);
        assert_eq!(counter.add(since + REFUSAL_PERIOD), Some(80), "omitted ones");
        assert_eq!(counter.add(since + REFUSAL_PERIOD), Some(0));
    }
}
