//! Exports images to archives and registries, and describes their layers and history.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Write;
use std::path::PathBuf;

use oci::manifest::{self, Descriptor, Document, Manifest};
use oci::{Digest, ImageId};
use serde_json::{Value, json};
use types::image::Reference;

use crate::database::Found;
use crate::documents::NO_MEDIA_TYPE;
use crate::exact_archive::{self, Entry};
use crate::record::RepoDigest;
use crate::store_dir::new_manifest;
use crate::{Error, ImageStore};

/// An image for a registry.
#[derive(Clone, Debug)]
pub struct Upload {
    pub media_type: String,
    pub manifest: Vec<u8>,
    /// The layers and, last, the configuration, each with the path of its file.
    pub blobs: Vec<(Descriptor, PathBuf)>,
}

/// Selects the names that an image gets in an archive if the user specified it by ID.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NamesForId {
    None,
    All,
}

/// A step in the creation of an image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryEntry {
    /// Creation time; zero if unknown.
    pub created: types::Timestamp,
    pub created_by: String,
    pub comment: String,
    /// Size of the layer's files in bytes; zero without a layer.
    pub size_bytes: u64,
}

impl ImageStore {
    /// Prepares the upload of an image, but sends nothing. Its original manifest is used if the
    /// node has exactly the archives that it lists. Otherwise a new manifest is generated.
    pub fn upload(&self, name_or_id: &str) -> Result<Upload, Error> {
        let id = self.resolve(name_or_id)?;
        let (layers, manifest_digests) = {
            let state = self.dir.state();
            let unknown = || Error::UnknownImage { name: name_or_id.to_owned() };
            let image = state.database.images.get(&id).ok_or_else(unknown)?;
            let mut layers = vec![];
            for &layer in &image.layers {
                let record = state.database.layers.get(&layer).copied();
                layers.push((layer, record.ok_or(Error::LayerMissing { image: id, layer })?));
            }
            (layers, image.digests.clone())
        };
        // The ID of an image is the digest of its configuration.
        let config_size = self.dir.read_blob(id.0)?.len() as u64;
        let mut archives = vec![];
        for &(layer, record) in &layers {
            let archive = record.archive.ok_or(Error::LayerMissing { image: id, layer })?;
            archives.push((archive.descriptor(), self.dir.ensure_archive(layer, &archive)?));
        }
        let lists_stored_archives = |manifest: &Manifest| {
            let listed = manifest.layers.iter().map(|layer| layer.digest);
            listed.eq(archives.iter().map(|(descriptor, _)| descriptor.digest))
        };
        let mut original = None;
        // A manifest's file can be missing, because early releases only stored its digest.
        for &digest in manifest_digests.iter().filter(|digest| self.dir.blob(**digest).is_file()) {
            let bytes = self.dir.read_blob(digest)?;
            if let Document::Manifest(manifest) =
                Document::parse(&bytes, NO_MEDIA_TYPE, "the manifest")?
                && lists_stored_archives(&manifest)
            {
                original = Some((bytes, manifest));
                break;
            }
        }
        let (bytes, manifest) = original.unwrap_or_else(|| {
            let config = Descriptor::new(manifest::OCI_CONFIG, id.0, config_size);
            let descriptors = archives.iter().map(|(descriptor, _)| descriptor.clone());
            let manifest = new_manifest(config, descriptors.collect());
            let bytes = serde_json::to_vec(&manifest).expect("texts and numbers become JSON");
            (bytes, manifest)
        });
        // A manifest need not state its media type.
        let media_type = match manifest.media_type.as_str() {
            NO_MEDIA_TYPE => manifest::OCI_MANIFEST.to_owned(),
            media_type => media_type.to_owned(),
        };
        let mut blobs = archives;
        let config = self.dir.blob(manifest.config.digest);
        blobs.push((manifest.config, config));
        Ok(Upload { media_type, manifest: bytes, blobs })
    }

