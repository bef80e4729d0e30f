//! The files that a step reads.

use std::path::PathBuf;
use std::sync::Arc;

use image::LayerPin;
use oci::Digest;
use runtime::LayerMount;
use serde::Serialize;

use crate::context::Context;
use crate::error::Error;
use crate::program::make_work_directories;
use crate::resources::BuildResources;

/// Files that neither change nor are removed while this value exists.
#[derive(Clone)]
pub(crate) enum Files {
    /// Starting with the lowest layer.
    Layers(Vec<LayerPin>),
    Context(Arc<Context>),
}

impl Files {
    /// A digest that changes whenever the files do.
    pub(crate) fn identity(&self) -> Digest {
        match self {
            Self::Layers(layers) => digest(&digests(layers)),
            Self::Context(context) => context.identity,
        }
    }

    /// The digest of a file's content, if it was computed during the transfer.
    pub(crate) fn known_digest(&self, path: &str) -> Option<Digest> {
        match self {
            Self::Layers(_) => None,
            Self::Context(context) => context.transferred.get(path)?.digest,
        }
    }

    /// Directories of the layers, topmost first.
    pub(crate) fn directories(&self, resources: &BuildResources) -> Result<Vec<PathBuf>, Error> {
        match self {
            Self::Layers(layers) => Ok(resources.images().layer_directories(&digests(layers))?),
            Self::Context(context) => Ok(vec![context.files.clone()]),
        }
    }

    /// Opens the files for reading. Several layers are mounted as an overlay. Blocks.
    pub(crate) fn open(&self, resources: &BuildResources) -> Result<LayerMount, Error> {
        let directories = self.directories(resources)?;
        if let [only] = &directories[..] {
            return Ok(LayerMount::directory(only)?);
        }
        let work = resources.work()?;
        make_work_directories(work.path())?;
        Ok(LayerMount::read_only(&directories, work.path())?)
    }
}

pub(crate) fn digests(layers: &[LayerPin]) -> Vec<Digest> {
    layers.iter().map(LayerPin::digest).collect()
}

/// The digest of a value's JSON form.
pub(crate) fn digest(value: &impl Serialize) -> Digest {
    Digest::of(&serde_json::to_vec(value).expect("texts, lists and numbers become JSON"))
}
