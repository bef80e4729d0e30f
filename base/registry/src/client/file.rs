//! Downloads of files from web servers, for builds.

use bytes::Bytes;
use http::Method;
use http::header::{AUTHORIZATION, HeaderValue, LAST_MODIFIED};

use super::Client;
use super::connect::{PlainHttp, Rules, Zone};
use super::session::{REDIRECTS_MAX, redirect};
use super::transport::{Request, Response};
use super::url::Url;

/// A file whose content has not been read yet.
pub struct RemoteFile(Response);

impl RemoteFile {
    /// The header `Last-Modified`.
    #[must_use]
    pub fn last_modified(&self) -> Option<&str> {
        self.0.header(LAST_MODIFIED)
    }

    /// The next part of the content.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, String> {
        self.0.chunk().await.map_err(|failure| failure.text)
    }
}

impl Client {
    /// Requests a file, and follows redirects. Only the first server receives `authorization`. Loopback and
    /// link-local addresses, where clouds serve credentials, need `allows_host`.
    ///
    /// # Errors
    /// The reason, which does not contain the URL.
    pub async fn file(
        &self,
        url: &str,
        authorization: Option<&str>,
        allows_host: bool,
    ) -> Result<RemoteFile, String> {
        let first = Url::parse(url).ok_or("the URL is invalid")?;
        let authorization = authorization.map(HeaderValue::from_str).transpose();
        let authorization = authorization.map_err(|_| "the authorization is not a valid header")?;
        let transport = &self.inner.session.transport;
        let mut rules = Rules {
            tls: transport.connector.system_tls.clone(),
            plain_http: PlainHttp::Never,
            closest: if allows_host {
                Zone::Host
            } else {
                Zone::Private
            },
            timeout: self.inner.options.timeouts.connect,
            pause_max: self.pause_max,
        };
        let mut url = first.clone();
        for _ in 0..=REDIRECTS_MAX {
            let mut request = Request::new(Method::GET, url);
            if request.url.origin == first.origin {
                let header = authorization.clone().map(|value| (AUTHORIZATION, value));
                request.headers.extend(header);
            }
            let response = Box::pin(transport.send(&request, &rules)).await;
            let response = response.map_err(|failure| failure.text)?;
            let Some(next) = redirect(&Method::GET, &response, false) else {
                return if response.status.is_success() {
                    Ok(RemoteFile(response))
                } else {
                    Err(format!(
                        "invalid response status {}",
                        response.status.as_u16()
                    ))
                };
            };
            url = next?;
            rules.closest = response.zone.max(Zone::Private);
            response.discard().await;
        }
        Err("the server redirects too often".to_owned())
    }
}
