//! The connection to the node's collector, which removes unused images to make room for volumes.

use std::sync::OnceLock;

type MakeRoom = dyn Fn(u64) + Send + Sync;

#[derive(Default, derive_more::Debug)]
#[debug("Collector {{ .. }}")]
pub(crate) struct Collector(OnceLock<Box<MakeRoom>>);

impl Collector {
    pub(crate) fn set(&self, make_room: Box<MakeRoom>) {
        drop(self.0.set(make_room));
    }

    /// Does nothing if the volumes have a file system of their own. Blocks.
    pub(crate) fn make_room(&self, bytes: u64) {
        if let Some(make_room) = self.0.get() {
            make_room(bytes);
        }
    }
}
