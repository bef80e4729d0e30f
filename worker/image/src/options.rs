//! Settings of an image store.

use types::Platform;

#[derive(Clone, Debug)]
pub struct Options {
    /// The platform to select from multi-platform archives.
    pub platform: Platform,
    pub limits: Limits,
}

/// Limits for archives. They protect the disk from archives that decompress to a much larger size.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Maximum size of a decompressed archive in bytes.
    pub archive_bytes_max: u64,
    /// Maximum size of a decompressed layer in bytes.
    pub layer_bytes_max: u64,
    /// Maximum number of entries in an archive or layer.
    pub entries_max: u64,
    /// Maximum number of layers of an image. The default is Docker's, and well below the 500 lower
    /// directories that overlayfs supports.
    pub layers_max: usize,
    /// Maximum size of an index, manifest or configuration in bytes.
    pub document_bytes_max: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self { platform: Platform::current(), limits: Limits::default() }
    }
}

impl Default for Limits {
    fn default() -> Self {
        const MIB: u64 = 1024 * 1024;
        const GIB: u64 = 1024 * MIB;
        Self {
            archive_bytes_max: 64 * GIB,
            layer_bytes_max: 32 * GIB,
            entries_max: 2_000_000,
            layers_max: 125,
            // Registries accept manifests up to 4 MiB, and configurations are smaller.
            document_bytes_max: 4 * MIB,
        }
    }
}
