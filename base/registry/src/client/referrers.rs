//! Manifests that refer to an image, such as its signatures.

use oci::Digest;
use oci::manifest::{Descriptor, Index};
use types::image::Reference;

use super::Client;
use super::access::Access;
use super::hosts::Host;
use crate::{Credentials, Error};

impl Client {
    /// Lists up to `max` manifests whose subject has this digest. `None` if the registry cannot list them:
    /// clients then keep an index under the tag `sha256-HEX`.
    pub async fn referrers(
        &self,
        repository: &Reference,
        subject: Digest,
        max: usize,
        credentials: Option<&Credentials>,
    ) -> Result<Option<Vec<Descriptor>>, Error> {
        let access = Access::pull(repository, credentials);
        let url = |host: &Host| host.object(&access.repository, &format!("referrers/{subject}"));
        let mut manifests = Vec::new();
        let add = |page: Index| {
            manifests.extend(page.manifests);
            manifests.truncate(max);
            manifests.len() < max
        };
        match self.pages(&access, url, add).await {
            Ok(()) => Ok(Some(manifests)),
            Err(error) if error.is_unavailable() => Err(error),
            // The specification demands 404, but registries refuse unknown paths in many ways.
            Err(_) => Ok(None),
        }
    }
}
