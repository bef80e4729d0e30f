//! Gets a response from the tasks of a route, and counts it.
//!
//! A request is tried on up to three tasks, as long as it can be sent again: nothing of it was
//! sent, or it is idempotent and has no body. A side is the stable tasks or the candidates of a
//! trial. A shadow copy is a request that is mirrored to a candidate; its response is discarded.
//!
//! ```text
//! task 1 does not accept within 1 s   other requests avoid it ("silent"); this one remembers it
//! task 2 refuses the connection       no other task is left
//! task 1 again                        now with the full time limit; its response is counted
//! ```

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::header::UPGRADE;
use http::{HeaderValue, Method, Response, StatusCode};
use hyper::body::Body;
use tokio::time::timeout;

use crate::body::{Download, Tally};
use crate::counters::Counters;
use crate::exchange::{Failure, Outgoing};
use crate::headers::SHADOW;
use crate::refusal::Refusal;
use crate::routes::Route;
use crate::state::State;
use crate::task::Task;
use crate::trial::{Decision, Side};
use crate::upload::{Progress, Stage, Upload};

const ATTEMPTS_MAX: usize = 3;

/// Limit for the headers, and again for the body, of the response to a shadow copy. It has no
/// client that would give up.
const COPY_TIMEOUT: Duration = Duration::from_secs(60);

/// A request on its way to a task.
pub(crate) struct Forward {
    pub(crate) state: &'static State,
    pub(crate) route: Arc<Route>,
    pub(crate) request: Outgoing,
    /// The side that serves the request.
    pub(crate) decision: Decision,
    /// Selects the task: the hash of the client's address, or a random number.
    pub(crate) selector: u64,
    pub(crate) start: Instant,
    /// The first candidate that was tried. Once it is removed, the request is no longer counted.
    pub(crate) first_candidate: Option<Arc<Task>>,
    pub(crate) upload: Option<Progress>,
    /// The side whose response is awaited at the moment.
    pub(crate) awaited: Option<Side>,
}

impl Drop for Forward {
    /// If the client leaves, hyper drops the request. That counts as an error of the task, unless
    /// the upload was waiting for the client or was broken by it.
    fn drop(&mut self) {
        let stage = self.upload.as_ref().map(|upload| upload.lock().stage);
        if let Some(side) = self.awaited
            && !matches!(stage, Some(Stage::AwaitsClient | Stage::Broken))
            && let Some(counters) = self.counters(side)
        {
            counters.count_abandoned(self.start.elapsed());
        }
    }
}

impl Forward {
    /// Tries tasks until one responds, and counts the result. `tried` always has the last task,
    /// also if the client leaves and this future is dropped.
    pub(crate) async fn run(
        &mut self,
        tried: &mut Option<Arc<Task>>,
    ) -> Result<Response<Download>, Refusal> {
        let mut failed = Vec::new();
        let mut side = self.decision.side();
        let mut refusal = Refusal::NoTask;
        // A task that was left only because it did not accept the connection at once.
        let mut slow_task = None;
        while let Some((task, next_side)) =
            self.select(&failed).or_else(|| self.retry_slow_task(&mut slow_task))
        {
            if next_side != side && !failed.is_empty() {
                // Counts the failure for this side, or a response of the other side would hide it.
                self.count(side, Err(refusal), failed.last());
            }
            side = next_side;
            *tried = Some(Arc::clone(&task));
            if side == Side::Candidate {
                self.first_candidate.get_or_insert_with(|| Arc::clone(&task));
            }
            let attempts_max = self.route.balancer.task_count(self.decision).min(ATTEMPTS_MAX);
            // With an alternative, the task gets only a short time to accept the connection.
            self.request.has_alternative = failed.len() + 1 < attempts_max;
            self.awaited = Some(side);
            let route = self.route.balancer.route_for(&task, &self.route.spec);
            let node_lost = task.became_lost.notified();
            let result = tokio::select! {
                biased;
                result = self.request.send_to(&task, route, self.state) => result,
                () = node_lost => Err(Failure::Lost),
            };
            match result {
                Ok(mut response) => {
                    self.count(side, Ok(response.status()), Some(&task));
                    let candidate = (side == Side::Candidate).then(|| Arc::clone(&task));
                    response.body_mut().tally =
                        Tally::new(&self.route.counters, candidate, &response);
                    return Ok(response);
                }
                Err(failure) => {
                    let is_slow = matches!(failure, Failure::Connect(_)) && failure.is_silence();
                    if is_slow && self.request.has_alternative {
                        slow_task = Some((Arc::clone(&task), side));
                    }
                    refusal = self.handle_failure(&task, &failure);
                }
            }
            failed.push(task);
        }
        self.count(side, Err(refusal), failed.last());
        Err(refusal)
    }

