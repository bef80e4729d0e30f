//! Prepares images for registries, which should receive compressed layers.
//!
//! The layers of builds and of `docker save` are not compressed. A push compresses them into
//! temporary files, and needs a new manifest for these. The image keeps its first manifest, to
//! which services may be pinned, and gets the new one in addition:
//!
//! ```text
//! build   digests: A      A lists the uncompressed layers
//! push    digests: A, B   the registry has B; nodes provide the image under both
//! ```

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use flate2::read::GzEncoder;
use oci::manifest::{self, Descriptor, Document};
use oci::{Digest, ImageId};
use serde_json::{Value, json};
use types::image::Reference;

use crate::compression::decompress;
use crate::documents::NO_MEDIA_TYPE;
use crate::readers::HashingReader;
use crate::record::Compression;
use crate::spool::parse_json;
use crate::staging::Staging;
use crate::store_dir::new_manifest;
use crate::{Error, ImageStore, Upload};

/// Selects the layers that a push converts, and their new format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PushCompression {
    /// Uncompressed layers get gzip, unless there is an [`Obstacle`].
    #[default]
    Automatic,
    UncompressedLayers(Compression),
    AllLayers(Compression),
}

/// The reason why a push sends uncompressed layers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The signatures of the image would not cover a new manifest.
    Signed,
    DiskFull,
}

/// An image that is ready for a registry.
pub struct Push {
    pub id: ImageId,
    pub upload: Upload,
    /// For each blob of `upload`, its digest in the store.
    pub stored_digests: Vec<Digest>,
    pub obstacle: Option<Obstacle>,
    /// Removes the converted layers when it is dropped.
    _files: Option<Staging>,
}

impl PushCompression {
    /// The format into which a layer is converted, or `None` if it is sent as it is.
    fn target(self, layer: &Descriptor) -> Option<Compression> {
        let has = |format: Compression| layer.media_type == format.media_type();
        let target = match self {
            Self::Automatic => has(Compression::None).then_some(Compression::Gzip),
            Self::UncompressedLayers(format) => has(Compression::None).then_some(format),
            Self::AllLayers(format) => Some(format),
        };
        target.filter(|format| !has(*format))
    }
}

impl ImageStore {
    /// Prepares the push of an image to `name`, but sends nothing.
    pub fn prepare_push(
        &self,
        id: ImageId,
        name: &Reference,
        compression: PushCompression,
    ) -> Result<Push, Error> {
        let upload = self.upload(&id.to_string())?;
        let stored_digests = upload.blobs.iter().map(|(blob, _)| blob.digest).collect();
        let stored = Push { id, upload, stored_digests, obstacle: None, _files: None };
        // A registry only accepts a manifest under its own digest.
        if name.digest() == Some(&Digest::of(&stored.upload.manifest).to_string()) {
            return Ok(stored);
        }
        let is_automatic = compression == PushCompression::Automatic;
        let (upload, files) = match self.convert(&stored.upload, compression) {
            Ok(Some(converted)) => converted,
            Ok(None) => return Ok(stored),
            Err(Error::NoSpace { .. }) if is_automatic => {
                return Ok(Push { obstacle: Some(Obstacle::DiskFull), ..stored });
            }
            Err(error) => return Err(error),
        };
        let signed = self.signed(&id);
        let is_new_manifest = !signed.digests.contains(&Digest::of(&upload.manifest));
        if is_automatic && is_new_manifest && !signed.signatures.is_empty() {
            return Ok(Push { obstacle: Some(Obstacle::Signed), ..stored });
        }
        Ok(Push { upload, _files: Some(files), ..stored })
    }

