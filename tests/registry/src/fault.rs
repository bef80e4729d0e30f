//! Faults: how the registry misbehaves, and for which requests.

use std::io;
use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::unfold;
use http::header::{CONTENT_LENGTH, HeaderName, HeaderValue};
use http::{Method, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Empty, StreamBody};
use hyper::body::Frame;

use crate::response::Response;
use crate::{Endpoint, Request};

/// The body of a response, which a fault can delay or end with an error.
pub(crate) type Body = UnsyncBoxBody<Bytes, io::Error>;

/// Largest part of a body that is written at once.
const PART_BYTES: usize = 64 << 10;
/// Difference between the size of the content and the body with the effects `short` and `long`.
const SIZE_DIFFERENCE_BYTES: usize = 7;

/// One or several effects on the requests that meet all conditions.
///
/// The text form is a list of words: effects (see [`Effect`]) and conditions. Conditions are
/// `on=ENDPOINT` (an [`Endpoint`] in lower case), `method=METHOD`, `repo=PATTERN`, `ref=PATTERN`
/// (with `*`), `skip=N` (not the first N requests) and `times=N` (only N requests). Example:
/// `status=429 header=retry-after:3 on=manifest times=2`.
#[derive(Clone, Debug)]
pub struct Fault {
    effects: Vec<Effect>,
    endpoint: Option<Endpoint>,
    method: Option<Method>,
    repository_pattern: String,
    reference_pattern: String,
    /// Number of matching requests that still pass unaffected.
    skip: u64,
    /// Number of requests that the fault still affects; `None` for no limit.
    times: Option<u64>,
}

/// The kinds of misbehavior. The documentation shows the text form.
#[derive(Clone, Debug)]
pub enum Effect {
    /// `status=N`: a JSON error with this status.
    Status(StatusCode),
    /// `html=N`: a sign-in page with this status.
    Html(StatusCode),
    /// `missing`: 404 after authorization.
    Missing,
    /// `redirect` or `redirect=URL`: 307 to the storage, the second host for blobs, or to the URL.
    Redirect(Option<String>),
    /// `delay=SECONDS`: a late response.
    Delay(Duration),
    /// `hang`: no response.
    Hang,
    /// `reset`: a connection reset instead of a response.
    Reset,
    /// `cut=N`: the connection ends after N bytes of the body.
    Cut(usize),
    /// `stall=N`: nothing more after N bytes of the body.
    Stall(usize),
    /// `slow=N`: N bytes per second.
    Slow(usize),
    /// `endless`: a body without end.
    Endless,
    /// `flip`: the last byte is wrong.
    Flip,
    /// `short`: some bytes are missing, and the length is that of the remaining bytes.
    Short,
    /// `long`: additional bytes, with a matching length.
    Long,
    /// `header=NAME:VALUE`: an additional or different header; `%20` is a space.
    Header(HeaderName, HeaderValue),
    /// `no-header=NAME`: without this header, such as `content-length`.
    NoHeader(HeaderName),
    /// `no-field=NAME`: without this field of a JSON object.
    NoField(String),
    /// `no-range`: ignores the header `Range`.
    NoRange,
    /// `no-mount`: never copies a blob from another repository, so the client must upload it.
    NoMount,
}

impl Effect {
    fn parse(name: &str, value: &str) -> Option<Self> {
        Some(match name {
            "status" => Self::Status(value.parse().ok()?),
            "html" => Self::Html(value.parse().ok()?),
            "redirect" if value.is_empty() => Self::Redirect(None),
            "redirect" => Self::Redirect(Some(value.to_owned())),
            "delay" => Self::Delay(Duration::try_from_secs_f64(value.parse().ok()?).ok()?),
            "cut" => Self::Cut(value.parse().ok()?),
            "stall" => Self::Stall(value.parse().ok()?),
            "slow" => Self::Slow(value.parse().ok()?),
            "header" => {
                let (name, value) = value.split_once(':')?;
                let value = value.replace("%20", " ");
                Self::Header(name.parse().ok()?, value.parse().ok()?)
            }
            "no-header" => Self::NoHeader(value.parse().ok()?),
            "no-field" => Self::NoField(value.to_owned()),
            // The remaining effects take no value.
            _ if !value.is_empty() => return None,
            "missing" => Self::Missing,
            "hang" => Self::Hang,
            "reset" => Self::Reset,
            "endless" => Self::Endless,
            "flip" => Self::Flip,
            "short" => Self::Short,
            "long" => Self::Long,
            "no-range" => Self::NoRange,
            "no-mount" => Self::NoMount,
            _unknown => return None,
        })
    }
}

