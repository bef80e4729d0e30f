//! Sends a request to one task, and waits for the headers of its response.

use std::error::Error as _;
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::Response;
use http::header::UPGRADE;
use http::request::Parts;
use proxy_client::Route;
use tokio::time::timeout_at;

use crate::body::{Download, Source};
use crate::headers;
use crate::link::response::Invalid;
use crate::link::{Error, Link, SILENCE_MAX};
use crate::login::Login;
use crate::refusal::Refusal;
use crate::state::State;
use crate::task::{Load, Task};
use crate::upload::{Progress, Stage, Upload, wait_for_expiry};

/// Time in which the last task that can serve a request must accept a connection. A lost packet or
/// a full listen queue costs a second or more, until the kernel tries again.
const CONNECT_MAX: Duration = Duration::from_secs(30);

/// Times after sending, each with the link's limit for unacknowledged bytes from then on. Most
/// responses come before the first, without a system call. By the second, the request has arrived.
const SILENCE_CHECKS: [SilenceCheck; 2] =
    [(Duration::from_millis(300), Some(SILENCE_MAX)), (Duration::from_secs(3), None)];

type SilenceCheck = (Duration, Option<Duration>);

/// A request to a task, in its HTTP/1.1 form. It is converted for tasks that use HTTP/2.
pub(crate) struct Outgoing {
    pub(crate) head: Parts,
    /// `None` once the request must not be sent again.
    pub(crate) body: Option<Upload>,
    /// Whether it is idempotent and has no body, so that it can be sent twice.
    pub(crate) is_repeatable: bool,
    /// Whether another task can be tried after the current one.
    pub(crate) has_alternative: bool,
    /// Set if the client logs in on its connection to the task (NTLM), which then is not shared.
    pub(crate) login: Option<Box<Login>>,
}

