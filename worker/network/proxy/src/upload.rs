//! The body of a request, which passes frame by frame.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::Version;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use parking_lot::Mutex;

use crate::headers;
use crate::refusal::Refusal;

/// The time for which an upload may pause before the response begins, if the route's timeout is
/// shorter. Later pauses are not limited, because they are normal for bidirectional streams.
pub(crate) const UPLOAD_PAUSE: Duration = Duration::from_secs(60);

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

/// Waits until the upload has paused for too long, or until `timeout` after its end.
pub(crate) async fn wait_for_expiry(
    sent: Instant,
    progress: Option<&Progress>,
    timeout: Option<Duration>,
) -> Refusal {
    let timeout = timeout.unwrap_or(Duration::MAX);
    let pause_max = timeout.max(UPLOAD_PAUSE);
    let without_body = UploadState { stage: Stage::Complete, since: sent };
    loop {
        let UploadState { stage, since } = progress.map_or(without_body, |shared| *shared.lock());
        let (limit, refusal) = match stage {
            Stage::AwaitsClient => (pause_max, Refusal::SlowUpload),
            Stage::AwaitsTask => (pause_max, Refusal::Timeout),
            Stage::Complete => (timeout, Refusal::Timeout),
            Stage::Broken => return Refusal::InvalidBody,
        };
        let left = limit.saturating_sub(tokio::time::Instant::from(since).elapsed());
        if left.is_zero() {
            return refusal;
        }
        // The upload may end at any moment, which starts the timeout.
        tokio::time::sleep(left.min(timeout)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stalled_upload_blames_the_side_that_pauses() {
        let timeout = Duration::from_secs(7);
        for (stage, refusal, limit) in [
            (Stage::AwaitsClient, Refusal::SlowUpload, UPLOAD_PAUSE),
            (Stage::AwaitsTask, Refusal::Timeout, UPLOAD_PAUSE),
            (Stage::Complete, Refusal::Timeout, timeout),
        ] {
            let start = tokio::time::Instant::now();
            let upload = Arc::new(UploadState { stage, since: start.into() }.into());
            assert_eq!(wait_for_expiry(start.into(), Some(&upload), Some(timeout)).await, refusal);
            assert_eq!(start.elapsed().as_secs(), limit.as_secs());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn longer_timeout_of_the_route_also_governs_a_pause_in_the_upload() {
        let hour = Duration::from_hours(1);
        for stage in [Stage::AwaitsClient, Stage::AwaitsTask] {
            for (timeout, hours) in [(Some(hour), 1), (None, 24)] {
                let start = tokio::time::Instant::now();
                let upload = Arc::new(UploadState { stage, since: start.into() }.into());
                let expiry = wait_for_expiry(start.into(), Some(&upload), timeout);
                let expired = tokio::time::timeout(24 * hour, expiry).await;
                assert_eq!(expired.is_ok(), timeout.is_some());
                assert_eq!(start.elapsed().as_secs(), hours * hour.as_secs());
            }
        }
    }
}
