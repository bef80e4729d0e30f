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
use http::{Method, Request};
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
use crate::source::{Source, with_timeout};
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

type Response = http::Result<
    http::Response<StreamBody<LocalBoxStream<'static, Result<Frame<Bytes>, Infallible>>>>,
>;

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

    /// The address with the token.
    pub fn url(&self) -> String {
        self.access.url()
    }

    /// Serves requests and keeps the snapshot of the swarm up to date. Never returns.
    pub fn run(&self) -> futures::future::LocalBoxFuture<'_, ()> {
        Box::pin(async { tokio::join!(self.source.run(), self.accept()).0 })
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
                // The pause avoids a busy loop, for example while file descriptors are exhausted.
                Err(_) => tokio::time::sleep(ACCEPT_RETRY_PAUSE).await,
            }
        }
    }

    async fn respond(&self, request: Request<Incoming>) -> Response {
        let (request, body) = request.into_parts();
        let query = request.uri.query().unwrap_or_default();
        let base = &self.access.base;
        let path = match self.access.check(&request.method, &request.uri, &request.headers) {
            Verdict::Permitted(path) => path,
            Verdict::Refused(reason) => return text(403, reason),
            Verdict::Login => {
                // If the user came from another site, the browser would follow an HTTP redirect
                // without the `SameSite=Strict` cookie. A refresh counts as same-site.
                let site = request.headers.get("sec-fetch-site");
                let head = if site.is_some_and(|site| site != "none") {
                    head(200, "text/html").header("refresh", format!("0; url={base}"))
                } else {
                    head(303, "text/html").header("location", base)
                };
                return with_body(
                    head.header("set-cookie", self.access.cookie()),
                    "<link rel=icon href=\"".to_owned() + base + "icon.svg\">",
                );
            }
        };
        match (&request.method, path) {
            (&Method::GET, "style.css") => {
                with_body(head(200, "text/css"), include_str!("../assets/style.css"))
            }
            (&Method::GET, "script.js") => {
                with_body(head(200, "text/javascript"), include_str!("../assets/script.js"))
            }
            (&Method::GET, "icon.svg") => {
                with_body(head(200, "image/svg+xml"), include_str!("../assets/icon.svg"))
            }
            (&Method::GET, _) => match path.strip_prefix("live/") {
                Some(path) => self.stream(Page::parse(path), parameter(query, "q")),
                None => {
                    let page = Page::parse(path);
                    let filter = parameter(query, "q");
                    let state = self.source.subscribe().await.borrow().clone();
                    let document = live::with_view(
                        &self.source,
                        &state,
                        &page,
                        &Feeds::new(&filter),
                        |view| pages::document(view, base),
                    );
                    html(if page == Page::Missing { 404 } else { 200 }, &document)
                }
            },
            (&Method::POST, "plan" | "apply" | "examine") => {
                self.act(path, query, body).await.unwrap_or_else(|error| text(400, &error))
            }
            _ => text(405, "Pages need GET, and actions POST."),
        }
    }

    async fn act(&self, path: &str, query: &str, body: Incoming) -> Result<Response, String> {
        let swarm = self.source.subscribe().await.borrow().swarm.clone();
        let backend = &self.source.backend;
        match path {
            "examine" => self.source.examine().await,
            "plan" => {
                let planned = async {
                    let action = Action::parse(query)?;
                    Ok((with_timeout(backend.plan(action.clone())).await?, action))
                };
                return Ok(html(
                    200,
                    &dialog::form(&swarm, Verb::from_query(query)?, query, &planned.await),
                ));
            }
            // The remaining path is `apply`.
            _ => {
                let action = Action::parse(query)?;
                // The basis is a fingerprint of the state for which the user has seen the plan.
                if action.basis(&swarm) != parameter(query, "basis") {
                    return Err(format!(
                        "{} has changed since this plan: cancel, and look again",
                        action.name
                    ));
                }
                let content = Limited::new(body, CONTENT_BYTES_MAX).collect().await.map_err(|_| {
                    format!("the content is incomplete or too large: a secret can have {SECRET_BYTES_MAX} bytes, a config {CONFIG_BYTES_MAX}")
                })?;
                with_timeout(backend.apply(action, content.to_bytes().into())).await?;
            }
        }
        Ok(text(200, "Done"))
    }

    /// The server-sent events of an open page. They end with `pause` when newer pages displace it.
    fn stream(&self, page: Page, filter: String) -> Response {
        let mut streams = self.streams.borrow_mut();
        let (keep_alive, displaced) = oneshot::channel();
        streams.retain(|stream| !stream.is_closed());
        streams.push_back(keep_alive);
        if streams.len() > STREAMS_MAX {
            streams.pop_front();
        }
        let source = self.source.clone();
        let (sender, updates) = watch::channel(String::new());
        let updates = stream::unfold(updates, |mut updates| async {
            updates.changed().await.ok()?;
            let line = serde_json::Value::from(escape::text(&updates.borrow_and_update()));
            Some((format!("retry: 1000\ndata: {line}\n\n"), updates))
        });
        let running = async move {
            tokio::select! {
                () = live::run(&source, page, &filter, sender) => {}
                _ = displaced => {}
            }
        };
        let events =
            updates.take_until(running).chain(stream::iter(["event: pause\ndata:\n\n".to_owned()]));
        head(200, "text/event-stream")
            .body(StreamBody::new(events.map(|event| Ok(Frame::data(event.into()))).boxed_local()))
    }
}

fn head(status: u16, media_type: &str) -> Builder {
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

fn text(status: u16, text: &str) -> Response {
    with_body(head(status, "text/plain"), escape::text(text).into_owned())
}

/// Templates only escape markup, so this escapes control characters and bidirectional marks.
fn html(status: u16, markup: &Markup) -> Response {
    with_body(head(status, "text/html"), escape::text(&markup.0).into_owned())
}
