//! Manifests, configurations and the existence of blobs.

use std::collections::VecDeque;

use http::header::{ACCEPT, CONTENT_TYPE, HeaderValue};
use http::{Method, StatusCode};
use oci::Digest;
use oci::manifest::{Descriptor, Kind};
use parking_lot::Mutex;
use types::image::Reference;

use super::Client;
use super::access::Access;
use super::hosts::{Host, Purpose};
use super::transport::{Request, Response};
use super::url::Url;
use crate::{Credentials, Error};

/// The `Accept` header for manifests. Registries convert or hide formats that it omits.
const ACCEPTED_TYPES: &str = "application/vnd.oci.image.index.v1+json, \
     application/vnd.docker.distribution.manifest.list.v2+json, \
     application/vnd.oci.image.manifest.v1+json, \
     application/vnd.docker.distribution.manifest.v2+json";
/// Prefix of the media types of Docker's obsolete manifest format, schema 1.
const SCHEMA_1: &str = "application/vnd.docker.distribution.manifest.v1+";
/// A manifest has at most the size that the specification recommends.
const MANIFEST_LIMIT: Limit = Limit { what: "the manifest", bytes: 4 << 20 };
/// Maximum size of a blob that is read into memory, such as an image configuration.
const DOCUMENT_BYTES_MAX: u64 = 8 << 20;
/// Maximum number of remembered documents, and the maximum size of each.
const REMEMBERED_MAX: usize = 512;
const REMEMBERED_BYTES_MAX: usize = 64 << 10;

/// The documents that were downloaded last, newest first. Each key includes the repository, or any
/// registry could claim a private image by naming its digest.
pub(super) type Remembered = Mutex<VecDeque<(String, Vec<u8>)>>;

impl Client {
    /// Finds the descriptor (digest, media type, size) of a tag or digest.
    pub async fn resolve(
        &self,
        image: &Reference,
        credentials: Option<&Credentials>,
    ) -> Result<Descriptor, Error> {
        let digest = image.digest().map(str::parse).transpose()?;
        let access = Access::pull(image, credentials);
        // A mirror may be trusted with content, which its digest protects, but not with tags.
        let purpose = if digest.is_some() { Purpose::Pull } else { Purpose::Resolve };
        let tag_or_digest = image.digest().or(image.tag()).unwrap_or("latest");
        let mut servers = self.select_servers(&access, purpose)?;
        loop {
            match self.resolve_at(servers.host(), &access, tag_or_digest, digest).await {
                Ok(descriptor) => return Ok(descriptor),
                Err(error) => servers.retry_or_fail(error).await?,
            }
        }
    }

    /// Gets the verified bytes of a manifest or index of at most 4 MiB.
    pub async fn manifest(
        &self,
        image: &Reference,
        descriptor: &Descriptor,
        credentials: Option<&Credentials>,
    ) -> Result<Vec<u8>, Error> {
        let object = format!("manifests/{}", descriptor.digest);
        let access = Access::pull(image, credentials);
        self.content(&access, &object, descriptor.digest, MANIFEST_LIMIT).await
    }

    /// Gets the verified bytes of a small blob of at most 8 MiB, such as a configuration.
    pub async fn document(
        &self,
        image: &Reference,
        descriptor: &Descriptor,
        credentials: Option<&Credentials>,
    ) -> Result<Vec<u8>, Error> {
        let object = format!("blobs/{}", descriptor.digest);
        let access = Access::pull(image, credentials);
        let limit =
            Limit { what: "the configuration", bytes: descriptor.size.min(DOCUMENT_BYTES_MAX) };
        self.content(&access, &object, descriptor.digest, limit).await
    }

    pub(super) async fn has_blob_at(
        &self,
        host: &Host,
        access: &Access,
        digest: Digest,
    ) -> Result<bool, Error> {
        let url = host.object_url(&access.repository, &format!("blobs/{digest}"));
        let request = Request::new(Method::HEAD, url);
        let response = self.send(host, access, &request).await?;
        if response.status == StatusCode::NOT_FOUND {
            return Ok(false);
        }
        access.require_success(host, response).await?;
        Ok(true)
    }

    async fn resolve_at(
        &self,
        host: &Host,
        access: &Access,
        tag_or_digest: &str,
        expected: Option<Digest>,
    ) -> Result<Descriptor, Error> {
        let url = host.object_url(&access.repository, &format!("manifests/{tag_or_digest}"));
        let response = self.send(host, access, &manifest_request(Method::HEAD, &url)).await?;
        if let Some(descriptor) = descriptor_in_headers(&response, expected) {
            return Ok(descriptor);
        }
        let status = response.status;
        let is_server_fault = status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED;
        // GET would fail in the same way. With these statuses, `require_success` returns the error.
        if status == StatusCode::UNAUTHORIZED || is_server_fault {
            access.require_success(host, response).await?;
        }
        // Some registries refuse HEAD or omit headers, and only GET explains errors.
        let mut request = manifest_request(Method::GET, &url);
        // After status 429, all requests to this host pause, but this one fetches the explanation.
        request.ignores_pause = status == StatusCode::TOO_MANY_REQUESTS;
        let response = self.send(host, access, &request).await?;
        let response = access.require_success(host, response).await?;
        let media_type = specific_media_type(&response);
        let content = read_limited(host, access, response, MANIFEST_LIMIT).await?;
        let actual = Digest::of(&content);
        if let Some(expected) = expected {
            check_digest(host, access, expected, actual)?;
        }
        if media_type.starts_with(SCHEMA_1) {
            let reason = "the image has the obsolete format `schema 1`: push it again with a \
                          current version of Docker";
            return Err(access.invalid(host, reason.to_owned()));
        }
        if serde_json::from_slice::<serde::de::IgnoredAny>(&content).is_err() {
            let reason = "it is not a manifest, but maybe a web page of a proxy";
            return Err(access.invalid(host, reason.to_owned()));
        }
        Ok(Descriptor::new(&media_type, actual, content.len() as u64))
    }

