//! Compresses responses with gzip, while they pass.

use std::task::{Context, Poll};

use bytes::Bytes;
use flate2::{Compress, Compression, FlushCompress};
use http::header::{
    ACCEPT_RANGES, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE,
    VARY,
};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use hyper::body::{Body, Frame};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::body::Download;
use crate::headers::{elements, has_element};
use crate::{caching, link};

/// The fastest level that adapts its codes to the text. Level 1 of zlib-rs does not.
const LEVEL: u32 = 2;
const WINDOW_BITS: u8 = 15;
/// A response up to this size fits into one packet anyway.
const SMALL_BYTES: u64 = 1024;
/// Limit for responses that are compressed at the same time, each with about 350 KiB of memory.
const COMPRESSORS_MAX: usize = 512;
const IDLE_COMPRESSORS_MAX: usize = 32;
const OUTPUT_STEP_BYTES: usize = 16 << 10;

/// The compressors of the process. Allocating one takes longer than compressing a small page.
pub(crate) struct Compressors {
    permits: Semaphore,
    idle: Mutex<Vec<Compress>>,
}

/// The state of one compressed body.
pub(crate) struct Gzip {
    /// `None` after the end of the data.
    compressor: Option<Compress>,
    /// Whether the compressor holds data that the client has not got.
    needs_flush: bool,
    /// The trailers of the task, which follow the end of the data.
    trailers: Option<Frame<Bytes>>,
    pool: &'static Compressors,
    _permit: SemaphorePermit<'static>,
}

impl Default for Compressors {
    fn default() -> Self {
        Self { permits: Semaphore::new(COMPRESSORS_MAX), idle: Mutex::default() }
    }
}

/// Marks a response that compression would change with `Vary`, so that caches keep both forms apart.
/// Returns whether it is such a response, and has a body.
pub(crate) fn mark(response: &mut Response<Download>) -> bool {
    let status = response.status();
    let is_small = response.body().size_hint().exact().is_some_and(|bytes| bytes <= SMALL_BYTES);
    let headers = response.headers_mut();
    // A cache takes over the headers of a 304, which does not name the type of its content.
    let can_vary = (is_text(headers) || status == StatusCode::NOT_MODIFIED)
        && !headers.contains_key(CONTENT_ENCODING)
        && !has_element(headers, &CACHE_CONTROL, b"no-transform");
    let is_marked =
        [&b"accept-encoding"[..], b"*"].iter().any(|name| has_element(headers, &VARY, name));
    if can_vary && !is_marked {
        headers.append(VARY, HeaderValue::from_static("Accept-Encoding"));
    }
    let is_range = status == StatusCode::PARTIAL_CONTENT || headers.contains_key(CONTENT_RANGE);
    let has_no_body = status.is_informational() || matches!(status.as_u16(), 204 | 205 | 304);
    can_vary && !(is_small || is_range || has_no_body)
}

fn is_text(headers: &HeaderMap) -> bool {
    let Some(kind) = elements(headers, &CONTENT_TYPE, b';').next() else { return false };
    match kind.to_ascii_lowercase().as_slice() {
        b"text/event-stream" => false,
        b"application/json"
        | b"application/javascript"
        | b"application/x-javascript"
        | b"application/xml"
        | b"application/wasm" => true,
        // gRPC also has a type that ends in `+json`, but frames its messages itself.
        other if other.starts_with(b"application/grpc") => false,
        other => {
            other.starts_with(b"text/") || other.ends_with(b"+json") || other.ends_with(b"+xml")
        }
    }
}

impl Compressors {
    /// Compresses a response for which [`mark`] has returned true, unless too many others are.
    pub(crate) fn apply(&'static self, response: &mut Response<Download>) {
        let Ok(permit) = self.permits.try_acquire() else { return };
        let headers = response.headers_mut();
        headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        // These describe the bytes of the original.
        for name in [CONTENT_LENGTH, ACCEPT_RANGES] {
            headers.remove(name);
        }
        for name in ["content-md5", "content-digest", "repr-digest", "digest"] {
            headers.remove(name);
        }
        caching::tag_as_compressed(headers);
        let reused = self.idle.lock().pop();
        let compressor =
            reused.unwrap_or_else(|| Compress::new_gzip(Compression::new(LEVEL), WINDOW_BITS));
        response.body_mut().gzip = Some(Box::new(Gzip {
            compressor: Some(compressor),
            needs_flush: false,
            trailers: None,
            pool: self,
            _permit: permit,
        }));
    }
}

