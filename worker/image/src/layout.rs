//! Finds and verifies the images in OCI image layouts and `docker save` archives.

use itertools::Itertools as _;
use serde::Deserialize;

use oci::manifest::{self, Descriptor, Document, Index, Kind, Manifest, null_as_default};
use oci::{Digest, ImageId, printable};
use types::Platform;
use types::image::Reference;
use types::image_tag::Visibility;

use crate::Error;
use crate::config::ConfigDocument;
use crate::options::Options;
use crate::progress::Progress;
use crate::spool::{self, Blob, Spool};

/// Maximum depth of nested indexes. Real archives have two.
const INDEX_DEPTH_MAX: usize = 4;

/// A verified image that is not in the store yet.
#[derive(Clone, Debug)]
pub(crate) struct NewImage {
    pub(crate) id: ImageId,
    /// The configuration as JSON. Its digest is the image ID.
    pub(crate) config: Vec<u8>,
    /// The parsed form of `config`.
    pub(crate) document: ConfigDocument,
    /// The indexes, outermost first, and then the manifest. Empty for images without a manifest.
    pub(crate) manifests: Vec<Vec<u8>>,
    pub(crate) names: Vec<Reference>,
    /// The reference under which a registry or another node has provided it.
    pub(crate) pulled_as: Option<Reference>,
    pub(crate) visibility: Visibility,
    /// If it is committed from a container, the image of that container.
    pub(crate) parent: Option<ImageId>,
}

impl NewImage {
    fn new(id: ImageId, config: Vec<u8>, document: ConfigDocument) -> Self {
        Self {
            id,
            config,
            document,
            manifests: Vec::new(),
            names: Vec::new(),
            pulled_as: None,
            visibility: Visibility::Unknown,
            parent: None,
        }
    }

    /// An image that this node creates, still without names.
    pub(crate) fn from_document(document: ConfigDocument) -> Self {
        let config = serde_json::to_vec(&document).expect("all keys of its maps are strings");
        Self::new(ImageId(Digest::of(&config)), config, document)
    }

    /// Digests of the uncompressed layers, starting with the lowest one.
    pub(crate) fn diff_ids(&self) -> &[Digest] {
        &self.document.rootfs.diff_ids
    }
}

/// An image in an archive. Its layers have not been unpacked.
#[derive(Debug)]
pub(crate) struct ArchivedImage {
    pub(crate) image: NewImage,
    /// Starting with the lowest one.
    pub(crate) layers: Vec<ArchivedLayer>,
}

#[derive(Clone, Debug)]
pub(crate) struct ArchivedLayer {
    /// Digest of the uncompressed layer.
    pub(crate) diff_id: Digest,
    pub(crate) file: LayerFile,
}

#[derive(Clone, Debug)]
pub(crate) enum LayerFile {
    /// The temporary file with the layer, which can be compressed.
    Included(Blob),
    /// The archive lacks the layer, which errors call `what`. The store may have it.
    Omitted { what: String },
}

impl LayerFile {
    fn of_lookup(found: Result<&Blob, Error>) -> Result<Self, Error> {
        match found {
            Ok(blob) => Ok(Self::Included(blob.clone())),
            Err(Error::Missing { what }) => Ok(Self::Omitted { what }),
            Err(error) => Err(error),
        }
    }

    pub(crate) fn blob(&self) -> Result<&Blob, Error> {
        match self {
            Self::Included(blob) => Ok(blob),
            Self::Omitted { what } => Err(Error::Missing { what: what.clone() }),
        }
    }
}

/// An image in the manifest.json of `docker save`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SavedImage {
    config: String,
    #[serde(default, deserialize_with = "null_as_default")]
    repo_tags: Vec<String>,
    #[serde(default, deserialize_with = "null_as_default")]
    layers: Vec<String>,
}

#[derive(Default)]
struct FoundImages {
    images: Vec<ArchivedImage>,
    unusable: Vec<Unusable>,
}

/// An image for another platform, or an object that is no image.
struct Unusable {
    names: Vec<Reference>,
    /// Identifies a nameless image in [`Progress::Skipped`]. With `None`, it is not reported.
    digest: Option<Digest>,
    reason: Error,
}

