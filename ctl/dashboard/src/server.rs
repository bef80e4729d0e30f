//! The HTTP server on a loopback port: static files, pages, their event streams, and actions.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, FuturesUnordered, LocalBoxStream};
use futures::{Stream, StreamExt as _};
use http::response::Builder;
use http::{HeaderMap, Method, Request, StatusCode};
use http_body_util::{BodyExt as _, Limited, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use maud::Html;
use proto::containers::exec_request;
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};
use types::escape;
use types::secret::{CONFIG_BYTES_MAX, SECRET_BYTES_MAX};

use crate::access::{Access, Verdict};
use crate::action::{Action, Verb};
use crate::address::{Page, decode_segment, parameter};
use crate::backend::{Backend, with_timeout};
use crate::feeds::Feeds;
use crate::source::{Source, State};
use crate::terminal::Terminals;
use crate::{dialog, live, pages};

const CONNECTIONS_MAX: usize = 256;
const ACCEPT_RETRY_PAUSE: Duration = Duration::from_millis(100);
const HEADERS_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum size of a secret or config in a request. It exceeds the limits of the cluster, so that
/// users usually receive the error of the cluster.
const CONTENT_BYTES_MAX: usize = 2 << 20;

/// Maximum number of pages with live updates, because browsers open only six connections to a
/// server. With more pages, the oldest one pauses until it is used again. Terminals count too.
const STREAMS_MAX: usize = 4;
const TERMINAL_INPUT_BYTES_MAX: usize = 32 << 10;

/// The path, the media type and the content of each static file.
const FILES: [(&str, &str, &str); 7] = [
    ("style.css", "text/css", include_str!("../assets/style.css")),
    ("script.js", "text/javascript", include_str!("../assets/script.js")),
    ("icon.svg", "image/svg+xml", include_str!("../assets/icon.svg")),
    ("terminal.js", "text/javascript", include_str!("../assets/terminal.js")),
    ("xterm.css", "text/css", include_str!("../assets/xterm/xterm.css")),
    ("xterm.mjs", "text/javascript", include_str!("../assets/xterm/xterm.mjs")),
    ("addon-fit.mjs", "text/javascript", include_str!("../assets/xterm/addon-fit.mjs")),
];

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
    terminals: Terminals,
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
            terminals: Terminals::default(),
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
        let refuse = |error: String| text(StatusCode::BAD_REQUEST, &error);
        let done = || text(StatusCode::OK, "Done");
        match (&request.method, path) {
            (&Method::GET, _) => {
                if let Some((_, kind, content)) = FILES.iter().find(|(name, ..)| *name == path) {
                    with_body(head(StatusCode::OK, kind), *content)
                } else if let Some(container) = path.strip_prefix("terminal/") {
                    self.terminal_page(&decode_segment(container)).await
                } else if let Some(path) = path.strip_prefix("live/") {
                    self.stream(Page::parse(path), Feeds::of_query(query))
                } else {
                    self.page(&Page::parse(path), &Feeds::of_query(query)).await
                }
            }
            (&Method::POST, "terminal/open") => {
                let opened = self.terminals.open(&*self.source.backend, query).await;
                self.limit_streams();
                opened.map_or_else(refuse, |output| streamed("application/octet-stream", output))
            }
            (&Method::POST, "terminal/resize") => {
                self.terminals.resize(query).await.map_or_else(refuse, |()| done())
            }
            (&Method::POST, "terminal/input") => {
                let Ok(keys) = Limited::new(body, TERMINAL_INPUT_BYTES_MAX).collect().await else {
                    return refuse(format!("the input exceeds {TERMINAL_INPUT_BYTES_MAX} bytes"));
                };
                let input = exec_request::Request::Input(keys.to_bytes().into());
                self.terminals.send(query, input).await.map_or_else(refuse, |()| done())
            }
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

    async fn page(&self, page: &Page, feeds: &Feeds) -> Response {
        let state = self.fresh_state().await;
        let document = live::with_view(&self.source, &state, page, feeds, |view| {
            pages::document(view, &self.access.base_path)
        });
        let status = if *page == Page::NotFound { StatusCode::NOT_FOUND } else { StatusCode::OK };
        html(status, &document)
    }

    /// xterm.js creates style sheets, so only this page allows inline styles.
    async fn terminal_page(&self, container: &str) -> Response {
        let swarm = self.fresh_state().await.swarm;
        let mut response =
            html(StatusCode::OK, &pages::terminal(&swarm, container, &self.access.base_path))?;
        let policy =
            CONTENT_SECURITY_POLICY.replace("style-src 'self'", "style-src 'self' 'unsafe-inline'");
        response.headers_mut().insert("content-security-policy", policy.try_into()?);
        Ok(response)
    }

    /// The dialog that shows what the action in `query` would change.
    async fn preview(&self, query: &str) -> Result<Html, String> {
        let swarm = self.fresh_state().await.swarm;
        let verb = Verb::from_query(query)?;
        let plan_and_action = async {
            let action = Action::parse(query)?;
            let mut plan = with_timeout(self.source.backend.plan(action.clone())).await?;
            // A manager calls a node by its hostname, which several nodes can have.
            if let Some(node) = action.name.parse().ok().and_then(|id| swarm.nodes.get(&id))
                && let Some(object) = plan.objects.first_mut()
            {
                object.name.clone_from(&node.name);
            }
            Ok((plan, action))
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
        // The choice of the copies can read the snapshots of a slow repository.
        let is_unlimited = action.verb == Verb::RollBackData;
        let call = self.source.backend.apply(action, content.to_bytes().into());
        if is_unlimited { call.await } else { with_timeout(call).await }
    }

    /// The server-sent events of an open page. They end with `pause` when newer pages displace it.
    fn stream(&self, page: Page, feeds: Feeds) -> Response {
        let (slot, displaced) = oneshot::channel();
        self.streams.borrow_mut().push_back(slot);
        self.limit_streams();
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
                () = live::run(&source, page, feeds, sender) => {}
                _ = displaced => {}
            }
        };
        let events =
            updates.take_until(running).chain(stream::iter(["event: pause\ndata:\n\n".to_owned()]));
        streamed("text/event-stream", events)
    }

    fn limit_streams(&self) {
        let mut streams = self.streams.borrow_mut();
        streams.retain(|stream| !stream.is_closed());
        let surplus = (streams.len() + self.terminals.count()).saturating_sub(STREAMS_MAX);
        streams.drain(..surplus);
    }
}

fn streamed<T: Into<Bytes>>(media_type: &str, parts: impl Stream<Item = T> + 'static) -> Response {
    let frames = parts.map(|part| Ok(Frame::data(part.into())));
    head(StatusCode::OK, media_type).body(StreamBody::new(frames.boxed_local()))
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
fn html(status: StatusCode, markup: &Html) -> Response {
    with_body(head(status, "text/html"), escape::text(&markup.clone().into_string()).into_owned())
}
