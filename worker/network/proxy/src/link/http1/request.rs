//! Writes a request in the form of HTTP/1.1.
//!
//! The headers that frame the body are derived from the body itself. So the task finds the end of
//! the request exactly where the proxy ends it, whatever the client has announced.

use std::fmt::Write as _;
use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use http::header::{CONTENT_LENGTH, EXPECT, TRAILER, TRANSFER_ENCODING};
use http::request::Parts;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue};
use hyper::body::{Body, Frame};
use tokio::io::AsyncWrite;
use tokio::time::Sleep;
use tokio_util::io::poll_write_buf;

use crate::link::Error;
use crate::link::stream::Stream;
use crate::upload::Upload;
use crate::{headers, threads};

/// How long the body is held back for a task that ignores `Expect`. curl and Go wait as long.
const CONTINUE_WAIT: Duration = Duration::from_secs(1);

/// These decide how a request is framed, routed or permitted, so they cannot follow its body.
const FORBIDDEN_TRAILERS: [&str; 12] = [
    "authorization",
    "cache-control",
    "content-encoding",
    "content-length",
    "content-range",
    "content-type",
    "host",
    "max-forwards",
    "set-cookie",
    "te",
    "trailer",
    "transfer-encoding",
];

/// The sending side of a connection. It takes the next part of a body when it has sent the last one.
#[derive(Default)]
pub(super) struct Sender {
    /// These three are sent together: a head or the size of a chunk, data, and the end of a chunk.
    prefix: BytesMut,
    data: Bytes,
    suffix: &'static [u8],
    /// The rest of the body.
    body: Option<Box<Remainder>>,
    /// Whether a byte was sent, or taken from the client's body.
    has_begun: bool,
    /// Whether the task has closed the connection, so that a write has failed.
    is_broken: bool,
}

struct Remainder {
    upload: Upload,
    /// The bytes that are missing. `None` if the body is sent in chunks.
    length: Option<u64>,
    /// The trailers that the head has announced. Others are dropped.
    trailers: Vec<HeaderName>,
    /// Exists until the task has answered `Expect: 100-continue`. The body is not read before,
    /// because hyper sends `100 Continue` to the client at the first read.
    consent_deadline: Option<Pin<Box<Sleep>>>,
}

impl Sender {
    pub(super) fn begin(&mut self, head: &Parts, upload: Upload) {
        self.has_begun = false;
        let target = head.uri.path_and_query().map_or("/", PathAndQuery::as_str);
        for part in [head.method.as_str(), " ", target, " HTTP/1.1\r\n"] {
            self.prefix.extend_from_slice(part.as_bytes());
        }
        let is_framing = |name| name == CONTENT_LENGTH || name == TRANSFER_ENCODING;
        for (name, value) in head.headers.iter().filter(|(name, _)| !is_framing(*name)) {
            self.add_field(name, value);
        }
        match upload.size_hint().exact() {
            Some(0) if !head.headers.contains_key(CONTENT_LENGTH) => {}
            Some(length) => self.add_field(&CONTENT_LENGTH, &length.into()),
            None => self.add_field(&TRANSFER_ENCODING, &HeaderValue::from_static("chunked")),
        }
        self.prefix.extend_from_slice(b"\r\n");
        self.body = (!upload.is_end_stream()).then(|| Box::new(Remainder::new(head, upload)));
    }

    fn add_field(&mut self, name: &HeaderName, value: &HeaderValue) {
        for part in [name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"] {
            self.prefix.extend_from_slice(part);
        }
    }

