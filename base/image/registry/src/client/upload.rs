//! Uploads of blobs and manifests.
//!
//! A blob is only sent if the repository lacks it and cannot mount it, that is, share it with
//! another repository. After a temporary error, the whole sequence starts again:
//!
//! ```text
//! HEAD blobs/DIGEST                         200: present, done
//! POST blobs/uploads/?mount=DIGEST&from=R   201: mounted, done; 202: an upload at Location
//! PUT  LOCATION?digest=DIGEST, the content  201: sent
//! ```

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderValue, LOCATION};
use http::{Method, StatusCode};
use oci::Digest;
use oci::manifest::Descriptor;
use tokio::sync::watch;
use types::image::Reference;

use super::Client;
use super::access::Access;
use super::body::{Content, FileContent};
use super::connect::PlainHttp;
use super::failure::Failure;
use super::hosts::{Host, Purpose};
use super::session::{is_registry, resolve_location};
use super::transport::{Request, Response};
use super::url::{Url, encode_query};
use crate::{Credentials, Error};

/// How a blob got into the repository.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Uploaded {
    /// The repository already had it.
    Present,
    /// The registry took it from another repository.
    Mounted,
    Sent,
}

/// Receives the number of bytes that have been sent.
type Progress<'a> = &'a (dyn Fn(u64) + Send + Sync);

impl Client {
    /// Uploads a blob from a file. Skips it if it is present, and mounts it from another repository
    /// of the same registry if possible. `progress` receives the number of sent bytes, which starts
    /// again at 0 after an interruption. Fails if the file is not the described blob.
    pub async fn upload(
        &self,
        image: &Reference,
        descriptor: &Descriptor,
        file: &Path,
        mount_from: Option<&Reference>,
        credentials: Option<&Credentials>,
        progress: &(dyn Fn(u64) + Send + Sync),
    ) -> Result<Uploaded, Error> {
        let mut access = Access::push(image, credentials);
        access.mount_from = mount_from
            .filter(|from| from.domain() == image.domain() && !from.is_same_repository(image))
            .map(|from| from.path().to_owned());
        let content = FileContent {
            path: file.to_owned(),
            size: descriptor.size,
            digest: descriptor.digest,
            sent: Arc::new(watch::Sender::new(0)),
        };
        check_file_size(&content).await?;
        let mut servers = self.select_servers(&access, Purpose::RegistryOnly)?;
        loop {
            match self.upload_to(servers.host(), &access, &content, progress).await {
                Ok(uploaded) => return Ok(uploaded),
                Err(error) => servers.retry_or_fail(error).await?,
            }
        }
    }

    /// Mounts a blob from the repository `from` of the same registry, unless it is present. Returns
    /// false if the registry wants an upload instead.
    pub async fn mount(
        &self,
        image: &Reference,
        digest: Digest,
        from: &Reference,
        credentials: Option<&Credentials>,
    ) -> Result<bool, Error> {
        let mut access = Access::push(image, credentials);
        access.mount_from = Some(from.path().to_owned());
        let mut servers = self.select_servers(&access, Purpose::RegistryOnly)?;
        loop {
            let host = servers.host();
            let attempt = async {
                if self.has_blob_at(host, &access, digest).await? {
                    return Ok(true);
                }
                let response = self.request_mount(host, &access, digest, from.path()).await?;
                let response = access.require_success(host, response).await?;
                Ok::<bool, Error>(response.status == StatusCode::CREATED)
            };
            match attempt.await {
                Ok(is_mounted) => return Ok(is_mounted),
                Err(error) => servers.retry_or_fail(error).await?,
            }
        }
    }

    /// Uploads a *document*, a small blob such as a configuration, unless it is present.
    pub async fn upload_document(
        &self,
        image: &Reference,
        bytes: &[u8],
        credentials: Option<&Credentials>,
    ) -> Result<(), Error> {
        let access = Access::push(image, credentials);
        let digest = Digest::of(bytes);
        let mut servers = self.select_servers(&access, Purpose::RegistryOnly)?;
        loop {
            let host = servers.host();
            let attempt = async {
                if self.has_blob_at(host, &access, digest).await? {
                    return Ok(());
                }
                let opening = self.start_upload(host, &access).await?;
                let content = Content::Bytes(Bytes::copy_from_slice(bytes));
                self.send_blob(host, &access, &opening, digest, content).await
            };
            match attempt.await {
                Ok(()) => return Ok(()),
                Err(error) => servers.retry_or_fail(error).await?,
            }
        }
    }

    /// Uploads a manifest or index under the tag or digest of `image`. Its blobs must be there.
    pub async fn put_manifest(
        &self,
        image: &Reference,
        media_type: &str,
        bytes: &[u8],
        credentials: Option<&Credentials>,
    ) -> Result<(), Error> {
        let access = Access::push(image, credentials);
        let tag_or_digest = image.digest().or(image.tag()).unwrap_or("latest");
        let mut servers = self.select_servers(&access, Purpose::RegistryOnly)?;
        let url =
            servers.host().object_url(&access.repository, &format!("manifests/{tag_or_digest}"));
        let mut request = Request::new(Method::PUT, url);
        let invalid = |_| access.invalid(servers.host(), "invalid media type".to_owned());
        let content_type: HeaderValue = media_type.parse().map_err(invalid)?;
        request.headers.insert(CONTENT_TYPE, content_type);
        request.content = Content::Bytes(Bytes::copy_from_slice(bytes));
        let digest = Digest::of(bytes);
        loop {
            match self.put_manifest_at(servers.host(), &access, &request, digest).await {
                Ok(()) => return Ok(()),
                Err(error) => servers.retry_or_fail(error).await?,
            }
        }
    }

