//! Authorization of requests: tokens are fetched once, shared, and renewed before they expire.
//!
//! A registry names its token server in a challenge, the header `WWW-Authenticate`. That server
//! exchanges a password, or an identity token from an earlier login, for a short-lived token.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use http::{Method, StatusCode};
use oci::Digest;
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::time::Instant;

use super::access::{Access, explain};
use super::body::Content;
use super::challenge::{Bearer, Challenge};
use super::connect::Zone;
use super::failure::Failure;
use super::hosts::Host;
use super::transport::{Request, Response, Transport};
use super::url::{Origin, Url, encode_query};
use crate::{Credentials, Error};

/// Name of this client for token servers.
const CLIENT_ID: &str = "swarm";
/// Lifetime of tokens without a declared one, as the specification defines.
const LIFETIME_DEFAULT: Duration = Duration::from_mins(1);
/// Limits a declared lifetime, so that adding it to the current time cannot overflow.
const LIFETIME_MAX: Duration = Duration::from_hours(24);
/// The fraction of its lifetime after which a token is renewed, so that it does not expire in use.
const RENEWAL_FRACTION: f64 = 0.75;
/// Maximum size of a token response. Tokens with many rights have several KiB.
const RESPONSE_BYTES_MAX: u64 = 256 << 10;
/// Maximum size of each cache. A full one drops all challenges, or all tokens that are not in use.
const ENTRIES_MAX: usize = 1000;

/// A challenge with its sender, whose address limits where the token server may be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReceivedChallenge {
    pub(crate) challenge: Challenge,
    /// The origin of the response. Its scheme decides whether the token server may use plain HTTP.
    registry: Origin,
    /// Whether the sender is in a public or private network, or on this host.
    zone: Zone,
}

impl ReceivedChallenge {
    pub(crate) fn of(response: &Response) -> Option<Self> {
        Some(Self {
            challenge: Challenge::select(&response.headers)?,
            registry: response.url.origin.clone(),
            zone: response.zone,
        })
    }

    /// Whether both lead to the same credentials or token server.
    pub(crate) fn is_equivalent(&self, other: &Self) -> bool {
        match (&self.challenge, &other.challenge) {
            (Challenge::Basic, Challenge::Basic) => true,
            (Challenge::Bearer(ours), Challenge::Bearer(theirs)) => {
                ours.realm == theirs.realm && ours.service == theirs.service
            }
            _ => false,
        }
    }
}

/// The value of an `Authorization` header.
pub(crate) struct Authorization {
    pub(crate) header: HeaderValue,
    /// False if the header comes from the cache, and so may be outdated.
    pub(crate) is_new: bool,
}

/// Tokens are only shared between requests with equal credentials and rights.
#[derive(PartialEq, Eq, Hash)]
struct CacheKey {
    registry: Origin,
    realm: String,
    service: Option<String>,
    credentials: Option<Digest>,
    scopes: Vec<String>,
}

struct Token {
    header: HeaderValue,
    renew_at: Instant,
}

/// The lock is held while the token is fetched, so that concurrent requests fetch it only once.
type SharedToken = Arc<tokio::sync::Mutex<Option<Token>>>;

#[derive(Default)]
pub(crate) struct Tokens {
    /// By registry and first component of the repository: some registries have a token server for
    /// each project.
    challenges: Mutex<HashMap<(Origin, String), ReceivedChallenge>>,
    tokens: Mutex<HashMap<CacheKey, SharedToken>>,
}

impl Tokens {
    /// The last challenge for this registry and project, so that a request can skip the 401.
    pub(crate) fn challenge(&self, host: &Host, access: &Access) -> Option<ReceivedChallenge> {
        let challenges = self.challenges.lock();
        challenges.get(&challenge_key(host, access)).cloned()
    }

    pub(crate) fn remember(&self, host: &Host, access: &Access, received: ReceivedChallenge) {
        let mut challenges = self.challenges.lock();
        if challenges.len() >= ENTRIES_MAX {
            challenges.clear();
        }
        challenges.insert(challenge_key(host, access), received);
    }

