//! The body of a response, which passes frame by frame.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, Response};
use hyper::body::{Body, Frame, SizeHint};
use tokio::sync::SemaphorePermit;

use crate::activity::OpenRequest;
use crate::counters::Counters;
use crate::gzip::Gzip;
use crate::link::{self, Link};
use crate::login::Login;
use crate::task::{Load, Task};
use crate::trial::PerSide;
use crate::upload::{Progress, Stage, UPLOAD_PAUSE, wait_for_expiry};

/// The body of a response: a text of the proxy, or the body from a task. It holds the resources of
/// the request until it is dropped.
#[derive(Default)]
pub(crate) struct Download {
    text: Option<Bytes>,
    source: Option<Source>,
    has_ended: bool,
    /// Whether the next part has to come from the task.
    awaits_task: bool,
    pub(crate) gzip: Option<Box<Gzip>>,
    pub(crate) tally: Option<Tally>,
    /// Keeps the client's connection from counting as idle.
    pub(crate) request: Option<OpenRequest>,
    /// Its share of the limit on open requests.
    pub(crate) permit: Option<SemaphorePermit<'static>>,
}

/// A task that is responding. Its connection (`link`) later returns to the task's pool through
/// `load`, or stays with the client through `login` if the client has authenticated on it.
pub(crate) struct Source {
    pub(crate) tracker: &'static tokio_util::task::TaskTracker,
    pub(crate) link: Link,
    pub(crate) load: Load,
    pub(crate) upload: Option<Progress>,
    pub(crate) login: Option<Box<Login>>,
}

impl Download {
    pub(crate) fn from_text(text: impl Into<Bytes>) -> Self {
        let mut download = Self::default();
        download.text = Some(text.into());
        download
    }

    pub(crate) fn from_task(source: Source) -> Self {
        let mut download = Self::default();
        download.source = Some(source);
        download
    }

    /// The next frame, as it is before any compression.
    pub(crate) fn poll_original(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, link::Error>>> {
        let Some(source) = &mut self.source else {
            return Poll::Ready(self.text.take().map(Frame::data).map(Ok));
        };
        let polled = source.link.poll_frame(cx);
        let is_upload_broken =
            || source.upload.as_ref().is_some_and(|upload| upload.lock().stage == Stage::Broken);
        let has_failed = match &polled {
            Poll::Ready(Some(Ok(frame))) => frame.trailers_ref().is_some_and(is_grpc_error),
            Poll::Ready(Some(Err(_))) => !is_upload_broken(),
            Poll::Ready(None) | Poll::Pending => false,
        };
        if has_failed && let Some(tally) = self.tally.take() {
            tally.fail();
        }
        self.awaits_task = polled.is_pending();
        let next = ready!(polled);
        self.has_ended =
            next.as_ref().is_none_or(|frame| frame.as_ref().is_ok_and(Frame::is_trailers));
        Poll::Ready(next)
    }

    pub(crate) fn link(&mut self) -> Option<&mut Link> {
        self.source.as_mut().map(|source| &mut source.link)
    }

    pub(crate) fn is_original_complete(&self) -> bool {
        self.source.as_ref().map_or(self.text.is_none(), |source| source.link.is_end_stream())
    }
}

impl Body for Download {
    type Data = Bytes;
    type Error = link::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, link::Error>>> {
        let Some(mut gzip) = self.gzip.take() else { return self.poll_original(cx) };
        let polled = gzip.poll_frame(cx, &mut self);
        self.gzip = Some(gzip);
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.gzip.as_ref().map_or_else(|| self.is_original_complete(), |gzip| gzip.has_ended())
    }

    fn size_hint(&self) -> SizeHint {
        match &self.source {
            _ if self.gzip.is_some() => SizeHint::default(),
            Some(source) => source.link.size_hint(),
            None => SizeHint::with_exact(self.text.as_ref().map_or(0, Bytes::len) as u64),
        }
    }
}

impl Drop for Download {
    /// Returns the connection to the task for reuse, but only if both bodies were complete.
    fn drop(&mut self) {
        // The client has given up on a response that hangs.
        if let Some(tally) = self.tally.take_if(|tally| self.awaits_task && !tally.is_endless) {
            tally.fail();
        }
        let Some(source) = self.source.take() else { return };
        if source.link.has_accepted_upload() {
            // The request stays open until the task has got the whole body.
            let held = (source.load, self.request.take(), self.permit.take());
            source.tracker.spawn(async move {
                let now = std::time::Instant::now();
                tokio::select! {
                    () = source.link.finish_upload() => {}
                    _ = wait_for_expiry(now, source.upload.as_ref(), Some(UPLOAD_PAUSE)) => {}
                }
                drop(held);
            });
        } else if (self.has_ended || source.link.is_end_stream())
            && source.upload.is_none_or(|upload| upload.lock().stage == Stage::Complete)
            && source.link.is_reusable()
        {
            match source.login {
                Some(login) => login.keep(source.load.task(), source.link),
                None => source.load.finish(source.link),
            }
        }
    }
}

/// A response whose status was counted as a success, but whose body can still fail.
pub(crate) struct Tally {
    counters: Arc<PerSide<Counters>>,
    /// The responding task, if it is a candidate of a trial.
    candidate: Option<Arc<Task>>,
    /// Whether it is a stream without an end. Its client may leave while the task sends nothing.
    is_endless: bool,
}

impl Tally {
    /// `None` if the head of the response already is an error.
    pub(crate) fn new<B>(
        counters: &Arc<PerSide<Counters>>,
        candidate: Option<Arc<Task>>,
        response: &Response<B>,
    ) -> Option<Self> {
        let is_endless = response.headers().get(CONTENT_TYPE).is_some_and(|kind| {
            let streams = ["text/event-stream", "application/grpc", "multipart/x-mixed-replace"];
            streams.iter().any(|stream| kind.as_bytes().starts_with(stream.as_bytes()))
        });
        let tally = Self { counters: Arc::clone(counters), candidate, is_endless };
        if response.status().is_server_error() {
            return None;
        }
        if is_grpc_error(response.headers()) {
            tally.fail();
            return None;
        }
        Some(tally)
    }

    fn fail(self) {
        // A removed candidate is not counted: its errors could end the trial of the next version.
        match &self.candidate {
            Some(task) if task.is_removed() => {}
            Some(_) => self.counters.candidate.count_other_error(),
            None => self.counters.stable.count_other_error(),
        }
    }
}

/// Whether these headers or trailers end a gRPC call with an error.
fn is_grpc_error(headers: &HeaderMap) -> bool {
    headers.get("grpc-status").is_some_and(|status| status != "0")
}