    /// Writes images to a `docker save` archive, which is also an OCI layout. As in Docker, an
    /// image that is given by ID has no name there, so that loading it moves no tag.
    pub fn save(&self, names_or_ids: &[String], writer: impl Write) -> Result<(), Error> {
        self.write_archive(names_or_ids, NamesForId::None, writer)
    }

    /// Like [`ImageStore::save`], but an image that is given by ID has all its names.
    pub fn save_with_names(
        &self,
        names_or_ids: &[String],
        writer: impl Write,
    ) -> Result<(), Error> {
        self.write_archive(names_or_ids, NamesForId::All, writer)
    }

    /// Writes an archive from which [`ImageStore::load`] restores images with the digests in their
    /// `pinned` names (`REPOSITORY@DIGEST`), and with their signatures, but without tags.
    pub fn save_exact(&self, pinned: &[Reference], writer: impl Write) -> Result<(), Error> {
        let mut archive = ArchiveWriter::new(writer);
        let mut entries = Vec::new();
        for name in pinned {
            // A name without a digest is rejected like one with an invalid digest.
            let digest: Digest = name.digest().unwrap_or_default().parse()?;
            let mut layers = self.upload(&name.canonical())?.blobs;
            let _config = layers.pop();
            for (descriptor, path) in &layers {
                archive.add_blob(descriptor.digest, path)?;
            }
            let documents = self.stored_documents(digest)?;
            let manifests: Vec<Digest> = documents
                .manifests
                .iter()
                .map(|bytes| archive.add_document(bytes))
                .collect::<Result<_, _>>()?;
            entries.push(Entry {
                name: RepoDigest(name.clone()),
                manifests,
                config: archive.add_document(&documents.config)?,
                layers: layers.iter().map(|(layer, _)| layer.digest).collect(),
                signatures: self.signatures_of_manifest(digest),
            });
        }
        let list = serde_json::to_vec(&entries).expect("texts and lists become JSON");
        archive.add_file(exact_archive::LIST_PATH, &list)?;
        archive.finish()
    }

    fn write_archive(
        &self,
        names_or_ids: &[String],
        names_for_id: NamesForId,
        writer: impl Write,
    ) -> Result<(), Error> {
        let mut archive = ArchiveWriter::new(writer);
        let mut manifests = Vec::new();
        let mut docker_entries = Vec::new();
        for name_or_id in names_or_ids {
            let upload = self.upload(name_or_id)?;
            let names = self.names_to_save(name_or_id, names_for_id)?;
            let mut layers = Vec::new();
            for (descriptor, path) in &upload.blobs {
                archive.add_blob(descriptor.digest, path)?;
                layers.push(blob_path(descriptor.digest));
            }
            // The last blob is the configuration.
            let config = layers.pop();
            let digest = Digest::of(&upload.manifest);
            archive.add_file(&blob_path(digest), &upload.manifest)?;
            let descriptor = json!({
                "mediaType": upload.media_type,
                "digest": digest,
                "size": upload.manifest.len(),
            });
            manifests.extend(index_entries(&descriptor, &names));
            let tags: Vec<String> = names.iter().map(Reference::to_string).collect();
            docker_entries.push(json!({"Config": config, "RepoTags": tags, "Layers": layers}));
        }
        let index = json!({
            "schemaVersion": 2,
            "mediaType": manifest::OCI_INDEX,
        "manifests": manifests,
        });
        archive.add_file("index.json", index.to_string().as_bytes())?;
        archive.add_file("manifest.json", Value::from(docker_entries).to_string().as_bytes())?;
        archive.add_file("oci-layout", br#"{"imageLayoutVersion":"1.0.0"}"#)?;
        archive.finish()?;
        // An image that was removed in the meantime gets no event.
        for id in names_or_ids.iter().filter_map(|name_or_id| self.resolve(name_or_id).ok()) {
            self.report_by_id("save", id);
        }
        Ok(())
    }

    fn names_to_save(&self, name_or_id: &str, mode: NamesForId) -> Result<Vec<Reference>, Error> {
        let state = self.dir.state();
        Ok(match state.database.find(name_or_id)? {
            Found::Name(name, _) => vec![name],
            Found::Id(id) if mode == NamesForId::All => state.database.names_of(id),
            Found::Id(_) => vec![],
        })
    }

    /// The layers of all images, with the size of their files in bytes.
    pub fn layer_sizes(&self) -> BTreeMap<ImageId, BTreeMap<Digest, u64>> {
        let state = self.dir.state();
        let sized = |layer: &Digest| Some((*layer, state.database.layers.get(layer)?.bytes));
        let images = state.database.images.iter();
        images.map(|(id, image)| (*id, image.layers.iter().filter_map(sized).collect())).collect()
    }

    /// The steps that created an image, oldest first.
    pub fn history(&self, name_or_id: &str) -> Result<Vec<HistoryEntry>, Error> {
        let id: ImageId = self.resolve(name_or_id)?;
        let document = self.dir.read_config(id)?;
        let state = self.dir.state();
        let mut layers = document.rootfs.diff_ids.iter();
        let entries = document.history.into_iter().map(|step| {
            let layer = if step.empty_layer { None } else { layers.next() };
            let record = layer.and_then(|layer| state.database.layers.get(layer));
            HistoryEntry {
                created: step.created_at(),
                created_by: step.created_by,
                comment: step.comment,
                size_bytes: record.map_or(0, |record| record.bytes),
            }
        });
        Ok(entries.collect())
    }
}

/// Writes an archive of whole images, in which the archive of each layer is a blob.
struct ArchiveWriter<W: Write> {
    tar: tar::Builder<W>,
    written_blobs: BTreeSet<Digest>,
}

impl<W: Write> ArchiveWriter<W> {
    fn new(writer: W) -> Self {
        Self { tar: tar::Builder::new(writer), written_blobs: BTreeSet::new() }
    }

