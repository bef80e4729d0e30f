//! Responses to requests for manifests, blobs and tags.

use bytes::Bytes;
use http::header::{ACCEPT, ACCEPT_RANGES, CONTENT_RANGE, CONTENT_TYPE, LINK, LOCATION};
use http::{Method, StatusCode};
use oci::Digest;
use oci::manifest::OCI_INDEX;
use serde_json::{Value, json};

use crate::content::Repository;
use crate::data::Data;
use crate::layout::items;
use crate::response::{CONTENT_DIGEST, Response};
use crate::{Effect, Endpoint, Request, Settings};

/// One request, with all that determines its response.
pub(crate) struct Exchange<'a> {
    pub(crate) settings: &'a Settings,
    /// URL of the storage, the second host to which blobs are redirected.
    pub(crate) storage_url: &'a str,
    pub(crate) data: &'a mut Data,
    pub(crate) request: &'a Request,
    /// The effects of the injected faults that match the request.
    pub(crate) effects: &'a [Effect],
    pub(crate) body: Bytes,
}

impl Exchange<'_> {
    /// The URL of this host as the client named it.
    pub(crate) fn origin(&self) -> String {
        let scheme = if self.settings.tls.is_some() { "https" } else { "http" };
        format!("{scheme}://{}", self.request.header("host"))
    }

    pub(crate) fn respond(&mut self) -> Response {
        match self.request.endpoint {
            Endpoint::Token => return self.issue_token(),
            // Like S3, the storage rejects credentials in addition to the signature in its URL.
            Endpoint::Storage if self.request.has_credentials() => {
                let message = "Only one auth mechanism allowed";
                return Response::new(StatusCode::BAD_REQUEST, message);
            }
            Endpoint::Storage => {}
            _ => {
                if let Err(response) = self.authorize() {
                    return response;
                }
            }
        }
        for effect in self.effects {
            match effect {
                Effect::Missing => return self.not_found(),
                Effect::Redirect(target) => {
                    // Without a target, the redirect leads to the blob in the storage.
                    let blob_url =
                        format!("{}/{}?signature=1", self.storage_url, self.request.reference);
                    let location = target.as_ref().unwrap_or(&blob_url);
                    return Response::new(StatusCode::TEMPORARY_REDIRECT, "")
                        .with_header(LOCATION, location);
                }
                _ => {}
            }
        }
        let is_read = [Method::GET, Method::HEAD].contains(&self.request.method);
        match self.request.endpoint {
            Endpoint::Ping => Response::json(&json!({})),
            Endpoint::Upload => self.upload(),
            Endpoint::Manifest if self.request.method == Method::PUT => self.put_manifest(),
            Endpoint::Manifest if is_read => self.manifest(),
            Endpoint::Blob | Endpoint::Storage if is_read => self.blob(),
            Endpoint::Tags if is_read => self.tags(),
            Endpoint::Referrers if is_read => self.referrers(),
            Endpoint::Other => self.not_found(),
            _ => {
                let message = "the operation is unsupported";
                Response::error(StatusCode::METHOD_NOT_ALLOWED, "UNSUPPORTED", message)
            }
        }
    }

    pub(crate) fn not_found(&self) -> Response {
        let (code, message) = match self.request.endpoint {
            Endpoint::Manifest => ("MANIFEST_UNKNOWN", "manifest unknown"),
            Endpoint::Blob | Endpoint::Storage => ("BLOB_UNKNOWN", "blob unknown to registry"),
            Endpoint::Upload => ("BLOB_UPLOAD_UNKNOWN", "blob upload unknown to registry"),
            _ => ("NAME_UNKNOWN", "repository name not known to registry"),
        };
        Response::error(StatusCode::NOT_FOUND, code, message)
    }

    fn manifest(&self) -> Response {
        let repository = self.data.content.repository(&self.request.repository);
        let manifest = repository.and_then(|stored| stored.manifest(&self.request.reference));
        let Some((digest, media_type, document)) = manifest else { return self.not_found() };
        let is_accepted = self.request.headers.get_all(ACCEPT).iter().any(|value| {
            let accepted = value.to_str().unwrap_or_default();
            accepted.contains(&media_type) || accepted.contains("*/*")
        });
        if !is_accepted {
            let message = format!("{media_type} found, but the Accept header does not support it");
            return Response::error(StatusCode::NOT_FOUND, "MANIFEST_UNKNOWN", &message);
        }
        Response::new(StatusCode::OK, document)
            .with_header(CONTENT_TYPE, &media_type)
            .with_header(CONTENT_DIGEST, &digest.to_string())
    }

    /// An index of the manifests whose `subject` is the requested digest.
    fn referrers(&self) -> Response {
        let repository = self.data.content.repository(&self.request.repository);
        let stored = repository.into_iter().flat_map(|repository| &repository.manifests);
        let referrers = stored.filter_map(|(digest, (media_type, bytes))| {
            let document: Value = serde_json::from_slice(bytes).ok()?;
            let entry = json!({
                "mediaType": media_type,
                "digest": digest,
                "size": bytes.len(),
                "artifactType": document["artifactType"],
            });
            (document["subject"]["digest"] == *self.request.reference).then_some(entry)
        });
        let manifests: Vec<Value> = referrers.collect();
        let index = json!({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": manifests});
        Response::new(StatusCode::OK, index.to_string()).with_header(CONTENT_TYPE, OCI_INDEX)
    }

    fn put_manifest(&mut self) -> Response {
        let invalid = |code, message: &str| Response::error(StatusCode::BAD_REQUEST, code, message);
        let media_type = self.request.header("content-type");
        let document: Value = match serde_json::from_slice(&self.body) {
            Ok(document) => document,
            Err(error) => return invalid("MANIFEST_INVALID", &error.to_string()),
        };
        if document["mediaType"] != media_type {
            let message = "the field mediaType and the Content-Type header differ";
            return invalid("MANIFEST_INVALID", message);
        }
        let name = &self.request.repository;
        let repository = self.data.content.repository_or_new(name);
        if let Some(digest) = missing_reference(repository, &document) {
            let message = format!("unknown to registry: {digest}");
            return invalid("MANIFEST_BLOB_UNKNOWN", &message);
        }
        let reference = &self.request.reference;
        let digest = Digest::of(&self.body).to_string();
        // A reference with a colon is a digest, not a tag.
        if reference.contains(':') && *reference != digest {
            return invalid("DIGEST_INVALID", "provided digest did not match uploaded content");
        }
        let content = &mut self.data.content;
        content.add_manifest(name, reference, media_type, self.body.clone());
        Response::new(StatusCode::CREATED, "")
            .with_header(LOCATION, &format!("/v2/{name}/manifests/{digest}"))
            .with_header(CONTENT_DIGEST, &digest)
    }

    /// A blob, or a part of it.
    fn blob(&self) -> Response {
        let blob = self.request.reference.parse().ok().and_then(|digest| {
            let content = &self.data.content;
            if self.request.endpoint == Endpoint::Storage {
                return content.blob(&digest);
            }
            content.repository(&self.request.repository)?.blobs.get(&digest)
        });
        let Some(blob) = blob else { return self.not_found() };
        let size = blob.len();
        let response = match self.range(size) {
            None => Response::new(StatusCode::OK, blob.clone()),
            Some((start, _)) if start >= size => {
                return Response::new(StatusCode::RANGE_NOT_SATISFIABLE, "")
                    .with_header(CONTENT_RANGE, &format!("bytes */{size}"));
            }
            Some((start, end)) => {
                let part = blob.slice(start..end.max(start)); // A reversed range is empty.
                let range = format!("bytes {start}-{}/{size}", end - 1);
                Response::new(StatusCode::PARTIAL_CONTENT, part).with_header(CONTENT_RANGE, &range)
            }
        };
        response
            .with_header(CONTENT_TYPE, "application/octet-stream")
            .with_header(ACCEPT_RANGES, "bytes")
            .with_header(CONTENT_DIGEST, &self.request.reference)
    }

    /// Start and exclusive end of the range `bytes=A-B`. Without a valid B, it reaches to the end.
    fn range(&self, size: usize) -> Option<(usize, usize)> {
        if self.effects.iter().any(|effect| matches!(effect, Effect::NoRange)) {
            return None;
        }
        let (start, last) = self.request.header("range").strip_prefix("bytes=")?.split_once('-')?;
        let last: Option<usize> = last.parse().ok();
        let end = last.map_or(size, |last| size.min(last.saturating_add(1)));
        Some((start.parse().ok()?, end))
    }

    fn tags(&self) -> Response {
        let name = &self.request.repository;
        let Some(repository) = self.data.content.repository(name) else { return self.not_found() };
        let after = self.request.query("last").unwrap_or_default(); // Empty precedes every tag.
        let requested = self.request.query("n").and_then(|text| text.parse().ok());
        let count = requested.unwrap_or(usize::MAX).min(self.settings.page_size);
        let mut tags = repository.tags.keys().filter(|tag| **tag > after);
        let page: Vec<&String> = tags.by_ref().take(count).collect();
        let response = Response::json(&json!({ "name": name, "tags": page }));
        match (page.last(), tags.next()) {
            (Some(last), Some(_next)) => {
                let next = format!("</v2/{name}/tags/list?last={last}&n={count}>; rel=\"next\"");
                response.with_header(LINK, &next)
            }
            _ => response,
        }
    }
}

/// The digest of a blob or manifest to which `document` refers, but which the repository lacks.
fn missing_reference<'a>(repository: &Repository, document: &'a Value) -> Option<&'a str> {
    let digest_of = |descriptor: &'a Value| descriptor["digest"].as_str().unwrap_or_default();
    let has_blob = |text: &str| {
        text.parse::<Digest>().is_ok_and(|digest| repository.blobs.contains_key(&digest))
    };
    let blobs = items(&document["layers"]).chain(document.get("config"));
    let mut manifests = items(&document["manifests"]).map(digest_of);
    let missing_blob = blobs.map(digest_of).find(|digest| !has_blob(digest));
    missing_blob.or_else(|| manifests.find(|digest| repository.manifest(digest).is_none()))
}
