//! Answers a request: with a refusal, a redirect, an ACME solution or the response of a task.

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use http::header::{
    CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, EXPECT, LOCATION, TRANSFER_ENCODING, UPGRADE,
};
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, Version};
use hyper::body::{Body, Incoming};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;

use crate::activity::OpenRequest;
use crate::body::Download;
use crate::exchange::Outgoing;
use crate::forward::Forward;
use crate::hash::hash_address;
use crate::headers::{self, Origin};
use crate::login::Logins;
use crate::refusal::Refusal;
use crate::routes::{Host, Route, Routes};
use crate::state::State;
use crate::target;
use crate::trial::{self, Decision};
use crate::upload::Upload;

/// How long a service has to answer an ACME challenge, before the proxy sends its own answer.
const CHALLENGE_WAIT: Duration = Duration::from_secs(3);

/// The other end of a client's connection.
pub(crate) struct Peer {
    pub(crate) address: IpAddr,
    pub(crate) address_text: HeaderValue,
    pub(crate) is_tls: bool,
    /// The server name (SNI) of the TLS handshake. Many load balancers send none.
    pub(crate) server_name: Option<String>,
    /// Connections to tasks on which this client has authenticated with NTLM or Negotiate.
    pub(crate) logins: Arc<Logins>,
}

enum Plan {
    Respond(Response<Download>),
    Forward {
        forward: Forward,
        /// Whether the client uses HTTPS, which can end at a trusted load balancer.
        is_https: bool,
        /// The proxy's own answer to an ACME challenge, if the service does not know it.
        solution: Option<String>,
    },
}

