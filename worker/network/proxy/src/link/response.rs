//! Reads a response in the form of HTTP/1, without I/O.
//!
//! Each function removes from the input what it has read. It leaves an incomplete head or line there,
//! and the caller tries again with more bytes.

use std::mem::MaybeUninit;

use bytes::{Buf as _, Bytes};
use http::header::{CONNECTION, CONTENT_LENGTH, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, Version};
use httparse::{Header, ParserConfig, Status};
use hyper::body::Frame;
use hyper::ext::ReasonPhrase;

use crate::headers::{self, BYTES_MAX, FIELDS_MAX};

/// Limit for the line with the size of a chunk, and for all trailers together.
const CHUNK_LINES_BYTES_MAX: usize = 16 << 10;
const TRAILERS_MAX: usize = 100;
/// Room for the headers that the proxy adds.
const ADDED_FIELDS: usize = 2;

/// The part of a response that is wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Invalid {
    #[error(transparent)]
    Syntax(#[from] httparse::Error),
    #[error("its headers are too large")]
    LargeHead,
    #[error("invalid Content-Length")]
    Length,
    #[error("unsupported Transfer-Encoding")]
    Coding,
    #[error("invalid chunk")]
    Chunk,
}

pub struct Head {
    pub response: Response<()>,
    pub body: Decoder,
    /// Whether the connection may carry another request after the body.
    pub keeps_alive: bool,
}

/// The next part of the body. The numbers are the missing bytes, and never 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decoder {
    Length(u64),
    UntilClose,
    ChunkSize,
    Chunk(u64),
    ChunkEnd,
    Trailers,
    Complete,
}

/// Reads the head of an interim or final response to a request with this method.
pub fn parse_head(input: &mut Bytes, method: &Method) -> Result<Option<Head>, Invalid> {
    if input.is_empty() {
        return Ok(None);
    }
    let mut fields = [const { MaybeUninit::uninit() }; FIELDS_MAX];
    let mut parsed = httparse::Response::new(&mut []);
    let allowed = &input[..input.len().min(BYTES_MAX as usize)];
    let progress = ParserConfig::default()
        // Some servers send these obsolete forms, which browsers accept.
        .allow_spaces_after_header_name_in_responses(true)
        .allow_obsolete_multiline_headers_in_responses(true)
        .parse_response_with_uninit_headers(&mut parsed, allowed, &mut fields)?;
    let Status::Complete(length) = progress else {
        return if input.len() < BYTES_MAX as usize { Ok(None) } else { Err(Invalid::LargeHead) };
    };
    let mut response = Response::new(());
    let status = parsed.code.and_then(|code| StatusCode::from_u16(code).ok());
    *response.status_mut() = status.ok_or(httparse::Error::Status)?;
    if parsed.version == Some(0) {
        *response.version_mut() = Version::HTTP_10;
    }
    if parsed.reason != response.status().canonical_reason()
        && let Ok(reason) = ReasonPhrase::try_from(parsed.reason.unwrap_or_default().as_bytes())
    {
        response.extensions_mut().insert(reason);
    }
    *response.headers_mut() = to_map(parsed.headers, input)?;
    input.advance(length);
    let body = decoder_of(&response, method)?;
    let keeps_alive = body != Decoder::UntilClose && keeps_alive(&response);
    Ok(Some(Head { response, body, keeps_alive }))
}

