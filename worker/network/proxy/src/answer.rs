//! Answers a request: with a refusal, a redirect, the answer to an ACME challenge (its solution, or
//! key authorization) or the response of a task.

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use http::header::{
    AUTHORIZATION, CACHE_CONTROL, CONNECTION, CONTENT_TYPE, EXPECT, UPGRADE, WWW_AUTHENTICATE,
};
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode, Version};
use hyper::body::{Body, Incoming};
use hyper::upgrade::OnUpgrade;

use crate::access_log::Pending;
use crate::activity::OpenRequest;
use crate::body::Download;
use crate::exchange::Outgoing;
use crate::forward::Forward;
use crate::guard::{SlowCheck, WRONG_PASSWORD_DELAY};
use crate::hash::hash_address;
use crate::headers::{self, Origin};
use crate::login::Logins;
use crate::redirect::{self, Visit};
use crate::refusal::Refusal;
use crate::relay::relay;
use crate::routes::{Host, Route, Routes};
use crate::state::State;
use crate::task::Task;
use crate::trial::{self, Decision, Side};
use crate::upload::Upload;
use crate::{caching, gzip, target};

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

enum Handling {
    Respond(Response<Download>),
    Forward {
        forward: Forward,
        reply: Reply,
        /// The proxy's own answer to an ACME challenge, if the service does not know it.
        solution: Option<String>,
        /// The checks of passwords that must succeed first.
        slow_checks: Vec<SlowCheck>,
    },
}

/// The facts about a request that affect the response of its task.
struct Reply {
    /// Whether the client uses HTTPS, which can end at a trusted load balancer.
    is_https: bool,
    /// Whether the request has passed a guard.
    is_protected: bool,
    /// See [`caching::translate_conditions`].
    cached_tags: Option<HeaderValue>,
}

