//! Loads images from OCI layouts: directories or tar archives with `index.json` and `blobs/`.

use std::collections::HashMap;
use std::io::Read;
use std::path::Path;

use anyhow::{Context, Result};
use bytes::Bytes;
use oci::Digest;
use serde_json::Value;

use crate::content::Content;

/// Stores all images of a layout under `name`, which is `REPOSITORY[:TAG]`. The first image gets
/// the tag, and its digest is returned.
pub(crate) fn load(content: &mut Content, name: &str, path: &Path) -> Result<Digest> {
    let (repository, tag) = name.split_once(':').unwrap_or((name, "latest"));
    let files = if path.is_dir() { read_directory(path) } else { read_archive(path) };
    let files = files.with_context(|| format!("failed to read {}", path.display()))?;
    let index =
        files.get("index.json").with_context(|| format!("{} has no index.json", path.display()))?;
    let index: Value = serde_json::from_slice(index)?;
    let mut first_digest = None;
    for descriptor in items(&index["manifests"]) {
        if let Some(digest) = add_manifest(content, repository, descriptor, &files)? {
            first_digest = first_digest.or(Some(digest));
        }
    }
    let digest = first_digest.with_context(|| format!("{} contains no image", path.display()))?;
    content.repository_or_new(repository).tags.insert(tag.to_owned(), digest);
    Ok(digest)
}

/// Stores the manifest that `descriptor` describes, and the manifests and blobs to which it refers.
/// Skips those that the layout lacks, and returns `None` if the manifest itself is missing.
fn add_manifest(
    content: &mut Content,
    repository: &str,
    descriptor: &Value,
    files: &HashMap<String, Bytes>,
) -> Result<Option<Digest>> {
    let blob_of = |described: &Value| {
        let digest = described["digest"].as_str()?;
        files.get(&format!("blobs/{}", digest.replace(':', "/")))
    };
    let Some(manifest) = blob_of(descriptor) else { return Ok(None) };
    let fields: Value = serde_json::from_slice(manifest)?;
    for image in items(&fields["manifests"]) {
        add_manifest(content, repository, image, files)?;
    }
    for blob in items(&fields["layers"]).chain([&fields["config"]]).filter_map(blob_of) {
        content.repository_or_new(repository).add_blob(blob.clone());
    }
    let media_type = descriptor["mediaType"].as_str().unwrap_or_default();
    let digest =
        content.repository_or_new(repository).add_untagged_manifest(media_type, manifest.clone());
    Ok(Some(digest))
}

/// The items of a JSON array; none for another value.
pub(crate) fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn read_archive(path: &Path) -> Result<HashMap<String, Bytes>> {
    let mut files = HashMap::new();
    for entry in tar::Archive::new(std::fs::File::open(path)?).entries()? {
        let mut entry = entry?;
        let name = entry.path()?.display().to_string().trim_start_matches("./").to_owned();
        let mut bytes = Vec::new();
        entry.read_to_end(&mut bytes)?;
        files.insert(name, bytes.into());
    }
    Ok(files)
}

fn read_directory(path: &Path) -> Result<HashMap<String, Bytes>> {
    let index = std::fs::read(path.join("index.json"))?;
    let mut files = HashMap::from([("index.json".to_owned(), index.into())]);
    for blob in std::fs::read_dir(path.join("blobs/sha256"))? {
        let blob = blob?;
        let name = format!("blobs/sha256/{}", blob.file_name().display());
        files.insert(name, std::fs::read(blob.path())?.into());
    }
    Ok(files)
}
