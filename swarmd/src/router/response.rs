//! Makes the gRPC streams from a container's node end with a status, also if the connection to that
//! node fails or this daemon stops. Only whole messages are passed on, because a client ignores the
//! status of a stream that ends within one.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use http::HeaderMap;
use hyper::body::{Body as HttpBody, Frame};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::Status;
use tonic::body::Body;

use super::first_message::{HEADER_BYTES, message_length};

/// The largest responses are lists of containers, for which Docker's API has the same limit.
const MESSAGE_BYTES_MAX: usize = 32 << 20;

/// The number of bytes at the start of `data` that are whole messages.
fn whole_bytes(data: &[u8]) -> usize {
    let mut rest = data;
    while let Some(next) = message_length(rest).and_then(|length| rest.get(HEADER_BYTES + length..))
    {
        rest = next;
    }
    data.len() - rest.len()
}

/// The body of a response. It holds a guard `G` until it is dropped, such as the record of an exec.
pub(super) struct ResponseBody<G> {
    body: Body,
    /// The start of a message whose end has not arrived.
    partial: BytesMut,
    stop: Pin<Box<WaitForCancellationFutureOwned>>,
    /// Hostname of the node with the container, for the error message.
    hostname: String,
    has_ended: bool,
    _guard: G,
}

impl<G: Send + Unpin + 'static> ResponseBody<G> {
    /// Wraps the response of a node. `stop` ends it.
    pub(super) fn wrap(
        response: http::Response<Body>,
        hostname: String,
        stop: CancellationToken,
        guard: G,
    ) -> http::Response<Body> {
        // An immediate error has no body.
        if response.headers().contains_key(Status::GRPC_STATUS) {
            return response;
        }
        response.map(|body| {
            Body::new(Self {
                body,
                partial: BytesMut::new(),
                stop: Box::pin(stop.cancelled_owned()),
                hostname,
                has_ended: false,
                _guard: guard,
            })
        })
    }

    /// Ends the body with trailers that contain the status `Unavailable`.
    fn end(&mut self, reason: &str) -> Frame<Bytes> {
        self.has_ended = true;
        let text = format!(
            "{reason}: builds end, but containers keep running unless their node has failed"
        );
        let mut trailers = HeaderMap::new();
        Status::unavailable(text).add_header(&mut trailers).expect("any text can be encoded");
        Frame::trailers(trailers)
    }
}

impl<G: Send + Unpin + 'static> HttpBody for ResponseBody<G> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.has_ended {
            return Poll::Ready(None);
        }
        if self.stop.as_mut().poll(context).is_ready() {
            let reason = "the daemon that provides the connection is stopping";
            return Poll::Ready(Some(Ok(self.end(reason))));
        }
        while self.partial.len() <= MESSAGE_BYTES_MAX
            && let Some(Ok(frame)) = ready!(Pin::new(&mut self.body).poll_frame(context))
        {
            let Some(data) = frame.data_ref() else {
                // The status of a stream that ends within a message must not count as a success.
                if !self.partial.is_empty() {
                    break;
                }
                self.has_ended = true;
                return Poll::Ready(Some(Ok(frame)));
            };
            if self.partial.is_empty() && whole_bytes(data) == data.len() {
                return Poll::Ready(Some(Ok(frame)));
            }
            self.partial.extend_from_slice(data);
            let length = whole_bytes(&self.partial);
            if length > 0 {
                return Poll::Ready(Some(Ok(Frame::data(self.partial.split_to(length).freeze()))));
            }
        }
        // A complete response ends with trailers, so an end without them is a loss too.
        let reason = format!("lost the connection to node {}", self.hostname);
        Poll::Ready(Some(Ok(self.end(&reason))))
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt as _, StreamBody};

    use super::*;

    #[tokio::test]
    async fn only_whole_messages_are_passed_on() {
        let frames = [&b"\0\0\0"[..], b"\0\x02a", b"b\0\0\0\0\0\0\0\0\0\x02c"]
            .map(|data| Ok::<_, Status>(Frame::data(Bytes::from_static(data))));
        let body = Body::new(StreamBody::new(futures::stream::iter(frames)));
        let stop = CancellationToken::new();
        let response = ResponseBody::wrap(http::Response::new(body), "n2".to_owned(), stop, ());
        let received = response.into_body().collect().await.unwrap();
        assert_eq!(received.to_bytes(), &b"\0\0\0\0\x02ab\0\0\0\0\0"[..]);
    }

    #[tokio::test]
    async fn interrupted_responses_end_with_a_status() {
        let data = || Ok(Frame::data(Bytes::from_static(b"\0\0\0\0\x01a")));
        let cut = Ok(Frame::data(Bytes::from_static(b"\0\0\0\0\x02a")));
        let status_ok = HeaderMap::from_iter([(Status::GRPC_STATUS, 0.into())]);
        for (frames, is_stopped, expected_error) in [
            (vec![cut, Ok(Frame::trailers(status_ok.clone()))], false, Some("lost the connection")),
            (vec![data(), Ok(Frame::trailers(status_ok))], false, None),
            (vec![data()], false, Some("lost the connection to node n2")),
            (vec![Err(Status::unknown("reset"))], false, Some("lost the connection")),
            (vec![data()], true, Some("is stopping")),
        ] {
            let stop = CancellationToken::new();
            if is_stopped {
                stop.cancel();
            }
            let body = Body::new(StreamBody::new(futures::stream::iter(frames)));
            let response = ResponseBody::wrap(http::Response::new(body), "n2".to_owned(), stop, ());
            let received = response.into_body().collect().await.unwrap();
            let status = Status::from_header_map(received.trailers().unwrap()).unwrap();
            assert!(status.message().contains(expected_error.unwrap_or_default()), "{status}");
            assert_eq!(status.code() == tonic::Code::Ok, expected_error.is_none());
        }
    }
}
