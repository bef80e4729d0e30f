//! The HTTP server on a loopback port: static files, pages, their event streams, and actions.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::{self, FuturesUnordered, LocalBoxStream};
use http::response::Builder;
use http::{HeaderMap, Method, Request, StatusCode};
use http_body_util::{BodyExt as _, Limited, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use maud::Markup;
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};
use types::escape;
use types::secret::{CONFIG_BYTES_MAX, SECRET_BYTES_MAX};

use crate::access::{Access, Verdict};
use crate::action::{Action, Verb};
use crate::address::{Page, parameter};
use crate::backend::Backend;
use crate::feeds::Feeds;
use crate::source::{Source, State, with_timeout};
use crate::{dialog, live, pages};

const CONNECTIONS_MAX: usize = 256;
const ACCEPT_RETRY_PAUSE: Duration = Duration::from_millis(100);
const HEADERS_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum size of a secret or config in a request. It exceeds the limits of the cluster, so that
/// users usually receive the error of the cluster.
const CONTENT_BYTES_MAX: usize = 2 << 20;

/// Maximum number of pages with live updates, because browsers open only six connections to a
/// server. With more pages, the oldest one pauses until it is used again.
const STREAMS_MAX: usize = 4;

const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    form-action 'self'; base-uri 'self'; frame-ancestors 'none'";

type Body = StreamBody<LocalBoxStream<'static, Result<Frame<Bytes>, Infallible>>>;
/// The error means that a header is invalid.
type Response = http::Result<http::Response<Body>>;

pub struct Server {
    listener: TcpListener,
    access: Access,
    source: Rc<Source>,
    /// One sender for each page with live updates, oldest first. Dropping it ends the updates.
    streams: RefCell<VecDeque<oneshot::Sender<()>>>,
}

impl Server {
    /// Reads the swarm once, and listens. Port 0 selects a free one.
    pub async fn bind(port: u16, backend: Box<dyn Backend>) -> Result<Self, String> {
        let failed = |error| format!("cannot listen on 127.0.0.1:{port}: {error}");
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.map_err(failed)?;
        Ok(Self {
            access: listener
                .local_addr()
                .and_then(|addr| Access::new(addr.port()))
                .map_err(failed)?,
            listener,
            source: Rc::new(Source::new(backend).await?),
            streams: RefCell::default(),
        })
    }

    /// The URL that contains the secret token with which a browser logs in.
    pub fn url(&self) -> String {
        self.access.login_url()
    }

