//! Reads the archives of [`crate::ImageStore::save_exact`], which restore images with their digests
//! and signatures, for backups.
//!
//! An OCI layout cannot do this: it must contain exactly the layer files that a manifest lists. A
//! node may have the same layer compressed differently, and a new manifest for that file would not
//! have the digest to which a service is pinned.

use oci::{Digest, ImageId};
use serde::{Deserialize, Serialize};
use types::trust::Signature;

use crate::Error;
use crate::documents::{Documents, verified_manifest};
use crate::layout::{self, ArchivedImage, ArchivedLayer, LayerFile};
use crate::options::Options;
use crate::progress::Progress;
use crate::record::RepoDigest;
use crate::spool::Spool;

/// Path of the list of all [`Entry`]s. The other files are blobs, as in an OCI layout.
pub(crate) const LIST_PATH: &str = "swarm-images.json";
/// Maximum number of indexes and manifests of an image. Real ones have two.
const MANIFESTS_MAX: usize = 8;

/// An image in [`LIST_PATH`]. Each digest names a blob of the archive.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// `REPOSITORY@DIGEST`.
    pub(crate) name: RepoDigest,
    /// The indexes, outermost first, and then the manifest.
    pub(crate) manifests: Vec<Digest>,
    pub(crate) config: Digest,
    /// Digests of the layer files as this node stores them, starting with the lowest layer.
    pub(crate) layers: Vec<Digest>,
    pub(crate) signatures: Vec<Signature>,
}

/// The images in an archive that match this node's platform.
#[derive(Default)]
pub(crate) struct ArchivedImages {
    pub(crate) images: Vec<ArchivedImage>,
    pub(crate) signatures: Vec<(ImageId, Vec<Signature>)>,
}

/// Finds the images of an archive. `spool` has temporary copies of its files. An archive without
/// [`LIST_PATH`] is read as an OCI layout or as the output of `docker save`.
pub(crate) fn read_images(
    spool: &Spool,
    options: &Options,
    progress: &mut dyn FnMut(Progress),
) -> Result<ArchivedImages, Error> {
    let mut found = ArchivedImages::default();
    let Some(list_file) = spool.by_path(LIST_PATH) else {
        found.images = layout::find_images(spool, options, progress)?;
        return Ok(found);
    };
    for entry in spool.parse::<Vec<Entry>>(list_file, LIST_PATH)? {
        let RepoDigest(name) = &entry.name;
        match verify_image(&entry, spool, options) {
            Ok(archived) => {
                found.signatures.push((archived.image.id, entry.signatures));
                found.images.push(archived);
            }
            Err(error) if error.is_other_platform() => {
                progress(Progress::Skipped { image: name.to_string(), reason: error.to_string() });
            }
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}

/// Verifies the documents of an entry, as a pull does, and finds its layer files.
fn verify_image(entry: &Entry, spool: &Spool, options: &Options) -> Result<ArchivedImage, Error> {
    let RepoDigest(name) = &entry.name;
    let what = format!("the image {name}");
    if entry.manifests.len() > MANIFESTS_MAX {
        let limit = format!("{MANIFESTS_MAX} indexes and manifests");
        return Err(Error::TooLarge { what, limit });
    }
    let read = |digest: &Digest| -> Result<Vec<u8>, Error> {
        let description = "the document";
        let blob = spool.by_digest(*digest, description)?;
        spool.read(blob, description)
    };
    let documents = Documents {
        manifests: entry.manifests.iter().map(read).collect::<Result<_, _>>()?,
        config: read(&entry.config)?,
    };
    let manifest = verified_manifest(&documents)?;
    let mut image = layout::image_of_manifest(&manifest, &what, documents.config, options)?;
    if image.diff_ids().len() != entry.layers.len() {
        let reason = "the archive lists another number of layers".to_owned();
        return Err(Error::Inconsistent { what, reason });
    }
    image.manifests = documents.manifests;
    image.pulled_as = Some(name.clone());
    let mut layers = Vec::new();
    for (&diff_id, &file_digest) in image.diff_ids().iter().zip(&entry.layers) {
        let blob = spool.by_digest(file_digest, "the layer")?.clone();
        layers.push(ArchivedLayer { diff_id, file: LayerFile::Included(blob) });
    }
    Ok(ArchivedImage { image, layers })
}
