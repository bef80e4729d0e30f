//! Removes names and images from the database. An image stays while a reference to it remains: a
//! name (`REPOSITORY:TAG`), or a repo digest (the `REPOSITORY@DIGEST` of a pull or push).

use oci::ImageId;
use types::image::Reference;

use super::{Database, Found};
use crate::Error;
use crate::record::RepoDigest;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Removed {
    /// The removed names, or the removed repo digests if no name and no image was removed.
    pub untagged: Vec<Reference>,
    pub deleted: Vec<ImageId>,
}

impl Database {
    /// Removes a name, the names of `REPOSITORY@DIGEST`, or an image by its ID.
    ///
    /// `in_use` returns whether a container uses an image. Such an image is never deleted:
    /// removing its last name requires `force`, and only untags it.
    pub(crate) fn remove(
        &mut self,
        text: &str,
        force: bool,
        in_use: &dyn Fn(&ImageId) -> bool,
    ) -> Result<Removed, Error> {
        let found = self.find(text)?;
        let id = found.id();
        // `None` if the user has given an ID, which selects all references.
        let reference = match found {
            Found::Name(name, _) => Some(name),
            Found::Id(_) => text.parse().ok().filter(|name: &Reference| name.digest().is_some()),
        };
        let Selection { mut untagged, repo_digests, is_last } = self.select(id, reference.as_ref());
        // An image is found by its digest alone, so it may have no reference in this repository.
        if untagged.is_empty() && repo_digests.is_empty() && !is_last {
            return Err(Error::UnknownImage { name: text.to_owned() });
        }
        // A container only prevents the removal of the last reference.
        let is_needed = is_last && in_use(&id);
        let is_forced_untag = force && reference.is_some() && !untagged.is_empty();
        if is_needed && !is_forced_untag {
            return Err(Error::InUse { name: text.to_owned() });
        }
        if untagged.len() > 1 && !force {
            let names: Vec<String> = untagged.iter().map(Reference::to_string).collect();
            return Err(Error::SeveralNames { id, names: names.join(", ") });
        }
        self.names.retain(|name, _| !untagged.contains(name));
        if is_last && !is_needed {
            self.images.remove(&id);
            return Ok(Removed { untagged, deleted: vec![id] });
        }
        let image = self.images.get_mut(&id);
        if let Some(known) = image.and_then(|image| image.repo_digests.as_mut()) {
            known.retain(|RepoDigest(known)| !repo_digests.contains(known));
        }
        if untagged.is_empty() {
            untagged = repo_digests;
        }
        Ok(Removed { untagged, deleted: vec![] })
    }

    /// The references to an image that are removed with `reference`; all of them if it is `None`.
    fn select(&self, id: ImageId, reference: Option<&Reference>) -> Selection {
        let is_in_repository =
            |other: &Reference| reference.is_none_or(|given| given.is_same_repository(other));
        let tag = reference.and_then(Reference::tag);
        let is_selected =
            |name: &Reference| is_in_repository(name) && (tag.is_none() || name.tag() == tag);
        let (untagged, kept): (Vec<_>, Vec<_>) =
            self.names_of(id).into_iter().partition(is_selected);
        // As in Docker, the digests of a repository are removed with its last name.
        let keeps_name_in_repository = kept.iter().any(is_in_repository);
        let known = self.images[&id].repo_digests().cloned();
        let (repo_digests, kept_digests): (Vec<_>, Vec<_>) =
            known.partition(|known| !keeps_name_in_repository && is_in_repository(known));
        Selection { untagged, repo_digests, is_last: kept.is_empty() && kept_digests.is_empty() }
    }
}

/// References to an image that are to be removed.
struct Selection {
    untagged: Vec<Reference>,
    repo_digests: Vec<Reference>,
    /// Whether the image has no other references.
    is_last: bool,
}
