//! The stored repositories.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use oci::Digest;

#[derive(Default)]
pub(crate) struct Content {
    repositories: HashMap<String, Repository>,
}

/// Images of one name.
#[derive(Default)]
pub(crate) struct Repository {
    pub(crate) blobs: HashMap<Digest, Bytes>,
    /// The media type and the content of each manifest.
    pub(crate) manifests: HashMap<Digest, (String, Bytes)>,
    pub(crate) tags: BTreeMap<String, Digest>,
}

impl Content {
    pub(crate) fn repository_or_new(&mut self, name: &str) -> &mut Repository {
        self.repositories.entry(name.to_owned()).or_default()
    }

    pub(crate) fn repository(&self, name: &str) -> Option<&Repository> {
        self.repositories.get(name)
    }

    /// A blob of any repository.
    pub(crate) fn blob(&self, digest: &Digest) -> Option<&Bytes> {
        self.repositories.values().find_map(|repository| repository.blobs.get(digest))
    }

    /// Stores a manifest. `reference` is its tag or digest.
    pub(crate) fn add_manifest(
        &mut self,
        repository: &str,
        reference: &str,
        media_type: &str,
        document: Bytes,
    ) -> Digest {
        let repository = self.repository_or_new(repository);
        let digest = repository.add_untagged_manifest(media_type, document);
        // Only a digest contains a colon.
        if !reference.contains(':') {
            repository.tags.insert(reference.to_owned(), digest);
        }
        digest
    }
}

impl Repository {
    pub(crate) fn add_blob(&mut self, blob: Bytes) -> Digest {
        let digest = Digest::of(&blob);
        self.blobs.insert(digest, blob);
        digest
    }

    pub(crate) fn add_untagged_manifest(&mut self, media_type: &str, document: Bytes) -> Digest {
        let digest = Digest::of(&document);
        self.manifests.insert(digest, (media_type.to_owned(), document));
        digest
    }

    /// Digest, media type and content of a manifest.
    pub(crate) fn manifest(&self, reference: &str) -> Option<(Digest, String, Bytes)> {
        let by_digest = reference.parse().ok();
        let digest = by_digest.or_else(|| self.tags.get(reference).copied())?;
        let (media_type, document) = self.manifests.get(&digest)?;
        Some((digest, media_type.clone(), document.clone()))
    }
}