    /// The `Authorization` for a challenge, or `None` if there is no password to try for `Basic`.
    /// `refused` is a header that the registry has just refused; it is not taken from the cache.
    pub(crate) async fn authorize(
        &self,
        transport: &Arc<Transport>,
        host: &Host,
        access: &Access,
        received: &ReceivedChallenge,
        refused: Option<&HeaderValue>,
    ) -> Result<Option<Authorization>, Error> {
        let credentials = access.credentials_for(host);
        let bearer = match &received.challenge {
            Challenge::Bearer(bearer) => bearer,
            Challenge::Basic => {
                return Ok(basic_auth(credentials).filter(|basic| Some(&basic.header) != refused));
            }
        };
        let scopes = access.scopes(host, &bearer.scope);
        let key = CacheKey {
            registry: host.url.origin.clone(),
            realm: bearer.realm.clone(),
            service: bearer.service.clone(),
            credentials: credentials.map(fingerprint),
            scopes: scopes.clone(),
        };
        let shared = self.entry(key);
        let mut cached = shared.lock().await;
        if let Some(token) = &*cached
            && token.renew_at > Instant::now()
            && Some(&token.header) != refused
        {
            return Ok(Some(Authorization { header: token.header.clone(), is_new: false }));
        }
        let exchange = Exchange { host, access, received, bearer, credentials };
        let grant = exchange.fetch_token(transport, &scopes, TokenUse::Request).await?;
        let header = grant.header(host, access)?;
        *cached = Some(Token {
            header: header.clone(),
            renew_at: Instant::now() + grant.lifetime().mul_f64(RENEWAL_FRACTION),
        });
        Ok(Some(Authorization { header, is_new: true }))
    }

    fn entry(&self, key: CacheKey) -> SharedToken {
        let mut tokens = self.tokens.lock();
        if tokens.len() >= ENTRIES_MAX {
            // An entry with another `Arc` stays, because a request is using or fetching its token.
            tokens.retain(|_, token| Arc::strong_count(token) > 1);
        }
        tokens.entry(key).or_default().clone()
    }
}

fn challenge_key(host: &Host, access: &Access) -> (Origin, String) {
    let project = access.repository.split('/').next().unwrap_or_default();
    (host.url.origin.clone(), project.to_owned())
}

/// Identifies credentials without keeping them. Each part is hashed alone to keep them apart.
fn fingerprint(credentials: &Credentials) -> Digest {
    let (kind, secret) = match credentials {
        Credentials::Password { password, .. } => ("password", password),
        Credentials::IdentityToken { token, .. } => ("identity", token),
        Credentials::RegistryToken(token) => ("registry", token),
    };
    let parts = [kind, credentials.username(), secret].map(|part| Digest::of(part.as_bytes()));
    Digest::of(format!("{parts:?}").as_bytes())
}

/// The header for a password. Identity tokens are never sent as passwords.
pub(crate) fn basic_auth(credentials: Option<&Credentials>) -> Option<Authorization> {
    let Some(Credentials::Password { username, password }) = credentials else { return None };
    let encoded = BASE64_STANDARD.encode(format!("{username}:{password}"));
    Some(Authorization { header: secret_header(&format!("Basic {encoded}"))?, is_new: true })
}

/// The header for a token that the user has supplied, and that the registry accepts directly.
pub(crate) fn registry_token(credentials: Option<&Credentials>) -> Option<Authorization> {
    let Some(Credentials::RegistryToken(token)) = credentials else { return None };
    Some(Authorization { header: secret_header(&format!("Bearer {token}"))?, is_new: true })
}

/// `None` if headers cannot contain the value. Callers then proceed without credentials.
fn secret_header(value: &str) -> Option<HeaderValue> {
    let mut header: HeaderValue = value.parse().ok()?;
    header.set_sensitive(true);
    Some(header)
}

/// The reason for a request to a token server.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TokenUse {
    /// Authorizes a request to the registry.
    Request,
    /// Also requests an identity token, which replaces the password.
    Login,
}

/// One request to a token server.
pub(crate) struct Exchange<'a> {
    pub(crate) host: &'a Host,
    pub(crate) access: &'a Access,
    pub(crate) received: &'a ReceivedChallenge,
    pub(crate) bearer: &'a Bearer,
    pub(crate) credentials: Option<&'a Credentials>,
}

