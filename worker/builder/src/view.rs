//! A view of the files that a step reads, and the digests that identify them.

use std::path::PathBuf;
use std::sync::Arc;

use image::LayerPin;
use oci::Digest;
use runtime::LayerMount;
use serde::Serialize;

use crate::context::Context;
use crate::error::Error;
use crate::program::make_overlay_directories;
use crate::resources::BuildResources;

/// Files that neither change nor are removed while this value exists.
#[derive(Clone)]
pub(crate) enum Files {
    /// Starting with the lowest layer.
    Layers(Vec<LayerPin>),
    /// The copy of a user's directory on this node.
    Context(Arc<Context>),
}

impl Files {
    /// A digest that changes whenever the files do.
    pub(crate) fn identity(&self) -> Digest {
        match self {
            Self::Layers(pins) => json_digest(&layer_digests(pins)),
            Self::Context(context) => context.identity,
        }
    }

    /// The digest of a file's content, if it was computed when the client sent the file.
    pub(crate) fn known_digest(&self, path: &str) -> Option<Digest> {
        match self {
            Self::Layers(_) => None,
            Self::Context(context) => context.index.get(path)?.digest,
        }
    }

    /// Directories of the layers, topmost first.
    pub(crate) fn directories(&self, resources: &BuildResources) -> Result<Vec<PathBuf>, Error> {
        match self {
            Self::Layers(pins) => Ok(resources.images().layer_directories(&layer_digests(pins))?),
            Self::Context(context) => Ok(vec![context.files.clone()]),
        }
    }

    /// Opens the files for reading. Several layers are mounted as an overlay. Blocks.
    pub(crate) fn open(&self, resources: &BuildResources) -> Result<LayerMount, Error> {
        let directories = self.directories(resources)?;
        if let [only] = &directories[..] {
            return Ok(LayerMount::directory(only)?);
        }
        // The directory is only needed while the overlay is being mounted.
        let work = resources.temp_dir()?;
        make_overlay_directories(work.path())?;
        Ok(LayerMount::read_only(&directories, work.path())?)
    }
}

pub(crate) fn layer_digests(layers: &[LayerPin]) -> Vec<Digest> {
    layers.iter().map(LayerPin::digest).collect()
}

/// The digest of a value's JSON form.
pub(crate) fn json_digest(value: &impl Serialize) -> Digest {
    Digest::of(&serde_json::to_vec(value).expect("texts, lists and numbers become JSON"))
}
