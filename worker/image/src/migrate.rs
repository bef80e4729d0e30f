//! Fills in what a stored database of an old format lacks, when the store reads it.

use types::image_tag::TagOrigin;

use crate::database::Database;
use crate::record::TagRecord;

pub(crate) fn database(database: &mut Database) {
    assume_repo_digests(database);
    assume_origins(database);
}

/// An image can be stored without its repo digests (`REPOSITORY@DIGEST` of pulls and pushes). Any
/// of its names may have been pulled, so each is combined with each digest.
fn assume_repo_digests(database: &mut Database) {
    for (id, image) in &mut database.images {
        if image.repo_digests.is_some() {
            continue;
        }
        image.repo_digests = Some(vec![]);
        for digest in image.digests.clone() {
            for (name, _) in database.names.iter().filter(|(_, image_id)| *image_id == id) {
                image.add_repo_digest(name, digest);
            }
        }
    }
}

/// A name can be stored without its origin. It must be local if the image was never transferred
/// under its repository. Otherwise its origin stays unknown.
fn assume_origins(database: &mut Database) {
    for (name, id) in &database.names {
        let Some(image) = database.images.get_mut(id) else { continue };
        if !image.repo_digests().any(|known| known.is_same_repository(name)) {
            let tagged_at = image.tagged_at.unwrap_or(image.created);
            let local = TagRecord { origin: TagOrigin::Local, tagged_at };
            image.origins.entry(name.canonical()).or_insert(local);
        }
    }
}
