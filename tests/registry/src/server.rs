//! The listeners of the registry and of the storage, a second host that serves redirected blobs.
//!
//! The effects of faults act in three stages, each of which ignores the others' effects: before the
//! response (`handle`), in its place (`response_for`, [`Exchange`]), and on it ([`fault::apply`]).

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
    pub(crate) storage_addr: SocketAddr,
    data: Mutex<Data>,
}

/// Starts both listeners. Returns the state, the address of the registry, and the listening tasks.
pub(crate) async fn start(
    mut settings: Settings,
) -> io::Result<(Arc<State>, SocketAddr, JoinSet<()>)> {
    let tls = settings.tls.as_ref().map(|tls| tls.acceptor()).transpose()?;
    let registry_listener = TcpListener::bind(settings.listen).await?;
    let any_free_port = SocketAddr::new(settings.listen.ip(), 0);
    let storage_listener = TcpListener::bind(settings.storage.unwrap_or(any_free_port)).await?;
    let registry_addr = registry_listener.local_addr()?;
    let storage_addr = storage_listener.local_addr()?;
    let data = Data { faults: std::mem::take(&mut settings.faults), ..Data::default() };
    let state = Arc::new(State { settings, storage_addr, data: Mutex::new(data) });
    let mut listeners = JoinSet::new();
    listeners.spawn(accept(state.clone(), registry_listener, tls.clone(), Host::Registry));
    listeners.spawn(accept(state.clone(), storage_listener, tls, Host::Storage));
    Ok((state, registry_addr, listeners))
}

/// Errors of connections are ignored: tests cause them on purpose, and their clients report them.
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
        let service = service_fn(|request| self.handle(request, &socket));
        let connection = http1::Builder::new().serve_connection(TokioIo::new(stream), service);
        Ok(connection.await?)
    }

    async fn handle(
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
                _ => {}
            }
        }
        let body = body.collect().await?.to_bytes();
        let response = self.state.response_for(&request, &effects, body);
        // The entry is missing if the test has cleared the requests meanwhile.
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

    /// Records a request and counts it in the matching faults. Returns its index and their effects.
    fn record(&self, request: &Request) -> (usize, Vec<Effect>) {
        let mut data = self.lock();
        let effects =
            data.faults.iter_mut().flat_map(|fault| fault.effects(request).to_vec()).collect();
        data.requests.push(request.clone());
        (data.requests.len() - 1, effects)
    }

    fn response_for(&self, request: &Request, effects: &[Effect], body: bytes::Bytes) -> Response {
        for effect in effects {
            match effect {
                Effect::Status(status) => {
                    let code = match *status {
                        StatusCode::UNAUTHORIZED => "UNAUTHORIZED",
                        StatusCode::FORBIDDEN => "DENIED",
                        StatusCode::NOT_FOUND => "NAME_UNKNOWN",
                        StatusCode::TOO_MANY_REQUESTS => "TOOMANYREQUESTS",
                        _ => "UNKNOWN",
                    };
                    return Response::error(*status, code, "requested by a fault");
                }
                Effect::Html(status) => {
                    return Response::new(*status, "<html><body>Please sign in</body></html>")
                        .with_header(CONTENT_TYPE, "text/html");
                }
                _ => {}
            }
        }
        let scheme = if self.settings.tls.is_some() { "https" } else { "http" };
        Exchange {
            settings: &self.settings,
            storage_url: &format!("{scheme}://{}", self.storage_addr),
            data: &mut self.lock(),
            request,
            effects,
            body,
        }
        .respond()
    }
}
