//! The listeners of the registry and of the storage, a second host that serves redirected blobs.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use http::header::CONTENT_TYPE;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::{Mutex, MutexGuard};
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

use crate::data::Data;
use crate::exchange::Exchange;
use crate::fault::{self, Body};
use crate::request::Host;
use crate::response::Response;
use crate::{Effect, Request, Settings};

type BoxError = Box<dyn std::error::Error + Send + Sync>;

pub(crate) struct State {
    settings: Settings,
    pub(crate) storage: SocketAddr,
    data: Mutex<Data>,
}

/// Starts both listeners. Returns the state, the address of the registry, and the listening tasks.
pub(crate) async fn start(
    mut settings: Settings,
) -> io::Result<(Arc<State>, SocketAddr, JoinSet<()>)> {
    let tls = settings.tls.as_ref().map(|tls| tls.acceptor()).transpose()?;
    let registry = TcpListener::bind(settings.listen).await?;
    let storage_addr = settings.storage.unwrap_or_else(|| (settings.listen.ip(), 0).into());
    let storage = TcpListener::bind(storage_addr).await?;
    let addr = registry.local_addr()?;
    let data = Data { faults: std::mem::take(&mut settings.faults), ..Data::default() };
    let state =
        Arc::new(State { settings, storage: storage.local_addr()?, data: Mutex::new(data) });
    let mut listeners = JoinSet::new();
    for (listener, host) in [(registry, Host::Registry), (storage, Host::Storage)] {
        listeners.spawn(accept(state.clone(), listener, tls.clone(), host));
    }
    Ok((state, addr, listeners))
}

async fn accept(state: Arc<State>, listener: TcpListener, tls: Option<TlsAcceptor>, host: Host) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                if let Ok((stream, client)) = accepted {
                    let connection = Connection { state: state.clone(), client, host };
                    connections.spawn(connection.serve(stream, tls.clone()));
                }
            }
            Some(_ended) = connections.join_next() => {}
        }
    }
}

struct Connection {
    state: Arc<State>,
    client: SocketAddr,
    host: Host,
}

impl Connection {
    /// Serves requests until an error, usually because the client closed the connection.
    async fn serve(self, stream: TcpStream, tls: Option<TlsAcceptor>) -> Result<(), BoxError> {
        stream.set_nodelay(true)?;
        // The effect `reset` needs access to the socket while hyper owns the stream.
        let socket = stream.as_fd().try_clone_to_owned()?;
        match tls {
            Some(tls) => self.serve_http(tls.accept(stream).await?, socket).await,
            None => self.serve_http(stream, socket).await,
        }
    }

    async fn serve_http<S>(self, stream: S, socket: OwnedFd) -> Result<(), BoxError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let service = service_fn(|request| self.respond(request, &socket));
        let connection = http1::Builder::new().serve_connection(TokioIo::new(stream), service);
        Ok(connection.await?)
    }

    async fn respond(
        &self,
        request: hyper::Request<Incoming>,
        socket: &OwnedFd,
    ) -> Result<http::Response<Body>, BoxError> {
        let (parts, body) = request.into_parts();
        let request = Request::new(&parts, self.client, self.host);
        let (index, effects) = self.state.record(&request);
        for effect in &effects {
            match effect {
                Effect::Delay(time) => tokio::time::sleep(*time).await,
                Effect::Hang => std::future::pending().await,
                Effect::Reset => {
                    // With a linger time of zero, the socket sends a reset when hyper closes it.
                    SockRef::from(socket).set_linger(Some(Duration::ZERO))?;
                    return Err("connection reset by a fault".into());
                }
                _other => {}
            }
        }
        let body = body.collect().await?.to_bytes();
        let response = self.state.respond(&request, &effects, body);
        if let Some(recorded) = self.state.lock().requests.get_mut(index) {
            recorded.status = Some(response.status);
        }
        Ok(fault::apply(response, &effects, &request.method))
    }
}

impl State {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Data> {
        self.data.lock()
    }

    /// Records a request; returns its index and the effects of faults on it.
    fn record(&self, request: &Request) -> (usize, Vec<Effect>) {
        let mut data = self.lock();
        let effects =
            data.faults.iter_mut().flat_map(|fault| fault.effects(request).to_vec()).collect();
        data.requests.push(request.clone());
        (data.requests.len() - 1, effects)
    }

    fn respond(&self, request: &Request, effects: &[Effect], body: bytes::Bytes) -> Response {
        for effect in effects {
            match effect {
                Effect::Status(status) => {
                    let code = match *status {
                        StatusCode::UNAUTHORIZED => "UNAUTHORIZED",
                        StatusCode::FORBIDDEN => "DENIED",
                        StatusCode::NOT_FOUND => "NAME_UNKNOWN",
                        StatusCode::TOO_MANY_REQUESTS => "TOOMANYREQUESTS",
                        _other => "UNKNOWN",
                    };
                    return Response::error(*status, code, "requested by a fault");
                }
                Effect::Html(status) => {
                    return Response::new(*status, "<html><body>Please sign in</body></html>")
                        .with(CONTENT_TYPE, "text/html");
                }
                _other => {}
            }
        }
        let scheme = if self.settings.tls.is_some() { "https" } else { "http" };
        Exchange {
            settings: &self.settings,
            storage: &format!("{scheme}://{}", self.storage),
            data: &mut self.lock(),
            request,
            effects,
            body,
        }
        .respond()
    }
}