impl Gzip {
    /// The next frame of the compressed body. Whenever the task pauses, the client gets all so far.
    pub(crate) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
        original: &mut Download,
    ) -> Poll<Option<Result<Frame<Bytes>, link::Error>>> {
        while let Some(compressor) = &mut self.compressor {
            let (input, flush) = match original.poll_original(cx) {
                Poll::Pending if self.needs_flush => (Bytes::new(), FlushCompress::Sync),
                Poll::Pending => return Poll::Pending,
                // Without the end of gzip, the client sees that the body is incomplete.
                Poll::Ready(Some(Err(error))) => return Poll::Ready(Some(Err(error))),
                Poll::Ready(None) => (Bytes::new(), FlushCompress::Finish),
                Poll::Ready(Some(Ok(frame))) => match frame.into_data() {
                    Ok(data) if original.is_original_complete() => (data, FlushCompress::Finish),
                    Ok(data) => (data, FlushCompress::None),
                    Err(trailers) => {
                        self.trailers = Some(trailers);
                        (Bytes::new(), FlushCompress::Finish)
                    }
                },
            };
            let output = compress(compressor, &input, flush);
            self.needs_flush = flush == FlushCompress::None;
            if flush == FlushCompress::Finish {
                self.release();
            }
            if !output.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(output.into()))));
            }
        }
        Poll::Ready(self.trailers.take().map(Ok))
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.compressor.is_none() && self.trailers.is_none()
    }

    fn release(&mut self) {
        let Some(mut compressor) = self.compressor.take() else { return };
        compressor.reset();
        let mut idle = self.pool.idle.lock();
        if idle.len() < IDLE_COMPRESSORS_MAX {
            idle.push(compressor);
        }
    }
}

fn compress(compressor: &mut Compress, input: &[u8], flush: FlushCompress) -> Vec<u8> {
    let start = compressor.total_in();
    let mut output = Vec::new();
    // zlib has done all that it can once it leaves room in the output.
    while output.len() == output.capacity() {
        output.reserve(OUTPUT_STEP_BYTES);
        let rest = &input[(compressor.total_in() - start) as usize..];
        let status = compressor.compress_vec(rest, &mut output, flush);
        if status.expect("an open stream takes any data") == flate2::Status::StreamEnd {
            break;
        }
    }
    output
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(lines: &str) -> HeaderMap {
        let pairs = lines.split('|').filter_map(|line| line.split_once(": "));
        pairs.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
    }

    #[test]
    fn only_clients_that_name_gzip_get_it() {
        for (lines, expected) in [
            ("accept-encoding: gzip", true),
            ("accept-encoding: br, GZIP ; q=0.5", true),
            ("accept-encoding: br|accept-encoding: gzip;q=1.0", true),
            ("accept-encoding: gzip;q=0", false),
            ("accept-encoding: gzip; q=0.000, br", false),
            ("accept-encoding: gzipped, *", false),
            ("accept-encoding: gzip|range: bytes=0-", false),
            ("", false),
        ] {
            let (mut head, ()) = http::Request::new(()).into_parts();
            head.headers = headers(lines);
            assert_eq!(crate::headers::accepts_gzip(&head), expected, "{lines}");
        }
    }

    #[test]
    fn only_whole_texts_are_compressed() {
        let text = "content-type: Text/HTML; charset=utf-8";
        for (status, lines, bytes, is_compressed, varies) in [
            (200, text, 1025, true, true),
            (404, "content-type: image/svg+xml|vary: cookie", 1025, true, true),
            (200, text, 1024, false, true),
            (206, text, 1025, false, true),
            (304, "", 0, false, true),
            (200, "", 1025, false, false),
            (200, "content-type: image/png", 1025, false, false),
            (200, "content-type: text/event-stream", 1025, false, false),
            (200, "content-type: application/grpc+json", 1025, false, false),
            (200, &format!("{text}|content-encoding: br"), 1025, false, false),
            (200, &format!("{text}|cache-control: public, no-transform"), 1025, false, false),
        ] {
            let mut response = Response::new(Download::from_text("x".repeat(bytes)));
            *response.status_mut() = status.try_into().unwrap();
            *response.headers_mut() = headers(lines);
            assert_eq!(mark(&mut response), is_compressed, "{status} {lines}");
            assert_eq!(has_element(response.headers(), &VARY, b"accept-encoding"), varies);
        }
    }
}