    /// Sends a manifest, and checks the stored digest if the registry reports one with SHA-256.
    async fn put_manifest_at(
        &self,
        host: &Host,
        access: &Access,
        request: &Request,
        digest: Digest,
    ) -> Result<(), Error> {
        let response = self.send(host, access, request).await?;
        let response = access.require_success(host, response).await?;
        let stored = response.header("docker-content-digest").map(str::parse);
        match stored {
            Some(Ok(actual)) if actual != digest => Err(Error::WrongContent {
                subject: access.subject.clone(),
                registry: host.url.origin.to_string(),
                expected: digest,
                actual,
            }),
            Some(_) | None => Ok(()),
        }
    }

    async fn upload_to(
        &self,
        host: &Host,
        access: &Access,
        content: &FileContent,
        progress: Progress<'_>,
    ) -> Result<Uploaded, Error> {
        if self.has_blob_at(host, access, content.digest).await? {
            return Ok(Uploaded::Present);
        }
        let mount_response = match &access.mount_from {
            Some(from) => Some(self.request_mount(host, access, content.digest, from).await?),
            None => None,
        };
        let opening = match mount_response {
            Some(response) if response.status == StatusCode::CREATED => {
                return Ok(Uploaded::Mounted);
            }
            // Without the blob or the right to read it, registries start a normal upload.
            Some(response) if response.status == StatusCode::ACCEPTED => response,
            // Any other status is ignored. Dropping that response first frees its connection.
            refused => {
                drop(refused);
                self.start_upload(host, access).await?
            }
        };
        let file = Content::File(content.clone());
        let send = self.send_blob(host, access, &opening, content.digest, file);
        with_progress(send, content, progress).await?;
        Ok(Uploaded::Sent)
    }

    async fn request_mount(
        &self,
        host: &Host,
        access: &Access,
        digest: Digest,
        from: &str,
    ) -> Result<Response, Error> {
        let uploads = host.object_url(&access.repository, "blobs/uploads/");
        let digest = digest.to_string();
        let query = encode_query(&[("mount", &digest), ("from", from)]);
        let request = Request::new(Method::POST, uploads.with_query(&query));
        self.send(host, access, &request).await
    }

    async fn start_upload(&self, host: &Host, access: &Access) -> Result<Response, Error> {
        let uploads = host.object_url(&access.repository, "blobs/uploads/");
        let request = Request::new(Method::POST, uploads);
        let response = self.send(host, access, &request).await?;
        access.require_success(host, response).await
    }

    /// Sends a blob in one request, because several registries do not support chunked uploads.
    /// `opening` is the response that has opened the upload.
    async fn send_blob(
        &self,
        host: &Host,
        access: &Access,
        opening: &Response,
        digest: Digest,
        content: Content,
    ) -> Result<(), Error> {
        let url = upload_url(opening, digest).map_err(|reason| access.invalid(host, reason))?;
        let is_at_registry = is_registry(host, &url.origin);
        let mut request = Request::new(Method::PUT, url);
        let octets = HeaderValue::from_static("application/octet-stream");
        request.headers.insert(CONTENT_TYPE, octets);
        request.content = content;
        let response = if is_at_registry {
            self.send(host, access, &request).await?
        } else {
            // Another server gets no credentials. It may only be on this host if the registry is.
            let rules = host.rules.for_referred_server(opening.zone.redirect_limit());
            let sent = self.inner.session.transport.send(&request, &rules).await;
            sent.map_err(|failure| access.unreachable(&request.url.origin.to_string(), failure))?
        };
        // The registry has lost the upload or its offset. A temporary error starts a new one.
        if matches!(response.status, StatusCode::NOT_FOUND | StatusCode::RANGE_NOT_SATISFIABLE) {
            let lost = Failure::temporary("it has lost the upload");
            return Err(access.unreachable(&host.url.origin.to_string(), lost));
        }
        access.require_success(host, response).await.map(drop)
    }
}

/// Calls `progress` until `send` has finished.
async fn with_progress<T>(
    send: impl Future<Output = T>,
    content: &FileContent,
    progress: Progress<'_>,
) -> T {
    let mut send = std::pin::pin!(send);
    let mut sent = content.sent.subscribe();
    loop {
        tokio::select! {
            result = &mut send => {
                progress(*sent.borrow());
                return result;
            }
            Ok(()) = sent.changed() => progress(*sent.borrow_and_update()),
        }
    }
}

/// Where the blob goes: the `Location` of the response that has opened the upload, with the digest.
fn upload_url(opening: &Response, digest: Digest) -> Result<Url, String> {
    let location =
        opening.header(LOCATION).ok_or_else(|| "it did not say where to upload".to_owned())?;
    let query = encode_query(&[("digest", &digest.to_string())]);
    // `Never` only forbids a step from HTTPS to HTTP, so plain registries still work.
    Ok(resolve_location(&opening.url, location, PlainHttp::Never)?.with_query(&query))
}

async fn check_file_size(content: &FileContent) -> Result<(), Error> {
    let failed = |source| Error::File { path: content.path.clone(), source };
    let metadata = tokio::fs::metadata(&content.path).await.map_err(failed)?;
    if metadata.len() == content.size {
        return Ok(());
    }
    let actual = metadata.len();
    let expected = content.size;
    let message = format!("it has {actual} bytes, but the manifest says {expected}");
    Err(failed(std::io::Error::other(message)))
}
