//! Sends one HTTP/1 request on a connection of its own, and reads the whole response.

use std::io;

use bytes::Bytes;
use http::header::HOST;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

/// A connection of any type, so that hyper's client is compiled only once.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// Host and port of the request's URL move to the `Host` header, unless it has one. Fails if the
/// body of the response exceeds `body_bytes_max`. The caller limits the time.
pub async fn send(
    stream: Box<dyn Stream>,
    mut request: Request<Bytes>,
    body_bytes_max: usize,
) -> io::Result<Response<Bytes>> {
    let url = std::mem::take(request.uri_mut());
    *request.uri_mut() = url.path_and_query().cloned().map(Into::into).unwrap_or_default();
    let host_and_port = url.authority().map_or("", |authority| authority.as_str());
    let host_header = host_and_port.try_into().map_err(io::Error::other)?;
    request.headers_mut().entry(HOST).or_insert(host_header);
    let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream));
    let (mut sender, connection) = handshake.await.map_err(io::Error::other)?;
    let receive_response = async move {
        let sending = sender.send_request(request.map(Full::new));
        let (head, body) = sending.await.map_err(io::Error::other)?.into_parts();
        let body = Limited::new(body, body_bytes_max).collect().await.map_err(io::Error::other)?;
        Ok(Response::from_parts(head, body.to_bytes()))
    };
    // hyper only transfers data while `connection` is polled. Its errors also appear in the
    // response, which can be complete although the connection has ended.
    tokio::pin!(receive_response);
    tokio::select! {
        response = &mut receive_response => response,
        _ = connection => receive_response.await,
    }
}