/// Not an `async fn`, because the future must not borrow `peer`.
pub(crate) fn answer(
    state: &'static State,
    peer: &Peer,
    mut request: Request<Incoming>,
    open_request: OpenRequest,
) -> impl Future<Output = Result<Response<Download>, Infallible>> + use<> {
    let is_http1 = request.version() < Version::HTTP_2;
    let is_head = request.method() == Method::HEAD;
    let has_body = !hyper::body::Body::is_end_stream(request.body());
    let upgrade = request.extensions_mut().remove::<OnUpgrade>();
    let mut logged = state.access_log.begin(&request, peer.address);
    let mut handling = decide(state, peer, request, &mut logged);
    async move {
        // Matched by reference and with boxed rare cases, which keeps this future small.
        if let Ok(Handling::Forward { slow_checks, .. }) = &mut handling
            && !slow_checks.is_empty()
            && let Err(refusal) = Box::pin(run_checks(state, std::mem::take(slow_checks))).await
        {
            handling = Err(refusal);
        }
        let result = match &mut handling {
            Ok(Handling::Forward { forward, reply, solution, .. }) => {
                let response = from_task(forward, reply, &mut logged.task);
                match solution.take() {
                    None => response.await,
                    Some(solution) => Ok(Box::pin(response_or_solution(response, solution)).await),
                }
            }
            Ok(Handling::Respond(response)) => Ok(std::mem::take(response)),
            Err(Refusal::WrongPassword) => {
                Box::pin(tokio::time::sleep(WRONG_PASSWORD_DELAY)).await;
                Err(Refusal::WrongPassword)
            }
            Err(refusal) => Err(*refusal),
        };
        // A refusal can leave a body unread, so that the client's next bytes start no request.
        let must_close =
            matches!(result, Err(refusal) if has_body || refusal == Refusal::ConnectMethod);
        let mut response =
            result.unwrap_or_else(|refusal| refuse(state, refusal, logged.route.as_deref()));
        logged.status = response.status().as_u16();
        drop(logged);
        let is_upgrade = response.status() == StatusCode::SWITCHING_PROTOCOLS;
        // hyper omits the body of a response to HEAD only with HTTP/1.
        if is_head && !is_http1 {
            *response.body_mut() = Download::default();
        }
        response.body_mut().request = Some(open_request); // It ends when the body is dropped.
        if is_upgrade && let Some(client) = upgrade {
            state.tracker.spawn(relay(client, std::mem::take(response.body_mut())));
        } else if is_http1 && (must_close || state.is_retired.load(Relaxed)) {
            // Announcing the close avoids a race with the client's next request.
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        Ok(response)
    }
}

fn decide(
    state: &'static State,
    peer: &Peer,
    mut request: Request<Incoming>,
    logged: &mut Pending,
) -> Result<Handling, Refusal> {
    if request.method() == Method::CONNECT {
        return Err(Refusal::ConnectMethod);
    }
    if state.is_stale.load(Relaxed) {
        // This process was replaced, and its routes may be outdated.
        return Err(Refusal::Unavailable);
    }
    let uri = request.uri();
    if uri.path() == target::HEALTH_PATH {
        if state.needs_keys.load(Relaxed) && !state.has_keys.load(Relaxed) {
            return Err(Refusal::NoCertificate);
        }
        return Ok(Handling::Respond(text(StatusCode::OK, "ok\n".to_owned())));
    }
    let authority = target::authority(uri, request.headers())?;
    let name = target::host(&authority)?;
    let routes = state.routes.load();
    let is_trusted = routes.trusts(peer.address);
    let is_proxy = |hop| routes.trusts(hop);
    let visitor = if is_trusted { headers::visitor(request.headers(), is_proxy) } else { None };
    logged.client = visitor.unwrap_or(peer.address);
    let host = routes.host(&name).ok_or(Refusal::NoRoute)?;
    if peer.is_tls && !may_serve_host(state, &routes, peer, host) {
        return Err(Refusal::Misdirected);
    }
    let route = host.route(uri.path()); // Checked below: a challenge needs no route.
    // A service with a route for the challenge path orders its own certificate, as mail servers do.
    // It receives these requests first, and without a redirect.
    let has_challenge_route =
        route.is_ok_and(|route| route.spec.path == target::ACME_CHALLENGE_PATH);
    let solution = match solve_challenge(state, host, uri.path()) {
        Ok(Some(solution)) if !has_challenge_route => {
            return Ok(Handling::Respond(text(StatusCode::OK, solution)));
        }
        Err(refusal) if !has_challenge_route => return Err(refusal),
        Ok(fallback) => fallback,
        Err(_) => None,
    };
    let route = route?;
    if !is_trusted && headers::is_relayed(request.headers(), peer.address) {
        route.counters.stable.count_relayed(peer.address);
    }
    let is_https = peer.is_tls || (is_trusted && headers::was_https(request.headers()));
    if let Some(other_host) = &route.spec.redirect {
        logged.route = Some(Arc::clone(route));
        let visit = Visit { uri, has_outer_tls: is_https && !peer.is_tls };
        return redirect::to_host(&routes, host, other_host, visit).map(Handling::Respond);
    }
    if host.has_tls && !is_https && !has_challenge_route {
        // Without a certificate, the redirect would lead to a failing handshake.
        state.keys.load().get(&host.name, state).ok_or(Refusal::NoCertificate)?;
        return redirect::to_own_https(&routes, &name, &request).map(Handling::Respond);
    }
    let checks = pass_guards(state, &routes, (host, route), peer, &mut request, logged)?;
    logged.route = Some(Arc::clone(route));
    let visitor_text = visitor.and_then(|address| address.to_string().try_into().ok());
    let origin = Origin {
        address: &peer.address_text,
        visitor: visitor_text.as_ref().unwrap_or(&peer.address_text),
        authority: &authority,
        is_tls: is_https,
        is_trusted,
    };
    let mut outgoing = to_outgoing(request, route, &origin, &peer.logins)?;
    let cached_tags =
        route.spec.compresses.then(|| caching::translate_conditions(&mut outgoing.head)).flatten();
    let reply = Reply { is_https, is_protected: checks.is_some(), cached_tags };
    let forward = to_forward(state, route, outgoing, logged);
    Ok(Handling::Forward { forward, reply, solution, slow_checks: checks.unwrap_or_default() })
}

/// Checks a request against the guard of its route, and against that of a route whose path it
/// resembles. After a refusal, `logged` has the route that has refused. `None` means no guard.
fn pass_guards(
    state: &State,
    routes: &Routes,
    (host, route): (&Host, &Arc<Route>),
    peer: &Peer,
    request: &mut Request<Incoming>,
    logged: &mut Pending,
) -> Result<Option<Vec<SlowCheck>>, Refusal> {
    let own = Some(route).filter(|route| route.guard.is_some());
    let lookalike = host.guarded_lookalike(request.uri().path());
    let guarded = [own, lookalike.filter(|other| !Arc::ptr_eq(other, route))];
    let mut slow_checks = vec![];
    for route in guarded.into_iter().flatten() {
        let Some(guard) = &route.guard else { continue };
        let headers = request.headers();
        let address = headers::proven_address(headers, peer.address, |hop| routes.trusts(hop));
        let keys = state.keys.load();
        let users = route.spec.passwords.as_ref().and_then(|file| keys.users(file, state));
        let checked = guard.check(&route.spec, users, address, headers).inspect_err(|refusal| {
            logged.route = Some(Arc::clone(route));
            // A visitor without permission, or maintenance, is no failure of the route.
            if refusal.failure().is_some() {
                route.counters.stable.count_outcome(Err(*refusal), None, Duration::ZERO);
            }
        });
        slow_checks.extend(checked?);
    }
    if guarded.into_iter().flatten().any(|route| route.spec.passwords.is_some()) {
        request.headers_mut().remove(AUTHORIZATION);
    }
    Ok(guarded.iter().any(Option::is_some).then_some(slow_checks))
}

async fn run_checks(state: &'static State, checks: Vec<SlowCheck>) -> Result<(), Refusal> {
    for check in checks {
        check.run(&state.hashing).await?;
    }
    Ok(())
}

fn to_forward(
    state: &'static State,
    route: &Arc<Route>,
    outgoing: Outgoing,
    logged: &Pending,
) -> Forward {
    let (decision, selector) = side_and_selector(route, &outgoing.head, logged.client);
    Forward {
        upload: outgoing.body.as_ref().and_then(Upload::progress),
        state,
        route: Arc::clone(route),
        request: outgoing,
        decision,
        selector,
        start: logged.started_at,
        first_candidate: None,
        awaited: None,
    }
}

/// Whether a TLS connection may serve a host. Browsers reuse it for all hosts of its certificate.
fn may_serve_host(state: &State, routes: &Routes, peer: &Peer, host: &Host) -> bool {
    let Some(name) = &peer.server_name else { return host.has_tls };
    routes.host(name).is_some_and(|handshake_host| {
        let shares_certificate =
            || state.keys.load().share_certificate(&handshake_host.name, &host.name, state);
        std::ptr::eq(handshake_host, host) || (host.has_tls && shares_certificate())
    })
}

/// The key authorization for an ACME challenge. `None` for other paths, and for hosts whose
/// certificates the cluster does not order.
fn solve_challenge(state: &State, host: &Host, path: &str) -> Result<Option<String>, Refusal> {
    let token = if host.has_acme { target::challenge_token(path)? } else { None };
    let solve = |token| match &*state.keys.load().thumbprint {
        "" => Err(Refusal::NoCertificate), // There is no ACME account yet.
        thumbprint => Ok(format!("{token}.{thumbprint}")),
    };
    token.map(solve).transpose()
}

async fn response_or_solution(
    response: impl Future<Output = Result<Response<Download>, Refusal>>,
    solution: String,
) -> Response<Download> {
    match tokio::time::timeout(CHALLENGE_WAIT, response).await {
        Ok(Ok(response)) if response.status() == StatusCode::OK => response,
        _ => text(StatusCode::OK, solution),
    }
}

fn to_outgoing(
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
        // `rewrite_request` removes every `Expect`, but this one is for the task to answer.
        head.headers.insert(EXPECT, HeaderValue::from_static("100-continue"));
    }
    if spec.strip && !spec.path.is_empty() {
        headers::add_prefix(&mut head.headers, &spec.path);
    }
    let removed_prefix = if spec.strip { spec.path.as_str() } else { "" };
    head.uri = target::without_prefix(&head.uri, removed_prefix)?;
    head.version = Version::HTTP_11;
    if let Some(protocol) = protocol.filter(|_| body.size_hint().exact().is_some()) {
        headers::set_upgrade(&mut head.headers, protocol);
    }
    let is_of_service = |task: &_| route.balancer.tasks().any(|own| Arc::ptr_eq(own, task));
    Ok(Outgoing {
        login: logins.of_request(&head.headers, is_of_service),
        is_repeatable: head.method.is_idempotent() && body.is_end_stream(),
        has_alternative: false,
        head,
        body: Some(body),
    })
}

