//! Kept images: the managers want a copy of them on this node, because no registry has them.
//!
//! The list is a file, so that it also applies after a restart without managers.

use std::collections::BTreeSet;
use std::io::ErrorKind;

use oci::{Digest, ImageId};
use types::image::Reference;

use crate::{Error, ImageStore};

impl ImageStore {
    /// Replaces the list of kept images, which are given by the digest of a manifest or index. The
    /// list may contain images that the store does not have yet.
    pub fn keep(&self, digests: &BTreeSet<Digest>) -> Result<(), Error> {
        if self.kept_digests().is_ok_and(|kept| kept == *digests) {
            return Ok(());
        }
        let lines: Vec<String> = digests.iter().map(Digest::to_string).collect();
        let path = self.dir.kept_file();
        let written = files::replace(&path, lines.join("\n").as_bytes());
        written.map_err(|error| Error::store("replace", &path, error))
    }

    /// The kept images that the store has.
    pub fn kept(&self) -> Result<BTreeSet<ImageId>, Error> {
        let digests = self.kept_digests()?;
        let state = self.dir.state();
        let images = state.database.images.iter();
        let kept =
            images.filter(|(_, image)| image.digests.iter().any(|own| digests.contains(own)));
        Ok(kept.map(|(id, _)| *id).collect())
    }

    fn kept_digests(&self) -> Result<BTreeSet<Digest>, Error> {
        let path = self.dir.kept_file();
        let bytes = match std::fs::read(&path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == ErrorKind::NotFound => vec![],
            Err(error) => return Err(Error::store("read", &path, error)),
        };
        // Damaged lines are skipped, because the next list from the managers replaces the file.
        let text = String::from_utf8_lossy(&bytes);
        Ok(text.lines().filter_map(|line| line.parse().ok()).collect())
    }

    /// Gives a kept image the tag in `name`, as a pull for a task does. Kept images are copied from
    /// other nodes by digest, without a tag. An image that was tagged before is not changed: it
    /// may have lost the tag to a newer image, and must not take it back.
    pub fn tag_copy(&self, name: &Reference) -> Result<(), Error> {
        let (Some(id), Some(_tag)) = (self.find(name), name.tag()) else { return Ok(()) };
        let is_copy = {
            let state = self.dir.state();
            let image = state.database.images.get(&id);
            let was_pulled_untagged = image
                .is_some_and(|image| image.tagged_at.is_none() && image.repo_digests().count() > 0);
            was_pulled_untagged && state.database.names_of(id).is_empty()
        };
        if !is_copy {
            return Ok(());
        }
        self.tag(&id.to_string(), name.clone().without_digest())
    }
}