    /// Adds a blob from a file, unless it was already added for another image.
    fn add_blob(&mut self, digest: Digest, path: &std::path::Path) -> Result<(), Error> {
        if !self.written_blobs.insert(digest) {
            return Ok(());
        }
        let file = File::open(path).map_err(Error::failed_to("open", path))?;
        let metadata = file.metadata().map_err(Error::failed_to("read", path))?;
        let mut header = file_header(metadata.len());
        self.tar.append_data(&mut header, blob_path(digest), file).map_err(Error::Write)
    }

    /// Adds a document as a blob, and returns its digest.
    fn add_document(&mut self, bytes: &[u8]) -> Result<Digest, Error> {
        let digest = Digest::of(bytes);
        self.add_file(&blob_path(digest), bytes)?;
        Ok(digest)
    }

    fn add_file(&mut self, path: &str, bytes: &[u8]) -> Result<(), Error> {
        let mut header = file_header(bytes.len() as u64);
        self.tar.append_data(&mut header, path, bytes).map_err(Error::Write)
    }

    fn finish(self) -> Result<(), Error> {
        self.tar.into_inner().and_then(|mut writer| writer.flush()).map_err(Error::Write)
    }
}

/// The entries of an image in index.json: one per name, because an entry can only have one name.
fn index_entries(descriptor: &Value, names: &[Reference]) -> Vec<Value> {
    if names.is_empty() {
        return vec![descriptor.clone()];
    }
    let named = names.iter().map(|name| {
        let mut descriptor = descriptor.clone();
        descriptor["annotations"] = json!({
            "io.containerd.image.name": name.canonical(),
            "org.opencontainers.image.ref.name": name.tag().unwrap_or_default(),
        });
        descriptor
    });
    named.collect()
}

fn blob_path(digest: Digest) -> String {
    format!("blobs/sha256/{}", digest.hex())
}

fn file_header(size: u64) -> tar::Header {
    let mut header = tar::Header::new_gnu();
    header.set_size(size);
    header.set_mode(0o644);
    header
}
