//! Downloads an image from its registry, and finds out whether that needs a login.

use image::{Documents, ImageId};
use registry::{Credentials, try_logins};
use tokio::time::timeout;
use types::image::Reference;
use types::image_tag::Visibility;
use types::login::Login;

use super::documents::download_documents;
use super::{Downloader, ImagePuller, OnProgress, no_progress};
use crate::pull_error::{LOOKUP_TIMEOUT, PullError};

/// How long a registry may take to name the current image of a tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lookup {
    /// One short attempt, because the node has an image to fall back on.
    Brief,
    Patient,
}

impl ImagePuller {
    pub(super) async fn pull_from_registry(
        &self,
        name: &Reference,
        credentials: Option<&Credentials>,
        progress: OnProgress,
    ) -> Result<ImageId, PullError> {
        let client = &self.shared.registry;
        let descriptor = client.resolve(name, credentials).await?;
        let documents = download_documents(client, name, descriptor, credentials).await?;
        self.receive_from_registry(name, documents, credentials, progress).await
    }

    /// Downloads an image with the first of the logins that its registry accepts, or without one.
    pub(super) async fn pull_with_logins(
        &self,
        name: &Reference,
        logins: &[Login],
        lookup: Lookup,
    ) -> Result<ImageId, PullError> {
        let client = &self.shared.registry;
        let impatient = &client.clone().with_single_attempt();
        // The documents are part of an attempt, because rate limits only count their download.
        // The outer result has the errors that another login could avoid.
        let attempt = |credentials: Option<Credentials>| async move {
            let login = credentials.as_ref();
            let descriptor = match lookup {
                Lookup::Patient => client.resolve(name, login).await?,
                Lookup::Brief => {
                    match timeout(LOOKUP_TIMEOUT, impatient.resolve(name, login)).await {
                        Ok(resolved) => resolved?,
                        Err(_) => return Ok(Err(PullError::LookupTimeout)),
                    }
                }
            };
            match download_documents(client, name, descriptor, login).await {
                Err(PullError::Registry(error)) => Err(error),
                result => Ok(result.map(|documents| (documents, credentials))),
            }
        };
        let (documents, credentials) = try_logins(name, logins, attempt).await??;
        self.receive_from_registry(name, documents, credentials.as_ref(), no_progress()).await
    }

    /// The first of the logins with which the registry provides an image.
    pub(super) async fn accepted_login(
        &self,
        name: &Reference,
        logins: &[Login],
    ) -> Option<Credentials> {
        let first = serde_json::from_slice(logins.first()?.json_for(name)?).ok();
        let client = &self.shared.registry.clone().with_single_attempt();
        let attempt = |credentials: Option<Credentials>| async move {
            client.resolve(name, credentials.as_ref()).await.map(|_| credentials)
        };
        // If none works, the caller's own request with the first one reports the reason.
        try_logins(name, logins, attempt).await.unwrap_or(first)
    }

    async fn receive_from_registry(
        &self,
        name: &Reference,
        documents: Documents,
        credentials: Option<&Credentials>,
        progress: OnProgress,
    ) -> Result<ImageId, PullError> {
        let client = &self.shared.registry;
        let visibility = match credentials {
            Some(_) => Box::pin(self.visibility(name)).await,
            None => Visibility::Public,
        };
        let downloader = Downloader::Registry { client, name, credentials, visibility };
        self.receive(name, documents, &downloader, progress).await
    }

    /// Asks for an image without a login. Many swarms only log in to get a higher rate limit, and
    /// their public images need no spare copies.
    async fn visibility(&self, name: &Reference) -> Visibility {
        let client = self.shared.registry.clone().with_single_attempt();
        match timeout(LOOKUP_TIMEOUT, client.resolve(name, None)).await {
            Ok(Ok(_)) => Visibility::Public,
            Ok(Err(error)) if error.is_denied() || error.is_not_found() => Visibility::Private,
            Ok(Err(_)) | Err(_) => Visibility::Unknown,
        }
    }
}