/// Finds the images for this platform among the temporary copies of an archive's files (`spool`).
/// Others are reported as skipped.
///
/// Archives of `docker save` since release 25 contain both an OCI layout and manifest.json. Both
/// are read: only the layout has the manifests, and only manifest.json lists all images.
pub(crate) fn find_images(
    spool: &Spool,
    options: &Options,
    progress: &mut dyn FnMut(Progress),
) -> Result<Vec<ArchivedImage>, Error> {
    let index = spool.by_path("index.json");
    let manifest_json = spool.by_path("manifest.json");
    if index.is_none() && manifest_json.is_none() {
        return Err(Error::NotAnImage);
    }
    let mut found = FoundImages::default();
    if let Some(index) = index {
        Layout { spool, options }.add_images(index, &mut found)?;
    }
    if let Some(manifest_json) = manifest_json {
        let entries = read_manifest_json(spool, manifest_json)?;
        // manifest.json lists the layout's unusable images again. To report each nameless one only
        // once, the layout's entries lose their digests, without which they are not reported.
        for of_layout in &mut found.unusable {
            of_layout.digest = None;
        }
        for entry in &entries {
            match verify_saved(entry, spool, options) {
                Ok(image) => found.add_saved(image),
                Err(reason) if reason.is_other_platform() => {
                    let names = entry.repo_tags.iter().flat_map(|name| as_tag(name));
                    found.unusable.push(Unusable {
                        names: names.collect(),
                        digest: spool.by_path(&entry.config).map(|blob| blob.digest),
                        reason,
                    });
                }
                Err(error) => return Err(error),
            }
        }
    }
    found.finish(progress)
}

/// The entries of a manifest.json. If it has a `schemaVersion` key, skopeo has written it.
fn read_manifest_json(spool: &Spool, blob: &Blob) -> Result<Vec<SavedImage>, Error> {
    let what = "manifest.json";
    spool.parse(blob, what).map_err(|error| {
        let document = spool.parse::<serde_json::Value>(blob, what);
        if document.is_ok_and(|document| document["schemaVersion"].is_number()) {
            Error::SkopeoDirectory
        } else {
            error
        }
    })
}

impl FoundImages {
    /// Adds an image of manifest.json. If the layout has the image too, only adds its names.
    fn add_saved(&mut self, saved: ArchivedImage) {
        let ArchivedImage { image, layers } = saved;
        let is_known = self.images.iter().any(|entry| entry.image.id == image.id);
        if !is_known {
            self.images.push(ArchivedImage { image, layers });
            return;
        }
        for known in self.images.iter_mut().filter(|entry| entry.image.id == image.id) {
            // Docker 25.0.0 wrote manifests with the layers in the wrong order. Such a manifest is
            // dropped, and the order of manifest.json applies.
            if is_reordered(&known.layers, &layers) {
                known.layers.clone_from(&layers);
                known.image.manifests.clear();
            }
            for name in &image.names {
                if !known.image.names.contains(name) {
                    known.image.names.push(name.clone());
                }
            }
        }
    }

    /// Reports the skipped images and returns the usable ones. If none is usable, the reason of the
    /// last one is the error.
    fn finish(mut self, progress: &mut dyn FnMut(Progress)) -> Result<Vec<ArchivedImage>, Error> {
        if self.images.is_empty() {
            let unusable = self.unusable.pop();
            return Err(unusable.map_or(Error::NoImages, |unusable| unusable.reason));
        }
        let is_loaded =
            |name: &Reference| self.images.iter().any(|entry| entry.image.names.contains(name));
        for unusable in &self.unusable {
            let skipped: Vec<String> = if unusable.names.is_empty() {
                unusable.digest.iter().map(Digest::to_string).collect()
            } else {
                let not_loaded = unusable.names.iter().filter(|name| !is_loaded(name));
                not_loaded.map(Reference::to_string).collect()
            };
            for image in skipped {
                let reason = unusable.reason.to_string();
                progress(Progress::Skipped { image, reason });
            }
        }
        Ok(self.images)
    }
}

/// Whether both lists have the same layers in a different order.
fn is_reordered(first: &[ArchivedLayer], second: &[ArchivedLayer]) -> bool {
    let digests = |layers: &[ArchivedLayer]| -> Vec<Option<Digest>> {
        layers.iter().map(|layer| layer.file.blob().ok().map(|blob| blob.digest)).collect()
    };
    let first = digests(first);
    let second = digests(second);
    first != second && first.iter().sorted().eq(second.iter().sorted())
}