    /// Gets `object`, which is `manifests/DIGEST` or `blobs/DIGEST`, from the first mirror that has
    /// it, or else from the registry.
    async fn content(
        &self,
        access: &Access,
        object: &str,
        expected: Digest,
        limit: Limit,
    ) -> Result<Vec<u8>, Error> {
        let key = format!("{}/{}/{object}", access.registry, access.repository);
        if let Some(remembered) = &self.remembered
            && let Some(entry) = remembered.lock().iter().find(|entry| entry.0 == key)
        {
            return Ok(entry.1.clone());
        }
        let mut servers = self.select_servers(access, Purpose::Pull)?;
        let content = loop {
            match self.content_at(servers.host(), access, object, expected, limit).await {
                Ok(content) => break content,
                Err(error) => servers.retry_or_fail(error).await?,
            }
        };
        if let Some(shared) = &self.remembered
            && content.len() <= REMEMBERED_BYTES_MAX
        {
            let mut remembered = shared.lock();
            remembered.push_front((key, content.clone()));
            remembered.truncate(REMEMBERED_MAX);
        }
        Ok(content)
    }

    async fn content_at(
        &self,
        host: &Host,
        access: &Access,
        object: &str,
        expected: Digest,
        limit: Limit,
    ) -> Result<Vec<u8>, Error> {
        let url = host.object_url(&access.repository, object);
        let request = if object.starts_with("manifests/") {
            manifest_request(Method::GET, &url)
        } else {
            Request { is_blob: true, ..Request::new(Method::GET, url) }
        };
        let response = self.send(host, access, &request).await?;
        let response = access.require_success(host, response).await?;
        let content = read_limited(host, access, response, limit).await?;
        check_digest(host, access, expected, Digest::of(&content))?;
        Ok(content)
    }
}

/// The allowed size of a response, and the name of its content in errors.
#[derive(Clone, Copy)]
struct Limit {
    what: &'static str,
    bytes: u64,
}

fn manifest_request(method: Method, url: &Url) -> Request {
    let mut request = Request::new(method, url.clone());
    request.headers.insert(ACCEPT, HeaderValue::from_static(ACCEPTED_TYPES));
    request
}

async fn read_limited(
    host: &Host,
    access: &Access,
    response: Response,
    limit: Limit,
) -> Result<Vec<u8>, Error> {
    let server = response.url.origin.to_string();
    let content =
        response.read(limit.bytes).await.map_err(|failure| access.unreachable(&server, failure))?;
    content.ok_or_else(|| Error::TooLarge {
        what: limit.what,
        subject: access.subject.clone(),
        registry: host.url.origin.to_string(),
        limit: limit.bytes,
    })
}

fn check_digest(
    host: &Host,
    access: &Access,
    expected: Digest,
    actual: Digest,
) -> Result<(), Error> {
    if expected == actual {
        return Ok(());
    }
    Err(Error::WrongContent {
        subject: access.subject.clone(),
        registry: host.url.origin.to_string(),
        expected,
        actual,
    })
}

/// The descriptor in the headers of a response, if they are complete. `expected` is the requested
/// digest, if any: the header must match it, or may be missing.
fn descriptor_in_headers(response: &Response, expected: Option<Digest>) -> Option<Descriptor> {
    if response.status != StatusCode::OK {
        return None;
    }
    let header = response.header("docker-content-digest");
    let digest = if let Some(text) = header { text.parse().ok()? } else { expected? };
    // No manifest is empty, so the length 0 describes the empty body of the response to HEAD.
    let size = response.content_length().filter(|size| *size > 0)?;
    let media_type = specific_media_type(response);
    let is_manifest = matches!(Kind::of(&media_type), Kind::Manifest | Kind::Index);
    let is_expected = expected.is_none_or(|expected| expected == digest);
    (is_manifest && is_expected).then(|| Descriptor::new(&media_type, digest, size))
}

/// The media type without parameters. Empty for generic types, which do not identify a format.
fn specific_media_type(response: &Response) -> String {
    let header = response.header(CONTENT_TYPE).unwrap_or_default();
    match header.split(';').next().unwrap_or_default().trim() {
        "application/json" | "application/octet-stream" | "text/plain" => String::new(),
        specific => specific.to_owned(),
    }
}
