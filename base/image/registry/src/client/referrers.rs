//! Manifests that refer to an image, such as its signatures.

use std::ops::ControlFlow;

use oci::Digest;
use oci::referrers::Referrers;
use types::image::Reference;

use super::Client;
use super::access::Access;
use super::hosts::Host;
use crate::{Credentials, Error};

impl Client {
    /// Lists the manifests that refer to the digest `subject`, and passes each page to `on_page`.
    /// Returns whether the registry has this API. If not, the OCI specification expects the list
    /// under the tag `sha256-HEX`, where the caller has to look.
    pub async fn referrers(
        &self,
        repository: &Reference,
        subject: Digest,
        credentials: Option<&Credentials>,
        mut on_page: impl FnMut(Referrers) + Send,
    ) -> Result<bool, Error> {
        let access = Access::pull(repository, credentials);
        let url =
            |host: &Host| host.object_url(&access.repository, &format!("referrers/{subject}"));
        let add_page = |page: Referrers| {
            on_page(page);
            ControlFlow::Continue(())
        };
        match self.pages(&access, url, add_page).await {
            Ok(()) => Ok(true),
            // An unavailable registry has not shown whether it has the API.
            Err(error) if error.is_unavailable() => Err(error),
            // The specification demands 404, but registries refuse unknown paths in many ways.
            Err(_) => Ok(false),
        }
    }
}
