//! HTTP requests over shared connections.
//!
//! Each connection has a task that ends when the connection closes, or with the transport.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{
    ACCEPT_ENCODING, CONTENT_LENGTH, HOST, HeaderMap, HeaderValue, PROXY_AUTHORIZATION, RANGE,
    USER_AGENT,
};
use http::{Method, StatusCode};
use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Incoming};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use oci::Digest;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::body::{Body, Content};
use super::connect::{Connector, PlainHttp, Rules, Zone};
use super::failure::Failure;
use super::retry::{Pauses, retry_after};
use super::url::{Origin, Url};

/// Maximum number of idle connections with equal settings to one server.
const IDLE_MAX: usize = 8;
/// Idle connections are not used after this time. Many servers close them after a minute.
const IDLE_TIME_MAX: Duration = Duration::from_secs(50);
/// Maximum size of the headers of a response. Tokens in cookies and URLs can be long.
const HEADERS_BYTES_MAX: usize = 64 << 10;
/// Maximum number of bytes that are read only to use the connection again.
const DRAIN_BYTES_MAX: u64 = 64 << 10;

/// Time limits of requests. Transfers have no total limit.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// For a connection, including TLS.
    pub connect: Duration,
    /// For the headers of a response.
    pub response: Duration,
    /// For the first bytes of a blob. Caches such as Nexus only respond when they have all of it.
    pub blob: Duration,
    /// For a transfer without progress.
    pub idle: Duration,
    /// For the response to a completed upload, while the registry stores it.
    pub store: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            connect: Duration::from_secs(30),
            response: Duration::from_secs(30),
            blob: Duration::from_mins(5),
            idle: Duration::from_mins(1),
            store: Duration::from_mins(5),
        }
    }
}

/// A request that can be sent several times.
#[derive(Clone)]
pub(crate) struct Request {
    pub(crate) method: Method,
    pub(crate) url: Url,
    pub(crate) headers: HeaderMap,
    pub(crate) content: Content,
    /// Whether the request is sent even while the server's `Retry-After` is running. This is for a
    /// GET that fetches the explanation of a rate limit, which the response to HEAD lacks.
    pub(crate) ignores_pause: bool,
    /// Whether this downloads a blob, which gets the longer time limit [`Timeouts::blob`].
    pub(crate) is_blob: bool,
}

impl Request {
    pub(crate) fn new(method: Method, url: Url) -> Self {
        Self {
            method,
            url,
            headers: HeaderMap::new(),
            content: Content::Empty,
            ignores_pause: false,
            is_blob: false,
        }
    }
}

/// Requests share a connection only if they have the same server and the same [`Rules`] for it.
#[derive(Clone, PartialEq, Eq, Hash)]
struct PoolKey {
    origin: Origin,
    /// A hash of the TLS settings.
    tls: Digest,
    plain_http: PlainHttp,
    closest_allowed: Zone,
}

struct Connection {
    sender: SendRequest<Body>,
    /// The server. Its field `https` is false after a fallback to plain HTTP.
    origin: Origin,
    zone: Zone,
    /// Whether the peer is an HTTP proxy, which needs absolute URLs in requests.
    is_through_proxy: bool,
    proxy_authorization: Option<HeaderValue>,
    idle_since: Instant,
}

/// The failure of a request on one connection.
enum SendError {
    /// The connection failed before a response. On a reused one, the request is sent again.
    Closed(Failure),
    Other(Failure),
}

impl From<SendError> for Failure {
    fn from(error: SendError) -> Self {
        let (SendError::Closed(failure) | SendError::Other(failure)) = error;
        failure
    }
}

/// The connection pool, and the state of servers that all operations of a client share.
pub(crate) struct Transport {
    pub(crate) connector: Connector,
    /// Servers that have demanded a pause with `Retry-After`.
    pub(crate) pauses: Pauses<Origin>,
    /// IDs of mirrors that have failed recently, and are only tried after the registry.
    pub(crate) failed_mirrors: Pauses<String>,
    /// Recent warnings, which are not logged again. A key is a mirror's ID or a warning's text.
    pub(crate) recent_warnings: Pauses<String>,
    user_agent: HeaderValue,
    timeouts: Timeouts,
    idle_connections: Mutex<HashMap<PoolKey, Vec<Connection>>>,
    tasks: Mutex<JoinSet<()>>,
}