impl Exchange<'_> {
    pub(crate) async fn fetch_token(
        &self,
        transport: &Arc<Transport>,
        scopes: &[String],
        token_use: TokenUse,
    ) -> Result<Grant, Error> {
        let host = self.host;
        let access = self.access;
        let invalid = |reason: String| access.invalid(host, reason);
        let realm =
            token_server_url(&self.bearer.realm, &self.received.registry).map_err(invalid)?;
        // Another host gets no client certificate, and may not be more internal than the registry.
        let rules = if realm.origin.host == host.url.origin.host {
            host.rules.clone()
        } else {
            host.rules.for_referred_server(self.received.zone)
        };
        let request = self.request(realm, scopes, token_use);
        let server = format!("{} (token server {})", host.url.origin, request.url.origin);
        let unreachable = |failure: Failure| access.unreachable(&server, failure);
        let response = transport.send(&request, &rules).await.map_err(unreachable)?;
        let status = response.status;
        // A response above the size limit counts as empty.
        let content =
            response.read(RESPONSE_BYTES_MAX).await.map_err(unreachable)?.unwrap_or_default();
        if status.is_success() {
            let grant = serde_json::from_slice(&content);
            return grant.map_err(|_| invalid("the token server sent no token".to_owned()));
        }
        let reason = explain(status, &content);
        Err(match status {
            // OAuth 2 reports an invalid refresh token with status 400.
            StatusCode::UNAUTHORIZED | StatusCode::BAD_REQUEST if self.credentials.is_some() => {
                Error::InvalidCredentials {
                    subject: access.subject.clone(),
                    registry: host.url.origin.to_string(),
                    reason,
                }
            }
            // Some registries use 403 for repositories that the user must not see.
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                access.status_error(&server, status, reason)
            }
            status => access.unexpected(&server, status, reason),
        })
    }

    fn request(&self, realm: Url, scopes: &[String], token_use: TokenUse) -> Request {
        let mut parameters = Vec::new();
        parameters.extend(self.bearer.service.as_deref().map(|service| ("service", service)));
        parameters.push(("client_id", CLIENT_ID));
        // An identity token is an OAuth 2 refresh token, which is exchanged in a POST request.
        if let Some(token) = self.credentials.and_then(Credentials::identity_token) {
            let scopes = scopes.join(" ");
            parameters.extend([("grant_type", "refresh_token"), ("refresh_token", token)]);
            if !scopes.is_empty() {
                parameters.push(("scope", &scopes));
            }
            let mut request = Request::new(Method::POST, realm);
            let form = HeaderValue::from_static("application/x-www-form-urlencoded");
            request.headers.insert(CONTENT_TYPE, form);
            request.content = Content::Bytes(encode_query(&parameters).into());
            return request;
        }
        parameters.extend(scopes.iter().map(|scope| ("scope", scope.as_str())));
        if let Some(credentials) = self.credentials {
            parameters.push(("account", credentials.username()));
        }
        if token_use == TokenUse::Login {
            // This requests an identity token.
            parameters.push(("offline_token", "true"));
        }
        let mut request = Request::new(Method::GET, realm.with_query(&encode_query(&parameters)));
        if let Some(basic) = basic_auth(self.credentials) {
            request.headers.insert(AUTHORIZATION, basic.header);
        }
        request
    }
}

/// The token server that a registry names. Plain HTTP is only allowed on the registry's own host,
/// and only if the registry uses it too.
fn token_server_url(realm: &str, registry: &Origin) -> Result<Url, String> {
    let base = Url { origin: registry.clone(), path: "/".to_owned() };
    let shown = oci::printable(realm.as_bytes());
    let absolute_url = if realm.contains("://") { base.join(realm) } else { None };
    let url = absolute_url.ok_or_else(|| format!("the token server `{shown}` has no valid URL"))?;
    let is_own_host = url.origin.host == registry.host;
    let may_be_plain = !registry.https && is_own_host;
    if url.origin.https || may_be_plain {
        Ok(url)
    } else {
        Err(format!("it wants credentials sent to {shown}, which does not use HTTPS"))
    }
}

/// The response of a token server.
#[derive(Deserialize)]
pub(crate) struct Grant {
    token: Option<String>,
    /// The OAuth 2 name of `token`. Servers send either or both.
    access_token: Option<String>,
    /// In seconds.
    expires_in: Option<f64>,
    /// An identity token, after a login.
    pub(crate) refresh_token: Option<String>,
}

impl Grant {
    pub(crate) fn header(&self, host: &Host, access: &Access) -> Result<HeaderValue, Error> {
        let mut tokens = [&self.token, &self.access_token].into_iter().flatten();
        let token = tokens.find(|token| !token.is_empty());
        let header = token.and_then(|token| secret_header(&format!("Bearer {token}")));
        let missing = || access.invalid(host, "the token server sent no token".to_owned());
        header.ok_or_else(missing)
    }

    fn lifetime(&self) -> Duration {
        let seconds = self.expires_in.filter(|seconds| *seconds > 0.0);
        let lifetime = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
        lifetime.unwrap_or(LIFETIME_DEFAULT).min(LIFETIME_MAX)
    }
}

#[cfg(test)]
mod tests;
