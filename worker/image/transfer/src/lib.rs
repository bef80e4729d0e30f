//! Transfers of images: from registries and other nodes to this node, and from it to other nodes.

mod chunks;
mod image_sync;
mod limits;
mod pull_error;
mod puller;
mod signatures;
mod transfer;

pub use chunks::{ChunkReader, channel as chunk_channel};
pub use image_sync::sync_images;
pub use pull_error::PullError;
pub use puller::{ImagePuller, OnProgress, RemotePlugin, Untrusted, node_image};
pub use signatures::RegistrySignatures;
pub use transfer::{ImagePermissions, ImageTransferService, PeerDialer};
