//! Accepts connections, and answers their requests.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use background::caught;
use futures::{Stream, StreamExt as _};
use http::{HeaderValue, Method, StatusCode, Uri, header};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tonic::transport::server::Connected;
use transport::authorize::{Origin, Policy, Rule};

use crate::api::Parts;
use crate::half_close::{HalfClose, Unanswered};
use crate::hijack::Takeover;
use crate::request::{Query, Request};
use crate::response::{self, Answer, Response};
use crate::route::{Action, Route};
use crate::routes::ROUTES;
use crate::unsupported::UnsupportedCalls;
use crate::version::Version;
use crate::{Error, audit};

/// Maximum number of connections at the same time. Further ones wait.
const CONNECTIONS_MAX: usize = 2000;
/// Maximum size of the headers in bytes. Credentials of registries need some kilobytes.
const HEADERS_BYTES_MAX: usize = 64 << 10;

/// The callers of each call, for the policy of [`serve`].
pub fn rules() -> impl Iterator<Item = Rule> {
    ROUTES.iter().map(|route| (route.operation, route.callers))
}

/// Answers the requests on `connections` until `stop`. `idle_max` limits the time until the headers
/// of the next request are complete.
pub async fn serve<C>(
    api: Arc<Parts>,
    policy: Policy,
    connections: impl Stream<Item = io::Result<C>> + Send,
    idle_max: Option<Duration>,
    stop: CancellationToken,
) where
    C: Connected + AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let server =
        Arc::new(Server { api, policy, idle_max, unsupported: UnsupportedCalls::default() });
    let mut connections = std::pin::pin!(connections);
    let mut open = JoinSet::new();
    let mut has_warned = false;
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            Some(ended) = open.join_next() => {
                // Handlers catch their own panics, so the result has nothing to report.
                drop(ended);
            }
            connection = connections.next(), if open.len() < CONNECTIONS_MAX => match connection {
                Some(Ok(connection)) => {
                    open.spawn(Arc::clone(&server).connection(connection));
                    if open.len() == CONNECTIONS_MAX && !std::mem::replace(&mut has_warned, true) {
                        tracing::warn!(CONNECTIONS_MAX, "clients of Docker's API wait for a connection");
                    }
                }
                // A failed connection attempt does not affect other clients.
                Some(Err(_)) => {}
                None => return,
            },
        }
    }
}

struct Server {
    api: Arc<Parts>,
    policy: Policy,
    idle_max: Option<Duration>,
    unsupported: UnsupportedCalls,
}

