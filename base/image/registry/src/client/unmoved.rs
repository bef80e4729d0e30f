//! A tag has only moved if its image for a platform of the nodes has. The index of an official image
//! changes whenever one of its architectures is rebuilt, which must not restart a database.

use std::sync::Arc;

use oci::manifest::{Descriptor, Document, Kind};
use types::Platform;
use types::image::Reference;

use super::Client;
use crate::{Credentials, Error};

impl Client {
    /// The same client, whose [`Self::resolve_unless_unmoved`] compares with this pinned image.
    #[must_use]
    pub fn preferring(self, earlier: Reference, platforms: Vec<Platform>) -> Self {
        Self { earlier: Some(Arc::new((earlier, platforms))), ..self }
    }

    /// Like [`Self::resolve`], but returns the earlier index if it has the same images.
    pub async fn resolve_unless_unmoved(
        &self,
        image: &Reference,
        credentials: Option<&Credentials>,
    ) -> Result<Descriptor, Error> {
        let latest = self.resolve(image, credentials).await?;
        let Some((name, platforms)) = self.earlier.as_deref() else { return Ok(latest) };
        let is_same = name.digest() == Some(latest.digest.to_string().as_str());
        if is_same || Kind::of(&latest.media_type) == Kind::Manifest {
            return Ok(latest);
        }
        let earlier = match self.resolve(name, credentials).await {
            // Further nodes could no longer download the earlier image.
            Err(error) if error.is_not_found() || error.is_denied() => return Ok(latest),
            result => result?,
        };
        let old = self.manifest(image, &earlier, credentials).await?;
        let new = self.manifest(image, &latest, credentials).await?;
        let images = |bytes: &[u8]| {
            let Ok(Document::Index(index)) = Document::parse(bytes, "", "") else { return vec![] };
            Vec::from_iter(platforms.iter().map(|node| Some(index.best(node).ok()?.digest)))
        };
        let before = images(&old);
        let is_unmoved = before.iter().any(Option::is_some) && before == images(&new);
        Ok(if is_unmoved { earlier } else { latest })
    }
}