impl FromStr for Fault {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut fault = Self {
            effects: Vec::new(),
            endpoint: None,
            method: None,
            repository_pattern: "*".to_owned(),
            reference_pattern: "*".to_owned(),
            skip: 0,
            times: None,
        };
        for word in text.split_whitespace() {
            fault.apply_word(word).ok_or_else(|| {
                format!(
                    "`{word}` is not a valid part of a fault: valid are the effects status=N html=N \
                     missing redirect[=URL] delay=SECONDS hang reset cut=BYTES stall=BYTES \
                     slow=BYTES endless flip short long header=NAME:VALUE no-header=NAME \
                     no-field=NAME no-range no-mount, and the conditions on=ENDPOINT (ping, token, \
                     manifest, blob, upload, tags, storage) method=M repo=PATTERN ref=PATTERN \
                     skip=N times=N"
                )
            })?;
        }
        Ok(fault)
    }
}

impl Fault {
    /// Adds a condition or an effect, `NAME` or `NAME=VALUE`. Returns `None` if it is invalid.
    fn apply_word(&mut self, word: &str) -> Option<()> {
        let (name, value) = word.split_once('=').unwrap_or((word, ""));
        match name {
            "on" => {
                self.endpoint = Some(match value {
                    "ping" => Endpoint::Ping,
                    "token" => Endpoint::Token,
                    "manifest" => Endpoint::Manifest,
                    "blob" => Endpoint::Blob,
                    "upload" => Endpoint::Upload,
                    "tags" => Endpoint::Tags,
                    "referrers" => Endpoint::Referrers,
                    "storage" => Endpoint::Storage,
                    _unknown => return None,
                });
            }
            "method" => self.method = Some(value.parse().ok()?),
            "repo" => value.clone_into(&mut self.repository_pattern),
            "ref" => value.clone_into(&mut self.reference_pattern),
            "skip" => self.skip = value.parse().ok()?,
            "times" => self.times = Some(value.parse().ok()?),
            _effect => self.effects.push(Effect::parse(name, value)?),
        }
        Some(())
    }

    /// The effects on this request. A matching request counts toward `skip` and `times`.
    pub(crate) fn effects(&mut self, request: &Request) -> &[Effect] {
        let is_match = self.endpoint.is_none_or(|endpoint| endpoint == request.endpoint)
            && self.method.as_ref().is_none_or(|method| *method == request.method)
            && matches_pattern(&self.repository_pattern, &request.repository)
            && matches_pattern(&self.reference_pattern, &request.reference);
        if !is_match || self.times == Some(0) {
            return &[];
        }
        if self.skip > 0 {
            self.skip -= 1;
            return &[];
        }
        self.times = self.times.map(|times| times - 1);
        &self.effects
    }
}

/// Whether `text` matches a pattern in which `*` means any text.
pub(crate) fn matches_pattern(pattern: &str, text: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('*') else { return pattern == text };
    let Some(after_start) = text.strip_prefix(start) else { return false };
    // The `*` can take any number of bytes, and the rest of the pattern must match the tail.
    let mut tails = (0..=after_start.len()).filter_map(|skipped| after_start.get(skipped..));
    tails.any(|tail| matches_pattern(rest, tail))
}

