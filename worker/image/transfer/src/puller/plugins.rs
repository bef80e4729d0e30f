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

/// Media type of the configuration of a plugin.
const CONFIG_TYPE: &str = "application/vnd.docker.plugin.v1+json";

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
        let (manifest, _raw_manifests) =
            download_manifests(client, name, descriptor, credentials).await?;
        let reject = |reason| Err(PullError::NoPlugin { name: name.clone(), reason });
        let found_type = &manifest.config.media_type;
        if found_type != CONFIG_TYPE {
            return reject(format!(
                "its configuration has the type {found_type:?} instead of {CONFIG_TYPE}"
            ));
        }
        let layer_count = manifest.layers.len();
        let layers_max = image::Limits::default().layers_max;
        if !(1..=layers_max).contains(&layer_count) {
            return reject(format!("it has {layer_count} layers instead of 1 to {layers_max}"));
        }
        let config = client.document(name, &manifest.config, credentials).await?;
        Ok(RemotePlugin { digest, config, name: name.clone(), layers: manifest.layers })
    }

    /// Unpacks the layers of a plugin to subdirectories of `dir`. Returns their names, the topmost
    /// first. A layer can be opaque: it hides all layers below it, which are then not downloaded.
    pub async fn unpack_plugin(
        &self,
        plugin: &RemotePlugin,
        credentials: Option<&Credentials>,
        dir: &Path,
    ) -> Result<Vec<String>, PullError> {
        let mut dir_names = vec![];
        for (index, layer) in plugin.layers.iter().enumerate().rev() {
            let dir_name = format!("layer-{index}");
            dir_names.push(dir_name.clone());
            let download = self.shared.registry.download(&plugin.name, layer, credentials);
            let mut archive = Archive::Registry(Box::new(download));
            let images = self.shared.images.clone();
            let layer = layer.clone();
            let dir = dir.to_owned();
            let unpack = move |reader| images.unpack_to(&layer, reader, &dir, &dir_name);
            let is_opaque = store_with(&plugin.name, &mut archive, unpack).await?;
            if is_opaque {
                break;
            }
        }
        Ok(dir_names)
    }
}
