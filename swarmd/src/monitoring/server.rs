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

const PLAIN_TEXT_MEDIA_TYPE: &str = "text/plain; charset=utf-8";

/// A response, which can also be an error.
pub(super) struct Page {
    status: StatusCode,
    media_type: &'static str,
    body: Bytes,
}

impl Page {
    pub(super) fn text(status: StatusCode, body: impl Into<Bytes>) -> Self {
        Self { status, media_type: PLAIN_TEXT_MEDIA_TYPE, body: body.into() }
    }

    pub(super) fn with_media_type(self, media_type: &'static str) -> Self {
        Self { media_type, ..self }
    }

    fn into_response(self) -> Response<Full<Bytes>> {
        let mut response = Response::new(Full::new(self.body));
        *response.status_mut() = self.status;
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(self.media_type));
        response
    }
}

/// Serves requests until dropped. `respond` receives the head of a request.
pub(super) async fn serve<F>(
    listener: TcpListener,
    respond: impl Fn(Parts) -> F + Clone + Send + 'static,
) where
    F: Future<Output = Page> + Send + 'static,
{
    let mut tasks = JoinSet::new();
    let mut oldest_first = VecDeque::<AbortHandle>::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            // A task logs its own errors, and the panic hook logs a panic.
            Some(_) = tasks.join_next() => continue,
        };
        let stream = match accepted {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::warn!(%error, "failed to accept a monitoring client");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        oldest_first.retain(|task| !task.is_finished());
        if oldest_first.len() >= CONNECTIONS_MAX
            && let Some(oldest) = oldest_first.pop_front()
        {
            oldest.abort();
        }
        oldest_first.push_back(tasks.spawn(serve_connection(stream, respond.clone())));
    }
}

async fn serve_connection<F>(stream: TcpStream, respond: impl Fn(Parts) -> F)
where
    F: Future<Output = Page>,
{
    let service = service_fn(move |request: Request<Incoming>| {
        let (head, _body) = request.into_parts();
        let responding = matches!(head.method, Method::GET | Method::HEAD).then(|| respond(head));
        async move {
            Ok::<_, Infallible>(match responding {
                Some(future) => future.await.into_response(),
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

fn not_allowed() -> Response<Full<Bytes>> {
    let page = Page::text(StatusCode::METHOD_NOT_ALLOWED, "only GET is supported\n");
    let mut response = page.into_response();
    response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
    response
}