    /// Serves requests and keeps the snapshot of the swarm up to date. Never returns.
    pub fn run(&self) -> futures::future::LocalBoxFuture<'_, ()> {
        Box::pin(async {
            tokio::join!(self.source.run(), self.accept());
        })
    }

    async fn accept(&self) {
        let mut connections = FuturesUnordered::new();
        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new()).header_read_timeout(HEADERS_TIMEOUT);
        loop {
            let accepted = tokio::select! {
                accepted = self.listener.accept(), if connections.len() < CONNECTIONS_MAX => accepted,
                Some(_) = connections.next() => continue,
            };
            match accepted.and_then(|(stream, _)| stream.set_nodelay(true).map(|()| stream)) {
                Ok(stream) => connections.push(http.serve_connection(
                    TokioIo::new(stream),
                    service_fn(|request| self.respond(request)),
                )),
                // The cause is temporary, like a lack of descriptors. The pause avoids a busy loop.
                Err(_) => tokio::time::sleep(ACCEPT_RETRY_PAUSE).await,
            }
        }
    }

    async fn respond(&self, request: Request<Incoming>) -> Response {
        let (request, body) = request.into_parts();
        let query = request.uri.query().unwrap_or_default();
        let path = match self.access.check(&request.method, &request.uri, &request.headers) {
            Verdict::Permitted(path) => path,
            Verdict::Refused(reason) => return text(StatusCode::FORBIDDEN, reason),
            Verdict::Login => return self.login(&request.headers),
        };
        let file = |kind: &str, source: &'static str| with_body(head(StatusCode::OK, kind), source);
        let refuse = |error: String| text(StatusCode::BAD_REQUEST, &error);
        let done = || text(StatusCode::OK, "Done");
        let filter = parameter(query, "q");
        match (&request.method, path) {
            (&Method::GET, "style.css") => file("text/css", include_str!("../assets/style.css")),
            (&Method::GET, "script.js") => {
                file("text/javascript", include_str!("../assets/script.js"))
            }
            (&Method::GET, "icon.svg") => file("image/svg+xml", include_str!("../assets/icon.svg")),
            (&Method::GET, _) => match path.strip_prefix("live/") {
                Some(path) => self.stream(Page::parse(path), filter),
                None => self.page(&Page::parse(path), &filter).await,
            },
            (&Method::POST, "examine") => {
                // The snapshot is refreshed first, because a new swarm or role drops findings.
                self.fresh_state().await;
                self.source.examine().await;
                done()
            }
            (&Method::POST, "plan") => {
                self.preview(query).await.map_or_else(refuse, |form| html(StatusCode::OK, &form))
            }
            (&Method::POST, "apply") => {
                self.apply(query, body).await.map_or_else(refuse, |()| done())
            }
            _ => text(StatusCode::METHOD_NOT_ALLOWED, "Pages need GET, and actions POST."),
        }
    }

    /// Sets the cookie, and sends the browser to the overview.
    fn login(&self, headers: &HeaderMap) -> Response {
        let base = &self.access.base_path;
        // If the user came from another site, the browser would follow an HTTP redirect without the
        // `SameSite=Strict` cookie. A refresh counts as same-site. `none` is a typed address.
        let redirect = if headers.get("sec-fetch-site").is_some_and(|site| site != "none") {
            head(StatusCode::OK, "text/html").header("refresh", format!("0; url={base}"))
        } else {
            head(StatusCode::SEE_OTHER, "text/html").header("location", base)
        };
        // Without this link, the browser would request `/favicon.ico`, which is refused.
        let icon_link = format!("<link rel=icon href=\"{base}icon.svg\">");
        with_body(redirect.header("set-cookie", self.access.set_cookie_header()), icon_link)
    }

    async fn fresh_state(&self) -> State {
        self.source.subscribe().await.borrow().clone()
    }

    async fn page(&self, page: &Page, filter: &str) -> Response {
        let state = self.fresh_state().await;
        let document = live::with_view(&self.source, &state, page, &Feeds::new(filter), |view| {
            pages::document(view, &self.access.base_path)
        });
        let status = if *page == Page::NotFound { StatusCode::NOT_FOUND } else { StatusCode::OK };
        html(status, &document)
    }

    /// The dialog that shows what the action in `query` would change.
    async fn preview(&self, query: &str) -> Result<Markup, String> {
        let swarm = self.fresh_state().await.swarm;
        let verb = Verb::from_query(query)?;
        let plan_and_action = async {
            let action = Action::parse(query)?;
            Ok((with_timeout(self.source.backend.plan(action.clone())).await?, action))
        };
        Ok(dialog::form(&swarm, verb, query, &plan_and_action.await))
    }

    async fn apply(&self, query: &str, body: Incoming) -> Result<(), String> {
        let swarm = self.fresh_state().await.swarm;
        let action = Action::parse(query)?;
        // The basis is a fingerprint of the state for which the user has seen the preview.
        if action.basis(&swarm) != parameter(query, "basis") {
            let name = action.name;
            return Err(format!("{name} has changed since this plan: cancel, and look again"));
        }
        let content = Limited::new(body, CONTENT_BYTES_MAX).collect().await.map_err(|_| {
            format!(
                "the content is incomplete or too large: a secret can have {SECRET_BYTES_MAX} \
                 bytes, a config {CONFIG_BYTES_MAX}"
            )
        })?;
        with_timeout(self.source.backend.apply(action, content.to_bytes().into())).await
    }

    /// The server-sent events of an open page. They end with `pause` when newer pages displace it.
    fn stream(&self, page: Page, filter: String) -> Response {
        let mut streams = self.streams.borrow_mut();
        let (slot, displaced) = oneshot::channel();
        streams.retain(|stream| !stream.is_closed());
        streams.push_back(slot);
        if streams.len() > STREAMS_MAX {
            streams.pop_front();
        }
        let source = self.source.clone();
        let (sender, receiver) = watch::channel(String::new());
        let updates = stream::unfold(receiver, |mut receiver| async {
            receiver.changed().await.ok()?;
            // JSON puts the HTML on one line. `retry` is the browser's pause in ms to reconnect.
            let line = serde_json::Value::from(escape::text(&receiver.borrow_and_update()));
            Some((format!("retry: 1000\ndata: {line}\n\n"), receiver))
        });
        let running = async move {
            tokio::select! {
                () = live::run(&source, page, &filter, sender) => {}
                _ = displaced => {}
            }
        };
        let events =
            updates.take_until(running).chain(stream::iter(["event: pause\ndata:\n\n".to_owned()]));
        head(StatusCode::OK, "text/event-stream")
            .body(StreamBody::new(events.map(|event| Ok(Frame::data(event.into()))).boxed_local()))
    }
}

fn head(status: StatusCode, media_type: &str) -> Builder {
    Builder::new()
        .status(status)
        .header("content-type", format!("{media_type}; charset=utf-8"))
        .header("content-security-policy", CONTENT_SECURITY_POLICY)
        .header("x-content-type-options", "nosniff")
        .header("referrer-policy", "same-origin")
        .header("cache-control", "no-store")
}

fn with_body(head: Builder, body: impl Into<Bytes>) -> Response {
    head.body(StreamBody::new(stream::iter([Ok(Frame::data(body.into()))]).boxed_local()))
}

fn text(status: StatusCode, message: &str) -> Response {
    with_body(head(status, "text/plain"), escape::text(message).into_owned())
}

/// Templates only escape markup, so this escapes control characters and bidirectional marks.
fn html(status: StatusCode, markup: &Markup) -> Response {
    with_body(head(status, "text/html"), escape::text(&markup.0).into_owned())
}