/// Why an attempt on one task has no response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("failed to connect")]
    Connect(#[source] io::Error),
    #[error("no response")]
    Closed(#[source] Error),
    /// Has no source if the response has a valid form, but the proxy does not accept it.
    #[error("invalid response")]
    Invalid(#[source] Option<Invalid>),
    #[error("its node is lost")]
    Lost,
    #[error(transparent)]
    Refused(Refusal),
}

impl Outgoing {
    /// Sends on an idle connection or a new one. If the idle one was closed, a new one follows.
    pub(crate) async fn send_to(
        &mut self,
        task: &Arc<Task>,
        route: &Route,
        state: &'static State,
    ) -> Result<Response<Download>, Failure> {
        let load = Load::new(task); // Counts as an open request of the task while it lives.
        let progress = self.body.as_ref().and_then(Upload::progress);
        let logged_in = self.login.as_mut().and_then(|login| login.kept.take());
        let mut idle = match logged_in.filter(|kept| Arc::ptr_eq(&kept.task, task)) {
            Some(kept) => Some(kept.link).filter(|link| link.is_ready_for(route)),
            None => task.take_idle(route, task.safe_idle_times(self.is_repeatable), Instant::now()),
        };
        loop {
            let is_reused = idle.is_some();
            let mut link = match idle.take() {
                Some(link) => link,
                None => {
                    let deadline = connect_deadline(task, route, self.has_alternative);
                    let opening = Link::open(task.address, route, deadline, &state.tracker);
                    // The box keeps the future of every request small.
                    Box::pin(opening).await.map_err(Failure::Connect)?
                }
            };
            let result = tokio::select! {
                biased;
                result = self.attempt(&mut link, route, progress.as_ref()) => result,
                never = async { Box::pin(task.make_room()).await }, if !is_reused => match never {},
            };
            let failure = match result {
                Ok(response) => {
                    if is_reused {
                        task.set_keeps_links();
                    } else if !route.https {
                        task.set_plain(route);
                    }
                    let login = self.login.take();
                    return Ok(response.map(|()| {
                        Download::from_task(Source {
                            tracker: &state.tracker,
                            link,
                            load,
                            upload: progress,
                            login,
                        })
                    }));
                }
                Err(failure) => failure,
            };
            let is_unanswered = matches!(failure, Failure::Closed(_) | Failure::Invalid(Some(_)));
            if is_unanswered && !route.https && !failure.is_silence() {
                drop(link); // A server with one thread would not accept the next connection.
                if Box::pin(task.expects_tls(route)).await {
                    return Err(Failure::Refused(Refusal::ExpectsTls));
                }
            }
            // A healthy task may just have closed its idle connection, so a new one is tried.
            let was_stale =
                is_reused && matches!(failure, Failure::Closed(_)) && !failure.is_silence();
            if !was_stale || self.body.is_none() || task.is_removed() {
                return Err(failure);
            }
        }
    }

    async fn attempt(
        &mut self,
        link: &mut Link,
        route: &Route,
        progress: Option<&Progress>,
    ) -> Result<Response<()>, Failure> {
        // A repeatable request keeps its empty body for the next attempt.
        let body = if self.is_repeatable { None } else { self.body.take() };
        link.begin(&self.head, body.unwrap_or_default()).map_err(Failure::Refused)?;
        // Giving up on a silent task early only helps if another task can get the request.
        let can_switch_task = self.is_repeatable && self.has_alternative;
        let checks = if can_switch_task { &SILENCE_CHECKS[..] } else { &[] };
        let cause = match wait_for_head(link, timeout_of(route), checks, progress).await {
            Ok(Ok(response)) if self.accepts(&response) => return Ok(response),
            Ok(Ok(_)) => return Err(Failure::Invalid(None)),
            Ok(Err(cause)) => cause,
            Err(refusal) => return Err(Failure::Refused(refusal)),
        };
        if let Some(unsent) = link.take_unsent() {
            self.body = Some(unsent);
        }
        let is_broken = progress.is_some_and(|progress| progress.lock().stage == Stage::Broken);
        Err(match cause {
            _ if is_broken => Failure::Refused(Refusal::InvalidBody),
            Error::Upload => Failure::Refused(Refusal::InvalidBody),
            Error::Invalid(invalid) => Failure::Invalid(Some(invalid)),
            Error::Io(_) | Error::Closed | Error::Http2(_) => Failure::Closed(cause),
        })
    }

    /// A task may only switch to the requested protocol, and use no transfer coding but `chunked`.
    fn accepts(&self, response: &Response<()>) -> bool {
        if response.status().is_informational() {
            let protocols = self.head.headers.get(UPGRADE).zip(response.headers().get(UPGRADE));
            return protocols.is_some_and(|(ours, theirs)| {
                ours.as_bytes().eq_ignore_ascii_case(theirs.as_bytes())
            });
        }
        headers::has_plain_framing(response.headers())
    }
}

impl Failure {
    /// Whether nothing answers at the task's address.
    pub(crate) fn is_silence(&self) -> bool {
        std::iter::successors(self.source(), |&error| error.source())
            .filter_map(|error| error.downcast_ref::<io::Error>())
            .any(|error| matches!(error.kind(), ErrorKind::TimedOut | ErrorKind::HostUnreachable))
    }
}

/// Waits for the head of the response, or until a time limit refuses the request.
async fn wait_for_head(
    link: &mut Link,
    timeout: Option<Duration>,
    checks: &[SilenceCheck],
    progress: Option<&Progress>,
) -> Result<Result<Response<()>, Error>, Refusal> {
    let sent = Instant::now();
    let mut silence_limit = None;
    let result = 'waiting: {
        for &(delay, limit) in checks {
            if timeout.is_none_or(|timeout| delay < timeout) {
                let head = poll_fn(|cx| link.poll_head(cx));
                if let Ok(result) = timeout_at((sent + delay).into(), head).await {
                    break 'waiting result;
                }
                silence_limit = limit;
                link.set_silence_limit(limit);
            }
        }
        tokio::select! {
            biased;
            result = poll_fn(|cx| link.poll_head(cx)) => result,
            refusal = wait_for_expiry(sent, progress, timeout) => return Err(refusal),
        }
    };
    if silence_limit.is_some() {
        link.set_silence_limit(None);
    }
    Ok(result)
}

fn timeout_of(route: &Route) -> Option<Duration> {
    (route.timeout_ms > 0).then(|| Duration::from_millis(route.timeout_ms))
}

/// Completes when connecting should stop: after [`SILENCE_MAX`] if another task can be tried or
/// this one is gone, and otherwise at the time limit.
async fn connect_deadline(task: &Task, route: &Route, has_alternative: bool) {
    let limit = timeout_of(route).map_or(CONNECT_MAX, |timeout| timeout.min(CONNECT_MAX));
    let deadline = tokio::time::Instant::now() + limit;
    loop {
        tokio::time::sleep(SILENCE_MAX).await;
        let is_over = tokio::time::Instant::now() >= deadline;
        if is_over || has_alternative || task.is_lost() || task.is_removed() {
            return;
        }
    }
}