/// The values share the memory of `input`.
fn to_map(fields: &[Header<'_>], input: &Bytes) -> Result<HeaderMap, httparse::Error> {
    let mut map = HeaderMap::with_capacity(fields.len() + ADDED_FIELDS);
    for field in fields {
        let name = HeaderName::from_bytes(field.name.as_bytes());
        let value = HeaderValue::from_maybe_shared(input.slice_ref(field.value)).or_else(|_| {
            // A value on several lines becomes one line.
            let lines = field.value.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
            HeaderValue::try_from(lines.collect::<Vec<_>>().join(&b' '))
        });
        map.append(
            name.map_err(|_| httparse::Error::HeaderName)?,
            value.map_err(|_| httparse::Error::HeaderValue)?,
        );
    }
    Ok(map)
}

/// The rules of RFC 9112, section 6.3.
fn decoder_of(response: &Response<()>, method: &Method) -> Result<Decoder, Invalid> {
    let fields = response.headers();
    if matches!(response.status().as_u16(), 100..200 | 204 | 304) || method == Method::HEAD {
        return Ok(Decoder::Complete);
    }
    if fields.contains_key(TRANSFER_ENCODING) {
        let is_chunked =
            response.version() == Version::HTTP_11 && headers::has_plain_framing(fields);
        return if is_chunked { Ok(Decoder::ChunkSize) } else { Err(Invalid::Coding) };
    }
    let mut lengths = headers::elements(fields, &CONTENT_LENGTH, b',').map(|text| number(text, 10));
    match lengths.next() {
        None => Ok(Decoder::UntilClose),
        Some(Some(length)) if lengths.all(|other| other == Some(length)) => {
            Ok(if length == 0 { Decoder::Complete } else { Decoder::Length(length) })
        }
        Some(_) => Err(Invalid::Length),
    }
}

fn keeps_alive(response: &Response<()>) -> bool {
    let fields = response.headers();
    // A server that announces both may end its response at another place than the proxy.
    let is_ambiguous =
        fields.contains_key(TRANSFER_ENCODING) && fields.contains_key(CONTENT_LENGTH);
    // The body that some servers send with a 204 can arrive when the next request has begun.
    let has_forbidden_body = response.status() == StatusCode::NO_CONTENT
        && (fields.contains_key(TRANSFER_ENCODING)
            || fields.get(CONTENT_LENGTH).is_some_and(|length| length != "0"));
    let is_default = response.version() == Version::HTTP_11;
    (is_default || headers::has_element(fields, &CONNECTION, b"keep-alive"))
        && !headers::closes_connection(fields)
        && !(is_ambiguous || has_forbidden_body)
        && response.status() != StatusCode::SWITCHING_PROTOCOLS
}

/// A number that only has digits, and fits into the length of a file.
fn number(digits: &[u8], radix: u32) -> Option<u64> {
    digits.first().filter(|first| first.is_ascii_alphanumeric())?; // `from_str_radix` takes a sign.
    i64::from_str_radix(str::from_utf8(digits).ok()?, radix).ok()?.try_into().ok()
}

impl Decoder {
    #[must_use]
    pub fn is_complete(self) -> bool {
        self == Self::Complete
    }

    /// The size of the rest of the body, if the head has announced it.
    pub(crate) fn remaining(self) -> Option<u64> {
        match self {
            Self::Length(missing) => Some(missing),
            Self::Complete => Some(0),
            _ => None,
        }
    }

    /// The next data or the trailers. `None` if the body is complete, or needs more input.
    pub fn decode(&mut self, input: &mut Bytes) -> Result<Option<Frame<Bytes>>, Invalid> {
        while !input.is_empty() {
            match *self {
                Self::Complete => break,
                Self::UntilClose => return Ok(Some(Frame::data(std::mem::take(input)))),
                Self::Length(missing) | Self::Chunk(missing) => {
                    return Ok(Some(Frame::data(self.take_data(input, missing))));
                }
                Self::ChunkSize | Self::ChunkEnd => {
                    let Some(line) = take_line(input)? else { break };
                    *self = self.after_line(&line).ok_or(Invalid::Chunk)?;
                }
                Self::Trailers => {
                    let Some(trailers) = take_trailers(input)? else { break };
                    *self = Self::Complete;
                    return Ok((!trailers.is_empty()).then(|| Frame::trailers(trailers)));
                }
            }
        }
        Ok(None)
    }

    fn take_data(&mut self, input: &mut Bytes, missing: u64) -> Bytes {
        const LAST_CHUNK: &[u8] = b"\r\n0\r\n\r\n";
        let data = input.split_to(missing.min(input.len() as u64) as usize);
        *self = match (*self, missing - data.len() as u64) {
            (Self::Length(_), 0) => Self::Complete,
            (Self::Length(_), rest) => Self::Length(rest),
            // The client then gets the end of the body together with its last data.
            (_, 0) if input.starts_with(LAST_CHUNK) => {
                input.advance(LAST_CHUNK.len());
                Self::Complete
            }
            (_, 0) => Self::ChunkEnd,
            (_, rest) => Self::Chunk(rest),
        };
        data
    }

    fn after_line(self, line: &[u8]) -> Option<Self> {
        if self == Self::ChunkEnd {
            return line.is_empty().then_some(Self::ChunkSize);
        }
        // Extensions follow a semicolon, and are dropped.
        let size = number(line.split(|byte| *byte == b';').next()?.trim_ascii_end(), 16)?;
        Some(if size == 0 { Self::Trailers } else { Self::Chunk(size) })
    }
}

/// Only CRLF ends a line.
fn take_line(input: &mut Bytes) -> Result<Option<Bytes>, Invalid> {
    let end = input.iter().position(|byte| b"\r\n".contains(byte)).unwrap_or(input.len());
    match input[end..] {
        _ if end > CHUNK_LINES_BYTES_MAX => Err(Invalid::Chunk),
        [] | [b'\r'] => Ok(None),
        [b'\r', b'\n', ..] => Ok(Some(input.split_to(end + 2).slice(..end))),
        _ => Err(Invalid::Chunk),
    }
}

fn take_trailers(input: &mut Bytes) -> Result<Option<HeaderMap>, Invalid> {
    let mut fields = [httparse::EMPTY_HEADER; TRAILERS_MAX];
    let allowed = &input[..input.len().min(CHUNK_LINES_BYTES_MAX)];
    match httparse::parse_headers(allowed, &mut fields)? {
        Status::Complete((length, trailers)) => {
            let map = to_map(trailers, input)?;
            input.advance(length);
            Ok(Some(map))
        }
        Status::Partial if input.len() < CHUNK_LINES_BYTES_MAX => Ok(None),
        Status::Partial => Err(Invalid::LargeHead),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn input(text: &str) -> Bytes {
        text.replace('|', "\r\n").into()
    }

    #[test]
    fn head_decides_where_the_body_ends_and_whether_the_link_is_kept() {
        use Decoder::{ChunkSize, Complete, Length, UntilClose};
        let chunked = "transfer-encoding: chunked";
        for (head, expected) in [
            ("1.1 200 OK|content-length: 2, 2", Ok((Length(2), true))),
            ("1.1 200 OK|content-length: 0|connection: a, Close", Ok((Complete, false))),
            ("1.1 200 OK", Ok((UntilClose, false))),
            ("1.1 304 Not Modified|content-length: 2", Ok((Complete, true))),
            ("1.1 204 No Content|content-length: 2", Ok((Complete, false))),
            ("1.1 101 Switching Protocols", Ok((Complete, false))),
            ("1.0 200 OK|content-length: 2", Ok((Length(2), false))),
            ("1.0 200 OK|content-length: 2|connection: keep-alive", Ok((Length(2), true))),
            (&format!("1.1 200 OK|{chunked}"), Ok((ChunkSize, true))),
            (&format!("1.1 200 OK|{chunked}|content-length: 2"), Ok((ChunkSize, false))),
            (&format!("1.0 200 OK|{chunked}"), Err(Invalid::Coding)),
            ("1.1 200 OK|transfer-encoding: gzip", Err(Invalid::Coding)),
            ("1.1 200 OK|content-length: 1|content-length: 2", Err(Invalid::Length)),
            ("1.1 200 OK|content-length: +1", Err(Invalid::Length)),
            ("1.1 200 OK|content-length: ", Err(Invalid::Length)),
            ("1.1 200 OK|content-length: 9223372036854775808", Err(Invalid::Length)),
            (&format!("1.1 200 OK|x: {}", "x".repeat(64 << 10)), Err(Invalid::LargeHead)),
        ] {
            let parsed = parse_head(&mut input(&format!("HTTP/{head}||")), &Method::GET);
            let result = parsed.map(Option::unwrap).map(|head| (head.body, head.keeps_alive));
            assert_eq!(result, expected, "{head}");
        }
    }

    #[test]
    fn only_exact_chunks_are_accepted() {
        let decode = |text: &str| {
            let mut rest = input(text);
            let mut decoder = Decoder::ChunkSize;
            let mut content = String::new();
            while let Some(frame) = decoder.decode(&mut rest).ok()? {
                content +=
                    frame.data_ref().map_or("+trailers", |data| str::from_utf8(data).unwrap());
            }
            Some((content, decoder.is_complete()))
        };
        for (text, content, is_complete) in [
            ("2|ab|1 ;x=y|c|0||next", "abc", true),
            ("02|ab|000|sum: 1||", "ab+trailers", true),
            ("2|ab|0|", "ab", false),
            ("A|ab", "ab", false),
        ] {
            assert_eq!(decode(text), Some((content.to_owned(), is_complete)), "{text}");
        }
        let endless_line = format!("1;{}", "x".repeat(CHUNK_LINES_BYTES_MAX));
        for text in ["|", "+1|a|", "1\na|", "1;\r;|a|", "1|ab|", "8000000000000000|", &endless_line]
        {
            assert_eq!(decode(text), None, "{text}");
        }
    }
}