impl Server {
    async fn connection<C>(self: Arc<Self>, connection: C)
    where
        C: Connected + AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let peer = connection.connect_info();
        let unanswered = Unanswered::default();
        let connection = HalfClose::new(connection, unanswered.clone());
        let idle_max = self.idle_max;
        // A handler marks its response with `Takeover` to get the raw connection, as `attach` does.
        let (takeover_sender, mut takeovers) = mpsc::channel(1);
        let service = service_fn(move |mut request: http::Request<Incoming>| {
            let server = Arc::clone(&self);
            let unanswered = unanswered.clone();
            let takeover_sender = takeover_sender.clone();
            request.extensions_mut().insert(peer.clone());
            unanswered.begin_request();
            async move {
                let mut response = server.respond(request).await;
                if let Some(takeover) = response.extensions_mut().remove::<Takeover>() {
                    // HTTP ends here, so hyper must not send a response.
                    drop(takeover_sender.try_send((takeover, response.headers().clone())));
                    std::future::pending::<()>().await;
                }
                unanswered.finish_request();
                Ok::<_, Infallible>(response)
            }
        });
        let mut served = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(idle_max)
            .max_buf_size(HEADERS_BYTES_MAX)
            .title_case_headers(true)
            .serve_connection(TokioIo::new(connection), service)
            .with_upgrades();
        let ended = tokio::select! {
            ended = &mut served => ended.map_err(io::Error::other),
            Some((takeover, headers)) = takeovers.recv() => {
                let Some(http1::Parts { io, read_buf, .. }) = served.into_parts() else { return };
                let socket = io.into_inner().into_taken_over();
                Takeover::hand_over(takeover, &headers, read_buf, socket).await
            }
        };
        if let Err(error) = ended {
            tracing::debug!(%error, "connection of a Docker client ended");
        }
    }

    async fn respond(&self, request: http::Request<Incoming>) -> Response {
        let answer = caught(self.answer(request)).await;
        let panicked = || Err(Error::internal("the request panicked: see the daemon's log"));
        let mut response = match answer.unwrap_or_else(panicked) {
            Ok(response) => response,
            Err(error) => response::error(&error),
        };
        let headers = response.headers_mut();
        headers.insert("api-version", HeaderValue::from_static(Version::OFFERED_TEXT));
        headers.insert("docker-experimental", HeaderValue::from_static("false"));
        headers.insert("ostype", HeaderValue::from_static("linux"));
        // Announce half of the idle limit, or some clients reuse a connection that is closed.
        if let Some(idle_max) = self.idle_max
            && let Ok(value) = HeaderValue::try_from(format!("timeout={}", idle_max.as_secs() / 2))
        {
            headers.insert("keep-alive", value);
        }
        let server = concat!("Swarm/", env!("CARGO_PKG_VERSION"), " (linux)");
        headers.insert(header::SERVER, HeaderValue::from_static(server));
        response
    }

    async fn answer(&self, mut request: http::Request<Incoming>) -> Answer {
        // hyper's buffer limit is not exact, because one read can exceed it.
        if head_bytes(&request) > HEADERS_BYTES_MAX {
            let text = format!("the request line and headers exceed {HEADERS_BYTES_MAX} bytes");
            return Err(Error::new(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, text));
        }
        if request.method() == Method::OPTIONS {
            return Ok(response::empty(StatusCode::OK));
        }
        let path = request.uri().path().to_owned();
        if path.contains("//") {
            return redirected(request.uri());
        }
        let unknown = || {
            let call = format!("{} {path}", request.method());
            self.unsupported.report(&call);
            Error::not_found("page not found")
        };
        let (version, path) = Version::split(&path).ok_or_else(unknown)??;
        let (route, params) = find(request.method(), path, version).ok_or_else(unknown)?;
        self.policy.authorize(route.operation, &mut request)?;
        let handle = match route.action {
            Action::Handle(handle) => handle,
            Action::Refuse(reason) => {
                self.unsupported.report(route.operation);
                return Err(Error::unsupported(reason));
            }
        };
        let origin = request
            .extensions()
            .get::<Origin>()
            .copied()
            .ok_or_else(|| Error::internal("the caller is unknown"))?;
        let (mut head, body) = request.into_parts();
        let mut request = Request {
            operation: route.operation,
            api: Arc::clone(&self.api),
            version,
            origin,
            query: Query::parse(head.uri.query().unwrap_or_default()),
            headers: head.headers,
            params,
            body,
            read_ahead: None,
            upgrade: head.extensions.remove(),
        };
        let mut record_result = None;
        if audit::is_recorded(route) {
            let object = audit::object(route, &mut request).await;
            record_result = Some(self.api.daemon.audit(&origin, route.operation, object));
        }
        let answer = handle(request).await;
        if let Some(record_result) = record_result {
            record_result(answer.as_ref().err().map(|error| error.message.as_str()));
        }
        answer.inspect_err(|error| {
            if error.status == StatusCode::NOT_IMPLEMENTED {
                self.unsupported.report(route.operation);
            }
        })
    }
}

/// Size of the request line and the headers, with their separators.
fn head_bytes(request: &http::Request<Incoming>) -> usize {
    let target = request.uri().path_and_query();
    let line = request.method().as_str().len() + target.map_or(0, |target| target.as_str().len());
    let headers = request
        .headers()
        .iter()
        .map(|(name, value)| name.as_str().len() + value.len() + ": \r\n".len());
    line + "  HTTP/1.1\r\n\r\n".len() + headers.sum::<usize>()
}

/// Finds the route of a request, and the parameters in its path. `HEAD` is answered like `GET`.
pub(crate) fn find(
    method: &Method,
    path: &str,
    version: Version,
) -> Option<(&'static Route, Vec<String>)> {
    let has_method_and_version = |route: &&Route| {
        let is_head_of_get = *method == Method::HEAD && route.method == Method::GET;
        (route.method == *method || is_head_of_get) && route.since <= version
    };
    // Docker also accepts this one path with a trailing slash.
    let path = if path == "/networks/" { "/networks" } else { path };
    let mut routes = ROUTES.iter().filter(has_method_and_version);
    routes.find_map(|route| route.params(path).map(|params| (route, params)))
}

/// Points a client to the path without empty parts.
fn redirected(uri: &Uri) -> Answer {
    let parts: Vec<&str> = uri.path().split('/').filter(|part| !part.is_empty()).collect();
    let query = uri.query().map_or_else(String::new, |query| format!("?{query}"));
    let clean = HeaderValue::try_from(format!("/{}{query}", parts.join("/")).into_bytes());
    let mut response = response::empty(StatusCode::MOVED_PERMANENTLY);
    if let Ok(clean) = clean {
        response.headers_mut().insert(header::LOCATION, clean);
    }
    Ok(response)
}
