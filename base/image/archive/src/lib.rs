//! Tar archives of files that containers, images and users control.
//!
//! [`TarReader`] reads an archive with bounded memory, and [`Tree`] creates its entries below a
//! directory, which they cannot leave. [`extract`] combines the two. [`Packer`] writes files to an
//! archive: links are never followed, and special files never opened. [`mirror`] copies a directory
//! while programs change it.
//!
//! On macOS, only the reader and the tree exist, for `swarmctl`.

#![cfg_attr(not(target_os = "linux"), allow(dead_code, unused_imports, reason = "for the packer"))]

mod entry_path;
mod error;
mod extract;
#[cfg(target_os = "linux")]
mod links;
#[cfg(target_os = "linux")]
pub mod mirror;
#[cfg(target_os = "linux")]
mod node;
#[cfg(target_os = "linux")]
mod packer;
mod reader;
mod tree;
mod xattrs;

pub use entry_path::{BadPath, components, confined};
pub use error::Error;
pub use extract::extract;
#[cfg(target_os = "linux")]
pub use node::{Descriptors, Node};
#[cfg(target_os = "linux")]
pub use packer::{Packed, Packer};
pub use reader::{Entry, Kind, ModifiedAt, TarReader};
pub use tree::{Ids, Replaced, Tree};
pub use xattrs::opaque_attribute;