/// Whether a request goes to the old or new version in a trial, and the number that picks its task.
fn side_and_selector(route: &Route, head: &Parts, visitor: IpAddr) -> (Decision, u64) {
    let service = &route.balancer.spec;
    let address_hash = service.hashes_source.then(|| hash_address(visitor));
    let decision = service.trial.as_ref().map(|trial| {
        // With affinity, a client that ignores cookies stays on its side too. Mirroring is random.
        let sticky = if trial.is_shadow { None } else { address_hash };
        let percent = sticky.unwrap_or_else(rand::random) % 100;
        trial::decide(trial, &head.headers, percent as u32)
    });
    (decision.unwrap_or_default(), address_hash.unwrap_or_else(rand::random))
}

async fn from_task(
    forward: &mut Forward,
    reply: &Reply,
    tried: &mut Option<Arc<Task>>,
) -> Result<Response<Download>, Refusal> {
    let Ok(permit) = forward.state.request_permits.try_acquire() else {
        forward.state.warn(format_args!("too many open requests"));
        // A trial must not blame its candidates for this.
        forward.count(Side::Stable, Err(Refusal::Unavailable), None);
        return Err(Refusal::Unavailable);
    };
    if forward.decision.is_copied {
        forward.shadow();
    }
    let mut response = forward.run(tried).await?;
    response.body_mut().permit = Some(permit); // The request counts until its body is dropped.
    *response.version_mut() = Version::HTTP_11;
    let is_upgrade = response.status() == StatusCode::SWITCHING_PROTOCOLS;
    let status = response.status();
    let headers = response.headers_mut();
    headers::correct_length(headers, status);
    let protocol = if is_upgrade { headers.remove(UPGRADE) } else { None };
    headers::rewrite_response(headers);
    if let Some(protocol) = protocol {
        headers::set_upgrade(headers, protocol);
    }
    if let Some(cookie_value) = forward.decision.new_cookie {
        trial::set_cookie(headers, cookie_value, reply.is_https);
    }
    if reply.is_protected {
        caching::make_private(headers);
    }
    if status == StatusCode::NOT_MODIFIED
        && let Some(cached_tags) = &reply.cached_tags
    {
        caching::confirm_cached(headers, cached_tags);
    }
    if forward.route.spec.compresses
        && gzip::mark(&mut response)
        && headers::accepts_gzip(&forward.request.head)
    {
        forward.state.compressors.apply(&mut response);
    }
    Ok(response)
}

/// The response for a refusal. `route` is `None` if the request was refused before it had one.
fn refuse(state: &State, refusal: Refusal, route: Option<&Route>) -> Response<Download> {
    let status = refusal.status();
    let mut response = text(status, format!("{refusal}\n"));
    let Some(route) = route else { return response };
    if status == StatusCode::UNAUTHORIZED {
        // The name of a route has no character that would need an escape.
        let challenge = format!("Basic realm=\"{}\", charset=\"UTF-8\"", route.name());
        response
            .headers_mut()
            .extend(challenge.try_into().ok().map(|value: HeaderValue| (WWW_AUTHENTICATE, value)));
    } else if status.is_server_error()
        && let Some(name) = &route.spec.error_page
        && let Some(page) = state.keys.load().page(name)
    {
        *response.body_mut() = Download::from_text(page);
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    }
    response
}

fn text(status: StatusCode, content: String) -> Response<Download> {
    let mut response = Response::new(Download::from_text(content));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    response
}
