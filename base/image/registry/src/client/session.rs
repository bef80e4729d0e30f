//! Requests with authorization and redirects.
//!
//! A registry names its token server in a challenge, the header `WWW-Authenticate`. The session
//! remembers challenges and tokens, so only the first request is refused and repeated. Redirect
//! targets outside of the registry receive no credentials.
//!
//! ```text
//! GET registry/v2/web/manifests/1                   401, Bearer realm="https://auth/token"
//! GET auth/token?scope=repository:web:pull          200, a token
//! GET registry/v2/web/manifests/1, with the token   200
//! GET registry/v2/web/blobs/DIGEST, with the token  307, to a storage server
//! GET storage/DIGEST, without the token             200
//! ```

use std::sync::Arc;

use http::header::{AUTHORIZATION, HeaderValue, LOCATION};
use http::{Method, StatusCode};

use super::access::Access;
use super::challenge::Challenge;
use super::connect::{PlainHttp, Zone};
use super::hosts::Host;
use super::token::{ReceivedChallenge, Tokens, registry_token};
use super::transport::{Request, Response, Transport};
use super::url::{Origin, Url};
use crate::Error;

/// Maximum number of redirects of one request.
pub(super) const REDIRECTS_MAX: usize = 10;

/// The connections and tokens that all requests of a client share.
pub(crate) struct Session {
    pub(crate) transport: Arc<Transport>,
    pub(crate) tokens: Tokens,
}

/// The server that checks the credentials of the user.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CheckedBy {
    Registry,
    TokenServer,
}

impl Session {
    /// Sends a request to a registry or mirror with the rights of `access`, and returns the
    /// response, whatever its status is. If the token is refused, a new one is fetched once.
    pub(crate) async fn send(
        &self,
        host: &Host,
        access: &Access,
        request: &Request,
    ) -> Result<Response, Error> {
        // The user may have supplied a registry token, which needs no token server.
        if let Some(token) = registry_token(access.credentials_for(host)) {
            let response =
                self.follow_redirects(host, access, request, Some(&token.header)).await?;
            return self.check_credentials(host, access, response, CheckedBy::Registry).await;
        }
        let transport = &self.transport;
        let tokens = &self.tokens;
        let cached_challenge = tokens.challenge(host, access);
        let first_authorization = match &cached_challenge {
            Some(cached) => tokens.authorize(transport, host, access, cached, None).await?,
            None => None,
        };
        let sent_header = first_authorization.as_ref().map(|first| &first.header);
        let response = self.follow_redirects(host, access, request, sent_header).await?;
        if !is_refusal(host, &response) {
            return Ok(response);
        }
        let challenge = match ReceivedChallenge::of(&response) {
            None => self.fetch_challenge(host, access).await?,
            in_response => in_response,
        };
        let Some(received) = challenge else { return Ok(response) };
        let checked_by = match received.challenge {
            Challenge::Basic => CheckedBy::Registry,
            Challenge::Bearer(_) => CheckedBy::TokenServer,
        };
        tokens.remember(host, access, received.clone());
        // If the refused token was just fetched, another from that server would be no better.
        let is_retry_useless = first_authorization.as_ref().is_some_and(|first| first.is_new)
            && cached_challenge.is_some_and(|cached| cached.is_equivalent(&received));
        if is_retry_useless {
            return self.check_credentials(host, access, response, checked_by).await;
        }
        // The refused header is not used again, so `Basic` can leave nothing else to try.
        let renewed = tokens.authorize(transport, host, access, &received, sent_header).await?;
        let Some(authorization) = renewed else { return Ok(response) };
        response.discard().await;
        let response =
            self.follow_redirects(host, access, request, Some(&authorization.header)).await?;
        self.check_credentials(host, access, response, checked_by).await
    }

    /// Passes on the response to an authorized request. If the registry itself checks the
    /// credentials, status 401 means that they are wrong, and becomes an error.
    async fn check_credentials(
        &self,
        host: &Host,
        access: &Access,
        response: Response,
        checked_by: CheckedBy,
    ) -> Result<Response, Error> {
        if checked_by == CheckedBy::Registry && is_refusal(host, &response) {
            return Err(access.refused_credentials(host, response).await);
        }
        Ok(response)
    }

    /// Fetches the challenge from `/v2/`, the host's URL. Some registries omit it elsewhere.
    async fn fetch_challenge(
        &self,
        host: &Host,
        access: &Access,
    ) -> Result<Option<ReceivedChallenge>, Error> {
        let mut request = Request::new(Method::GET, host.url.clone());
        request.url.path.push('/');
        let response = self.follow_redirects(host, access, &request, None).await?;
        let received = ReceivedChallenge::of(&response);
        response.discard().await;
        Ok(received)
    }

