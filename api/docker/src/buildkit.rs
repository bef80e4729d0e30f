//! BuildKit's protocol, which `docker build` uses: gRPC on two connections upgraded from HTTP/1.
//!
//! On `/grpc` the client calls the daemon ([`control`]), and on `/session` the daemon calls the
//! client ([`session`]). BuildKit lets clients send a graph of steps; here they can only name a
//! Dockerfile, which is all that Docker's clients do.

pub(crate) mod builds;
mod check;
mod client;
mod compression;
mod control;
mod delivery;
mod directory;
mod export;
pub(crate) mod job;
pub(crate) mod messages;
pub(crate) mod options;
mod session;
pub(crate) mod status;
mod targets;

use std::sync::Arc;
use std::time::Duration;

use http::{HeaderValue, StatusCode, header};
use hyper::upgrade::Upgraded;

use crate::Error;
use crate::request::Request;
use crate::response::{Answer, empty};

/// Time limit for the first call on `/grpc`, and for keep-alive pings on `/session`.
const SILENCE_TIMEOUT: Duration = Duration::from_mins(1);

/// `POST /grpc`
pub(crate) async fn grpc(request: Request) -> Answer {
    let api = Arc::clone(&request.api);
    upgrade(request, |connection| control::serve(api, connection))
}

/// `POST /session`
pub(crate) async fn session(request: Request) -> Answer {
    const SESSION_ID_HEADER: &str = "X-Docker-Expose-Session-Uuid";
    let header = request.headers.get(SESSION_ID_HEADER).and_then(|value| value.to_str().ok());
    let missing = || Error::field(SESSION_ID_HEADER, "the header is required");
    let id = header.ok_or_else(missing)?.to_owned();
    let api = Arc::clone(&request.api);
    upgrade(request, |connection| async move { api.builds.sessions.serve(id, connection).await })
}

/// Continues with HTTP/2 on the connection of a request.
fn upgrade<F>(request: Request, serve: impl FnOnce(Upgraded) -> F + Send + 'static) -> Answer
where
    F: Future<Output = hyper::Result<()>> + Send,
{
    const PROTOCOL: HeaderValue = HeaderValue::from_static("h2c");
    let requests_h2c = request.headers.get(header::UPGRADE) == Some(&PROTOCOL);
    let pending_upgrade = match request.upgrade {
        Some(pending) if requests_h2c => pending,
        _ => return Err(Error::invalid("no upgrade proto in request: h2c is required")),
    };
    // The connection counts against the same limit as exec and attach sessions.
    request.api.containers.reserve_session()?.spawn(async move {
        let serving = async { serve(pending_upgrade.await?).await };
        if let Err(error) = serving.await {
            tracing::debug!(%error, "connection of a BuildKit client ended");
        }
    });
    let mut response = empty(StatusCode::SWITCHING_PROTOCOLS);
    let headers = response.headers_mut();
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(header::UPGRADE, PROTOCOL);
    Ok(response)
}
