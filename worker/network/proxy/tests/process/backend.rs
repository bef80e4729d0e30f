//! The tasks behind the proxy: one server, in which task N has the address 127.0.1.N.
//!
//! A response names its task and the proxy's source port in the headers `task` and `peer`. By
//! default, the body is `URI {HEADERS} N bytes`. Task N never answers `/hang?N`, and closes the
//! connection at `/close?N`.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use http::{Request, Response};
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
    /// Number of requests that the proxy has mirrored, which have the header `swarm-shadow`.
    pub(crate) copies: AtomicUsize,
}

impl Tasks {
    pub(crate) async fn serve(self: Arc<Self>, listener: TcpListener) {
        while let Ok((stream, peer)) = listener.accept().await {
            stream.set_nodelay(true).unwrap();
            let task = stream.local_addr().unwrap().ip().to_string().replace("127.0.1.", "");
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
            .header("cache-control", "public, max-age=9");
        if request.headers().contains_key("swarm-shadow") {
            self.copies.fetch_add(1, SeqCst);
        }
        let is_for_this_task = request.uri().query() == Some(&task);
        Ok(match request.uri().path() {
            "/hang" if is_for_this_task => {
                self.hung.fetch_add(1, SeqCst);
                std::future::pending().await
            }
            "/close" if is_for_this_task => anyhow::bail!("closing"),
            "/refuse" => response.header("grpc-status", "13").body(text_body(""))?,
            "/grpc" => {
                let status = request.uri().query().unwrap_or_default().parse()?;
                let trailers = [("grpc-status".parse()?, status)].into_iter().collect();
                let ended = std::future::ready(Some(Ok(trailers)));
                // `map_frame` hides the length of the body, which gRPC does not announce either.
                let body = text_body("part").with_trailers(ended).map_frame(|frame| frame);
                response.body(body.boxed())?
            }
            // The body is shorter than announced.
            "/break" | "/stall" => {
                let stalls = request.uri().path() == "/stall";
                let end = async move {
                    tokio::task::yield_now().await;
                    if stalls {
                        std::future::pending::<()>().await;
                    }
                    None
                };
                let body = text_body("part").with_trailers(end).map_frame(|frame| frame);
                response.header("content-length", 9).body(body.boxed())?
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
                response.status(101).header("upgrade", "websocket").body(text_body(""))?
            }
            _ => {
                let (head, body) = request.into_parts();
                let length = body.collect().await?.to_bytes().len();
                let text = format!("{} {:?} {length} bytes", head.uri, head.headers);
                response.body(text_body(&text.replace('"', "")))?
            }
        })
    }
}
