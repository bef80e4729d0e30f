//! HTTP/1.1 on a link. The async task of the request reads and writes the socket itself.
//!
//! Each poll for the response first sends what it can of the request, so a task can respond while
//! the upload continues. A task that refuses an upload responds and closes the connection. A failed
//! write therefore only ends the sending, and the reading decides about the result.

mod request;

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use http::request::Parts;
use http::{Method, Response, StatusCode};
use hyper::body::Frame;
use tokio::io::AsyncWrite as _;
use tokio::net::TcpStream;
use tokio_util::io::poll_read_buf;

use self::request::Sender;
use super::response::{self, Decoder};
use super::stream::{self, Stream};
use super::{BUFFER_BYTES_MAX, Error};
use crate::threads;
use crate::upload::Upload;

/// The size of the buffer, until a response has filled it. Most responses only touch its first page.
const FIRST_BUFFER_BYTES: usize = 32 << 10;
/// While a slow client holds earlier parts of the buffer, its rest is used down to this size.
const READ_BYTES_MIN: usize = 4 << 10;

pub(super) struct Connection {
    pub(super) stream: Stream,
    sender: Sender,
    /// The received bytes that were not yet decoded.
    input: Bytes,
    /// Room for the next read. It can begin with an incomplete head or line.
    buffer: BytesMut,
    buffer_bytes: usize,
    method: Method,
    pub(super) body: Decoder,
    /// Whether the last response allows a further request.
    keeps_alive: bool,
    /// Whether the last response has a status of success, so that the task still reads the upload.
    is_accepted: bool,
    /// An error in the body, which is reported once the client has got the bytes before it.
    postponed_error: Option<Error>,
}

impl Connection {
    pub(super) fn new(stream: Stream) -> Self {
        Self {
            stream,
            sender: Sender::default(),
            input: Bytes::new(),
            buffer: BytesMut::new(),
            buffer_bytes: FIRST_BUFFER_BYTES,
            method: Method::GET,
            body: Decoder::Complete,
            keeps_alive: false,
            is_accepted: false,
            postponed_error: None,
        }
    }

    pub(super) fn register_again(self) -> io::Result<Self> {
        let Stream::Left(socket) = self.stream else { return Ok(self) };
        Ok(Self { stream: Stream::Left(TcpStream::from_std(socket.into_std()?)?), ..self })
    }

    /// Bytes after the end of a response would be taken for the response to another visitor.
    pub(super) fn is_reusable(&self) -> bool {
        self.keeps_alive
            && self.body.is_complete()
            && self.sender.is_complete()
            && self.input.is_empty()
            && stream::is_quiet(&self.stream)
    }

    pub(super) fn has_accepted_upload(&self) -> bool {
        self.is_accepted && self.body.is_complete() && self.sender.is_sending()
    }

    /// Completes when the whole request has left, or when the task has closed the connection.
    pub(super) fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        let sent = self.sender.poll_send(cx, &mut self.stream)?;
        // TLS can hold bytes back. If they cannot be sent, the reading decides about the result.
        ready!(Pin::new(&mut self.stream).poll_flush(cx)).unwrap_or_default();
        sent.map(Ok)
    }

    pub(super) fn begin(&mut self, head: &Parts, body: Upload) {
        self.keeps_alive = false;
        self.buffer_bytes = FIRST_BUFFER_BYTES;
        self.method.clone_from(&head.method);
        self.sender.begin(head, body);
    }

    pub(super) fn take_unsent(&mut self) -> Option<Upload> {
        self.sender.take_unsent()
    }

    /// Frees the buffer, which no further response needs.
    pub(super) fn upgraded(&mut self) -> (Vec<u8>, &mut Stream) {
        self.buffer = BytesMut::new();
        (std::mem::take(&mut self.input).to_vec(), &mut self.stream)
    }

    pub(super) fn poll_head(&mut self, cx: &mut Context<'_>) -> Poll<Result<Response<()>, Error>> {
        loop {
            let Some(head) = response::parse_head(&mut self.input, &self.method)? else {
                if ready!(self.poll_exchange(cx))? == 0 {
                    return Poll::Ready(Err(Error::Closed));
                }
                continue;
            };
            match head.response.status() {
                StatusCode::CONTINUE => self.sender.allow_body(),
                status
                    if status.is_informational() && status != StatusCode::SWITCHING_PROTOCOLS => {}
                _ => {
                    self.body = head.body;
                    self.keeps_alive = head.keeps_alive;
                    self.is_accepted = head.response.status().is_success();
                    return Poll::Ready(Ok(head.response));
                }
            }
        }
    }

    pub(super) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        if let Some(error) = self.postponed_error.take() {
            return Poll::Ready(Some(Err(error)));
        }
        match ready!(self.poll_body(cx)) {
            Ok(frame) => Poll::Ready(frame.map(Ok)),
            Err(error) => {
                // At an error, hyper discards what it has not yet sent to the client.
                self.postponed_error = Some(error);
                cx.waker().wake_by_ref();
                Poll::Pending
            }
        }
    }

    fn poll_body(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Frame<Bytes>>, Error>> {
        loop {
            let frame = self.body.decode(&mut self.input)?;
            if frame.is_some() || self.body.is_complete() {
                return Poll::Ready(Ok(frame));
            }
            if ready!(self.poll_exchange(cx))? == 0 {
                if self.body != Decoder::UntilClose {
                    return Poll::Ready(Err(Error::Closed));
                }
                self.body = Decoder::Complete;
            }
        }
    }

    /// Sends what it can, and appends received bytes to the input. Returns their number.
    fn poll_exchange(&mut self, cx: &mut Context<'_>) -> Poll<Result<usize, Error>> {
        if let Poll::Ready(Err(error)) = self.poll_send(cx) {
            return Poll::Ready(Err(error));
        }
        ready!(stream::poll_read_ready(&self.stream, cx))?; // A waiting request needs no buffer yet.
        self.buffer.extend_from_slice(&std::mem::take(&mut self.input));
        let room = self.buffer.capacity() - self.buffer.len();
        if !self.buffer.try_reclaim(self.buffer_bytes) && room < READ_BYTES_MIN {
            self.buffer.reserve(self.buffer_bytes);
        }
        let count = match ready!(poll_read_buf(Pin::new(&mut self.stream), cx, &mut self.buffer)) {
            // Many servers close without the alert of TLS. HTTP notices a body that lacks its end.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => 0,
            result => result?,
        };
        if count >= FIRST_BUFFER_BYTES - READ_BYTES_MIN {
            self.buffer_bytes = BUFFER_BYTES_MAX;
        }
        threads::charge(cx, count);
        self.input = self.buffer.split().freeze();
        Poll::Ready(Ok(count))
    }
}
