//! A container registry for tests and the demo: it speaks the distribution protocol of OCI, records
//! all requests, and misbehaves when a test adds a fault.
//!
//! A [`Registry`] has two listeners: the registry itself and the storage, a second host that serves
//! redirected blobs. Each has a task that accepts connections and owns their tasks.

mod auth;
mod content;
mod data;
mod exchange;
mod fault;
mod image;
mod layout;
mod request;
mod response;
mod server;
mod tls;
mod tokens;
mod upload;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use oci::Digest;
use tokio::task::JoinSet;

pub use auth::{Auth, Right};
pub use fault::{Effect, Fault};
pub use image::{Compression, TestImage};
pub use request::{Endpoint, Request};
pub use tls::{Authority, Identity, Tls};

use server::State;

/// Settings of a registry. By default, it uses a free port on 127.0.0.1 and is open to all.
#[derive(Debug)]
pub struct Settings {
    pub listen: SocketAddr,
    /// Address of the storage; by default a free port on the same IP address. Some clients ignore
    /// ports when they compare hosts, so tests of redirects should put the storage on 127.0.0.2.
    pub storage: Option<SocketAddr>,
    /// Uses HTTPS for both hosts.
    pub tls: Option<Tls>,
    pub auth: Auth,
    /// Names and passwords.
    pub users: Vec<(String, String)>,
    /// Rights in repositories: the first match counts. Without a match, users may do everything and
    /// anonymous clients nothing.
    pub rights: Vec<Right>,
    pub token_lifetime: Duration,
    /// URL of the token endpoint in `WWW-Authenticate`; by default `/token` on the requested host.
    pub realm: Option<String>,
    /// Maximum number of tags in a response.
    pub page_size: usize,
    pub faults: Vec<Fault>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            listen: (Ipv4Addr::LOCALHOST, 0).into(),
            storage: None,
            tls: None,
            auth: Auth::None,
            users: vec![("alice".to_owned(), "secret".to_owned())],
            rights: Vec::new(),
            token_lifetime: Duration::from_secs(300),
            realm: None,
            page_size: 100,
            faults: Vec::new(),
        }
    }
}

/// A running registry. It stops when dropped.
pub struct Registry {
    state: Arc<State>,
    addr: SocketAddr,
    _listeners: JoinSet<()>,
}

impl Registry {
    /// Starts a registry in the current runtime.
    pub async fn start(settings: Settings) -> io::Result<Self> {
        let (state, addr, listeners) = server::start(settings).await?;
        Ok(Self { state, addr, _listeners: listeners })
    }

    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// The address as the domain of image references: `127.0.0.1:PORT`.
    pub fn host(&self) -> String {
        self.addr.to_string()
    }

    /// The IP address and port of the storage, where `redirect` faults lead.
    pub fn storage(&self) -> SocketAddr {
        self.state.storage_addr
    }

    /// Stores an image and returns the digest of its manifest.
    pub fn push(&self, repository: &str, tag: &str, image: &TestImage) -> Digest {
        let mut data = self.state.lock();
        let (manifest, media_type) = image.store(data.content.repository_or_new(repository));
        data.content.add_manifest(repository, tag, media_type, manifest)
    }

    /// Stores an index of these images and returns its digest. An OCI index starts with an
    /// attestation, as written by `docker buildx`.
    pub fn push_index(&self, repository: &str, tag: &str, images: &[TestImage]) -> Digest {
        let mut data = self.state.lock();
        let (index, media_type) =
            image::store_index(images, data.content.repository_or_new(repository));
        data.content.add_manifest(repository, tag, media_type, index)
    }

    /// Stores any document as a manifest and returns its digest.
    pub fn push_manifest(
        &self,
        repository: &str,
        tag: &str,
        media_type: &str,
        document: impl Into<Bytes>,
    ) -> Digest {
        let mut data = self.state.lock();
        data.content.add_manifest(repository, tag, media_type, document.into())
    }

    pub fn push_blob(&self, repository: &str, blob: impl Into<Bytes>) -> Digest {
        let mut data = self.state.lock();
        data.content.repository_or_new(repository).add_blob(blob.into())
    }

    /// Stores the images of an OCI layout: a directory, or an archive from `docker save`. `name` is
    /// `REPOSITORY[:TAG]`. The tag names the first image, whose digest is returned.
    pub fn add_layout(&self, name: &str, path: &Path) -> anyhow::Result<Digest> {
        layout::load(&mut self.state.lock().content, name, path)
    }

    /// The media type and content of a manifest, by tag or digest.
    pub fn manifest(&self, repository: &str, reference: &str) -> Option<(String, Bytes)> {
        let mut data = self.state.lock();
        let stored = data.content.repository_or_new(repository);
        let (_digest, media_type, document) = stored.manifest(reference)?;
        Some((media_type, document))
    }

    pub fn blob(&self, repository: &str, digest: &Digest) -> Option<Bytes> {
        let mut data = self.state.lock();
        data.content.repository_or_new(repository).blobs.get(digest).cloned()
    }

    /// All requests since the start, in order of arrival.
    pub fn requests(&self) -> Vec<Request> {
        self.state.lock().requests.clone()
    }

    pub fn clear_requests(&self) {
        self.state.lock().requests.clear();
    }

    /// Adds a [`Fault`] in text form, such as `status=429 on=manifest times=2`.
    ///
    /// # Panics
    /// If the text is invalid.
    pub fn add_fault(&self, text: &str) {
        let fault = text.parse().expect("a test uses valid faults");
        self.state.lock().faults.push(fault);
    }

    pub fn clear_faults(&self) {
        self.state.lock().faults.clear();
    }

    /// Makes all access tokens invalid. Refresh tokens stay valid.
    pub fn expire_tokens(&self) {
        self.state.lock().tokens.expire_access_tokens();
    }

    /// Creates a refresh token for this user, as a login does.
    pub fn refresh_token(&self, user: &str) -> String {
        self.state.lock().tokens.add_refresh_token(user)
    }
}
