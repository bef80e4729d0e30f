//! Requests as the registry received them.

use std::net::SocketAddr;

use http::header::{AUTHORIZATION, COOKIE};
use http::request::Parts;
use http::{HeaderMap, Method, StatusCode};

/// The part of the registry that a request addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Endpoint {
    /// `/v2/`.
    Ping,
    Token,
    Manifest,
    Blob,
    Upload,
    Tags,
    Referrers,
    /// A second host to which requests for blobs are redirected. It must never get credentials.
    Storage,
    Other,
}

/// The listener that has received a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Host {
    Registry,
    Storage,
}

#[derive(Clone, Debug)]
pub struct Request {
    pub endpoint: Endpoint,
    pub method: Method,
    /// The path with the query.
    pub path: String,
    /// The repository in the path; empty if the endpoint has none.
    pub repository: String,
    /// The tag, digest or upload ID in the path; empty if the endpoint has none.
    pub reference: String,
    pub headers: HeaderMap,
    /// Address of the client, which identifies the connection.
    pub client: SocketAddr,
    pub status: Option<StatusCode>,
}

impl Request {
    pub(crate) fn new(parts: &Parts, client: SocketAddr, host: Host) -> Self {
        let path = parts.uri.path();
        let (endpoint, repository, reference) = if host == Host::Storage {
            (Endpoint::Storage, "", path.trim_start_matches('/'))
        } else {
            parse_path(path)
        };
        Self {
            endpoint,
            method: parts.method.clone(),
            path: parts.uri.to_string(),
            repository: repository.to_owned(),
            reference: reference.to_owned(),
            headers: parts.headers.clone(),
            client,
            status: None,
        }
    }

    /// The value of a query parameter, unless it is missing or empty.
    pub fn query(&self, name: &str) -> Option<String> {
        let value = parameter(&self.parameters(), name).to_owned();
        (!value.is_empty()).then_some(value)
    }

    pub fn parameters(&self) -> Vec<(String, String)> {
        let query = self.path.split_once('?').map_or("", |(_, query)| query);
        form_urlencoded::parse(query.as_bytes()).into_owned().collect()
    }

    /// The value of a header; empty if it is missing or not ASCII.
    pub fn header(&self, name: &str) -> &str {
        let value = self.headers.get(name).and_then(|value| value.to_str().ok());
        value.unwrap_or_default()
    }

    pub fn has_credentials(&self) -> bool {
        self.headers.contains_key(AUTHORIZATION) || self.headers.contains_key(COOKIE)
    }
}

/// The value of the first parameter with this name, or an empty text.
pub(crate) fn parameter<'a>(parameters: &'a [(String, String)], name: &str) -> &'a str {
    let found = parameters.iter().find(|(key, _)| key == name);
    found.map_or("", |(_, value)| value.as_str())
}

/// Splits a path into endpoint, repository and reference. Parts that it lacks are empty.
fn parse_path(path: &str) -> (Endpoint, &str, &str) {
    match path {
        "/token" => return (Endpoint::Token, "", ""),
        "/v2" | "/v2/" => return (Endpoint::Ping, "", ""),
        _ => {}
    }
    let Some(rest) = path.strip_prefix("/v2/") else { return (Endpoint::Other, "", "") };
    let separators = [
        ("/blobs/uploads/", Endpoint::Upload),
        ("/blobs/", Endpoint::Blob),
        ("/manifests/", Endpoint::Manifest),
        ("/tags/", Endpoint::Tags),
        ("/referrers/", Endpoint::Referrers),
    ];
    separators
        .into_iter()
        .find_map(|(separator, endpoint)| {
            let (repository, reference) = rest.rsplit_once(separator)?;
            Some((endpoint, repository, reference))
        })
        .unwrap_or((Endpoint::Other, "", ""))
}
