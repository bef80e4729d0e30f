//! The body of a request, which passes frame by frame.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use bytes::Bytes;
use http::Version;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use parking_lot::Mutex;

use crate::headers;
use crate::refusal::Refusal;

/// The body of a request. The default is empty.
#[derive(Default)]
pub(crate) struct Upload {
    /// `None` if the body is empty.
    body: Option<(Incoming, Progress)>,
    is_http2: bool,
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
        }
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
