//! Client for external CAs with the API of CloudFlare's cfssl: JSON over HTTPS, authenticated by
//! the manager's certificate.

use std::time::Duration;

use http::{Request, StatusCode, Uri, header};
use hyper::body::Bytes;
use identity::{CA_NAME, RootBundle, Subject, organizational_unit};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use types::NodeRole;

use crate::Tls;

/// Timeout of a request, including the connection, as in SwarmKit (Docker's swarm mode).
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of a response in bytes, as in SwarmKit. Certificate chains can be long.
const RESPONSE_BYTES_MAX: usize = 256 * 1024;
/// Signing profile for cross-signing a root CA, as in SwarmKit (`ExternalCrossSignProfile`).
const CROSS_SIGN_PROFILE: &str = "CA";
const HTTPS_PORT: u16 = 443;

/// An error of an external CA.
#[derive(Debug, thiserror::Error)]
pub enum ExternalError {
    #[error("invalid external CA URL {url:?}: {why}")]
    Url { url: String, why: String },
    /// The connection failed.
    #[error("external CA {url}")]
    Connect {
        url: String,
        #[source]
        source: crate::tls::Error,
    },
    #[error("external CA {url}: {why}")]
    Request { url: String, why: String },
    /// The CA responded without a certificate. `why` has the HTTP status and its error messages.
    #[error("external CA {url} rejected the request: {why}")]
    Refused { url: String, why: String },
    #[error("external CA {url} did not respond within {} s", REQUEST_TIMEOUT.as_secs())]
    Timeout { url: String },
}

/// The endpoint of an external CA, and the settings for requests to it.
#[derive(Clone, Debug)]
pub struct ExternalCa<'a> {
    /// `https://host[:port]/path`.
    pub url: &'a str,
    /// Name of the CA's settings for signing. Empty means its default, as in cfssl's API.
    pub profile: &'a str,
    /// Trusted root CAs for its TLS certificate.
    pub roots: RootBundle,
}

#[derive(Serialize)]
struct SignRequest<'a> {
    certificate_request: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    profile: &'a str,
    /// The DNS names that the certificate must contain.
    hosts: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    subject: Option<RequestedSubject>,
}

#[derive(Serialize)]
struct RequestedSubject {
    #[serde(rename = "CN")]
    common_name: String,
    names: Vec<RequestedName>,
}

#[derive(Serialize)]
struct RequestedName {
    #[serde(rename = "O")]
    organization: String,
    #[serde(rename = "OU")]
    unit: &'static str,
}

#[derive(Deserialize)]
struct SignResponse {
    success: bool,
    result: Option<ResponseResult>,
    errors: Option<Vec<ResponseError>>,
}

#[derive(Deserialize)]
struct ResponseResult {
    certificate: String,
}

#[derive(Deserialize)]
struct ResponseError {
    message: String,
}

