//! The body of a request, which passes frame by frame.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Request, StatusCode, Version};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::headers;
use crate::refusal::Refusal;

/// How long the body is held back for a task that ignores `Expect`. curl and Go wait as long.
const CONTINUE_WAIT: Duration = Duration::from_secs(1);

/// The body of a request. The default is empty.
#[derive(Default)]
pub(crate) struct Upload {
    /// `None` if the body is empty.
    body: Option<(Incoming, Progress)>,
    is_http2: bool,
    /// Completes when the task has answered `Expect: 100-continue`. The body is not read before,
    /// because hyper sends `100 Continue` to the client at the first read.
    consent: Option<Pin<Box<dyn Future<Output = ()> + Send + Sync>>>,
}

/// The state of an upload, shared with the code that waits for the response.
pub(crate) type Progress = Arc<Mutex<UploadState>>;

#[derive(Clone, Copy)]
pub(crate) struct UploadState {
    pub(crate) stage: Stage,
    /// When the upload last advanced.
    pub(crate) since: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The client has not sent the next part yet.
    AwaitsClient,
    /// The task has not taken the previous part yet.
    AwaitsTask,
    Complete,
    /// The client has aborted it, or sent invalid bytes.
    Broken,
}

impl Upload {
    pub(crate) fn new(body: Incoming, version: Version) -> Self {
        let initial = || UploadState { stage: Stage::AwaitsTask, since: Instant::now() };
        Self {
            body: (!body.is_end_stream()).then(|| (body, Arc::new(Mutex::new(initial())))),
            is_http2: version == Version::HTTP_2,
            consent: None,
        }
    }

    /// Holds back the body of a request until the task has answered with `100 Continue`.
    pub(crate) fn hold_until_continue(request: &mut Request<Self>) {
        let sender = Arc::new(Notify::new());
        let receiver = Arc::clone(&sender);
        hyper::ext::on_informational(request, move |response| {
            if response.status() == StatusCode::CONTINUE {
                sender.notify_one();
            }
        });
        request.body_mut().consent = Some(Box::pin(async move {
            // Servers may ignore the header.
            let _ = tokio::time::timeout(CONTINUE_WAIT, receiver.notified()).await;
        }));
    }

    pub(crate) fn progress(&self) -> Option<Progress> {
        self.body.as_ref().map(|(_, progress)| Arc::clone(progress))
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = Refusal;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Refusal>>> {
        if let Some(consent) = &mut self.consent {
            ready!(consent.as_mut().poll(cx));
            self.consent = None;
        }
        let is_http2 = self.is_http2;
        let Some((body, progress)) = &mut self.body else { return Poll::Ready(None) };
        let Poll::Ready(polled) = Pin::new(&mut *body).poll_frame(cx) else {
            progress.lock().stage = Stage::AwaitsClient; // Not an advance, so `since` stays.
            return Poll::Pending;
        };
        let (stage, item) = match polled {
            Some(Ok(mut frame)) => {
                if let Some(trailers) = frame.trailers_mut() {
                    headers::rewrite_trailers(trailers);
                }
                // With HTTP/1, hyper stops polling at the announced length, before any `None`.
                let is_last = frame.is_trailers()
                    || body.is_end_stream()
                    || body.size_hint().exact() == Some(0);
                let stage = if is_last { Stage::Complete } else { Stage::AwaitsTask };
                (stage, Some(Ok(frame)))
            }
            // With HTTP/2, hyper also returns `None` for a stream that was reset with NO_ERROR.
            None if !is_http2 || body.is_end_stream() => (Stage::Complete, None),
            None | Some(Err(_)) => (Stage::Broken, Some(Err(Refusal::InvalidBody))),
        };
        *progress.lock() = UploadState { stage, since: Instant::now() };
        Poll::Ready(item)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or(SizeHint::with_exact(0), |(body, _)| body.size_hint())
    }
}