    fn select(&self, failed: &[Arc<Task>]) -> Option<(Arc<Task>, Side)> {
        if failed.is_empty() {
            let balancer = &self.route.balancer;
            // A client that has authenticated on a connection to a task returns to that task.
            let connection = self.request.login.as_ref().and_then(|login| login.kept.as_ref());
            return connection
                .and_then(|kept| balancer.select_login_task(self.decision, &kept.task))
                .or_else(|| balancer.select(self.decision, self.selector, failed));
        }
        if failed.len() >= ATTEMPTS_MAX || self.request.body.is_none() {
            return None;
        }
        // A further attempt uses the current table, because the addresses in the request's original
        // table may meanwhile belong to other services.
        let routes = self.state.routes.load();
        let balancer = routes.balancers.get(&self.route.balancer.spec.id)?;
        balancer.select(self.decision, self.selector, failed)
    }

    /// Returns to a slow task after all others have failed.
    fn retry_slow_task(&self, slow: &mut Option<(Arc<Task>, Side)>) -> Option<(Arc<Task>, Side)> {
        let (task, side) = slow.take()?;
        let may_retry = !task.is_lost() && !task.is_removed() && self.request.body.is_some();
        may_retry.then_some((task, side))
    }

    /// Reports a failure, marks a silent task, and prevents further attempts if the failure is
    /// final. Returns the answer for the case that no other task responds.
    fn handle_failure(&mut self, task: &Task, failure: &Failure) -> Refusal {
        let is_silence = failure.is_silence();
        let refusal = match failure {
            Failure::Connect(_) | Failure::Closed(_) if is_silence => Refusal::Unreachable,
            Failure::Connect(_) | Failure::Closed(_) | Failure::Invalid(_) => Refusal::NoResponse,
            Failure::Lost => Refusal::Unreachable,
            Failure::Refused(refusal) => *refusal,
        };
        let is_final = match failure {
            Failure::Connect(_) | Failure::Closed(_) | Failure::Lost => false,
            Failure::Invalid(_) | Failure::Refused(_) => true,
        };
        if is_final {
            self.request.body = None; // Without it, no further task is selected.
        }
        if is_silence {
            task.set_silent();
        }
        if refusal.status().is_server_error() {
            let route = &self.route;
            let reason = failure::chain(failure);
            self.state.warn(format_args!(
                "route {}: task {} of {}, port {}: {reason}",
                route.name(),
                task.id,
                route.balancer.spec.name,
                route.balancer.route_for(task, &route.spec).port
            ));
        }
        refusal
    }

    /// Counts the status of a task's response, or the proxy's own answer.
    pub(crate) fn count(
        &mut self,
        side: Side,
        outcome: Result<StatusCode, Refusal>,
        task: Option<&Arc<Task>>,
    ) {
        self.awaited = None;
        if let Some(counters) = self.counters(side) {
            counters.count_outcome(outcome, task, self.start.elapsed());
        }
    }

    /// The counters of a side. `None` if the tried candidate has left the table: the counters may
    /// belong to the next trial by now, which a late failure of this version must not end.
    fn counters(&self, side: Side) -> Option<&Counters> {
        let is_withdrawn = side == Side::Candidate
            && self.first_candidate.as_ref().is_some_and(|task| task.is_removed());
        (!is_withdrawn).then(|| self.route.counters.get(side))
    }

    /// Mirrors the request to a candidate, if it only reads and not too many copies are open.
    pub(crate) fn shadow(&self) {
        let head = &self.request.head;
        let decision = Decision { is_candidate: true, ..Decision::default() };
        if matches!(head.method, Method::GET | Method::HEAD)
            && self.request.is_repeatable
            && self.request.login.is_none()
            && !head.headers.contains_key(UPGRADE)
            && self.route.balancer.select(decision, self.selector, &[]).is_some()
            && let Ok(permit) = self.state.shadow_copy_permits.try_acquire()
        {
            let mut head = head.clone();
            head.headers.insert(SHADOW, HeaderValue::from_static("1"));
            let request =
                Outgoing { head, body: Some(Upload::default()), login: None, ..self.request };
            let copy = Self {
                route: Arc::clone(&self.route),
                request,
                decision,
                first_candidate: None,
                upload: None,
                awaited: None,
                ..*self
            };
            self.state.tracker.spawn(async move {
                copy.run_and_discard().await;
                drop(permit);
            });
        }
    }

    /// Sends a shadow copy, and reads its response only to count it.
    async fn run_and_discard(mut self) {
        let limit = COPY_TIMEOUT.max(Duration::from_millis(self.route.spec.timeout_ms));
        match timeout(limit, self.run(&mut None)).await {
            // An endless response is no error.
            Ok(Ok(response)) => _ = timeout(COPY_TIMEOUT, discard(response.into_body())).await,
            Ok(Err(_)) => {} // `run` has counted the refusal.
            Err(_elapsed) => self.count(self.decision.side(), Err(Refusal::Timeout), None),
        }
    }
}

async fn discard(mut body: Download) {
    while let Some(Ok(_)) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {}
}
