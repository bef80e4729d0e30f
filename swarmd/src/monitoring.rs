//! HTTP endpoint for monitoring: `/metrics` for Prometheus, `/healthz` and `/readyz`.
//!
//! The endpoint has no authentication, so it contains no secrets, and clients can only read.
//!
//! | spawned task | ends |
//! |---|---|
//! | HTTP server, with a task for each connection | with the daemon |
//! | collection of the metrics, one at a time | by itself |

mod cluster;
mod exposition;
mod family;
mod manager;
mod node;
mod process;
mod routes;
mod scrape;
mod server;

use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use http::request::Parts;
use tokio::net::TcpListener;
use tokio::sync::Mutex;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

use self::exposition::Exposition;
use self::family::Group;
use self::scrape::Scrape;
use self::server::Page;
use crate::environment::Environment;
use crate::local_status::health;

pub use self::family::reference;

/// Age up to which requests receive the same metrics, so that many clients cost no more than one.
const AGE_MAX: Duration = Duration::from_secs(1);

/// All metrics, in the order of `docs/reference/metrics.md`, whose text is [`reference()`].
static GROUPS: [&Group; 4] = [&node::GROUP, &manager::GROUP, &cluster::GROUP, &routes::GROUP];

/// The last metrics with the time of their collection. `None` before the first request.
type Collected = Option<(Instant, Exposition)>;

/// Serves the endpoint until the daemon stops.
pub(crate) fn serve(environment: &Arc<Environment>, listener: TcpListener) {
    let endpoint = Endpoint {
        environment: environment.clone(),
        cache: Arc::default(),
        tasks: TaskTracker::new(),
    };
    let serving = server::serve(listener, move |request| {
        let endpoint = endpoint.clone();
        async move { endpoint.page(&request).await }
    });
    environment.tasks.spawn_endless("monitoring endpoint", serving);
}

#[derive(Clone)]
struct Endpoint {
    environment: Arc<Environment>,
    cache: Arc<Mutex<Collected>>,
    /// Owns the task that collects the metrics.
    tasks: TaskTracker,
}

impl Endpoint {
    async fn page(&self, request: &Parts) -> Page {
        match request.uri.path() {
            "/metrics" => match self.metrics().await {
                Some(metrics) => metrics.page(&request.headers),
                None => Page::text(StatusCode::INTERNAL_SERVER_ERROR, "failed, see the log\n"),
            },
            // The response proves that the daemon works.
            "/healthz" => Page::text(StatusCode::OK, "ok\n"),
            "/readyz" => {
                let problems = self.environment.problems();
                if problems.is_empty() {
                    return Page::text(StatusCode::OK, "ok\n");
                }
                Page::text(StatusCode::SERVICE_UNAVAILABLE, health::as_lines(&problems))
            }
            _ => Page::text(
                StatusCode::NOT_FOUND,
                "not found: the pages are /metrics, /healthz and /readyz\n",
            ),
        }
    }

    /// The metrics. `None` if collecting them panicked.
    async fn metrics(&self) -> Option<Exposition> {
        let mut cache = self.cache.clone().lock_owned().await;
        if let Some((collected_at, metrics)) = &*cache
            && collected_at.elapsed() < AGE_MAX
        {
            return Some(metrics.clone());
        }
        let environment = self.environment.clone();
        // A task of its own keeps the lock even if the client disconnects. Otherwise, clients could
        // start any number of collections at once.
        let collection = self.tasks.spawn(async move {
            let metrics = Scrape::collect(&environment).await.into_exposition().await;
            *cache = Some((Instant::now(), metrics.clone()));
            metrics
        });
        collection.await.ok()
    }
}

#[cfg(test)]
mod tests;
