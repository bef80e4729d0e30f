//! Builds responses: empty ones, JSON documents and streams.

use std::io;

use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use http::{HeaderValue, StatusCode, header};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::Frame;
use serde::Serialize;
use serde_json::json;

use crate::Error;

pub(crate) type Body = UnsyncBoxBody<Bytes, io::Error>;
pub(crate) type Response = http::Response<Body>;
/// The result of a handler.
pub(crate) type Answer = Result<Response, Error>;

const JSON: HeaderValue = HeaderValue::from_static("application/json");

pub(crate) fn empty(status: StatusCode) -> Response {
    with_body(status, Bytes::new())
}

pub(crate) fn with_body(status: StatusCode, bytes: impl Into<Bytes>) -> Response {
    let body = Full::new(bytes.into()).map_err(|never| match never {});
    let mut response = http::Response::new(body.boxed_unsync());
    *response.status_mut() = status;
    response
}

/// A response with a JSON document, and a line break as in Docker.
pub(crate) fn json(status: StatusCode, value: &impl Serialize) -> Response {
    let mut bytes =
        serde_json::to_vec(value).expect("wire types have no maps with other keys than texts");
    bytes.push(b'\n');
    let mut response = with_body(status, bytes);
    response.headers_mut().insert(header::CONTENT_TYPE, JSON);
    response
}

pub(crate) fn ok(value: &impl Serialize) -> Answer {
    Ok(json(StatusCode::OK, value))
}

/// A successful response with a JSON array. The elements are created one at a time, because each
/// takes several kilobytes.
pub(crate) fn ok_list(elements: impl Iterator<Item: Serialize> + Clone) -> Answer {
    struct List<I>(I);
    impl<I: Iterator<Item: Serialize> + Clone> Serialize for List<I> {
        fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            serializer.collect_seq(self.0.clone())
        }
    }
    ok(&List(elements))
}

/// A list for a JSON answer, in which Docker has `null` instead of an empty one.
pub(crate) fn null_if_empty<T>(list: Vec<T>) -> Option<Vec<T>> {
    (!list.is_empty()).then_some(list)
}

pub(crate) fn error(error: &Error) -> Response {
    json(error.status, &json!({"message": error.message}))
}

/// A response whose body arrives over time. An error of the stream closes the connection.
pub(crate) fn stream(
    content_type: Option<&'static str>,
    chunks: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
) -> Response {
    let body = StreamBody::new(chunks.map(|chunk| chunk.map(Frame::data)));
    let mut response = http::Response::new(body.boxed_unsync());
    if let Some(content_type) = content_type {
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    }
    response
}
