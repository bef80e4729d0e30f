//! The disk space of the layers that images share.

use std::collections::BTreeMap;

use image::{Digest, ImageId};

use super::Images;

impl Images {
    pub fn layer_sizes(&self) -> LayerSizes {
        let layers_by_image = self.store.layer_sizes();
        let mut layers = BTreeMap::new();
        for (digest, bytes) in layers_by_image.values().flatten() {
            let entry = layers.entry(*digest).or_insert(Layer { bytes: *bytes, image_count: 0 });
            entry.image_count += 1;
        }
        LayerSizes { layers_by_image, layers }
    }
}

/// The unpacked sizes of all layers at one moment, for reports such as `docker system df`.
pub struct LayerSizes {
    /// For each image, the size in bytes of each of its layers.
    layers_by_image: BTreeMap<ImageId, BTreeMap<Digest, u64>>,
    layers: BTreeMap<Digest, Layer>,
}

struct Layer {
    bytes: u64,
    image_count: usize,
}

impl LayerSizes {
    /// Bytes of all layers, each counted once.
    pub fn total(&self) -> u64 {
        self.layers.values().map(|layer| layer.bytes).sum()
    }

    /// Bytes of an image that other images have too; 0 for an unknown image.
    pub fn shared(&self, image: ImageId) -> u64 {
        let own_layers = self.layers_by_image.get(&image).into_iter().flatten();
        let shared = own_layers.filter(|(digest, _)| self.layers[digest].image_count > 1);
        shared.map(|(_, bytes)| bytes).sum()
    }
}
