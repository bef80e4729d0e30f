//! Removes names and images from the database. An image stays while a reference to it remains: a
//! name (`REPOSITORY:TAG`), or a repo digest (the `REPOSITORY@DIGEST` of a pull or push).

use oci::ImageId;
use types::image::Reference;

use super::{Database, Found};
use crate::Error;
use crate::record::RepoDigest;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Removed {
    /// The removed names. If a removal by digest has removed only repo digests, these instead.
    pub untagged: Vec<Reference>,
    /// The images that were removed with their last reference.
    pub deleted: Vec<ImageId>,
}

impl Database {
    /// Removes a name, the names of `REPOSITORY@DIGEST`, or an image by its ID.
    ///
    /// `in_use` returns whether a container uses an image. Such an image is never deleted:
    /// removing its last name requires `force`, and only untags it.
    pub(crate) fn remove(
        &mut self,
        key: &str,
        force: bool,
        in_use: &dyn Fn(&ImageId) -> bool,
    ) -> Result<Removed, Error> {
        let found = self.find(key)?;
        let id = found.id();
        // An ID gives `None`, which selects all references. `REPOSITORY@DIGEST` is also found as
        // `Found::Id`, but only selects the references in its repository.
        let reference = match found {
            Found::Name(name, _) => Some(name),
            Found::Id(_) => key.parse().ok().filter(|parsed: &Reference| parsed.digest().is_some()),
        };
        let Selection { names, repo_digests, is_last } = self.select(id, reference.as_ref());
        // An image is found by its digest alone, so it may have no reference in this repository.
        if names.is_empty() && repo_digests.is_empty() && !is_last {
            return Err(Error::UnknownImage { name: key.to_owned() });
        }
        // A container only prevents the removal of the last reference.
        let is_kept_for_container = is_last && in_use(&id);
        let is_forced_untag = force && reference.is_some() && !names.is_empty();
        if is_kept_for_container && !is_forced_untag {
            return Err(Error::InUse { name: key.to_owned() });
        }
        // An ID, or a digest without a tag, can select several names.
        if names.len() > 1 && !force {
            let texts: Vec<String> = names.iter().map(Reference::to_string).collect();
            return Err(Error::SeveralNames { id, names: texts.join(", ") });
        }
        self.names.retain(|name, _| !names.contains(name));
        if is_last && !is_kept_for_container {
            self.images.remove(&id);
            return Ok(Removed { untagged: names, deleted: vec![id] });
        }
        if let Some(image) = self.images.get_mut(&id) {
            for name in &names {
                image.origins.remove(&name.canonical());
            }
            if let Some(stored) = &mut image.repo_digests {
                stored.retain(|RepoDigest(digest)| !repo_digests.contains(digest));
            }
        }
        let untagged = if names.is_empty() { repo_digests } else { names };
        Ok(Removed { untagged, deleted: vec![] })
    }

    /// The references to an image that are removed with `reference`; all of them if it is `None`.
    fn select(&self, id: ImageId, reference: Option<&Reference>) -> Selection {
        let is_in_repository =
            |other: &Reference| reference.is_none_or(|given| given.is_same_repository(other));
        let tag = reference.and_then(Reference::tag);
        let is_selected =
            |name: &Reference| is_in_repository(name) && (tag.is_none() || name.tag() == tag);
        let (names, kept): (Vec<_>, Vec<_>) = self.names_of(id).into_iter().partition(is_selected);
        // As in Docker, the digests of a repository are removed with its last name.
        let keeps_name_in_repository = kept.iter().any(is_in_repository);
        let stored = self.images[&id].repo_digests().cloned();
        let (repo_digests, kept_digests): (Vec<_>, Vec<_>) =
            stored.partition(|digest| !keeps_name_in_repository && is_in_repository(digest));
        Selection { names, repo_digests, is_last: kept.is_empty() && kept_digests.is_empty() }
    }
}

/// References to an image that are to be removed.
struct Selection {
    names: Vec<Reference>,
    repo_digests: Vec<Reference>,
    /// Whether the image has no other references.
    is_last: bool,
}