/// Applies the effects to a correct response: first those on the content, which `Content-Length`
/// reflects, then those on the transfer. The other effects have acted before the response existed.
pub(crate) fn apply(
    response: Response,
    effects: &[Effect],
    method: &Method,
) -> http::Response<Body> {
    let Response { status, mut headers, body: mut bytes } = response;
    for effect in effects {
        match effect {
            Effect::NoField(name) => bytes = without_field(bytes, name),
            Effect::Flip => bytes = flipped(bytes),
            Effect::Short => bytes.truncate(bytes.len().saturating_sub(SIZE_DIFFERENCE_BYTES)),
            Effect::Long => bytes = [&*bytes, &[0; SIZE_DIFFERENCE_BYTES]].concat().into(),
            _ => {}
        }
    }
    if status != StatusCode::NO_CONTENT {
        headers.insert(CONTENT_LENGTH, bytes.len().into());
    }
    let mut end = End::Complete;
    let mut bytes_per_second = None;
    for effect in effects {
        match effect {
            Effect::Cut(length) => {
                bytes.truncate(*length);
                end = End::Cut;
            }
            Effect::Stall(length) => {
                bytes.truncate(*length);
                end = End::Stall;
            }
            Effect::Endless => {
                headers.remove(CONTENT_LENGTH);
                end = End::Endless;
            }
            Effect::Slow(rate) => bytes_per_second = Some(*rate),
            Effect::Header(name, value) => {
                headers.insert(name, value.clone());
            }
            Effect::NoHeader(name) => {
                headers.remove(name);
            }
            _ => {}
        }
    }
    let is_empty = bytes.is_empty() && end == End::Complete;
    let body = if is_empty || method == Method::HEAD {
        let empty = Empty::new().map_err(|never| match never {});
        empty.boxed_unsync()
    } else {
        streamed_body(bytes, end, bytes_per_second)
    };
    let mut response = http::Response::new(body);
    *response.status_mut() = status;
    *response.headers_mut() = headers;
    response
}

/// Changes the last byte. The line feed at the end of a manifest becomes a space, so that the
/// manifest remains valid JSON and only its digest is wrong.
fn flipped(bytes: Bytes) -> Bytes {
    let mut bytes = Vec::from(bytes);
    if let Some(last) = bytes.last_mut() {
        *last ^= b'\n' ^ b' '; // Swaps line feed and space, and changes any other byte too.
    }
    bytes.into()
}

fn without_field(bytes: Bytes, name: &str) -> Bytes {
    let Ok(serde_json::Value::Object(mut fields)) = serde_json::from_slice(&bytes) else {
        return bytes;
    };
    fields.remove(name);
    serde_json::Value::Object(fields).to_string().into()
}

/// How a response ends: normally, or as with the [`Effect`] of the same name.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Complete,
    Cut,
    Stall,
    Endless,
}

fn streamed_body(bytes: Bytes, end: End, bytes_per_second: Option<usize>) -> Body {
    // A slow body is sent in ten parts per second.
    let part_bytes = bytes_per_second.map_or(PART_BYTES, |rate| (rate / 10).clamp(1, PART_BYTES));
    let parts = unfold(bytes, move |mut bytes| async move {
        if bytes.is_empty() {
            match end {
                End::Complete => return None,
                End::Cut => {
                    // Lets hyper write the previous parts: it drops them after an error.
                    tokio::task::yield_now().await;
                    let error = io::Error::other("connection closed by a fault");
                    return Some((Err(error), bytes));
                }
                End::Stall => std::future::pending().await,
                End::Endless => bytes = vec![b' '; PART_BYTES].into(),
            }
        }
        let next = bytes.split_to(part_bytes.min(bytes.len()));
        if let Some(rate) = bytes_per_second {
            let seconds = next.len() as f64 / rate.max(1) as f64;
            tokio::time::sleep(Duration::from_secs_f64(seconds)).await;
        }
        Some((Ok(Frame::data(next)), bytes))
    });
    StreamBody::new(parts).boxed_unsync()
}
