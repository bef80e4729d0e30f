//! Uploads of blobs: as a whole, in chunks, or mounted from another repository.

use bytes::Bytes;
use http::header::{CONTENT_RANGE, HeaderValue, LOCATION, RANGE};
use http::{Method, StatusCode};
use oci::Digest;

use crate::Effect;
use crate::exchange::Exchange;
use crate::response::{CONTENT_DIGEST, Response};

impl Exchange<'_> {
    /// Starts, continues or ends an upload.
    pub(crate) fn upload(&mut self) -> Response {
        if self.request.method == Method::POST {
            return self.start_upload();
        }
        let id = &self.request.reference;
        let state_in_url = self.request.query("state");
        let Some(received) = self.data.uploads.get_mut(id) else { return self.not_found() };
        // The `state` in each upload URL is the number of bytes received, so a client that does not
        // use the location from the latest response is detected.
        if state_in_url != Some(received.len().to_string()) {
            let message = "the location of the upload is outdated";
            return Response::error(StatusCode::NOT_FOUND, "BLOB_UPLOAD_INVALID", message);
        }
        let range = self.request.headers.get(CONTENT_RANGE);
        if range.and_then(range_start).is_some_and(|start| start != received.len()) {
            return self.current_status(StatusCode::RANGE_NOT_SATISFIABLE);
        }
        match self.request.method {
            Method::PATCH => {
                received.extend_from_slice(&self.body);
                self.current_status(StatusCode::ACCEPTED)
            }
            Method::PUT => {
                received.extend_from_slice(&self.body);
                let blob = self.data.uploads.remove(id).expect("the upload was found above");
                self.finish(blob.into())
            }
            _ => self.current_status(StatusCode::NO_CONTENT), // GET requests the status.
        }
    }

    fn start_upload(&mut self) -> Response {
        if let Some(digest) = self.mount() {
            return self.created(&digest);
        }
        // A POST with a digest contains the whole blob.
        if self.request.query("digest").is_some() {
            return self.finish(self.body.clone());
        }
        self.data.uploads_started += 1;
        let id = self.data.uploads_started.to_string();
        self.data.uploads.insert(id.clone(), Vec::new());
        self.upload_status(StatusCode::ACCEPTED, &id, 0)
    }

    /// Adds a blob of another repository to this one. Returns `None` if it cannot be mounted.
    fn mount(&mut self) -> Option<Digest> {
        if self.effects.iter().any(|effect| matches!(effect, Effect::NoMount)) {
            return None;
        }
        let digest = self.request.query("mount")?.parse().ok()?;
        let from = self.request.query("from")?;
        let (scheme, token) = self.credentials();
        // A token is limited to its scopes. With a password, the source's rights are not checked.
        if scheme == "bearer" && !self.data.tokens.permits(token, &from, "pull") {
            return None;
        }
        let source = self.data.content.repository(&from)?;
        let blob = source.blobs.get(&digest)?.clone();
        let repository = self.data.content.repository_or_new(&self.request.repository);
        Some(repository.add_blob(blob))
    }

    fn finish(&mut self, blob: Bytes) -> Response {
        let digest = Digest::of(&blob);
        if self.request.query("digest") != Some(digest.to_string()) {
            let message = "provided digest did not match uploaded content";
            return Response::error(StatusCode::BAD_REQUEST, "DIGEST_INVALID", message);
        }
        self.data.content.repository_or_new(&self.request.repository).add_blob(blob);
        self.created(&digest)
    }

    fn created(&self, digest: &Digest) -> Response {
        let location = format!("/v2/{}/blobs/{digest}", self.request.repository);
        Response::new(StatusCode::CREATED, "")
            .with_header(LOCATION, &location)
            .with_header(CONTENT_DIGEST, &digest.to_string())
    }

    /// Reports how much of the upload was received.
    fn current_status(&self, status: StatusCode) -> Response {
        let id = &self.request.reference;
        let length = self.data.uploads.get(id).map_or(0, Vec::len);
        self.upload_status(status, id, length)
    }

    fn upload_status(&self, status: StatusCode, id: &str, length: usize) -> Response {
        let origin = self.origin();
        let repository = &self.request.repository;
        let location = format!("{origin}/v2/{repository}/blobs/uploads/{id}?state={length}");
        Response::new(status, "")
            .with_header(LOCATION, &location)
            .with_header(RANGE, &format!("0-{}", length.saturating_sub(1)))
    }
}

/// The first byte of a range: 4 for `4-9`.
fn range_start(range: &HeaderValue) -> Option<usize> {
    let (start, _end) = range.to_str().ok()?.split_once('-')?;
    start.parse().ok()
}
