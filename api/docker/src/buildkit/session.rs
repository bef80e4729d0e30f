//! BuildKit's *sessions*: a client opens a connection and then acts as the gRPC server on it, so
//! that the daemon can call it for its files, secrets and credentials.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::time::Duration;

use futures::{Stream, StreamExt as _, stream};
use http::Uri;
use http::uri::PathAndQuery;
use hyper::client::conn::http2::{self, SendRequest};
use hyper::upgrade::Upgraded;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use prost::Message;
use registry::Credentials;
use tokio::io::AsyncWriteExt as _;
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio_util::io::ReaderStream;
use tonic::body::Body;
use tonic::metadata::{AsciiMetadataKey, MetadataMap, MetadataValue};
use tonic::{Code, Extensions, Request, Status, Streaming};
use tonic_prost::ProstCodec;

use super::SILENCE_TIMEOUT;
use super::messages::{CredentialsResponse, Data, Name};

/// How long a build waits for its session, which clients open at the same time.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(30);
/// HTTP/2 flow control windows for one call and the connection, large enough to stream a context.
const CALL_WINDOW_BYTES: u32 = 2 << 20;
const SESSION_WINDOW_BYTES: u32 = 16 << 20;

/// The open sessions of all clients, by ID.
#[derive(Default)]
pub(crate) struct Sessions(watch::Sender<BTreeMap<String, Session>>);

impl Sessions {
    /// Offers a session to builds until its client closes the connection.
    pub(crate) async fn serve(&self, id: String, connection: Upgraded) -> hyper::Result<()> {
        let (sender, driver) = http2::Builder::new(TokioExecutor::new())
            .initial_stream_window_size(CALL_WINDOW_BYTES)
            .initial_connection_window_size(SESSION_WINDOW_BYTES)
            .timer(TokioTimer::new())
            .keep_alive_interval(SILENCE_TIMEOUT)
            .keep_alive_timeout(SILENCE_TIMEOUT)
            .keep_alive_while_idle(true)
            .handshake(connection)
            .await?;
        self.0.send_modify(|sessions| drop(sessions.insert(id.clone(), Session(sender))));
        let ended = driver.await;
        self.0.send_modify(|sessions| drop(sessions.remove(&id)));
        ended
    }

    pub(crate) async fn wait_for(&self, id: &str) -> Result<Session, Status> {
        let mut receiver = self.0.subscribe();
        let arriving = receiver.wait_for(|sessions| sessions.contains_key(id));
        let Ok(Ok(sessions)) = tokio::time::timeout(ARRIVAL_TIMEOUT, arriving).await else {
            return Err(Status::not_found(format!("the client has no session {id:?}")));
        };
        Ok(sessions[id].clone())
    }
}

/// Calls a client. Clones share the connection.
#[derive(Clone)]
pub(crate) struct Session(SendRequest<Body>);