    pub(super) fn allow_body(&mut self) {
        if let Some(body) = &mut self.body {
            body.consent_deadline = None;
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.body.is_none() && self.is_flushed()
    }

    /// Whether more of the body is on its way. A client that awaits consent sends none.
    pub(super) fn is_sending(&self) -> bool {
        let awaits_consent = self.body.as_ref().is_some_and(|body| body.consent_deadline.is_some());
        !(self.is_complete() || self.is_broken || awaits_consent)
    }

    fn is_flushed(&self) -> bool {
        self.prefix.is_empty() && self.data.is_empty() && self.suffix.is_empty()
    }

    pub(super) fn take_unsent(&mut self) -> Option<Upload> {
        (!self.has_begun).then(|| self.body.take().map(|body| body.upload).unwrap_or_default())
    }

    /// Completes when all is sent, or when the task has closed the connection.
    pub(super) fn poll_send(
        &mut self,
        cx: &mut Context<'_>,
        stream: &mut Stream,
    ) -> Poll<Result<(), Error>> {
        while !self.is_complete() && !self.is_broken {
            let needs_data = self.data.is_empty() && self.suffix.is_empty();
            if needs_data && self.poll_next_part(cx)?.is_pending() && self.is_flushed() {
                return Poll::Pending;
            }
            match ready!(self.poll_write(cx, stream)) {
                Ok(count) => {
                    self.has_begun = true;
                    threads::charge(cx, count);
                }
                Err(error) => match error.kind() {
                    ErrorKind::BrokenPipe | ErrorKind::ConnectionReset => self.is_broken = true,
                    _ => return Poll::Ready(Err(error.into())),
                },
            }
        }
        Poll::Ready(Ok(()))
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, stream: &mut Stream) -> Poll<io::Result<usize>> {
        if self.data.is_empty() && self.suffix.is_empty() {
            // For one slice, `send` takes a shorter path through the kernel than `writev`.
            let count = ready!(Pin::new(stream).poll_write(cx, &self.prefix))?;
            self.prefix.advance(count);
            return Poll::Ready(Ok(count));
        }
        let mut parts = (&mut self.prefix).chain(&mut self.data).chain(&mut self.suffix);
        poll_write_buf(Pin::new(stream), cx, &mut parts)
    }

    /// Takes the next frame of the body, and encodes it.
    fn poll_next_part(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        let Some(body) = &mut self.body else { return Poll::Ready(Ok(())) };
        if let Some(deadline) = &mut body.consent_deadline {
            ready!(deadline.as_mut().poll(cx));
            body.consent_deadline = None;
        }
        let frame = ready!(Pin::new(&mut body.upload).poll_frame(cx));
        self.has_begun = true;
        let part = frame.transpose().map_err(|_| Error::Upload)?.map(Frame::into_data);
        match (part, &mut body.length) {
            (Some(Ok(data)), Some(length)) => {
                *length = length.checked_sub(data.len() as u64).ok_or(Error::Upload)?;
                self.data = data;
                if *length == 0 {
                    self.body = None;
                }
            }
            (_, Some(0)) => self.body = None,
            (_, Some(_)) => return Poll::Ready(Err(Error::Upload)),
            (Some(Ok(data)), None) if data.is_empty() => {} // An empty chunk would end the body.
            (Some(Ok(data)), None) => {
                write!(self.prefix, "{:X}\r\n", data.len()).expect("the buffer grows");
                self.data = data;
                self.suffix = b"\r\n";
            }
            (Some(Err(last)), None) => self.end_chunks(&last.into_trailers().unwrap_or_default()),
            (None, None) => self.end_chunks(&HeaderMap::new()),
        }
        Poll::Ready(Ok(()))
    }

    fn end_chunks(&mut self, trailers: &HeaderMap) {
        let announced = self.body.take().map(|body| body.trailers).unwrap_or_default();
        self.prefix.extend_from_slice(b"0\r\n");
        for (name, value) in trailers.iter().filter(|(name, _)| announced.contains(name)) {
            self.add_field(name, value);
        }
        self.prefix.extend_from_slice(b"\r\n");
    }
}

impl Remainder {
    fn new(head: &Parts, upload: Upload) -> Self {
        let trailers = headers::elements(&head.headers, &TRAILER, b',')
            .filter_map(|name| HeaderName::from_bytes(name).ok())
            .filter(|name| !FORBIDDEN_TRAILERS.contains(&name.as_str()));
        let expects_consent = head.headers.contains_key(EXPECT);
        Self {
            length: upload.size_hint().exact(),
            upload,
            trailers: trailers.collect(),
            consent_deadline: expects_consent.then(|| Box::pin(tokio::time::sleep(CONTINUE_WAIT))),
        }
    }
}
