//! The disk space of the layers that images share.

use std::collections::BTreeMap;

use image::{Digest, ImageId};

use super::Images;

impl Images {
    pub fn layer_sizes(&self) -> LayerSizes {
        let images = self.store.layer_sizes();
        let mut layers = BTreeMap::new();
        for (layer, bytes) in images.values().flatten() {
            let entry = layers.entry(*layer).or_insert(Layer { bytes: *bytes, image_count: 0 });
            entry.image_count += 1;
        }
        LayerSizes { images, layers }
    }
}

/// The sizes of the files of layers.
pub struct LayerSizes {
    /// For each image, the size in bytes of each of its layers.
    images: BTreeMap<ImageId, BTreeMap<Digest, u64>>,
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

    /// Bytes of an image that other images have too.
    pub fn shared(&self, image: ImageId) -> u64 {
        let layers = self.images.get(&image).into_iter().flatten();
        let shared = layers.filter(|(layer, _)| self.layers[layer].image_count > 1);
        shared.map(|(_, bytes)| bytes).sum()
    }
}