impl Session {
    /// Starts a call as a bidirectional stream, which on the wire also covers unary calls.
    pub(crate) async fn call<Sent: Message + 'static, Received: Message + Default + 'static>(
        &self,
        path: &'static str,
        headers: &[(&'static str, &str)],
        messages: impl Stream<Item = Sent> + Send + 'static,
    ) -> Result<Streaming<Received>, Status> {
        let mut sender = self.0.clone();
        let service = tower::service_fn(move |request| sender.send_request(request));
        // The connection already exists, so the origin is only a placeholder that HTTP/2 requires.
        let mut grpc =
            tonic::client::Grpc::with_origin(service, Uri::from_static("http://session"));
        let messages: stream::BoxStream<'static, Sent> = Box::pin(messages);
        let request = Request::from_parts(metadata(headers), Extensions::new(), messages);
        let path = PathAndQuery::from_static(path);
        let codec = ProstCodec::default();
        Ok(grpc.streaming(request, path, codec).await?.into_inner())
    }

    /// Makes a unary call for the object with this name; `None` if the client does not have it.
    async fn request<Received: Message + Default + 'static>(
        &self,
        path: &'static str,
        name: &str,
    ) -> Result<Option<Received>, Status> {
        let name = name.to_owned();
        let answer =
            async { self.call(path, &[], stream::iter([Name { name }])).await?.message().await };
        match answer.await {
            Err(status) if matches!(status.code(), Code::NotFound | Code::Unimplemented) => {
                Ok(None)
            }
            answer => answer,
        }
    }

    pub(crate) async fn secret(&self, id: &str) -> Result<Option<Vec<u8>>, Status> {
        let secret = self.request("/moby.buildkit.secrets.v1.Secrets/GetSecret", id).await?;
        Ok(secret.map(|Data { data }| data))
    }

    /// Whether the client offers an SSH agent with this ID. A failed call counts as no.
    pub(crate) async fn has_agent(&self, id: &str) -> bool {
        let checked = self.request::<()>("/moby.sshforward.v1.SSH/CheckAgent", id).await;
        checked.is_ok_and(|answer| answer.is_some())
    }

    /// Connects a program of a build step to an SSH agent of the client, until one disconnects.
    pub(crate) async fn forward_agent(&self, id: &str, program: UnixStream) -> Result<(), Status> {
        let (input, mut output) = program.into_split();
        let input = ReaderStream::new(input)
            .filter_map(|data| ready(data.ok())) // A read error ends the stream.
            .map(|data| Data { data: data.into() });
        let headers = [("buildkit.ssh.id", id)];
        let mut answers =
            self.call("/moby.sshforward.v1.SSH/ForwardAgent", &headers, input).await?;
        while let Some(Data { data }) = answers.message().await? {
            output.write_all(&data).await?;
        }
        Ok(())
    }

    /// Receives the archive that the client reads from its standard input, and offers at the URL
    /// `http://buildkit-session/PATH`. The daemon sends no messages, but keeps its direction open.
    pub(crate) async fn receive_archive(&self, path: &str) -> Result<Streaming<Data>, Status> {
        let headers = [("urlpath", path), ("urlhost", "buildkit-session")];
        self.call("/moby.upload.v1.Upload/Pull", &headers, stream::pending::<Data>()).await
    }

    pub(crate) async fn credentials(&self, registry: &str) -> Result<Option<Credentials>, Status> {
        let host = match registry {
            "docker.io" => "registry-1.docker.io", // Clients know Docker Hub by this host.
            other => other,
        };
        let found = self.request("/moby.filesync.v1.Auth/Credentials", host).await?;
        // No secret means no credentials, and a secret without a user name is an identity token.
        Ok(found.and_then(|CredentialsResponse { username, secret }| {
            if secret.is_empty() {
                None
            } else if username.is_empty() {
                Some(Credentials::IdentityToken { username, token: secret })
            } else {
                Some(Credentials::Password { username, password: secret })
            }
        }))
    }
}

/// Converts headers to gRPC metadata, which only allows printable ASCII. If a value has other
/// characters, all values of its key are URL-encoded, and `<key>-encoded` is set.
fn metadata(headers: &[(&'static str, &str)]) -> MetadataMap {
    let is_plain = |value: &str| value.bytes().all(|byte| (b' '..=b'~').contains(&byte));
    let encoded: BTreeSet<&str> =
        headers.iter().filter(|(_, value)| !is_plain(value)).map(|(key, _)| *key).collect();
    let mut metadata = MetadataMap::new();
    for (key, value) in headers {
        let value = if encoded.contains(key) {
            form_urlencoded::byte_serialize(value.as_bytes()).collect()
        } else {
            (*value).to_owned()
        };
        metadata.append(*key, value.parse().expect("it only has printable ASCII"));
    }
    for key in encoded {
        let key: AsciiMetadataKey = format!("{key}-encoded").parse().expect("keys are constants");
        metadata.insert(key, MetadataValue::from_static("1"));
    }
    metadata
}
