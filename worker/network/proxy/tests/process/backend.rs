//! The tasks behind the proxy: one server, in which task N has the address 127.0.1.N.
//!
//! A response names its task and the proxy's source port in the headers `task` and `peer`. By
//! default, the body is `URI {HEADERS} N bytes`. Task N never answers `/hang?N`, and closes the
//! connection at `/close?N`. `/refuse` and `/grpc?STATUS` end a gRPC call, `/break` and `/stall`
//! send half a body, `/echo` returns the request's body, `/text` returns it as HTML, and `/socket`
//! is an echoing WebSocket. Task N answers `/fail?N` with 500.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use http::{Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use tokio::net::TcpListener;
use tokio_util::task::TaskTracker;

use crate::client::{Body, text_body};

#[derive(Default)]
pub(crate) struct Tasks {
    pub(crate) connections: TaskTracker,
    /// Number of requests that were left unanswered.
    pub(crate) hung: AtomicUsize,
    /// Number of requests that have the header `swarm-shadow`.
    pub(crate) mirrored: AtomicUsize,
}

impl Tasks {
    pub(crate) async fn serve(self: Arc<Self>, listener: TcpListener) {
        while let Ok((stream, peer)) = listener.accept().await {
            stream.set_nodelay(true).unwrap();
            let address = stream.local_addr().unwrap().ip().to_string();
            let task = address.trim_start_matches("127.0.1.").to_owned();
            let tasks = Arc::clone(&self);
            let service = hyper::service::service_fn(move |request| {
                Arc::clone(&tasks).answer(request, task.clone(), peer)
            });
            self.connections.spawn(async move {
                Builder::new(TokioExecutor::new())
                    .serve_connection_with_upgrades(TokioIo::new(stream), service)
                    .await
            });
        }
    }

    async fn answer(
        self: Arc<Self>,
        mut request: Request<Incoming>,
        task: String,
        peer: SocketAddr,
    ) -> anyhow::Result<Response<Body>> {
        let response = Response::builder()
            .header("task", &task)
            .header("peer", peer.port())
            .header("cache-control", "public, max-age=9"); // A trial's cookie makes it private.
        if request.headers().contains_key("swarm-shadow") {
            self.mirrored.fetch_add(1, SeqCst);
        }
        let is_for_this_task = request.uri().query() == Some(&task);
        Ok(match request.uri().path() {
            "/hang" if is_for_this_task => {
                self.hung.fetch_add(1, SeqCst);
                std::future::pending().await
            }
            "/close" if is_for_this_task => anyhow::bail!("closing"),
            "/refuse" => response.header("grpc-status", "13").body(text_body(""))?, // INTERNAL
            "/grpc" => {
                let status = request.uri().query().unwrap_or_default().parse()?;
                let trailers = [("grpc-status".parse()?, status)].into_iter().collect();
                let ready_trailers = std::future::ready(Some(Ok(trailers)));
                // `map_frame` hides the length of the body, which gRPC does not announce either.
                let body = text_body("part").with_trailers(ready_trailers).map_frame(|frame| frame);
                response.body(body.boxed())?
            }
            // The body is shorter than announced.
            "/break" | "/stall" => {
                let stalls = request.uri().path() == "/stall";
                let no_trailers = async move {
                    tokio::task::yield_now().await; // Lets hyper send the first part.
                    if stalls {
                        std::future::pending::<()>().await;
                    }
                    None
                };
                let body = text_body("part").with_trailers(no_trailers).map_frame(|frame| frame);
                response.header("content-length", 9).body(body.boxed())?
            }
            "/fail" if is_for_this_task => response.status(500).body(text_body(""))?,
            "/text" if request.headers().get("if-none-match").is_some_and(|tag| tag == "\"1\"") => {
                response.status(304).header("etag", "\"1\"").body(text_body(""))?
            }
            "/text" => {
                let typed = response.header("content-type", "text/html").header("etag", "\"1\"");
                typed.body(request.into_body().boxed())?
            }
            "/echo" => {
                response.header("trailer", "grpc-status").body(request.into_body().boxed())?
            }
            "/socket" => {
                let upgrade = hyper::upgrade::on(&mut request);
                self.connections.spawn(async {
                    let (mut reader, mut writer) = tokio::io::split(TokioIo::new(upgrade.await?));
                    anyhow::Ok(tokio::io::copy(&mut reader, &mut writer).await?)
                });
                let switching = response.status(StatusCode::SWITCHING_PROTOCOLS);
                switching.header("upgrade", "websocket").body(text_body(""))?
            }
            _ => {
                let (head, body) = request.into_parts();
                let length = body.collect().await?.to_bytes().len();
                let text = format!("{} {:?} {length} bytes", head.uri, head.headers);
                response.body(text_body(&text.replace('"', "")))? // Tests search `name: value`.
            }
        })
    }
}