    /// Converts the selected layers into temporary files. Returns `None` if none is selected.
    fn convert(
        &self,
        stored: &Upload,
        compression: PushCompression,
    ) -> Result<Option<(Upload, Staging)>, Error> {
        let ((config, config_path), layers) =
            stored.blobs.split_last().expect("an upload ends with the configuration");
        if layers.iter().all(|(layer, _)| compression.target(layer).is_none()) {
            return Ok(None);
        }
        let files = self.dir.staging()?;
        let mut blobs: Vec<(Descriptor, PathBuf)> = Vec::new();
        for (position, (layer, source)) in layers.iter().enumerate() {
            let Some(format) = compression.target(layer) else {
                blobs.push((layer.clone(), source.clone()));
                continue;
            };
            let path = files.spool().join(position.to_string());
            let converted = convert_layer(source, format, &path);
            blobs.push((converted.map_err(Error::failed_to("compress", source))?, path));
        }
        let oci_config = Descriptor::new(manifest::OCI_CONFIG, config.digest, config.size);
        let descriptors = blobs.iter().map(|(layer, _)| layer.clone()).collect();
        let mut document = json!(new_manifest(oci_config.clone(), descriptors));
        let original: Value = parse_json(&stored.manifest, "the manifest")?;
        if let Some(annotations) = original.get("annotations") {
            document["annotations"] = annotations.clone();
        }
        blobs.push((oci_config, config_path.clone()));
        let media_type = manifest::OCI_MANIFEST.to_owned();
        let upload = Upload { media_type, manifest: document.to_string().into_bytes(), blobs };
        Ok(Some((upload, files)))
    }

    /// Keeps the manifest of a push, so that its digest selects the image, also for other nodes.
    /// Does nothing if the image was removed in the meantime.
    pub fn keep_manifest(&self, push: &Push) -> Result<(), Error> {
        let digest = Digest::of(&push.upload.manifest);
        let mut state = self.dir.state();
        let mut database = state.database.clone();
        match database.images.get_mut(&push.id) {
            Some(image) if !image.digests.contains(&digest) => image.digests.push(digest),
            Some(_) | None => return Ok(()),
        }
        let path = self.dir.blob(digest);
        files::replace(&path, &push.upload.manifest).map_err(Error::failed_to("write", &path))?;
        self.dir.publish(&mut state, database)
    }

    /// The manifests to which services can be pinned: the first digest of an image, and those of
    /// its pulls and pushes. Indexes are left out, because they also stand for other images.
    pub fn pinnable_manifests(&self, id: ImageId) -> Result<Vec<Digest>, Error> {
        let record = self.dir.state().database.images.get(&id).cloned();
        let image = record.ok_or_else(|| Error::UnknownImage { name: id.to_string() })?;
        let mut manifests = Vec::new();
        for (position, &digest) in image.digests.iter().enumerate() {
            let text = digest.to_string();
            let is_pinnable =
                position == 0 || image.repo_digests().any(|name| name.digest() == Some(&text));
            // A manifest's file can be missing, because early releases only stored its digest.
            if is_pinnable && self.dir.blob(digest).is_file() {
                let bytes = self.dir.read_blob(digest)?;
                let document = Document::parse(&bytes, NO_MEDIA_TYPE, "the manifest")?;
                if matches!(document, Document::Manifest(_)) {
                    manifests.push(digest);
                }
            }
        }
        Ok(manifests)
    }
}

/// Writes a layer in another format. The result has no time stamp, so that a registry recognizes
/// the layer at the next push.
fn convert_layer(source: &Path, format: Compression, target: &Path) -> io::Result<Descriptor> {
    let plain = decompress(File::open(source)?)?;
    let converted: Box<dyn io::Read> = match format {
        Compression::None => Box::new(plain),
        Compression::Gzip => Box::new(GzEncoder::new(plain, flate2::Compression::default())),
        Compression::Zstd => {
            Box::new(zstd::stream::read::Encoder::new(plain, zstd::DEFAULT_COMPRESSION_LEVEL)?)
        }
    };
    let mut hashing = HashingReader::new(converted);
    let bytes = io::copy(&mut hashing, &mut File::create_new(target)?)?;
    Ok(Descriptor::new(format.media_type(), hashing.digest(), bytes))
}