    /// Sends the request, and follows redirects. Only the registry itself receives the
    /// authorization and the configured headers.
    pub(crate) async fn follow_redirects(
        &self,
        host: &Host,
        access: &Access,
        request: &Request,
        authorization: Option<&HeaderValue>,
    ) -> Result<Response, Error> {
        let mut registry_headers = request.headers.clone();
        registry_headers.extend(host.headers.clone());
        registry_headers.extend(authorization.map(|value| (AUTHORIZATION, value.clone())));
        let mut next = Request { headers: registry_headers.clone(), ..request.clone() };
        let mut rules = host.rules.clone();
        // Origin and zone of the first redirect's sender, which is the registry itself.
        let mut registry: Option<(Origin, Zone)> = None;
        // An insecure registry may redirect blobs to plain HTTP, because digests protect them.
        let plain_http = if request.is_blob { host.rules.plain_http } else { PlainHttp::Never };
        for _ in 0..=REDIRECTS_MAX {
            let unreachable = |failure| access.unreachable(&next.url.origin.to_string(), failure);
            let response = self.transport.send(&next, &rules).await.map_err(unreachable)?;
            let Some(target) = redirect_target(&next.method, &response, plain_http) else {
                return Ok(response);
            };
            let url = target.map_err(|reason| access.invalid(host, reason))?;
            let (registry_origin, registry_zone) =
                registry.get_or_insert_with(|| (response.url.origin.clone(), response.zone));
            if url.origin == *registry_origin {
                rules = host.rules.clone();
                next.headers = registry_headers.clone();
            } else {
                // A remote registry must not reach services on this machine through a redirect.
                rules = host.rules.for_referred_server(registry_zone.redirect_limit());
                next.headers = request.headers.clone();
            }
            next.url = url;
            response.discard().await;
        }
        Err(access.invalid(host, "it redirects too often".to_owned()))
    }
}

/// Whether the registry itself demands other credentials. Such a demand of a redirect target is
/// ignored.
fn is_refusal(host: &Host, response: &Response) -> bool {
    response.status == StatusCode::UNAUTHORIZED && is_registry(host, &response.url.origin)
}

/// Whether a server may receive the credentials: the registry, also after a fallback to HTTP.
pub(crate) fn is_registry(host: &Host, origin: &Origin) -> bool {
    let own = &host.url.origin;
    [own, &own.without_tls()].contains(&origin)
}

/// The target of a redirect, or the reason why it is refused. `None` for other responses.
pub(super) fn redirect_target(
    method: &Method,
    response: &Response,
    plain_http: PlainHttp,
) -> Option<Result<Url, String>> {
    let is_redirect = match response.status {
        StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT => true,
        // Following these would turn other methods into `GET`, which drops an upload.
        StatusCode::MOVED_PERMANENTLY | StatusCode::FOUND | StatusCode::SEE_OTHER => {
            matches!(*method, Method::GET | Method::HEAD)
        }
        _ => false,
    };
    if !is_redirect {
        return None;
    }
    Some(resolve_location(&response.url, response.header(LOCATION)?, plain_http))
}

/// Resolves the `Location` of a response from `base`. A step from HTTPS to plain HTTP requires
/// [`PlainHttp::Allowed`].
pub(crate) fn resolve_location(
    base: &Url,
    location: &str,
    plain_http: PlainHttp,
) -> Result<Url, String> {
    let url = base.join(location).ok_or_else(|| "it refers to an invalid URL".to_owned())?;
    if base.origin.https && !url.origin.https && plain_http != PlainHttp::Allowed {
        return Err(format!("it refers to {}, which does not use HTTPS", url.origin));
    }
    Ok(url)
}

#[cfg(test)]
mod tests {
    use super::{PlainHttp, Url, resolve_location};

    #[test]
    fn locations_leave_https_only_with_permission() {
        let url = |text| Url::parse(text).expect("a valid URL");
        let https = url("https://reg.example/v2/a");
        let plain = url("http://reg.example/v2/a");
        assert!(resolve_location(&https, "http://cdn.example/a", PlainHttp::Never).is_err());
        assert!(resolve_location(&https, "http://cdn.example/a", PlainHttp::Allowed).is_ok());
        assert!(
            resolve_location(&https, "//cdn.example/a", PlainHttp::Never)
                .is_ok_and(|url| url.origin.https)
        );
        assert!(resolve_location(&plain, "http://cdn.example/a", PlainHttp::Never).is_ok());
        assert!(resolve_location(&plain, "ftp://cdn.example/a", PlainHttp::Allowed).is_err());
    }
}