struct Layout<'a> {
    spool: &'a Spool,
    options: &'a Options,
}

impl Layout<'_> {
    fn add_images(&self, index_json: &Blob, found: &mut FoundImages) -> Result<(), Error> {
        let index: Index = self.spool.parse(index_json, "index.json")?;
        for descriptor in &index.manifests {
            if descriptor.is_attestation() {
                continue;
            }
            // Images of other platforms and other objects are skipped. The latter are only reported
            // if they have a name.
            let is_image = Kind::of(&descriptor.media_type) != Kind::Other;
            let depth = 0;
            match self.resolve(descriptor, depth) {
                Ok(image) => found.images.push(image),
                Err(reason) if !is_image || reason.is_other_platform() => {
                    let name = annotated_name(descriptor).and_then(as_tag);
                    found.unusable.push(Unusable {
                        names: name.into_iter().collect(),
                        digest: is_image.then_some(descriptor.digest),
                        reason,
                    });
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Finds the image of a descriptor, directly or through nested indexes. `depth` is the number
    /// of indexes between index.json and the descriptor.
    fn resolve(&self, descriptor: &Descriptor, depth: usize) -> Result<ArchivedImage, Error> {
        let digest = descriptor.digest;
        if !self.options.platform.can_run(&descriptor.platform()) {
            return Err(other_platform(self.options, &descriptor.platform()));
        }
        let what = format!("the manifest {digest}");
        let bytes = self.spool.read(self.blob(descriptor, "the manifest")?, &what)?;
        let mut archived = match Document::parse(&bytes, &descriptor.media_type, &what)? {
            Document::Manifest(manifest) => self.archived_image(&manifest, &what)?,
            Document::Index(_) if depth == INDEX_DEPTH_MAX => {
                return Err(Error::Inconsistent {
                    what: spool::ARCHIVE.to_owned(),
                    reason: format!("it nests indexes more than {INDEX_DEPTH_MAX} deep"),
                });
            }
            Document::Index(index) => {
                self.resolve(index.best(&self.options.platform)?, depth + 1)?
            }
        };
        // This document refers to those that the image already has, so it comes before them.
        archived.image.manifests.insert(0, bytes);
        if let Some(name) = annotated_name(descriptor) {
            add_name(&mut archived.image, name)?;
        }
        Ok(archived)
    }

    fn archived_image(&self, manifest: &Manifest, what: &str) -> Result<ArchivedImage, Error> {
        let config_blob = self.blob(&manifest.config, "the configuration")?;
        let config = self.spool.read(config_blob, "the configuration")?;
        let image = image_of_manifest(manifest, what, config, self.options)?;
        let mut layers = Vec::new();
        for (layer, &diff_id) in manifest.layers.iter().zip(image.diff_ids()) {
            let file = LayerFile::of_lookup(self.blob(layer, "the layer"))?;
            layers.push(ArchivedLayer { diff_id, file });
        }
        Ok(ArchivedImage { image, layers })
    }

    /// Finds a blob, which errors call `what`. The spool verifies its digest, and this its size.
    fn blob(&self, descriptor: &Descriptor, what: &str) -> Result<&Blob, Error> {
        let blob = self.spool.by_digest(descriptor.digest, what)?;
        if blob.bytes != descriptor.size {
            return Err(Error::SizeMismatch {
                what: format!("{what} {}", descriptor.digest),
                expected: descriptor.size,
                got: blob.bytes,
            });
        }
        Ok(blob)
    }
}

/// Checks a manifest, which errors call `what`, with its configuration, and returns their image.
pub(crate) fn image_of_manifest(
    manifest: &Manifest,
    what: &str,
    config: Vec<u8>,
    options: &Options,
) -> Result<NewImage, Error> {
    manifest.check(what)?;
    let digest = manifest.config.digest;
    let document = check_config(&config, digest, options)?;
    let layer_count = document.rootfs.diff_ids.len();
    check_layer_count(digest, layer_count, manifest.layers.len(), options)?;
    Ok(NewImage::new(ImageId(digest), config, document))
}

/// The image name in an index. containerd's annotation is complete; OCI's often contains only a
/// tag, which is not sufficient.
fn annotated_name(descriptor: &Descriptor) -> Option<&str> {
    let annotation = |key: &str| descriptor.annotations.get(key).map(String::as_str);
    annotation("io.containerd.image.name").or_else(|| {
        annotation("org.opencontainers.image.ref.name")
            .filter(|name| name.contains([':', '/']) && name.parse::<Reference>().is_ok())
    })
}

/// Verifies an entry of manifest.json, and finds its layer files.
fn verify_saved(
    saved: &SavedImage,
    spool: &Spool,
    options: &Options,
) -> Result<ArchivedImage, Error> {
    let missing = |what: &str, path: &str| Error::Missing {
        what: format!("{what} {}", printable(path.as_bytes())),
    };
    let blob =
        spool.by_path(&saved.config).ok_or_else(|| missing("the configuration", &saved.config))?;
    if let Some(expected) = digest_in_name(&saved.config)
        && expected != blob.digest
    {
        return Err(Error::DigestMismatch {
            what: "the configuration".to_owned(),
            expected,
            got: blob.digest,
        });
    }
    let config = spool.read(blob, "the configuration")?;
    let document = check_config(&config, blob.digest, options)?;
    let diff_ids = &document.rootfs.diff_ids;
    check_layer_count(blob.digest, diff_ids.len(), saved.layers.len(), options)?;
    let mut layers = Vec::new();
    for (path, &diff_id) in saved.layers.iter().zip(diff_ids) {
        let found = spool.by_path(path).ok_or_else(|| missing("the layer", path));
        layers.push(ArchivedLayer { diff_id, file: LayerFile::of_lookup(found)? });
    }
    let mut image = NewImage::new(ImageId(blob.digest), config, document);
    for tag in &saved.repo_tags {
        add_name(&mut image, tag)?;
    }
    Ok(ArchivedImage { image, layers })
}

/// The digest in the file name of a configuration: `<hex>.json` or `blobs/sha256/<hex>`.
fn digest_in_name(path: &str) -> Option<Digest> {
    let name = path.rsplit('/').next()?;
    Digest::from_hex(name.strip_suffix(".json").unwrap_or(name))
}

fn check_config(config: &[u8], digest: Digest, options: &Options) -> Result<ConfigDocument, Error> {
    let document: ConfigDocument =
        spool::parse_json(config, &format!("the configuration {digest}"))?;
    if !options.platform.can_run(&document.platform()) {
        return Err(other_platform(options, &document.platform()));
    }
    Ok(document)
}

fn other_platform(options: &Options, found: &Platform) -> Error {
    Error::Manifest(manifest::Error::NoMatchingPlatform {
        wanted: options.platform.clone(),
        found: printable(found.to_string().as_bytes()),
    })
}

/// Checks that a manifest lists as many layers as the configuration has, and not too many.
fn check_layer_count(
    config: Digest,
    config_count: usize,
    manifest_count: usize,
    options: &Options,
) -> Result<(), Error> {
    let what = format!("the configuration {config}");
    if config_count != manifest_count {
        return Err(Error::Inconsistent {
            what,
            reason: format!("it has {config_count} layers and its manifest {manifest_count}"),
        });
    }
    let layers_max = options.limits.layers_max;
    if manifest_count > layers_max {
        return Err(Error::TooLarge {
            what: format!("the image of {what}"),
            limit: format!("{layers_max} layers"),
        });
    }
    Ok(())
}

/// Converts a name in an archive to the `REPOSITORY:TAG` that a loaded image would get.
fn as_tag(name: &str) -> Option<Reference> {
    let reference: Reference = name.parse().ok()?;
    Some(reference.without_digest().with_default_tag())
}

fn add_name(image: &mut NewImage, name: &str) -> Result<(), Error> {
    // Docker's name for images without a name.
    if name == "<none>:<none>" {
        return Ok(());
    }
    let reference: Reference = name
        .parse()
        .map_err(|source| Error::InvalidName { name: printable(name.as_bytes()), source })?;
    // `REPOSITORY@DIGEST` without a tag gives the image no name, not even the default tag.
    let is_tag = reference.tag().is_some() || reference.digest().is_none();
    let reference = reference.without_digest().with_default_tag();
    if is_tag && !image.names.contains(&reference) {
        image.names.push(reference);
    }
    Ok(())
}
