//! Unpacks the layers of an archive, and loads its image under a name that the user has given.

use std::collections::BTreeSet;
use std::io::Read;

use oci::ImageId;
use types::image::Reference;

use crate::exact_archive::{self, ArchivedImages};
use crate::layout::ArchivedImage;
use crate::progress::Progress;
use crate::spool::Spool;
use crate::staging::{StagedLayer, Staging};
use crate::store::checked_tag;
use crate::store_dir::Pins;
use crate::{Error, ImageStore};

/// The user who sends an archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sender {
    /// May read all images, so the archive may omit layers that the store has.
    Operator,
    /// Must send every layer. Otherwise a digest would give access to the files of another stack.
    Deployer,
}

/// The result of [`ImageStore::load_as`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoadedAs {
    pub id: ImageId,
    /// `REPOSITORY:TAG@DIGEST`.
    pub name: Reference,
}

impl ImageStore {
    /// Like [`Self::load`], but the image gets `name` instead of its names in the archive.
    ///
    /// # Errors
    /// Also if `name` contains a digest, or the archive has several images for this platform.
    pub fn load_as(
        &self,
        reader: impl Read,
        name: Reference,
        sender: Sender,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<LoadedAs, Error> {
        let tag = checked_tag(name)?;
        let staging = self.dir.staging()?;
        let spool = Spool::receive(reader, &staging, &self.options.limits, progress)?;
        let ArchivedImages { mut images, mut signatures } =
            exact_archive::read_images(&spool, &self.options, progress)?;
        // An archive lists an image once for each of its names.
        let count = BTreeSet::from_iter(images.iter().map(|entry| entry.image.id)).len();
        if count > 1 {
            return Err(Error::SeveralImages { count });
        }
        let (layers, _pins) = self.stage_layers(&staging, &images, sender, progress)?;
        let mut image = images.pop().ok_or(Error::NoImages)?.image;
        let id = image.id;
        image.names = vec![tag.clone()];
        image.pulled_as = None;
        if sender == Sender::Deployer {
            // An index can list images that the archive lacks, and other stacks may share this
            // image with its signatures. The store therefore generates the only manifest.
            image.manifests.clear();
            signatures.clear();
        }
        self.dir.add_staged(layers, vec![image])?;
        for (_, of_image) in signatures {
            self.merge_signatures(&id, of_image)?;
        }
        self.report("load", id, &tag);
        // Services are pinned to the first digest. It is only missing after a concurrent removal.
        let first = self.signed(&id).digests.first().copied();
        let digest = first.ok_or_else(|| Error::UnknownImage { name: tag.to_string() })?;
        let name = tag.pinned_to(&digest.to_string()).expect("a SHA-256 digest is valid in a name");
        Ok(LoadedAs { id, name })
    }

    /// Unpacks and verifies the layers that the store lacks. The pins protect the other layers
    /// from removal until the images are added.
    pub(crate) fn stage_layers(
        &self,
        staging: &Staging,
        images: &[ArchivedImage],
        sender: Sender,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<(Vec<StagedLayer>, Pins), Error> {
        let limits = &self.options.limits;
        let mut pins = Pins::new(self.dir.clone());
        let mut staged = Vec::new();
        let mut seen = BTreeSet::new();
        let layers = images.iter().flat_map(|image| &image.layers);
        for layer in layers.filter(|layer| seen.insert(layer.diff_id)) {
            let is_stored = pins.pin(layer.diff_id);
            if is_stored && sender == Sender::Operator {
                progress(Progress::Present { layer: layer.diff_id });
                continue;
            }
            let verified = staging.unpack_archived(layer, limits, progress)?;
            if !is_stored {
                staged.push(verified);
            }
        }
        Ok((staged, pins))
    }
}
