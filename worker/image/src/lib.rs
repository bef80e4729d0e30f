//! Images of this node. Each layer is verified, stored once, and unpacked in a directory that
//! overlayfs mounts.
//!
//! All functions block; async callers use `spawn_blocking`. Files in the directory passed to
//! [`ImageStore::open`]:
//!
//! ```text
//! repositories.json   the database of names, images, signatures and layers;
//!                     blobs and layers that it does not list are removed at startup
//! kept                digests of the images that the managers want on this node
//! blobs/<hex>         image configurations, manifests and indexes, by digest
//! layers/<hex>/       a layer, by the digest of its uncompressed archive
//!   diff/             its files
//!   archive           its archive as received, for registries and other nodes
//! partial/<hex>/      layers of interrupted pulls, kept for a day
//! damaged/            layers of damaged images, which running containers may still use
//! empty/              the layer of an image without layers
//! tmp/                operations in progress; emptied at startup
//! images.lock         locked while a process uses the store
//! ```

mod assemble;
mod changes;
mod commit;
mod compression;
mod config;
mod database;
mod details;
mod documents;
mod error;
mod exact_archive;
mod export;
mod kept;
mod layout;
mod load;
mod migrate;
mod options;
mod packing;
mod partial;
mod progress;
mod pull;
mod push;
mod readers;
mod rebuild;
mod receiving;
mod record;
mod room;
mod signatures;
mod spool;
mod staging;
mod store;
mod store_dir;
mod sync;
mod unpack;
mod unsynced;
mod usage;

pub use assemble::{ImageParts, LayerPin};
pub use commit::CommitChanges;
pub use compression::{Decompressed, decompress};
pub use config::{History, ImageConfig};
pub use database::Removed;
pub use details::{ImageDetails, ImageSummary, LayerDigests, Origin};
pub use documents::Documents;
pub use error::Error;
pub use export::{HistoryEntry, Upload};
pub use load::{LoadedAs, Sender};
pub use oci::{Digest, ImageId};
pub use options::{Limits, Options};
pub use progress::Progress;
pub use pull::{LayerSource, MissingLayer, Pull};
pub use push::{Obstacle, Push, PushCompression};
pub use receiving::LayerReader;
pub use record::Compression;
pub use room::Room;
pub use signatures::{SIGNATURES_MAX, Signed};
pub use store::{ImageStore, ImportChanges, Loaded};
pub use types::Platform;
pub use types::image::Reference;
pub use usage::ImageUsage;
