//! Downloads plugins, which have the manifests and layers of images, but a configuration of their
//! own.

use std::path::Path;

use oci::Digest;
use oci::manifest::Descriptor;
use registry::Credentials;
use types::image::Reference;

use super::documents::download_manifests;
use super::{Archive, ImagePuller, store_with};
use crate::pull_error::PullError;

const PLUGIN_CONFIG: &str = "application/vnd.docker.plugin.v1+json";

/// A plugin in a registry.
pub struct RemotePlugin {
    /// The digest to which its name resolves: that of its manifest or index.
    pub digest: Digest,
    /// Its `config.json`.
    pub config: Vec<u8>,
    name: Reference,
    layers: Vec<Descriptor>,
}

impl ImagePuller {
    /// Downloads the manifest and configuration of a plugin, but not its layers.
    pub async fn find_plugin(
        &self,
        name: &Reference,
        credentials: Option<&Credentials>,
    ) -> Result<RemotePlugin, PullError> {
        let client = &self.shared.registry;
        let descriptor = client.resolve(name, credentials).await?;
        let digest = descriptor.digest;
        let (manifest, _) = download_manifests(client, name, descriptor, credentials).await?;
        let config_type = &manifest.config.media_type;
        let count = manifest.layers.len();
        let count_max = image::Limits::default().layers_max;
        let reason = if config_type != PLUGIN_CONFIG {
            format!("its configuration has the type {config_type:?} instead of {PLUGIN_CONFIG}")
        } else if !(1..=count_max).contains(&count) {
            format!("it has {count} layers instead of 1 to {count_max}")
        } else {
            return Ok(RemotePlugin {
                digest,
                config: client.document(name, &manifest.config, credentials).await?,
                name: name.clone(),
                layers: manifest.layers,
            });
        };
        let name = name.clone();
        Err(PullError::NoPlugin { name, reason })
    }

    /// Unpacks the layers of a plugin to subdirectories of `dir`. Returns their names, the topmost
    /// first. A layer can be opaque: it hides all layers below it, which are then not downloaded.
    pub async fn unpack_plugin(
        &self,
        plugin: &RemotePlugin,
        credentials: Option<&Credentials>,
        dir: &Path,
    ) -> Result<Vec<String>, PullError> {
        let mut names = vec![];
        for (index, layer) in plugin.layers.iter().enumerate().rev() {
            let name = format!("layer-{index}");
            names.push(name.clone());
            let download = self.shared.registry.download(&plugin.name, layer, credentials);
            let mut archive = Archive::Registry(Box::new(download));
            let images = self.shared.images.clone();
            let layer = layer.clone();
            let dir = dir.to_owned();
            let unpack = move |reader| images.unpack_to(&layer, reader, &dir, &name);
            let is_opaque = store_with(&plugin.name, &mut archive, unpack).await?;
            if is_opaque {
                break;
            }
        }
        Ok(names)
    }
}
