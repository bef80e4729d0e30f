//! A small HTTP server. Slow, silent and numerous clients only affect each other.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ALLOW, CONTENT_TYPE};
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};

/// Maximum number of connections. A new one closes the oldest, so that clients that never read do
/// not keep others out.
pub(super) const CONNECTIONS_MAX: usize = 256;
/// Time limit for a connection, which serves one request: the default timeout of Prometheus.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// Size of the buffer for a request: the minimum that hyper allows.
const REQUEST_BYTES_MAX: usize = 8 << 10;
/// Pause after a failed `accept`, for example when the process has too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

const TEXT: &str = "text/plain; charset=utf-8";

pub(super) struct Page {
    status: StatusCode,
    media_type: &'static str,
    body: Bytes,
}

impl Page {
    pub(super) fn text(status: StatusCode, body: impl Into<Bytes>) -> Self {
        Self { status, media_type: TEXT, body: body.into() }
    }

    pub(super) fn with_media_type(self, media_type: &'static str) -> Self {
        Self { media_type, ..self }
    }
}

/// Serves requests until dropped. `respond` receives the head of a request.
pub(super) async fn serve<F>(
    listener: TcpListener,
    respond: impl Fn(Parts) -> F + Clone + Send + 'static,
) where
    F: Future<Output = Page> + Send + 'static,
{
    let mut connections = JoinSet::new();
    let mut open = VecDeque::<AbortHandle>::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            Some(_) = connections.join_next() => continue,
        };
        let stream = match accepted {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::warn!(%error, "failed to accept a monitoring client");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        open.retain(|connection| !connection.is_finished());
        if open.len() >= CONNECTIONS_MAX
            && let Some(oldest) = open.pop_front()
        {
            oldest.abort();
        }
        open.push_back(connections.spawn(serve_connection(stream, respond.clone())));
    }
}

async fn serve_connection<F>(stream: TcpStream, respond: impl Fn(Parts) -> F)
where
    F: Future<Output = Page>,
{
    let service = service_fn(move |request: Request<Incoming>| {
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
        let page = if is_read { Some(respond(request.into_parts().0)) } else { None };
        async move {
            Ok::<_, Infallible>(match page {
                Some(page) => response(page.await),
                None => not_allowed(),
            })
        }
    });
    let mut http = http1::Builder::new();
    http.keep_alive(false).max_buf_size(REQUEST_BYTES_MAX);
    let serving = http.serve_connection(TokioIo::new(stream), service);
    match tokio::time::timeout(CONNECTION_TIMEOUT, serving).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::debug!(%error, "monitoring client failed"),
        Err(_) => tracing::debug!("monitoring client was too slow"),
    }
}

fn response(page: Page) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(page.body));
    *response.status_mut() = page.status;
    let media_type = HeaderValue::from_static(page.media_type);
    response.headers_mut().insert(CONTENT_TYPE, media_type);
    response
}

fn not_allowed() -> Response<Full<Bytes>> {
    let page = Page::text(StatusCode::METHOD_NOT_ALLOWED, "only GET is supported\n");
    let mut response = response(page);
    let methods = HeaderValue::from_static("GET, HEAD");
    response.headers_mut().insert(ALLOW, methods);
    response
}