impl Transport {
    pub(crate) fn new(connector: Connector, user_agent: &str, timeouts: Timeouts) -> Self {
        let fallback_agent = HeaderValue::from_static("swarm");
        Self {
            connector,
            pauses: Pauses::default(),
            failed_mirrors: Pauses::default(),
            recent_warnings: Pauses::default(),
            user_agent: user_agent.parse().unwrap_or(fallback_agent),
            timeouts,
            idle_connections: Mutex::default(),
            tasks: Mutex::default(),
        }
    }

    /// Sends one request and returns the response of this server, whatever its status is. Waits
    /// first if the server has asked for a pause.
    pub(crate) async fn send(
        self: &Arc<Self>,
        request: &Request,
        rules: &Rules,
    ) -> Result<Response, Failure> {
        let origin = &request.url.origin;
        if !request.ignores_pause {
            self.pauses.wait(origin, rules.pause_max).await?;
        }
        let key = PoolKey {
            origin: origin.clone(),
            tls: rules.tls.id,
            plain_http: rules.plain_http,
            closest_allowed: rules.closest_allowed,
        };
        if let Some(connection) = self.take_idle(&key).await {
            let response = self.send_on(connection, &key, request).await;
            // Servers close idle connections at any time, also while a request arrives.
            if !matches!(response, Err(SendError::Closed(_))) {
                return response.map_err(Failure::from);
            }
        }
        let connection = timeout(rules.timeout, self.connect(origin, rules))
            .await
            .map_err(|_| Failure::temporary("connection timed out"))??;
        let response = self.send_on(connection, &key, request).await;
        response.map_err(|error| {
            // If plain HTTP has replaced HTTPS for this server, try HTTPS again next time.
            self.connector.forget_plain(origin);
            error.into()
        })
    }

    async fn connect(&self, origin: &Origin, rules: &Rules) -> Result<Connection, Failure> {
        let connected = self.connector.connect(origin, rules).await?;
        let mut builder = http1::Builder::new();
        builder.max_header_size(HEADERS_BYTES_MAX);
        let io = TokioIo::new(connected.stream);
        let (sender, connection) = builder.handshake(io).await?;
        let mut tasks = self.tasks.lock();
        // Free the tasks of closed connections. Their requests have received any error.
        while tasks.try_join_next().is_some() {}
        tasks.spawn(async move {
            // The request that uses the connection receives the error too.
            let _ = connection.await;
        });
        // The value is in Base64, so it is always a valid header.
        let proxy = connected.forwarder.as_ref();
        let authorization = proxy.and_then(|proxy| proxy.authorization()?.parse().ok());
        Ok(Connection {
            sender,
            origin: connected.origin,
            zone: connected.zone,
            is_through_proxy: connected.forwarder.is_some(),
            proxy_authorization: authorization,
            idle_since: Instant::now(),
        })
    }

    /// Sends a request on this connection, which returns to the pool after a complete response.
    async fn send_on(
        self: &Arc<Self>,
        mut connection: Connection,
        key: &PoolKey,
        request: &Request,
    ) -> Result<Response, SendError> {
        let message = self
            .build_request(&connection, request)
            .map_err(|error| SendError::Other(Failure::permanent(error.to_string())))?;
        let pending = connection.sender.send_request(message);
        let mut timeouts = self.timeouts;
        // Only the first request for a blob gets more time: a cache that has sent a part has the
        // whole blob.
        let is_blob_start = request.is_blob && !request.headers.contains_key(RANGE);
        if is_blob_start {
            timeouts.response = timeouts.blob;
        }
        let outcome = request
            .content
            .await_response(pending, &timeouts)
            .await
            .map_err(|_elapsed| SendError::Other(Failure::temporary("no response")))?;
        let (head, body) = outcome.map_err(|error| SendError::Closed(error.into()))?.into_parts();
        if let Some(pause) = retry_after(head.status, &head.headers) {
            self.pauses.start(&key.origin, pause);
            self.pauses.explain(&key.origin, "the rate limit is exceeded");
        }
        let mut response = Response {
            status: head.status,
            headers: head.headers,
            url: Url { origin: connection.origin.clone(), path: request.url.path.clone() },
            zone: connection.zone,
            body,
            first_chunk_timeout: is_blob_start.then_some(timeouts.blob),
            idle_timeout: timeouts.idle,
            lease: Some((self.clone(), key.clone(), connection)),
        };
        response.release_if_complete();
        Ok(response)
    }