impl ExternalCa<'_> {
    /// Requests a node certificate and returns it as PEM. The caller must verify it.
    pub async fn sign(
        &self,
        tls: &Tls,
        csr_pem: &str,
        subject: &Subject,
    ) -> Result<String, ExternalError> {
        // Peers verify the role and the node ID as DNS names. The cluster's own root CA also gives
        // managers its name, as SwarmKit does.
        let unit = organizational_unit(subject.role);
        let node_id = subject.node_id.to_string();
        let mut hosts = vec![unit.to_owned(), node_id.clone()];
        if subject.role == NodeRole::Manager {
            hosts.push(CA_NAME.to_owned());
        }
        let sign_request = SignRequest {
            certificate_request: csr_pem,
            profile: self.profile,
            hosts,
            subject: Some(RequestedSubject {
                common_name: node_id,
                names: vec![RequestedName { organization: subject.cluster_id.to_string(), unit }],
            }),
        };
        self.with_timeout(self.post(tls, &sign_request)).await
    }

    /// Requests that this CA signs the key of another root CA, so that nodes that trust this one
    /// accept the certificates of both. `csr_pem` is the signing request of the other root CA.
    pub async fn cross_sign(&self, tls: &Tls, csr_pem: &str) -> Result<String, ExternalError> {
        let sign_request = SignRequest {
            certificate_request: csr_pem,
            profile: CROSS_SIGN_PROFILE,
            hosts: vec![],
            subject: None,
        };
        self.with_timeout(self.post(tls, &sign_request)).await
    }

    /// Checks that the CA is reachable and has a trusted certificate.
    pub async fn check_reachable(&self, tls: &Tls) -> Result<(), ExternalError> {
        let uri = address(self.url)?;
        self.with_timeout(self.connect(tls, &uri)).await.map(drop)
    }

    async fn with_timeout<T>(
        &self,
        request: impl Future<Output = Result<T, ExternalError>>,
    ) -> Result<T, ExternalError> {
        let timed_out = |_| ExternalError::Timeout { url: self.url.to_owned() };
        timeout(REQUEST_TIMEOUT, request).await.map_err(timed_out)?
    }

    async fn connect(
        &self,
        tls: &Tls,
        uri: &Uri,
    ) -> Result<tokio_rustls::client::TlsStream<tokio::net::TcpStream>, ExternalError> {
        let host = uri.host().expect("`address` has checked the host");
        let port = uri.port_u16().unwrap_or(HTTPS_PORT);
        tls.connect_https(host, port, &self.roots)
            .await
            .map_err(|source| ExternalError::Connect { url: self.url.to_owned(), source })
    }

    /// Sends a request on a new connection, and returns the certificate in the response.
    async fn post(
        &self,
        tls: &Tls,
        sign_request: &SignRequest<'_>,
    ) -> Result<String, ExternalError> {
        let uri = address(self.url)?;
        let stream = self.connect(tls, &uri).await?;
        let json = serde_json::to_vec(sign_request).map_err(|error| self.failed(error))?;
        let request = post_request(uri, json).map_err(|error| self.failed(error))?;
        let response = http_once::send(Box::new(stream), request, RESPONSE_BYTES_MAX)
            .await
            .map_err(|error| self.failed(error))?;
        parse_certificate(response.status(), response.body())
            .map_err(|why| ExternalError::Refused { url: self.url.to_owned(), why })
    }

    fn failed(&self, error: impl std::fmt::Display) -> ExternalError {
        ExternalError::Request { url: self.url.to_owned(), why: error.to_string() }
    }
}

fn post_request(uri: Uri, json: Vec<u8>) -> http::Result<Request<Bytes>> {
    Request::post(uri)
        .header(header::CONTENT_TYPE, "application/json")
        .header(header::CONNECTION, "close")
        .body(json.into())
}

/// The certificate in a response, or else the HTTP status with the reason.
fn parse_certificate(status: StatusCode, body: &[u8]) -> Result<String, String> {
    let response: SignResponse = serde_json::from_slice(body)
        .map_err(|error| format!("{status}, invalid response: {error}"))?;
    match response.result {
        Some(result) if response.success => Ok(result.certificate),
        Some(_) | None => {
            let errors = response.errors.into_iter().flatten();
            let messages: Vec<_> = errors.map(|error| error.message).collect();
            Err(format!("{status}: {}", messages.join(", ")))
        }
    }
}

/// Parses the URL of an external CA.
pub fn address(url: &str) -> Result<Uri, ExternalError> {
    let invalid_url = |why: String| ExternalError::Url { url: url.to_owned(), why };
    let uri = url.parse::<Uri>().map_err(|error| invalid_url(error.to_string()))?;
    if uri.scheme_str() != Some("https") || uri.host().is_none_or(str::is_empty) {
        return Err(invalid_url("expected https://HOST[:PORT]/PATH".to_owned()));
    }
    Ok(uri)
}

#[cfg(test)]
mod tests {
    use super::{StatusCode, parse_certificate};

    #[test]
    fn responses_are_read() {
        let invalid = "200 OK, invalid response: expected value at line 1 column 1";
        for (body, expected) in [
            (
                r#"{"success":true,"result":{"certificate":"pem"},"errors":[],"messages":[]}"#,
                Ok("pem"),
            ),
            (r#"{"success":true,"result":{"certificate":"pem"},"errors":null}"#, Ok("pem")),
            (
                r#"{"success":false,"result":null,"errors":[{"code":1,"message":"no"}]}"#,
                Err("200 OK: no"),
            ),
            ("<html>", Err(invalid)),
        ] {
            let found = parse_certificate(StatusCode::OK, body.as_bytes());
            assert_eq!(found.as_deref().map_err(String::as_str), expected);
        }
    }
}
