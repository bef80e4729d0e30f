//! Answers a request: with a refusal, a redirect, a challenge's solution or the response of a task.

use crate::activity::OpenRequest;
use crate::body::{Download, Upload};
use crate::exchange::Outgoing;
use crate::forward::Forward;
use crate::hash::hash_address;
use crate::headers::{self, Origin};
use crate::refusal::Refusal;
use crate::routes::{Route, Routes};
use crate::state::State;
use crate::target;
use crate::trial::{self, Decision};
use http::header::{
    CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, LOCATION, TRANSFER_ENCODING, UPGRADE,
};
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, Version};
use hyper::body::{Body, Incoming};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

/// The other end of a client's connection.
pub(crate) struct Peer {
    pub(crate) address: IpAddr,
    pub(crate) address_text: HeaderValue,
    /// The host of the TLS handshake; `None` without TLS.
    pub(crate) server_name: Option<String>,
}

enum Plan {
    Respond(Response<Download>),
    Forward(Forward),
}

pub(crate) fn answer(
    state: &'static State,
    peer: &Peer,
    mut request: Request<Incoming>,
    open: OpenRequest,
) -> impl Future<Output = Result<Response<Download>, Infallible>> + use<> {
    let is_http1 = request.version() < Version::HTTP_2;
    let is_head = request.method() == Method::HEAD;
    let is_tls = peer.server_name.is_some();
    let upgrade = request.extensions_mut().remove::<OnUpgrade>();
    let mut plan = plan(state, peer, request);
    async move {
        let result = match &mut plan {
            Ok(Plan::Forward(forward)) => fetch(forward, is_tls).await,
            Ok(Plan::Respond(response)) => Ok(std::mem::take(response)),
            Err(refusal) => Err(*refusal),
        };
        let is_broken = matches!(
            result,
            Err(Refusal::Body | Refusal::SlowUpload | Refusal::Connect)
        );
        let mut response =
            result.unwrap_or_else(|refusal| text(refusal.status(), format!("{refusal}\n")));
        let switches = response.status() == StatusCode::SWITCHING_PROTOCOLS;
        if is_head && !is_http1 {
            *response.body_mut() = Download::default();
        }
        response.body_mut().request = Some(open);
        if switches && let Some(client) = upgrade {
            let task = hyper::upgrade::on(&mut response);
            state
                .tracker
                .spawn(relay(client, task, std::mem::take(response.body_mut())));
        } else if is_http1 && (is_broken || state.is_retired.load(Relaxed)) {
            // Unlike closing an idle connection, this cannot cross the client's next request.
            response
                .headers_mut()
                .insert(CONNECTION, HeaderValue::from_static("close"));
        }
        Ok(response)
    }
}

fn plan(state: &'static State, peer: &Peer, request: Request<Incoming>) -> Result<Plan, Refusal> {
    if request.method() == Method::CONNECT {
        return Err(Refusal::Connect);
    }
    if state.is_stale.load(Relaxed) {
        return Err(Refusal::Unavailable);
    }
    let uri = request.uri();
    let authority = target::authority(uri, request.headers())?;
    let name = target::host(&authority)?;
    if peer
        .server_name
        .as_ref()
        .is_some_and(|server| *server != name)
    {
        return Err(Refusal::Misdirected);
    }
    let routes = state.routes.load();
    let host = routes.host(&name).ok_or(Refusal::NoRoute)?;
    if host.has_acme
        && let Some(token) = target::challenge(uri.path())?
    {
        return match &*state.keys.load().thumbprint {
            "" => Err(Refusal::NoCertificate),
            thumbprint => Ok(Plan::Respond(text(
                StatusCode::OK,
                format!("{token}.{thumbprint}"),
            ))),
        };
    }
    let route = host.route(uri.path())?;
    let is_tls = peer.server_name.is_some();
    if host.has_tls && !is_tls {
        state
            .keys
            .load()
            .get(&host.name, state)
            .ok_or(Refusal::NoCertificate)?;
        return redirect(&name, routes.https_port, uri).map(Plan::Respond);
    }
    let origin = Origin {
        address: &peer.address_text,
        authority: &authority,
        is_tls,
        is_trusted: routes.trusts(peer.address),
    };
    let request = outgoing(request, route, &origin)?;
    let (decision, number) = draw(&routes, route, &request.head, peer);
    Ok(Plan::Forward(Forward {
        candidate: None,
        upload: request.body.as_ref().and_then(Upload::progress),
        awaited: None,
        state,
        route: Arc::clone(route),
        request,
        decision,
        number,
        start: Instant::now(),
    }))
}

fn outgoing(
    request: Request<Incoming>,
    route: &Route,
    origin: &Origin<'_>,
) -> Result<Outgoing, Refusal> {
    let (mut head, body) = request.into_parts();
    let (spec, body) = (&route.spec, Upload::new(body, head.version));
    let protocol = headers::upgrade(&head.headers).filter(|_| head.version == Version::HTTP_11);
    headers::rewrite_request(&mut head.headers, origin)?;
    head.uri = target::without_prefix(&head.uri, if spec.strip { &spec.path } else { "" })?;
    head.version = Version::HTTP_11;
    if body.size_hint().exact().is_none() {
        // Otherwise hyper would drop the body of a GET request.
        head.headers
            .insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
    } else if let Some(protocol) = protocol {
        headers::set_upgrade(&mut head.headers, protocol);
    }
    // The task reads exactly the length that is sent, whatever the client has announced.
    if head.headers.remove(CONTENT_LENGTH).is_some()
        && let Some(length) = body.size_hint().exact()
    {
        head.headers.insert(CONTENT_LENGTH, length.into());
    }
    Ok(Outgoing {
        is_repeatable: head.method.is_idempotent() && body.is_end_stream(),
        has_alternative: false,
        head,
        body: Some(body),
    })
}

/// The side for a request, and the number that selects its task.
fn draw(routes: &Routes, route: &Route, head: &Parts, peer: &Peer) -> (Decision, u64) {
    let service = &route.service.spec;
    let source = service.hashes_source.then(|| {
        let source = headers::source(&head.headers, |address| routes.trusts(address));
        hash_address(source.unwrap_or(peer.address))
    });
    let decision = service.trial.as_ref().map(|trial| {
        // With affinity, a client that ignores cookies must stay on its side too.
        let drawn = source
            .filter(|_| !trial.is_shadow)
            .unwrap_or_else(rand::random);
        trial::decide(trial, &head.headers, (drawn % 100) as u32)
    });
    (
        decision.unwrap_or_default(),
        source.unwrap_or_else(rand::random),
    )
}

async fn fetch(forward: &mut Forward, is_tls: bool) -> Result<Response<Download>, Refusal> {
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
    let switches = response.status() == StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    let protocol = switches.then(|| headers.remove(UPGRADE)).flatten();
    headers::rewrite_response(headers);
    if let Some(protocol) = protocol {
        headers::set_upgrade(headers, protocol);
    }
    if let Some(number) = forward.decision.new_cookie {
        trial::set_cookie(headers, number, is_tls);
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
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    response
}
