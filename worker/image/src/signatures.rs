//! Keeps signatures with their image. The store does not verify them.

use oci::{Digest, ImageId};
use types::trust::Signature;

use crate::{Error, ImageStore};

pub const SIGNATURES_MAX: usize = 8;

/// The signatures of an image, if any, and the digests that a signature can cover.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Signed {
    /// The indexes and manifests that refer to the image, outermost first.
    pub digests: Vec<Digest>,
    pub signatures: Vec<Signature>,
}

impl ImageStore {
    /// The digests and signatures of an image. Both are empty if the store does not have it.
    pub fn signed(&self, id: &ImageId) -> Signed {
        let state = self.dir.state();
        let signed = state.database.images.get(id).map(|image| Signed {
            digests: image.digests.clone(),
            signatures: image.signatures.clone(),
        });
        signed.unwrap_or_default()
    }

    /// The signatures of the image with this manifest or index, for another node.
    pub fn signatures_of_manifest(&self, digest: Digest) -> Vec<Signature> {
        let state = self.dir.state();
        let mut images = state.database.images.values();
        let image = images.find(|image| image.digests.contains(&digest));
        image.map_or(vec![], |image| image.signatures.clone())
    }

    /// Adds signatures from another node or an archive. They can be invalid, so they are only added
    /// while there is room, and never displace existing signatures.
    pub fn merge_signatures(&self, id: &ImageId, signatures: Vec<Signature>) -> Result<(), Error> {
        for signature in signatures {
            let has_room = self.signed(id).signatures.len() < SIGNATURES_MAX;
            if has_room {
                self.add_signature(id, signature)?;
            }
        }
        Ok(())
    }

    /// Adds a signature, and drops the oldest one if there are more than [`SIGNATURES_MAX`].
    pub fn add_signature(&self, id: &ImageId, signature: Signature) -> Result<(), Error> {
        let mut state = self.dir.state();
        // The changed copy only replaces the database once it is on disk.
        let mut database = state.database.clone();
        let unknown = || Error::UnknownImage { name: id.to_string() };
        let signatures = &mut database.images.get_mut(id).ok_or_else(unknown)?.signatures;
        if signatures.contains(&signature) {
            return Ok(());
        }
        signatures.push(signature);
        let excess = signatures.len().saturating_sub(SIGNATURES_MAX);
        signatures.drain(..excess);
        self.dir.publish(&mut state, database)
    }
}
