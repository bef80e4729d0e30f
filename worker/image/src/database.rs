//! The database of names, images and layers, in one file that is replaced atomically.
//!
//! The database decides what the store contains. Layers and configurations that it does not list
//! are leftovers of interrupted operations, and opening the store removes them.

mod remove;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use oci::{Digest, ImageId};
use serde::{Deserialize, Serialize};
use types::Timestamp;
use types::image::Reference;
use types::image_tag::{NodeTag, TagOrigin, Visibility};

pub use self::remove::Removed;
use crate::Error;
use crate::record::{ImageRecord, LayerRecord, TagRecord};
use crate::unsynced::Unsynced;

/// File name of the database in the store's directory.
pub(crate) const FILE: &str = "repositories.json";
const VERSION: u32 = 1;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Database {
    version: u32,
    #[serde(with = "canonical_names")]
    pub(crate) names: BTreeMap<Reference, ImageId>,
    pub(crate) images: BTreeMap<ImageId, ImageRecord>,
    pub(crate) layers: BTreeMap<Digest, LayerRecord>,
    /// New layers whose files may not be on disk yet.
    #[serde(default, skip_serializing_if = "Unsynced::is_empty")]
    pub(crate) unsynced: Unsynced,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Found {
    /// Found by `REPOSITORY:TAG`.
    Name(Reference, ImageId),
    /// Found by an ID, the prefix of one, or a reference with a digest.
    Id(ImageId),
}

impl Found {
    pub(crate) fn id(&self) -> ImageId {
        match self {
            Self::Name(_, id) | Self::Id(id) => *id,
        }
    }
}

impl Default for Database {
    fn default() -> Self {
        Self {
            version: VERSION,
            names: BTreeMap::new(),
            images: BTreeMap::new(),
            layers: BTreeMap::new(),
            unsynced: Unsynced::default(),
        }
    }
}

impl Database {
    /// Reads the database of the store in `dir`, or returns an empty one if it does not exist.
    pub(crate) fn read(dir: &Path) -> Result<Self, Error> {
        #[derive(Deserialize)]
        struct Versioned {
            version: u32,
        }
        let path = dir.join(FILE);
        let read =
            files::optional(std::fs::read(&path)).map_err(Error::failed_to("read", &path))?;
        let Some(bytes) = read else { return Ok(Self::default()) };
        let damaged = |source| Error::Database { path: path.clone(), source };
        // The version is read first, so that unknown fields of a newer one do not count as damage.
        let Versioned { version } = serde_json::from_slice(&bytes).map_err(damaged)?;
        if version > VERSION {
            return Err(Error::DatabaseVersion { path, found: version, known: VERSION });
        }
        let mut database: Self = serde_json::from_slice(&bytes).map_err(damaged)?;
        crate::migrate::database(&mut database);
        Ok(database)
    }

    /// Replaces the database of the store in `dir`. After an error, the old one remains.
    pub(crate) fn write(&self, dir: &Path) -> Result<(), Error> {
        let path = dir.join(FILE);
        let bytes = serde_json::to_vec_pretty(self)
            .map_err(|source| Error::Database { path: path.clone(), source })?;
        files::replace(&path, &bytes).map_err(Error::failed_to("replace", &path))
    }

    /// Interprets `text` as an ID, a name, or the prefix of an ID, in this order.
    pub(crate) fn find(&self, text: &str) -> Result<Found, Error> {
        let printable = || oci::printable(text.as_bytes());
        let unknown = || Error::UnknownImage { name: printable() };
        let digits = text.strip_prefix("sha256:").unwrap_or(text);
        if let Some(digest) = Digest::from_hex(digits) {
            let id = ImageId(digest);
            return if self.images.contains_key(&id) { Ok(Found::Id(id)) } else { Err(unknown()) };
        }
        let parsed = text.parse::<Reference>();
        if let Ok(reference) = &parsed {
            let by_repo_digest = || self.find_repo_digest(reference).map(Found::Id);
            if let Some(found) = self.find_reference(reference).or_else(by_repo_digest) {
                return Ok(found);
            }
        }
        let is_prefix = !digits.is_empty()
            && digits.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        if !is_prefix {
            return Err(match parsed {
                Ok(_) => unknown(),
                Err(source) => Error::InvalidName { name: printable(), source },
            });
        }
        let matches: Vec<ImageId> =
            self.images.keys().filter(|id| id.0.hex().starts_with(digits)).copied().collect();
        match matches[..] {
            [] => Err(unknown()),
            [id] => Ok(Found::Id(id)),
            [_, _, ..] => Err(Error::AmbiguousPrefix { prefix: text.to_owned(), matches }),
        }
    }

    /// Finds the image of a reference. If the reference has a digest, only the digest is compared,
    /// so the image is found whatever its repository and tag are.
    pub(crate) fn find_reference(&self, reference: &Reference) -> Option<Found> {
        if let Some(digest) = reference.digest() {
            let digest: Digest = digest.parse().ok()?;
            let mut images = self.images.iter();
            let (id, _) = images.find(|(_, image)| image.digests.contains(&digest))?;
            return Some(Found::Id(*id));
        }
        let reference = reference.clone().with_default_tag();
        let id = *self.names.get(&reference)?;
        Some(Found::Name(reference, id))
    }

    /// Finds an image by the `REPOSITORY@DIGEST` of a pull or push. A stored image can lack
    /// the manifest that its push has generated, so [`Self::find_reference`] may not know its digest.
    fn find_repo_digest(&self, reference: &Reference) -> Option<ImageId> {
        let mut images = self.images.iter();
        let found = images.find(|(_, image)| image.repo_digests().any(|known| known == reference));
        found.map(|(id, _)| *id)
    }

    pub(crate) fn has_manifest(&self, digest: Digest) -> bool {
        self.images.values().any(|image| image.digests.contains(&digest))
    }

    /// Digests of all manifests, indexes and configurations, also those of [`crate::rebuild`].
    pub(crate) fn documents(&self) -> BTreeSet<Digest> {
        let configs = self.images.keys().map(|id| id.0);
        let rebuilt_configs = self.images.values().filter_map(|image| image.rebuilt_config);
        let manifests = self.images.values().flat_map(|image| image.digests.iter().copied());
        configs.chain(rebuilt_configs).chain(manifests).collect()
    }

    pub(crate) fn names_of(&self, id: ImageId) -> Vec<Reference> {
        let names = self.names.iter().filter(|(_, image_id)| **image_id == id);
        names.map(|(name, _)| name.clone()).collect()
    }

    /// Total size of the image's layers in bytes.
    pub(crate) fn bytes_of(&self, image: &ImageRecord) -> u64 {
        let records = image.layers.iter().filter_map(|layer| self.layers.get(layer));
        records.map(|record| record.bytes).sum()
    }

    /// Adds an image, or new digests of an existing one.
    pub(crate) fn add(&mut self, id: ImageId, record: ImageRecord) {
        // A new image starts without digests, because the loop below adds them without duplicates.
        let image = self
            .images
            .entry(id)
            .or_insert_with(|| ImageRecord { digests: Vec::new(), ..record.clone() });
        for digest in record.digests {
            if !image.digests.contains(&digest) {
                image.digests.push(digest);
            }
        }
        if record.visibility != Visibility::Unknown {
            image.visibility = record.visibility;
        }
    }

    /// Gives an image a name, and records the time. An image that had this name before loses it.
    pub(crate) fn tag(&mut self, id: ImageId, name: Reference, origin: TagOrigin) {
        let key = name.canonical();
        let previous = self.names.insert(name, id);
        let is_new = previous != Some(id);
        // A user who repeats a build on this node makes its image the latest of the swarm again.
        if !is_new && origin != TagOrigin::Local {
            return;
        }
        if let Some(image) = previous.and_then(|previous| self.images.get_mut(&previous)) {
            image.origins.remove(&key);
        }
        let Some(image) = self.images.get_mut(&id) else { return };
        image.was_kept &= origin != TagOrigin::Local;
        let tagged_at = Timestamp::now();
        if is_new {
            image.tagged_at = Some(tagged_at);
        }
        image.origins.insert(key, TagRecord { origin, tagged_at });
    }

    /// The known origins of the `names` of an image.
    pub(crate) fn origins(image: &ImageRecord, names: &[Reference]) -> Vec<NodeTag> {
        let known = (0..).zip(names).filter_map(|(position, name)| {
            let TagRecord { origin, tagged_at } = image.origin_of(name)?;
            Some(NodeTag { position, origin, tagged_at })
        });
        known.collect()
    }

    /// Records that the repository of `name` has an image with this digest, unless the image was
    /// removed.
    pub(crate) fn add_repo_digest(&mut self, id: ImageId, name: &Reference, digest: Digest) {
        if let Some(image) = self.images.get_mut(&id) {
            image.add_repo_digest(name, digest);
        }
    }

    /// Removes and returns the layers that belong to no image. Pinned ones, which are in use, stay.
    pub(crate) fn take_unreferenced(&mut self, is_pinned: impl Fn(&Digest) -> bool) -> Vec<Digest> {
        let needed: BTreeSet<Digest> =
            self.images.values().flat_map(|image| image.layers.iter().copied()).collect();
        let unreferenced =
            self.layers.extract_if(.., |layer, _| !needed.contains(layer) && !is_pinned(layer));
        unreferenced.map(|(layer, _)| layer).collect()
    }

    /// Removes images whose layers were lost in a power failure. Returns whether there were any.
    pub(crate) fn remove_lost_in_power_failure(&mut self) -> bool {
        let lost = self.unsynced.take_lost();
        if lost.is_empty() {
            return false;
        }
        self.images.retain(|id, image| {
            let is_lost = image.layers.iter().any(|layer| lost.contains(layer));
            if is_lost {
                tracing::warn!(image = %id, "removed image that was incomplete after a power failure");
            }
            !is_lost
        });
        let images = &self.images;
        self.names.retain(|_, id| images.contains_key(id));
        let nothing_is_pinned = |_: &Digest| false;
        self.take_unreferenced(nothing_is_pinned);
        true
    }
}

/// Serializes references in canonical form, with the default registry written out.
mod canonical_names {
    use std::collections::BTreeMap;

    use oci::ImageId;
    use serde::{Deserialize, Deserializer, Serializer, de};
    use types::image::Reference;

    pub(super) fn serialize<S: Serializer>(
        names: &BTreeMap<Reference, ImageId>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_map(names.iter().map(|(name, id)| (name.canonical(), id)))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<BTreeMap<Reference, ImageId>, D::Error> {
        BTreeMap::<String, ImageId>::deserialize(deserializer)?
            .into_iter()
            .map(|(name, id)| Ok((name.parse().map_err(de::Error::custom)?, id)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn earlier_databases_keep_their_fields_and_get_repo_digests() {
        // Each directory is a copy of the state that an earlier release has written.
        for (release, copy) in stored::copies(&["manager/state/images"]) {
            let dir = copy.path().join("images");
            let read = || -> Value {
                serde_json::from_slice(&std::fs::read(dir.join(FILE)).unwrap()).unwrap()
            };
            let old = read();
            Database::read(&dir).unwrap().write(&dir).unwrap();
            let ignored_fields = [];
            let lost = stored::lost_fields(&old, &read(), &ignored_fields);
            assert!(lost.is_empty(), "{release}: {lost:?}");
            // The rest checks `assume_repo_digests`, which only applies to files without the field.
            if old.to_string().contains("repo_digests") {
                continue;
            }
            let database = Database::read(&dir).unwrap();
            for (name, id) in &database.names {
                let image = &database.images[id];
                let count =
                    image.repo_digests().filter(|known| known.is_same_repository(name)).count();
                assert_eq!(count, image.digests.len(), "{release}: {name}");
            }
        }
    }

    #[test]
    fn database_of_a_newer_version_is_not_reported_as_damaged() {
        let dir = tempfile::tempdir().unwrap();
        let newer = format!(r#"{{"version": {}, "sizes": {{}}}}"#, VERSION + 1);
        std::fs::write(dir.path().join(FILE), &newer).unwrap();
        let opened = Database::read(dir.path());
        assert!(matches!(opened, Err(Error::DatabaseVersion { .. })), "{opened:?}");
    }
}
