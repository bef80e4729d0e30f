//! Manifest lists that the user prepares in `~/.swarm/manifests`, before they are pushed.

use std::io::ErrorKind;
use std::path::PathBuf;

use ctl_client::error::Error;
use ctl_client::home;
use oci::Digest;
use oci::manifest::{DOCKER_LIST, DOCKER_MANIFEST, Descriptor, OCI_INDEX};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use types::FormatVersion;
use types::image::Reference;

/// A manifest list: the images of several platforms that are pushed under one name.
#[derive(Debug, Default, Deserialize, Serialize)]
pub(super) struct List {
    version: FormatVersion<1>,
    pub(super) entries: Vec<Entry>,
}

/// The image of one platform.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Entry {
    /// The complete name by which the image was found.
    pub(super) image: String,
    pub(super) descriptor: Descriptor,
    /// Replaces that of the descriptor in the pushed index, to add `os.version` and `os.features`.
    pub(super) platform: Platform,
    /// The manifest exactly as the registry sent it, because its digest depends on each byte.
    pub(super) manifest: String,
}

/// A platform, with the JSON fields of OCI image configurations and indexes.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Platform {
    pub(super) architecture: String,
    pub(super) os: String,
    #[serde(rename = "os.version", skip_serializing_if = "String::is_empty")]
    pub(super) os_version: String,
    #[serde(rename = "os.features", skip_serializing_if = "Vec::is_empty")]
    pub(super) os_features: Vec<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) variant: String,
}

impl List {
    /// Reads a list. `None` if it does not exist, which is an error for [`Self::read`].
    pub(super) fn find(name: &Reference) -> Result<Option<Self>, Error> {
        let Some(path) = dir().map(|dir| dir.join(file_name(name))) else { return Ok(None) };
        let list: std::io::Result<Self> = std::fs::read(&path)
            .and_then(|bytes| serde_json::from_slice(&bytes).map_err(std::io::Error::other));
        files::optional(list).map_err(|source| Error::File { path, source })
    }

    pub(super) fn read(name: &Reference) -> Result<Self, Error> {
        Self::find(name)?.ok_or_else(|| missing(name))
    }

    pub(super) fn write(&self, name: &Reference) -> Result<(), Error> {
        let dir = dir().ok_or_else(|| {
            Error::Failed("cannot store manifest lists in ~/.swarm: HOME is not set".to_owned())
        })?;
        let path = dir.join(file_name(name));
        let bytes = serde_json::to_vec(self).expect("texts and numbers become JSON");
        let written = files::create_private_dir(&dir).and_then(|()| files::replace(&path, &bytes));
        written.map_err(|source| Error::File { path, source })
    }

    /// Removes a list, even a damaged one.
    pub(super) fn remove(name: &Reference) -> Result<(), Error> {
        let path = dir().ok_or_else(|| missing(name))?.join(file_name(name));
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Err(missing(name)),
            removed => removed.map_err(|source| Error::File { path, source }),
        }
    }

    /// The only entry of an image. Fails if the image is missing or has several platforms.
    pub(super) fn entry_mut(&mut self, image: &Reference) -> Result<&mut Entry, Error> {
        let name = image.canonical();
        let mut found = self.entries.iter_mut().filter(|entry| entry.image == name);
        match (found.next(), found.next()) {
            (Some(entry), None) => Ok(entry),
            (Some(_), Some(_)) => Err(Error::Failed(format!(
                "image {image} has several platforms: add them to the list by their digests"
            ))),
            (None, _) => Err(Error::Failed(format!(
                "image {image} is not in the list: add it with `swarmctl manifest create --amend`"
            ))),
        }
    }

    /// A Docker manifest list can only contain Docker manifests; any other needs an OCI index.
    pub(super) fn media_type(&self) -> &'static str {
        let has_docker_format = |entry: &Entry| entry.descriptor.media_type == DOCKER_MANIFEST;
        if self.entries.iter().all(has_docker_format) { DOCKER_LIST } else { OCI_INDEX }
    }

    /// The list as the JSON document that is pushed, which OCI calls an index.
    pub(super) fn index(&self) -> Value {
        let manifests: Vec<Value> =
            self.entries.iter().map(Entry::descriptor_with_platform).collect();
        json!({"schemaVersion": 2, "mediaType": self.media_type(), "manifests": manifests})
    }
}

impl Entry {
    pub(super) fn descriptor_with_platform(&self) -> Value {
        let mut descriptor = json!(self.descriptor);
        descriptor["platform"] = json!(self.platform);
        descriptor
    }
}

/// The directory of the lists; `None` if `HOME` is not set.
fn dir() -> Option<PathBuf> {
    Some(home::swarm_dir()?.join("manifests"))
}

/// The hash of the name, because image names contain slashes and can exceed the file name limit.
fn file_name(name: &Reference) -> String {
    format!("{}.json", Digest::of(name.canonical().as_bytes()).hex())
}

fn missing(name: &Reference) -> Error {
    Error::Failed(format!("manifest list {name} does not exist: run `swarmctl manifest create`"))
}
