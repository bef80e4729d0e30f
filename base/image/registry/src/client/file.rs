//! Requests to web servers that are no registries: downloads for builds, and webhooks.

use bytes::Bytes;
use http::header::{AUTHORIZATION, HeaderValue, LAST_MODIFIED};
use http::{Method, StatusCode};

use super::Client;
use super::body::Content;
use super::connect::{PlainHttp, Rules, Zone};
use super::failure::{Failure, Kind};
use super::session::{REDIRECTS_MAX, redirect_target};
use super::transport::{Request, Response};
use super::url::Url;

/// A failed request for a file. The reason does not contain the URL.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// The server, or one that it redirects to, has an address that the request must not reach.
    #[error("{0}")]
    InternalAddress(String),
    #[error("{0}")]
    Other(String),
}

impl From<Failure> for FileError {
    fn from(failure: Failure) -> Self {
        if failure.kind == Kind::InternalAddress {
            Self::InternalAddress(failure.text)
        } else {
            Self::Other(failure.text)
        }
    }
}

/// A file whose content has not been read yet.
pub struct RemoteFile(Response);

impl RemoteFile {
    #[must_use]
    pub fn last_modified(&self) -> Option<&str> {
        self.0.header(LAST_MODIFIED)
    }

    /// The next part of the content, or `None` at its end.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, String> {
        self.0.chunk().await.map_err(|failure| failure.text)
    }
}

impl Client {
    /// Sends a request to any address, and returns the status. It follows no redirect.
    pub async fn status_of(&self, request: http::Request<Bytes>) -> Result<StatusCode, FileError> {
        let (head, body) = request.into_parts();
        let url = Url::parse(&head.uri.to_string())
            .ok_or_else(|| FileError::Other("the URL is invalid".to_owned()))?;
        let content = if body.is_empty() { Content::Empty } else { Content::Bytes(body) };
        let request = Request { headers: head.headers, content, ..Request::new(head.method, url) };
        let rules = self.web_rules(Zone::Host);
        let response = Box::pin(self.inner.session.transport.send(&request, &rules)).await?;
        Ok(response.status)
    }

    fn web_rules(&self, closest_allowed: Zone) -> Rules {
        Rules {
            tls: self.inner.session.transport.connector.system_tls.clone(),
            // URLs with `http` work. This only forbids falling back or redirecting from HTTPS.
            plain_http: PlainHttp::Never,
            closest_allowed,
            timeout: self.inner.options.timeouts.connect,
            pause_max: self.pause_max,
        }
    }

    /// Requests a file, and follows redirects. Only the origin of `url` receives `authorization`.
    /// Loopback and link-local addresses, where clouds serve credentials, are refused unless
    /// `allows_local_addresses` is set.
    pub async fn file(
        &self,
        url: &str,
        authorization: Option<&str>,
        allows_local_addresses: bool,
    ) -> Result<RemoteFile, FileError> {
        let failed = |reason: &str| FileError::Other(reason.to_owned());
        let first_url = Url::parse(url).ok_or_else(|| failed("the URL is invalid"))?;
        let authorization = authorization
            .map(HeaderValue::from_str)
            .transpose()
            .map_err(|_| failed("the authorization is not a valid header"))?;
        let transport = &self.inner.session.transport;
        let mut rules =
            self.web_rules(if allows_local_addresses { Zone::Host } else { Zone::Private });
        let mut next_url = first_url.clone();
        for _ in 0..=REDIRECTS_MAX {
            let mut request = Request::new(Method::GET, next_url);
            if request.url.origin == first_url.origin {
                let header = authorization.clone().map(|value| (AUTHORIZATION, value));
                request.headers.extend(header);
            }
            // Boxing the large future keeps the futures of all callers small.
            let response = Box::pin(transport.send(&request, &rules)).await?;
            next_url = match redirect_target(&Method::GET, &response, PlainHttp::Never) {
                Some(target) => target.map_err(FileError::Other)?,
                None if response.status.is_success() => return Ok(RemoteFile(response)),
                None => {
                    let status = response.status.as_u16();
                    return Err(FileError::Other(format!("invalid response status {status}")));
                }
            };
            rules.closest_allowed = response.zone.redirect_limit();
            response.discard().await;
        }
        Err(failed("the server redirects too often"))
    }
}
