//! Kept images: the managers want a copy of them on this node, because no registry has them.
//!
//! The list is a file, so that it also applies after a restart without managers.

use std::collections::BTreeSet;

use oci::{Digest, ImageId};
use types::image::Reference;
use types::image_tag::TagOrigin;

use crate::{Error, ImageStore};

impl ImageStore {
    /// Replaces the list of kept images, which are given by the digest of a manifest or index. The
    /// list may contain images that the store does not have yet.
    pub fn set_kept(&self, digests: &BTreeSet<Digest>) -> Result<(), Error> {
        // A list that cannot be read is replaced like one that differs.
        if self.kept_digests().is_ok_and(|kept| kept == *digests) {
            return Ok(());
        }
        let kept_before = self.kept().unwrap_or_default();
        let lines: Vec<String> = digests.iter().map(Digest::to_string).collect();
        let path = self.dir.kept_file();
        files::replace(&path, lines.join("\n").as_bytes())
            .map_err(Error::failed_to("replace", &path))?;
        // A node with more images than it can report prefers the kept ones.
        self.dir.changed.send_replace(());
        let released = &kept_before - &self.kept()?;
        if released.is_empty() {
            return Ok(());
        }
        let mut state = self.dir.state();
        let mut database = state.database.clone();
        for (id, image) in &mut database.images {
            image.was_kept |= released.contains(id);
        }
        self.dir.write_silently(&mut state, database)
    }

    /// The kept images that the store has.
    pub fn kept(&self) -> Result<BTreeSet<ImageId>, Error> {
        let digests = self.kept_digests()?;
        let state = self.dir.state();
        let images = state.database.images.iter();
        let kept =
            images.filter(|(_, image)| image.digests.iter().any(|digest| digests.contains(digest)));
        Ok(kept.map(|(id, _)| *id).collect())
    }

    fn kept_digests(&self) -> Result<BTreeSet<Digest>, Error> {
        let path = self.dir.kept_file();
        let read = files::optional(std::fs::read(&path));
        let bytes = read.map_err(Error::failed_to("read", &path))?.unwrap_or_default();
        // Damaged lines are skipped, because the next list from the managers replaces the file.
        let text = String::from_utf8_lossy(&bytes);
        Ok(text.lines().filter_map(|line| line.parse().ok()).collect())
    }

    /// For a `name` such as `web:1@sha256:…`, gives the image with that digest the tag `web:1`, if
    /// it arrived without a tag, as kept images do when they are copied from other nodes.
    pub fn tag_copy(&self, name: &Reference) -> Result<(), Error> {
        let Some(id) = self.find(name) else { return Ok(()) };
        if name.tag().is_none() || !self.is_untagged_copy(id) {
            return Ok(());
        }
        self.tag_as(&id.to_string(), name.clone().without_digest(), TagOrigin::Resolved)
    }

    /// Whether the tag of `name` belongs to an image that a user has built or loaded on this node.
    pub fn is_local_tag(&self, name: &Reference) -> bool {
        let tag = name.clone().without_digest();
        let state = self.dir.state();
        let image = state.database.names.get(&tag).and_then(|id| state.database.images.get(id));
        let record = image.and_then(|image| image.origin_of(&tag));
        record.is_some_and(|record| record.origin == TagOrigin::Local)
    }

    /// Whether an image was pulled, which records a repo digest, and has never had a tag. One that
    /// had a tag may have lost it to a newer image, and must not take it back.
    fn is_untagged_copy(&self, id: ImageId) -> bool {
        let state = self.dir.state();
        let Some(image) = state.database.images.get(&id) else { return false };
        let was_tagged = image.tagged_at.is_some() || !state.database.names_of(id).is_empty();
        image.repo_digests().count() > 0 && !was_tagged
    }
}