    fn build_request(
        &self,
        connection: &Connection,
        request: &Request,
    ) -> Result<http::Request<Body>, http::Error> {
        let origin = &connection.origin;
        let target = if connection.is_through_proxy {
            format!("http://{origin}{}", request.url.path)
        } else {
            request.url.path.clone()
        };
        let mut message = http::Request::builder()
            .method(request.method.clone())
            .uri(target)
            .header(HOST, origin.to_string())
            .header(USER_AGENT, self.user_agent.clone())
            // Compressed transfers would change sizes and ranges.
            .header(ACCEPT_ENCODING, "identity")
            .body(request.content.body())?;
        let headers = message.headers_mut();
        if let Some(value) = &connection.proxy_authorization {
            headers.insert(PROXY_AUTHORIZATION, value.clone());
        }
        if !matches!(request.method, Method::GET | Method::HEAD) {
            headers.insert(CONTENT_LENGTH, request.content.len().into());
        }
        headers.extend(request.headers.clone());
        Ok(message)
    }

    /// An idle connection that is still open.
    async fn take_idle(&self, key: &PoolKey) -> Option<Connection> {
        /// A connection is ready as soon as its task has seen the end of the previous response.
        const READY_TIMEOUT: Duration = Duration::from_secs(1);
        loop {
            let mut connection = self.idle_connections.lock().get_mut(key)?.pop()?;
            let is_fresh = connection.idle_since.elapsed() < IDLE_TIME_MAX;
            if is_fresh && let Ok(Ok(())) = timeout(READY_TIMEOUT, connection.sender.ready()).await
            {
                return Some(connection);
            }
        }
    }

    fn return_to_pool(&self, key: PoolKey, mut connection: Connection) {
        connection.idle_since = Instant::now();
        let mut idle = self.idle_connections.lock();
        idle.retain(|_, connections| {
            connections.retain(|pooled| {
                pooled.idle_since.elapsed() < IDLE_TIME_MAX && !pooled.sender.is_closed()
            });
            !connections.is_empty()
        });
        let connections = idle.entry(key).or_default();
        if connections.len() < IDLE_MAX {
            connections.push(connection);
        }
    }
}

/// A response whose content has not been read yet.
pub(crate) struct Response {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    /// The URL that sent it.
    pub(crate) url: Url,
    /// Whether its sender is in a public or private network, or on this host.
    pub(crate) zone: Zone,
    body: Incoming,
    /// Time limit for the first bytes, if it differs from `idle_timeout`.
    first_chunk_timeout: Option<Duration>,
    idle_timeout: Duration,
    /// The connection and its pool, to which it returns when the content is complete.
    lease: Option<(Arc<Transport>, PoolKey, Connection)>,
}

impl Response {
    pub(crate) fn header(&self, name: impl http::header::AsHeaderName) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// The size of the content, if the server declares it.
    pub(crate) fn content_length(&self) -> Option<u64> {
        self.header(CONTENT_LENGTH)?.trim().parse().ok()
    }

    /// The next part of the content, or `None` at its end.
    pub(crate) async fn chunk(&mut self) -> Result<Option<Bytes>, Failure> {
        loop {
            let limit = self.first_chunk_timeout.take().unwrap_or(self.idle_timeout);
            let stalled = |_elapsed| Failure::temporary("the transfer made no progress");
            let next = timeout(limit, self.body.frame()).await.map_err(stalled)?;
            let Some(frame) = next.transpose()? else {
                self.release();
                return Ok(None);
            };
            self.release_if_complete();
            // Other frames are trailers.
            if let Ok(data) = frame.into_data() {
                return Ok(Some(data));
            }
        }
    }

    /// The content, or `None` if it has more than `limit` bytes.
    pub(crate) async fn read(mut self, limit: u64) -> Result<Option<Vec<u8>>, Failure> {
        if self.content_length().is_some_and(|len| len > limit) {
            return Ok(None);
        }
        let mut content = Vec::new();
        while let Some(chunk) = self.chunk().await? {
            if content.len() as u64 + chunk.len() as u64 > limit {
                return Ok(None);
            }
            content.extend_from_slice(&chunk);
        }
        Ok(Some(content))
    }

    /// Ignores the content. Reads a short one to reuse the connection, which otherwise closes.
    pub(crate) async fn discard(self) {
        let _ = self.read(DRAIN_BYTES_MAX).await;
    }

    /// Returns the connection to the pool if the body has ended. The end of a chunked body only
    /// shows in a further read, so [`Self::chunk`] handles that case.
    fn release_if_complete(&mut self) {
        if self.body.is_end_stream() {
            self.release();
        }
    }

    fn release(&mut self) {
        if let Some((transport, key, connection)) = self.lease.take() {
            transport.return_to_pool(key, connection);
        }
    }
}
