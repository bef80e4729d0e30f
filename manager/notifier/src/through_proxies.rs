//! Reaches receivers through the HTTP proxies of the daemon's environment.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use acme::Internet;
use bytes::Bytes;
use http::{Request, Response};

/// Sends requests as pulls and `backup setup --ping` do, so that `HTTPS_PROXY` applies. Its
/// responses only have a status.
pub struct ThroughProxies(pub registry::Client);

#[boxed::future]
impl Internet for ThroughProxies {
    async fn request(
        &self,
        request: Request<Bytes>,
        _: Option<String>,
    ) -> io::Result<Response<Bytes>> {
        let mut response = Response::default();
        *response.status_mut() = self.0.status_of(request).await.map_err(io::Error::other)?;
        Ok(response)
    }

    async fn resolve(&self, host: String) -> BTreeSet<IpAddr> {
        acme::HostInternet.resolve(host).await
    }
}