pub(crate) fn answer(
    state: &'static State,
    peer: &Peer,
    mut request: Request<Incoming>,
    open: OpenRequest,
) -> impl Future<Output = Result<Response<Download>, Infallible>> + use<> {
    let is_http1 = request.version() < Version::HTTP_2;
    let is_head = request.method() == Method::HEAD;
    let upgrade = request.extensions_mut().remove::<OnUpgrade>();
    let mut plan = plan(state, peer, request);
    async move {
        let result = match &mut plan {
            Ok(Plan::Forward { forward, is_https, solution }) => {
                let response = fetch(forward, *is_https);
                match solution.take() {
                    None => response.await,
                    Some(solution) => Ok(Box::pin(or_solution(response, solution)).await),
                }
            }
            Ok(Plan::Respond(response)) => Ok(std::mem::take(response)),
            Err(refusal) => Err(*refusal),
        };
        let must_close =
            matches!(result, Err(Refusal::Body | Refusal::SlowUpload | Refusal::Connect));
        let mut response =
            result.unwrap_or_else(|refusal| text(refusal.status(), format!("{refusal}\n")));
        let is_upgrade = response.status() == StatusCode::SWITCHING_PROTOCOLS;
        // hyper omits the body of a response to HEAD only with HTTP/1.
        if is_head && !is_http1 {
            *response.body_mut() = Download::default();
        }
        response.body_mut().request = Some(open);
        if is_upgrade && let Some(client) = upgrade {
            let task = hyper::upgrade::on(&mut response);
            state.tracker.spawn(relay(client, task, std::mem::take(response.body_mut())));
        } else if is_http1 && (must_close || state.is_retired.load(Relaxed)) {
            // Announcing the close avoids a race with the client's next request.
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        Ok(response)
    }
}

fn plan(state: &'static State, peer: &Peer, request: Request<Incoming>) -> Result<Plan, Refusal> {
    if request.method() == Method::CONNECT {
        return Err(Refusal::Connect);
    }
    if state.is_stale.load(Relaxed) {
        // This process was replaced, and its routes may be outdated.
        return Err(Refusal::Unavailable);
    }
    let uri = request.uri();
    if uri.path() == target::HEALTH {
        return Ok(Plan::Respond(text(StatusCode::OK, "ok\n".to_owned())));
    }
    let authority = target::authority(uri, request.headers())?;
    let name = target::host(&authority)?;
    let routes = state.routes.load();
    let host = routes.host(&name).ok_or(Refusal::NoRoute)?;
    if peer.is_tls && !is_covered(state, &routes, peer, host) {
        return Err(Refusal::Misdirected);
    }
    let route = host.route(uri.path());
    // A service with a route for the challenge path orders its own certificate, as mail servers do.
    // It receives these requests first, and without a redirect.
    let has_challenge_route = route.is_ok_and(|route| route.spec.path == target::CHALLENGES);
    let solution = match solution(state, host, uri.path()) {
        Ok(Some(solution)) if !has_challenge_route => {
            return Ok(Plan::Respond(text(StatusCode::OK, solution)));
        }
        Err(refusal) if !has_challenge_route => return Err(refusal),
        solution => solution.unwrap_or_default(),
    };
    let route = route?;
    let is_trusted = routes.trusts(peer.address);
    let is_https = peer.is_tls || is_trusted && headers::was_https(request.headers());
    if host.has_tls && !is_https && !has_challenge_route {
        let keys = state.keys.load();
        keys.get(&host.name, state).ok_or(Refusal::NoCertificate)?;
        return redirect(&name, routes.https_port, uri).map(Plan::Respond);
    }
    let source = || headers::source(request.headers(), |hop| routes.trusts(hop));
    let forwarded_address = if is_trusted { source() } else { None };
    let visitor = forwarded_address.and_then(|address| address.to_string().try_into().ok());
    let origin = Origin {
        address: &peer.address_text,
        visitor: visitor.as_ref().unwrap_or(&peer.address_text),
        authority: &authority,
        is_tls: is_https,
        is_trusted,
    };
    let request = outgoing(request, route, &origin, &peer.logins)?;
    let (decision, number) =
        select_side_and_number(route, &request.head, forwarded_address.unwrap_or(peer.address));
    let forward = Forward {
        candidate: None,
        upload: request.body.as_ref().and_then(Upload::progress),
        awaited: None,
        state,
        route: Arc::clone(route),
        request,
        decision,
        number,
        start: Instant::now(),
    };
    Ok(Plan::Forward { forward, is_https, solution })
}

/// Whether a connection with TLS may serve a host. Browsers use one connection for all hosts of its
/// certificate.
fn is_covered(state: &State, routes: &Routes, peer: &Peer, host: &Host) -> bool {
    let Some(name) = &peer.server_name else { return host.has_tls };
    routes.host(name).is_some_and(|handshake_host| {
        std::ptr::eq(handshake_host, host)
            || host.has_tls && state.keys.load().are_same(&handshake_host.name, &host.name, state)
    })
}

/// The key authorization for an ACME challenge. `None` for other paths, and for hosts whose
/// certificates the cluster does not order.
fn solution(state: &State, host: &Host, path: &str) -> Result<Option<String>, Refusal> {
    let token = if host.has_acme { target::challenge(path)? } else { None };
    let solve = |token| match &*state.keys.load().thumbprint {
        "" => Err(Refusal::NoCertificate), // There is no ACME account yet.
        thumbprint => Ok(format!("{token}.{thumbprint}")),
    };
    token.map(solve).transpose()
}

async fn or_solution(
    response: impl Future<Output = Result<Response<Download>, Refusal>>,
    solution: String,
) -> Response<Download> {
    match tokio::time::timeout(CHALLENGE_WAIT, response).await {
        Ok(Ok(response)) if response.status() == StatusCode::OK => response,
        _ => text(StatusCode::OK, solution),
    }
}

fn outgoing(
    request: Request<Incoming>,
    route: &Route,
    origin: &Origin<'_>,
    logins: &Arc<Logins>,
) -> Result<Outgoing, Refusal> {
    let (mut head, body) = request.into_parts();
    let spec = &route.spec;
    let body = Upload::new(body, head.version);
    let is_http11 = head.version == Version::HTTP_11;
    let protocol = if is_http11 { headers::upgrade(&head.headers) } else { None };
    let expects_100 =
        is_http11 && !body.is_end_stream() && headers::expects_continue(&head.headers);
    headers::rewrite_request(&mut head.headers, origin)?;
    if expects_100 {
        head.headers.insert(EXPECT, HeaderValue::from_static("100-continue"));
    }
    if spec.strip && !spec.path.is_empty() {
        headers::add_prefix(&mut head.headers, &spec.path);
    }
    head.uri = target::without_prefix(&head.uri, if spec.strip { &spec.path } else { "" })?;
    head.version = Version::HTTP_11;
    if body.size_hint().exact().is_none() {
        // Without this header, hyper would drop a GET request's body of unknown length.
        head.headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
    } else if let Some(protocol) = protocol {
        headers::set_upgrade(&mut head.headers, protocol);
    }
    // The task reads exactly the length that is sent, whatever the client has announced.
    if head.headers.remove(CONTENT_LENGTH).is_some()
        && let Some(length) = body.size_hint().exact()
    {
        head.headers.insert(CONTENT_LENGTH, length.into());
    }
    let is_of_service = |task: &_| route.service.tasks().any(|own| Arc::ptr_eq(own, task));
    Ok(Outgoing {
        login: logins.of_request(&head.headers, is_of_service),
        is_repeatable: head.method.is_idempotent() && body.is_end_stream(),
        has_alternative: false,
        head,
        body: Some(body),
    })
}

/// Whether a request goes to the old or new version in a trial, and the number that picks its task.
fn select_side_and_number(route: &Route, head: &Parts, visitor: IpAddr) -> (Decision, u64) {
    let service = &route.service.spec;
    let source = service.hashes_source.then(|| hash_address(visitor));
    let decision = service.trial.as_ref().map(|trial| {
        // With affinity, a client that ignores cookies must stay on its side too.
        let sticky = if trial.is_shadow { None } else { source };
        let drawn = sticky.unwrap_or_else(rand::random);
        trial::decide(trial, &head.headers, (drawn % 100) as u32)
    });
    (decision.unwrap_or_default(), source.unwrap_or_else(rand::random))
}

async fn fetch(forward: &mut Forward, is_https: bool) -> Result<Response<Download>, Refusal> {
    let Ok(permit) = forward.state.requests.try_acquire() else {
        forward.state.warn(format_args!("too many open requests"));
        return Err(Refusal::Unavailable);
    };
    if forward.decision.is_copied {
        forward.shadow();
    }
    let mut response = forward.run().await?;
    response.body_mut().permit = Some(permit);
    *response.version_mut() = Version::HTTP_11;
    let is_upgrade = response.status() == StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    let protocol = if is_upgrade { headers.remove(UPGRADE) } else { None };
    headers::rewrite_response(headers);
    if let Some(protocol) = protocol {
        headers::set_upgrade(headers, protocol);
    }
    if let Some(number) = forward.decision.new_cookie {
        trial::set_cookie(headers, number, is_https);
    }
    Ok(response)
}

/// Copies bytes between upgraded connections. The request stays open as long as `_download` lives.
async fn relay(client: OnUpgrade, task: OnUpgrade, _download: Download) {
    if let (Ok(client), Ok(task)) = (client.await, task.await) {
        // Either side may end the connection in any way.
        let _ =
            tokio::io::copy_bidirectional(&mut TokioIo::new(client), &mut TokioIo::new(task)).await;
    }
}

fn redirect(host: &str, port: u32, uri: &Uri) -> Result<Response<Download>, Refusal> {
    let target = target::without_prefix(uri, "")?;
    let location = match port {
        443 => format!("https://{host}{target}"),
        _ => format!("https://{host}:{port}{target}"),
    };
    Response::builder()
        .status(StatusCode::PERMANENT_REDIRECT)
        .header(LOCATION, location)
        .body(Download::default())
        .map_err(|_| Refusal::Path)
}

fn text(status: StatusCode, text: String) -> Response<Download> {
    let mut response = Response::new(Download::from_text(text));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    response
}
